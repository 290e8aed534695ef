//! Tests of the connections between two members.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, SanType};
use serde_json::json;

use super::pki::Pki;
use crate::support::{ANSWER_MAX, Server, wait_until};

const CLIENT_PORT: u16 = 23_790;
const PEER_PORT: u16 = 23_800;
/// Flags with the certificate `m0` or `m1`.
const PEER: &str = "--peer-cert-file=@m#.crt --peer-key-file=@m#.key --peer-trusted-ca-file=@ca.crt";

/// Two members. Each has its own loopback address, so that fixed ports are free.
struct Pair {
    members: [Option<Server>; 2],
    hosts: [Ipv4Addr; 2],
    /// Scheme of the URLs in the flags for the first start.
    first_scheme: &'static str,
    pki: Pki,
}

impl Pair {
    fn new(first_scheme: &'static str) -> Pair {
        let hosts = [(); 2].map(|()| Ipv4Addr::new(127, fastrand::u8(1..255), fastrand::u8(..), fastrand::u8(1..255)));
        let pair = Pair { members: [None, None], hosts, first_scheme, pki: Pki::new() };
        (0..2).for_each(|member| pair.issue(member, |_| {}));
        pair
    }

    /// Issues a certificate for the host of a member.
    fn issue(&self, member: usize, change: impl FnOnce(&mut CertificateParams)) {
        self.pki.issue(&format!("m{member}"), |params| {
            params.subject_alt_names = vec![SanType::IpAddress(self.hosts[member].into())];
            change(params);
        });
    }

    fn url(&self, member: usize, scheme: &str) -> String {
        format!("{scheme}://{}:{PEER_PORT}", self.hosts[member])
    }

    /// Starts or restarts a member that listens with `scheme`. `#` in the flags stands for its number.
    fn start(&mut self, member: usize, scheme: &str, flags: &str) {
        self.members[member] = None;
        let [first, second, own] = [0, 1, member].map(|member| self.url(member, self.first_scheme));
        let line = format!(
            "--name=m# --initial-cluster=m0={first},m1={second} --initial-advertise-peer-urls={own} \
             --listen-peer-urls={} --wal-segment-bytes=262144 {flags}",
            self.url(member, scheme)
        );
        let flags = self.pki.arguments(&line.replace('#', &member.to_string()));
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        let (data_dir, address) = (self.pki.path(&format!("data{member}")), (self.hosts[member], CLIENT_PORT).into());
        self.members[member] = Some(Server::spawn_at(None, &data_dir, address, &flags, &[]));
    }

    fn member(&self, member: usize) -> &Server {
        self.members[member].as_ref().unwrap()
    }

