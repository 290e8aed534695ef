//! The rule for who is served without credentials. Its answers depend only on the settings and the arguments.
//!
//! - A client needs a verified certificate or a login, unless it is on this machine.
//! - A peer needs a verified certificate, unless the peer port is on loopback.
//! - The operator can allow anonymous clients and peers. The name `etcd` allows both, as etcd does.
//! - A copy of an etcd that requires certificates serves no anonymous client unless the operator allows it.
//!
//! The rules for web pages are in `api::request::access`.

use std::net::IpAddr;

use super::{ListenAddress, ListenUrl, Settings, TlsFiles};

const ALLOW_CLIENTS: &str =
    "to serve every client without credentials, set REVGATE_ALLOW_ANONYMOUS=true or --allow-anonymous";

/// The facts about a connection that decide if its client needs a login.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Visitor {
    /// True for a loopback address and for a Unix socket.
    pub(crate) is_local: bool,
    /// True if a trusted CA has signed the certificate of the client.
    pub(crate) has_certificate: bool,
}

/// Returns true for the addresses that only this machine can use, also in the form `::ffff:127.0.0.1`.
pub(crate) fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

/// Returns the least trusted client that a listener accepts.
fn weakest_visitor(listener: &ListenUrl, tls: Option<&TlsFiles>) -> Visitor {
    let is_local = match listener.address {
        ListenAddress::Tcp(address) => is_loopback(address.ip()),
        ListenAddress::Unix(_) => true,
    };
    Visitor { is_local, has_certificate: listener.is_tls() && tls.is_some_and(|tls| tls.trusted_ca.is_some()) }
}

impl Settings {
    /// Returns true if a client gets no data while authentication is disabled.
    pub(crate) fn needs_login(&self, visitor: Visitor) -> bool {
        let is_trusted = (visitor.is_local || self.is_named_etcd) && !self.copies_closed_etcd();
        !(visitor.has_certificate || self.transport.allows_anonymous || is_trusted)
    }

    /// Returns the first listener that accepts clients who need a login.
    pub(crate) fn listener_that_needs_login(&self) -> Option<&ListenUrl> {
        self.client_listeners().find(|(_, visitor)| self.needs_login(*visitor)).map(|(listener, _)| listener)
    }

    /// Returns true if a listener for metrics may show the names of keys while authentication is disabled.
    pub(crate) fn shows_names_to(&self, visitor: Visitor) -> bool {
        visitor.has_certificate || !(self.requires_client_certificates() || self.needs_login(visitor))
    }

    /// Returns the reason why a client that needs a login gets nothing from an open store, and the remedies.
    pub(crate) fn login_advice(&self) -> String {
        let (reason, remedy) = match &self.follow {
            None => (
                "only clients on the machine of this member are served",
                "to require a password, set REVGATE_ROOT_PASSWORD or --root-password-file",
            ),
            Some(_) if self.copies_closed_etcd() => (
                "only clients with a certificate are served, because this member shows one to etcd (--follow-cert)",
                "to require certificates, set --trusted-ca-file and use only https in --listen-client-urls; to \
                 require a password, enable authentication in etcd",
            ),
            Some(_) => (
                "only clients on the machine of this member are served",
                "to require a password, enable authentication in etcd",
            ),
        };
        format!("{reason}: {remedy}; {ALLOW_CLIENTS}")
    }

    /// Fails if other machines can use the peer port without a certificate. A peer can read and change all data.
    pub(crate) fn check_peer_port(&self) -> Result<(), String> {
        let is_allowed = self.peers.allows_anonymous || self.is_named_etcd;
        let mut open = self.peer_listeners().filter(|(_, peer)| !(peer.is_local || peer.has_certificate || is_allowed));
        let Some((ListenUrl { url, .. }, _)) = open.next() else { return Ok(()) };
        Err(format!(
            "{url} would let every machine that reaches it read and change all data, even with authentication: to \
             require certificates, use https with --peer-cert-file, --peer-key-file and --peer-trusted-ca-file; to \
             accept every peer, set REVGATE_ALLOW_ANONYMOUS_PEERS=true or --allow-anonymous-peers"
        ))
    }

    /// Returns true if every connection to the peer port needs a certificate of the CA.
    pub(crate) fn verifies_peers(&self) -> bool {
        self.peer_listeners().next().is_some() && self.peer_listeners().all(|(_, peer)| peer.has_certificate)
    }

    /// Returns true if a server may join with a peer URL that no operator has added. It would get all data.
    pub(crate) fn admits_unlisted_peers(&self, has_authentication: bool) -> bool {
        let is_closed = has_authentication || self.requires_client_certificates() || self.copies_closed_etcd();
        self.verifies_peers() || !is_closed
    }

    pub(crate) fn requires_client_certificates(&self) -> bool {
        self.client_listeners().any(|(_, visitor)| visitor.has_certificate)
    }

    fn copies_closed_etcd(&self) -> bool {
        self.follow.as_ref().is_some_and(|follow| follow.identity.is_some())
    }

    fn client_listeners(&self) -> impl Iterator<Item = (&ListenUrl, Visitor)> {
        let listeners = self.listen_client_urls.iter().chain(&self.listen_client_http_urls);
        listeners.map(|listener| (listener, weakest_visitor(listener, self.transport.tls.as_ref())))
    }

