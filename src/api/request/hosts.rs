//! The host names to which a member answers without TLS.
//!
//! A site can make its own name resolve to 127.0.0.1 (DNS rebinding). Its pages then have the origin of the member, and
//! only the header `Host` gives them away. TLS prevents that, and a login makes it useless.

use std::net::IpAddr;

use hyper::{Request, header::HOST};
use url::Url;

use crate::base::config::{Allowed, Settings, Transport};

/// File with the name of the machine.
const MACHINE_NAME_FILE: &str = "/proc/sys/kernel/hostname";

#[derive(Debug)]
pub(super) struct Hosts {
    /// The value of `--host-whitelist`.
    listed: Allowed,
    /// Names with a dot that belong to this machine or to the operator.
    own: Vec<String>,
}

/// A connection without TLS, as far as the rule depends on it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entrance {
    /// True for TCP on loopback. No browser uses a Unix socket.
    pub(crate) is_loopback: bool,
    /// True for a listener for clients, and false for one for metrics.
    pub(crate) serves_clients: bool,
}

impl Hosts {
    pub(super) fn new(transport: &Transport, config: &Settings) -> Hosts {
        let origins = if let Allowed::Only(origins) = &transport.cors { &origins[..] } else { &[] };
        let peer_urls = config.initial_cluster.get(&config.name).into_iter().flatten();
        let urls = origins.iter().chain(&config.advertise_client_urls).chain(peer_urls);
        let mut own = Vec::from_iter(urls.filter_map(|url| Some(Url::parse(url).ok()?.host_str()?.to_owned())));
        own.extend(std::fs::read_to_string(MACHINE_NAME_FILE).map(|name| name.trim().to_owned()));
        let listed = match (&transport.hosts, &transport.cors) {
            // A page that may use the address gains nothing from a name.
            (Allowed::Local, Allowed::Any) => Allowed::Any,
            (hosts, _) => hosts.clone(),
        };
        Hosts { listed, own }
    }

    /// Returns true if the member answers to a name. Calls `has_authentication` only for an unknown name.
    pub(super) fn allows(&self, name: &str, entrance: Entrance, has_authentication: impl FnOnce() -> bool) -> bool {
        let is_in = |names: &[String]| names.iter().any(|own| own.eq_ignore_ascii_case(name));
        let is_own = || is_beyond_public_dns(name) || is_in(&self.own);
        match &self.listed {
            Allowed::Any => true,
            Allowed::Only(listed) if is_in(listed) => true,
            Allowed::Only(_) if entrance.serves_clients => entrance.is_loopback && is_own(),
            Allowed::Only(_) | Allowed::Local => !entrance.is_loopback || is_own() || has_authentication(),
        }
    }
}

/// Returns true if no foreign site can own a host.
fn is_beyond_public_dns(host: &str) -> bool {
    !host.contains('.') || host.parse::<IpAddr>().is_ok() || is_localhost(host)
}

/// Returns true for `localhost` and the names below it, which browsers resolve by themselves.
pub(super) fn is_localhost(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    name.rsplit('.').next().is_some_and(|top| top.eq_ignore_ascii_case("localhost"))
}

/// Returns the host that a request names, with its port: from the header of HTTP/1.1, or the target of HTTP/2.
pub(super) fn host_of<B>(request: &Request<B>) -> &str {
    let header = request.headers().get(HOST).and_then(|value| value.to_str().ok());
    header.or_else(|| request.uri().authority().map(|authority| authority.as_str())).unwrap_or_default()
}

/// Returns the host that a request names, without its port.
pub(super) fn host_name_of<B>(request: &Request<B>) -> &str {
    let host = host_of(request);
    match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => match host.rsplit_once(':') {
            Some((name, _)) if !name.contains(':') => name,
            _ => host,
        },
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::base::config::Settings;

    const LOOPBACK: Entrance = Entrance { is_loopback: true, serves_clients: true };

    fn hosts(flags: &str) -> Hosts {
        let settings = Settings::from_flags(flags.split_whitespace()).unwrap();
        Hosts::new(&settings.transport, &settings)
    }

    #[test]
    fn allows_the_names_that_no_foreign_site_can_own() {
        let hosts = hosts("--cors=https://app.example:8 --advertise-client-urls=http://kv.example:1");
        let allows = |host: &str| {
            let request = Request::builder().header(HOST, host).body(()).unwrap();
            hosts.allows(host_name_of(&request), LOOPBACK, || false)
        };
        let machine = std::fs::read_to_string(MACHINE_NAME_FILE).unwrap();
        let own = "127.0.0.1:1 192.0.2.1 [::1]:1 [::ffff:127.0.0.1] ::1 LocalHost:1 localhost. a.b.localhost store:1 \
                   App.Example kv.example:2";
        own.split(' ').chain([machine.trim(), ""]).for_each(|host| assert!(allows(host), "{host}"));
        let foreign = "evil.example evil.example.:1 localhost.evil.example 127.0.0.1.evil.example a.notlocalhost \
                       app.example.evil.example sub.app.example kv.example@evil.example";
        foreign.split(' ').for_each(|host| assert!(!allows(host), "{host}"));
        let http2 = Request::builder().uri("http://evil.example:1/kv").body(()).unwrap();
        assert_eq!(host_name_of(&http2), "evil.example");
    }

    #[test]
    fn checks_an_open_store_on_loopback_and_every_client_if_names_are_listed() {
        let (remote, metrics) =
            (Entrance { is_loopback: false, ..LOOPBACK }, Entrance { serves_clients: false, ..LOOPBACK });
        let remote_metrics = Entrance { is_loopback: false, ..metrics };
        let cases = [(LOOPBACK, false), (LOOPBACK, true), (remote, false), (metrics, false), (remote_metrics, false)];
        for (flags, name, expected) in [
            ("", "evil.example", [false, true, true, false, true]),
            ("--host-whitelist=*", "evil.example", [true; 5]),
            ("--cors=*", "evil.example", [true; 5]),
            ("--cors=* --host-whitelist=kv.example", "evil.example", [false, false, false, false, true]),
            ("--host-whitelist=kv.example", "KV.example", [true; 5]),
            ("--host-whitelist=kv.example", "127.0.0.1", [true, true, false, true, true]),
        ] {
            let hosts = hosts(flags);
            let allowed = cases.map(|(entrance, has_login)| hosts.allows(name, entrance, || has_login));
            assert_eq!(allowed, expected, "{flags}: {name}");
        }
    }
}