    /// Waits until each member has committed a write, which needs the other one.
    fn wait_for_writes(&self) {
        for member in 0..2 {
            let put = || self.member(member).client().post("/v3/kv/put", r#"{"key":"YQ=="}"#);
            wait_until("a write", ANSWER_MAX, || put().ok().filter(|response| response.status == 200));
        }
    }

    fn wait_for_log(&self, member: usize, text: &str) {
        wait_until(text, ANSWER_MAX, || self.member(member).output().contains(text).then_some(()));
    }
}

/// Changes the peer URL of the member `name` through `server`.
fn update_url(server: &Server, name: &str, url: &str) {
    let list = server.client().call("/v3/cluster/member/list", &json!({}));
    let id = &list["members"].as_array().unwrap().iter().find(|member| member["name"] == name).unwrap()["ID"];
    server.client().call("/v3/cluster/member/update", &json!({"ID": id, "peerURLs": [url]}));
}

#[test]
fn members_move_to_https_one_at_a_time_with_stale_first_start_flags() {
    let mut pair = Pair::new("http");
    pair.start(0, "http", "");
    pair.start(1, "http", PEER);
    pair.wait_for_writes();
    pair.wait_for_log(1, "accepts every peer in spite of the certificates");
    pair.start(0, "http", PEER);
    for member in 0..2 {
        pair.wait_for_writes();
        update_url(pair.member(1 - member), &format!("m{member}"), &pair.url(member, "https"));
        pair.start(member, "https", PEER);
    }
    pair.wait_for_writes();
}

#[test]
fn a_single_member_keeps_an_http_port_closed_and_its_updated_url() {
    let pair = Pair::new("http");
    let start = |scheme| {
        let (advertised, url) = (pair.url(0, "http"), pair.url(0, scheme));
        let line = format!("--name=m --initial-advertise-peer-urls={advertised} --listen-peer-urls={url} {PEER}");
        let flags = pair.pki.arguments(&line.replace('#', "0"));
        Server::start_with(&pair.pki.path("data"), &flags.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let server = start("http");
    update_url(&server, "m", &pair.url(0, "https"));
    TcpStream::connect(SocketAddr::from((pair.hosts[0], PEER_PORT))).unwrap_err();
    server.kill();
    let list = start("https").client().call("/v3/cluster/member/list", &json!({}));
    assert_eq!(list["members"][0]["peerURLs"], json!([pair.url(0, "https")]));
}

#[test]
fn members_connect_with_self_signed_certificates() {
    let mut pair = Pair::new("https");
    (0..2).for_each(|member| pair.start(member, "https", "--peer-auto-tls"));
    pair.wait_for_writes();
    pair.wait_for_log(0, "the peer port is encrypted, but accepts every peer");
}

#[test]
fn members_dial_with_a_separate_certificate_and_drop_a_revoked_peer() {
    let mut pair = Pair::new("https");
    pair.pki.write("crl0", pair.pki.revoking(&[]));
    pair.pki.write("crl1", pair.pki.revoking(&[]));
    let dial = "--peer-client-cert-file=@dial#.crt --peer-client-key-file=@dial#.key --peer-crl-file=@crl#";
    for member in 0..2 {
        pair.issue(member, |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
        pair.pki.issue_version_1(&format!("dial{member}"));
        pair.start(member, "https", &format!("{PEER} {dial}"));
    }
    pair.wait_for_writes();
    pair.pki.write("crl0", pair.pki.revoking(&["dial1", "m1"]));
    pair.wait_for_log(0, "closed a connection whose certificate was revoked");
    pair.wait_for_log(0, "the client's certificate is revoked");
    // The second member logs this when the first one refuses it as a server.
    pair.wait_for_log(1, "the client refused the certificate");
    pair.pki.write("crl0", pair.pki.revoking(&[]));
    pair.wait_for_writes();
}

#[test]
fn a_member_dials_only_peers_with_an_allowed_name() {
    let mut pair = Pair::new("https");
    pair.pki.issue("dial", |_| {});
    let flags = "--peer-client-cert-file=@dial.crt --peer-client-key-file=@dial.key --peer-cert-allowed-cn=dial";
    (0..2).for_each(|member| pair.start(member, "https", &format!("{PEER} {flags}")));
    pair.wait_for_log(0, "has no name in --peer-cert-allowed-cn");
    (0..2).for_each(|member| pair.start(member, "https", &format!("{PEER} {flags},m0,m1")));
    pair.wait_for_writes();
}

#[test]
fn checks_the_address_of_a_peer_only_if_asked_to() {
    // Connections to a loopback address come from 127.0.0.1, which the certificates do not name.
    let mut pair = Pair::new("https");
    pair.start(0, "https", &format!("{PEER} --peer-skip-client-san-verification=false"));
    pair.start(1, "https", PEER);
    pair.wait_for_log(0, "does not name the address 127.0.0.1");
    pair.issue(1, |params| params.subject_alt_names.push(SanType::DnsName("localhost".try_into().unwrap())));
    pair.wait_for_writes();
}

#[test]
fn the_status_shows_the_expiry_of_a_replaced_certificate_without_a_new_connection() {
    let mut pair = Pair::new("https");
    (0..2).for_each(|member| pair.start(member, "https", PEER));
    let mut client = crate::support::Client::new((pair.hosts[0], CLIENT_PORT).into());
    let mut wait_for = |what, is_expected: fn(&serde_json::Value) -> bool| {
        wait_until(what, ANSWER_MAX, || {
            let response = client.get("/debug/cluster").ok().filter(|response| response.status == 200)?;
            Some(response.json()).filter(|status| is_expected(&status["members"][1]["certificate_days"]))
        })
    };
    let status = wait_for("a distant expiry", |days| days.as_i64() > Some(1_000));
    assert_eq!(status["members"][1]["certificates"][1]["name"], "peer_ca");

    let in_five_days = std::time::SystemTime::now() + std::time::Duration::from_secs(5 * 86_400 + 3_600);
    pair.issue(1, |params| params.not_after = in_five_days.into());
    let status = wait_for("the new expiry", |days| days == 5);
    assert!(status["findings"].to_string().contains("The certificate for peers of m1 expires in 5 days."), "{status}");
}
