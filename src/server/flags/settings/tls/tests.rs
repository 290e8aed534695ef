//! Tests of the combinations of TLS flags.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use crate::base::config::{Settings, TlsPolicy};

const SERVER: &str = "--cert-file=c --key-file=k --trusted-ca-file=a --listen-client-urls=https://127.0.0.1:1";
const PEER: &str = "--peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=a";

fn settings(flags: &str) -> Result<Settings, String> {
    Settings::from_flags(flags.split_whitespace()).map_err(|error| error.to_string())
}

fn policies(flags: &str) -> (TlsPolicy, TlsPolicy) {
    let settings = settings(flags).unwrap();
    (settings.transport.tls_policy, settings.peers.tls_policy)
}

#[test]
fn only_an_explicit_false_changes_logins_and_the_check_of_peer_addresses() {
    for (value, is_changed) in [(None, false), (Some(""), false), (Some("=true"), false), (Some("=false"), true)] {
        let flags = value.map(|value| format!("--client-cert-auth{value} --peer-skip-client-san-verification{value}"));
        let (clients, peers) = policies(&format!("{SERVER} {PEER} {}", flags.unwrap_or_default()));
        assert_eq!((clients.ignores_common_name, peers.checks_source_address), (is_changed, is_changed), "{value:?}");
    }
}

#[test]
fn flags_without_certificates_add_no_rules() {
    let flags = "--client-cert-auth=false --peer-skip-client-san-verification=false --tls-min-version=TLS1.3";
    assert_eq!(policies(flags), Default::default());
}

#[test]
fn suites_that_the_library_lacks_only_narrow_the_choice() {
    let list = "TLS_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305,TLS_AES_128_GCM_SHA256,";
    let (clients, peers) = policies(&format!("--cipher-suites={list}"));
    assert_eq!((clients.tls12_suites, peers.tls12_suites), (Some(vec![0xcca8]), Some(vec![0xcca8])));
    assert_eq!(policies("--cipher-suites=TLS_AES_128_GCM_SHA256").0.tls12_suites, Some(Vec::new()));
}

#[test]
fn given_certificates_win_over_self_signed_ones() {
    let auto = "--data-dir=d --auto-tls --peer-auto-tls --self-signed-cert-validity=0";
    let created = settings(auto).unwrap();
    assert_eq!(created.peers.tls.as_ref().unwrap().cert, Path::new("d/fixtures/peer/cert.pem"));
    assert_eq!(created.transport.tls_policy.self_signed_years, Some(1));
    // A self-signed policy would switch off the verification of peers.
    assert_eq!(policies(&format!("{auto} {SERVER} {PEER}")), Default::default());
}

#[test]
fn refuses_restrictions_that_would_not_apply() {
    for (flags, expected) in [
        ("--auto-tls --client-cert-auth", "--client-cert-auth: needs --trusted-ca-file"),
        ("--auto-tls --client-crl-file=r", "--client-crl-file: needs --trusted-ca-file"),
        ("--auto-tls --client-cert-allowed-cn=a", "--client-cert-allowed-cn: needs --trusted-ca-file"),
        ("--auto-tls --client-cert-allowed-hostname=a", "--client-cert-allowed-hostname: needs --trusted-ca-file"),
        ("--peer-auto-tls --peer-crl-file=r", "--peer-crl-file: needs --peer-trusted-ca-file"),
        ("--peer-auto-tls --peer-client-cert-auth", "--peer-client-cert-auth: needs --peer-trusted-ca-file"),
        ("--peer-auto-tls --peer-trusted-ca-file=a", "--peer-trusted-ca-file: needs --peer-cert-file"),
        ("--peer-client-cert-file=c --peer-client-key-file=k", "--peer-client-cert-file: needs --peer-cert-file"),
        ("--tls-min-version=TLS1.3 --tls-max-version=TLS1.2", "--tls-max-version: TLS1.2 is lower"),
        ("--tls-min-version=TLS1.3 --cipher-suites=TLS_AES_128_GCM_SHA256", "applies only to TLS 1.2"),
        ("--tls-max-version=TLS1.2 --cipher-suites=TLS_AES_128_GCM_SHA256", "none of these is supported"),
        ("--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA", "none of these is supported"),
        ("--cipher-suites=ECDHE-RSA-AES128-GCM-SHA256", "use Go's names"),
    ] {
        let error = settings(flags).unwrap_err();
        assert!(error.contains(expected), "{flags}: {error}");
    }
}