    fn peer_listeners(&self) -> impl Iterator<Item = (&ListenUrl, Visitor)> {
        self.peers.listen_urls.iter().map(|listener| (listener, weakest_visitor(listener, self.peers.tls.as_ref())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CA: &str = "--cert-file=c --key-file=k --trusted-ca-file=a";
    const PEER_CA: &str = "--peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=a";
    const FOLLOW: &str = "--follow=https://etcd:2379 --follow-cert=c --follow-key=k";
    const LOCAL: Visitor = Visitor { is_local: true, has_certificate: false };
    const REMOTE: Visitor = Visitor { is_local: false, has_certificate: false };
    const CERTIFIED: Visitor = Visitor { is_local: false, has_certificate: true };

    /// The word `etcd` stands for the name of the program.
    fn settings(line: &str) -> Settings {
        let flags = line.split_whitespace().filter(|word| *word != "etcd");
        let mut settings = Settings::from_flags(flags.chain(["--allow-anonymous-peers"])).expect(line);
        settings.peers.allows_anonymous = line.contains("--allow-anonymous-peers");
        Settings { is_named_etcd: line.starts_with("etcd"), ..settings }
    }

    #[test]
    fn decides_which_clients_need_a_login_and_which_see_names() {
        let closed = format!("{CA} --listen-client-urls=https://0.0.0.0:1");
        for (line, need_login, see_names) in [
            ("", [false, true, false], [true, false, true]),
            ("--allow-anonymous-peers", [false, true, false], [true, false, true]),
            ("--allow-anonymous", [false; 3], [true; 3]),
            ("etcd", [false; 3], [true; 3]),
            (&closed, [false, true, false], [false, false, true]),
            (&format!("etcd {closed}"), [false; 3], [false, false, true]),
            ("--follow=http://etcd:2379", [false, true, false], [true, false, true]),
            (FOLLOW, [true, true, false], [false, false, true]),
            (&format!("etcd {FOLLOW}"), [true, true, false], [false, false, true]),
            (&format!("{FOLLOW} --allow-anonymous"), [false; 3], [true; 3]),
        ] {
            let (settings, visitors) = (settings(line), [LOCAL, REMOTE, CERTIFIED]);
            assert_eq!(visitors.map(|visitor| settings.needs_login(visitor)), need_login, "{line}");
            assert_eq!(visitors.map(|visitor| settings.shows_names_to(visitor)), see_names, "{line}");
        }
    }

    #[test]
    fn finds_the_listener_that_needs_a_login() {
        for (flags, urls, expected) in [
            ("", "http://127.0.0.2:1,http://[::1]:1,http://localhost:2,http://[::ffff:127.0.0.1]:3,unix://s", None),
            ("", "http://127.0.0.1:1,http://0.0.0.0:2", Some("http://0.0.0.0:2")),
            ("", "http://[::]:1", Some("http://[::]:1")),
            ("", "http://[::ffff:192.0.2.1]:1", Some("http://[::ffff:192.0.2.1]:1")),
            ("--listen-client-http-urls=http://192.0.2.1:2", "http://127.0.0.1:1", Some("http://192.0.2.1:2")),
            ("--listen-metrics-urls=http://0.0.0.0:2", "http://127.0.0.1:1", None),
            ("--auto-tls", "https://0.0.0.0:1", Some("https://0.0.0.0:1")),
            (CA, "https://0.0.0.0:1,http://127.0.0.1:2", None),
            (CA, "https://0.0.0.0:1,http://0.0.0.0:1", Some("http://0.0.0.0:1")),
            (FOLLOW, "unix://s", Some("unix://s")),
            (&format!("{FOLLOW} {CA}"), "https://0.0.0.0:1", None),
        ] {
            let settings = settings(&format!("{flags} --listen-client-urls={urls}"));
            assert_eq!(settings.listener_that_needs_login().map(|url| &*url.url), expected, "{flags} {urls}");
        }
    }

    #[test]
    fn a_peer_port_beyond_loopback_needs_a_ca() {
        for (flags, urls, is_accepted) in [
            ("", "http://localhost:1", true),
            ("", "http://localhost:1,http://192.0.2.1:1", false),
            ("--allow-anonymous", "http://0.0.0.0:1", false),
            ("--peer-auto-tls", "https://0.0.0.0:1", false),
            (PEER_CA, "https://0.0.0.0:1,http://[::]:2", false),
            (PEER_CA, "https://0.0.0.0:1,http://127.0.0.1:2", true),
            ("--allow-anonymous-peers", "http://0.0.0.0:1", true),
            ("etcd", "http://0.0.0.0:1", true),
        ] {
            let settings = settings(&format!("{flags} --listen-peer-urls={urls}"));
            assert_eq!(settings.check_peer_port().is_ok(), is_accepted, "{flags} {urls}");
        }
    }

    #[test]
    fn a_closed_store_admits_an_unlisted_peer_only_with_a_certificate() {
        for (line, expected) in [
            ("", [true, false]),
            ("etcd --allow-anonymous --allow-anonymous-peers", [true, false]),
            ("--peer-auto-tls --listen-peer-urls=https://localhost:1", [true, false]),
            (&format!("{PEER_CA} --listen-peer-urls=https://localhost:1,http://localhost:2"), [true, false]),
            (&format!("{PEER_CA} --listen-peer-urls=https://localhost:1 {FOLLOW}"), [true, true]),
            (&format!("{CA} --listen-client-urls=https://localhost:1"), [false, false]),
            (FOLLOW, [false, false]),
        ] {
            let settings = settings(line);
            assert_eq!([false, true].map(|has_login| settings.admits_unlisted_peers(has_login)), expected, "{line}");
        }
    }
}
