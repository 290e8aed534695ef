//! Checks that a peer connects from an address that its certificate names, directly or through DNS.

use std::net::IpAddr;

use tokio::task::JoinSet;
use tokio_rustls::rustls::CertificateError;
use x509_parser::prelude::GeneralName;

use crate::net::tls::{
    certificate,
    defect::{Defect, Reason},
};

/// Maximum number of host names of one certificate that are resolved.
const LOOKUPS_MAX: usize = 32;

/// Checks the address. As in etcd, a certificate without host names and addresses is valid everywhere.
pub(super) async fn check(der: &[u8], address: IpAddr) -> Result<(), CertificateError> {
    let (leaf, address) = (certificate::parse(der)?, address.to_canonical());
    let names = certificate::names(&leaf);
    let is_restricted = names.iter().any(|name| matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_)));
    if !is_restricted || certificate::is_valid_for(&leaf, &address.to_string()) {
        return Ok(());
    }
    let hosts: Vec<String> = names
        .iter()
        .filter_map(|name| if let GeneralName::DNSName(host) = name { Some((*host).to_owned()) } else { None })
        .collect();
    // The lookups run together, so that a name without an answer does not use up the time for the handshake.
    let mut lookups = JoinSet::new();
    for host in hosts.iter().filter(|host| !host.starts_with("*.")).take(LOOKUPS_MAX) {
        let host = host.clone();
        lookups.spawn_blocking(move || {
            dns_lookup::lookup_host(&host).is_ok_and(|mut found| found.any(|found| found.to_canonical() == address))
        });
    }
    if !hosts.is_empty() {
        lookups.spawn_blocking(move || dns_lookup::lookup_addr(&address).is_ok_and(|name| is_listed(&name, &hosts)));
    }
    while let Some(is_match) = lookups.join_next().await {
        if is_match.unwrap_or(false) {
            return Ok(());
        }
    }
    let problem = format!("does not name the address {address}, as --peer-skip-client-san-verification=false requires");
    Err(Defect::error(Reason::NotAllowed, format!("{} {problem}", certificate::describe(&leaf))))
}

/// Returns true if the result of a reverse lookup is among the hosts. Here a wildcard covers any number of labels.
fn is_listed(name: &str, hosts: &[String]) -> bool {
    let name = name.trim_end_matches('.');
    hosts.iter().any(|host| if host.starts_with("*.") { name.ends_with(&host[1..]) } else { name == host })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_names_of_reverse_lookups() {
        let hosts = ["a.example".to_owned(), "*.etcd.svc".to_owned()];
        for (name, expected) in
            [("a.example.", true), ("m.0.etcd.svc", true), ("b.a.example", false), ("xetcd.svc", false)]
        {
            assert_eq!(is_listed(name, &hosts), expected, "{name}");
        }
    }
}
