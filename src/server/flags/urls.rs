//! Parsers of the URLs and addresses in flags.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::flag_values::items;
use crate::base::{
    config::{InitialCluster, ListenAddress, ListenUrl, VOTERS_MAX},
    input::lowercase_scheme,
    sort,
};

/// Maximum number of URLs in one flag.
const URLS_MAX: usize = 64;

/// Splits a comma-separated list and checks that each item is a URL with a supported scheme. Returns the schemes in
/// lower case.
pub(crate) fn url_list(text: &str) -> Result<Vec<String>, String> {
    let urls: Vec<String> = items(text).map(|url| with_slashes(lowercase_scheme(url))).collect();
    if urls.is_empty() {
        return Err("expected a URL such as http://127.0.0.1:2379".to_owned());
    }
    if urls.len() > URLS_MAX {
        return Err(format!("at most {URLS_MAX} URLs are allowed"));
    }
    for url in &urls {
        if socket_path(url).is_none() {
            authority(url)?;
        }
    }
    Ok(urls)
}

/// Parses the client URLs of an etcd to follow. Returns each once, as `http(s)://host:port`.
pub(crate) fn source_urls(text: &str) -> Result<Vec<String>, String> {
    // The other errors repeat the URL.
    if text.contains('@') {
        return Err("a URL must not contain a user or a password: use the options for them".to_owned());
    }
    let mut urls = Vec::new();
    for url in url_list(text)? {
        authority(&url)?;
        let url = url.trim_end_matches('/').to_owned();
        if !urls.contains(&url) {
            urls.push(url);
        }
    }
    if (1..urls.len()).contains(&urls.iter().filter(|url| url.starts_with("https://")).count()) {
        return Err("the URLs mix http and https: use one of them for all members".to_owned());
    }
    Ok(urls)
}

/// Changes `unix:PATH`, which etcd also accepts, to `unix://PATH`.
fn with_slashes(url: String) -> String {
    match url.split_once(':') {
        Some((scheme @ ("unix" | "unixs"), path)) if !path.starts_with("//") => format!("{scheme}://{path}"),
        _ => url,
    }
}

/// Returns the path of a `unix://PATH` URL, or of a `unixs://PATH` URL, which uses TLS.
fn socket_path(url: &str) -> Option<&str> {
    let path = url.strip_prefix("unix://").or_else(|| url.strip_prefix("unixs://"))?;
    (!path.is_empty()).then_some(path)
}

/// Parses a comma-separated list of URLs to listen on.
pub(super) fn listen_urls(text: &str) -> Result<Vec<ListenUrl>, String> {
    let urls = url_list(text)?;
    urls.into_iter().map(|url| Ok(ListenUrl { address: listen_address(&url)?, url })).collect()
}

/// Returns the address of a URL to listen on: an IP address, localhost, or a Unix socket.
fn listen_address(url: &str) -> Result<ListenAddress, String> {
    if let Some(path) = socket_path(url) {
        return Ok(ListenAddress::Unix(path.into()));
    }
    let authority = authority(url)?;
    if let Ok(address) = authority.parse() {
        return Ok(ListenAddress::Tcp(address));
    }
    let port = authority.strip_prefix("localhost:").and_then(|port| port.parse().ok());
    let port = port.ok_or_else(|| {
        format!("{url}: expected http://ADDRESS:PORT or https://ADDRESS:PORT with an IP address or localhost, e.g. http://127.0.0.1:2379")
    })?;
    Ok(ListenAddress::Tcp(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)))
}

/// Returns the host and port of an http or https URL. The URL must have a port and no path.
pub(crate) fn authority(url: &str) -> Result<&str, String> {
    let authority = match url.split_once("://") {
        Some(("http" | "https", authority)) => authority,
        _ => return Err(format!("{url}: expected a URL such as http://127.0.0.1:2379")),
    };
    let authority = authority.strip_suffix('/').unwrap_or(authority);
    let has_port =
        authority.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    if !has_port || authority.contains(['/', '?', '#', '@']) {
        return Err(format!("{url}: expected a URL with a port and without a path, such as http://127.0.0.1:2379"));
    }
    Ok(authority)
}

/// Parses `members`, a comma-separated list of NAME=URL pairs in which a name occurs once for each of its URLs. The
/// list must contain the member `name` with exactly these peer URLs. Without a list, the cluster has only this member.
pub(crate) fn initial_cluster(
    members: Option<&str>,
    name: &str,
    mut peer_urls: Vec<String>,
) -> Result<InitialCluster, String> {
    sort::ascending(&mut peer_urls);
    let Some(members) = members else { return Ok([(name.to_owned(), peer_urls)].into()) };
    let cluster = member_list(members)?;
    match cluster.get(name) {
        _ if cluster.len() > VOTERS_MAX => Err(format!("at most {VOTERS_MAX} members are allowed")),
        None => Err(format!("this member, {name} (--name), is not listed")),
        Some(urls) if *urls != peer_urls => {
            Err("the URLs differ from those of --initial-advertise-peer-urls".to_owned())
        }
        Some(_) => Ok(cluster),
    }
}

/// Parses a comma-separated list of NAME=URL pairs.
pub(super) fn member_list(members: &str) -> Result<InitialCluster, String> {
    let mut cluster = InitialCluster::new();
    for pair in items(members) {
        let member = pair.split_once('=').filter(|(member, _)| !member.is_empty());
        let (member, url) =
            member.ok_or_else(|| format!("{pair}: expected NAME=URL, such as default=http://localhost:2380"))?;
        let url = &*lowercase_scheme(url);
        authority(url)?;
        if cluster.values().flatten().any(|other| other == url) {
            return Err(format!("{url} is listed twice"));
        }
        cluster.entry(member.to_owned()).or_default().push(url.to_owned());
    }
    cluster.values_mut().for_each(|urls| sort::ascending(urls));
    Ok(cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_listen_urls() {
        let addresses =
            |text: &str| listen_urls(text).map(|urls| urls.into_iter().map(|url| url.address).collect::<Vec<_>>());
        let address = |text: &str| ListenAddress::Tcp(text.parse().expect("a test's address"));
        assert_eq!(addresses("http://127.0.0.1:2379"), Ok(vec![address("127.0.0.1:2379")]));
        assert_eq!(addresses("http://localhost:0/"), Ok(vec![address("127.0.0.1:0")]));
        assert_eq!(
            addresses("http://0.0.0.0:1, http://[::1]:65535"),
            Ok(vec![address("0.0.0.0:1"), address("[::1]:65535")])
        );
        let mixed = listen_urls("http://127.0.0.1:1,https://127.0.0.1:2").expect("two listeners");
        assert_eq!(mixed.iter().map(ListenUrl::is_tls).collect::<Vec<_>>(), [false, true]);
        // As in etcd, everything after `://` is the path, even if it looks like a host name.
        let sockets = listen_urls("unix:///run/a.sock,unixs://localhost:2379").expect("two sockets");
        assert_eq!(sockets[0].address, ListenAddress::Unix("/run/a.sock".into()));
        assert_eq!(sockets[1].address, ListenAddress::Unix("localhost:2379".into()));
        assert_eq!(sockets.iter().map(ListenUrl::is_tls).collect::<Vec<_>>(), [false, true]);
        for (text, expected) in [
            ("127.0.0.1:2379", "expected a URL such as"),
            ("unix://", "expected a URL such as"),
            ("http://127.0.0.1", "with a port"),
            ("http://127.0.0.1:99999", "with a port"),
            ("http://127.0.0.1:2379/v3", "without a path"),
            ("http://example.com:2379", "with an IP address or localhost"),
            ("", "expected a URL such as"),
            (",", "expected a URL such as"),
        ] {
            let error = addresses(text).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn advertised_urls_may_contain_host_names_and_https() {
        assert_eq!(url_list("https://a.example:1,http://b:2").map(|urls| urls.len()), Ok(2));
        assert!(url_list("http://a").is_err());
    }

    #[test]
    fn the_initial_cluster_must_contain_this_member() {
        let peer_urls = ["http://h:1".to_owned(), "http://h:2".to_owned()];
        let parse = |members| initial_cluster(Some(members), "a", peer_urls.to_vec());
        let expected = [("a".into(), peer_urls.to_vec()), ("b".into(), vec!["http://h:3".into()])];
        assert_eq!(parse("a=http://h:2,b=http://h:3, a=http://h:1"), Ok(expected.into()));
        for (members, expected) in [
            ("http://h:1", "expected NAME=URL"),
            ("=http://h:1", "expected NAME=URL"),
            ("a=h:1", "expected a URL"),
            ("a=http://h:1", "the URLs differ"),
            ("a=http://h:1,b=http://h:1", "http://h:1 is listed twice"),
            ("b=http://h:2", "this member, a (--name), is not listed"),
        ] {
            let error = parse(members).expect_err(members);
            assert!(error.contains(expected), "{members}: {error}");
        }
    }
}
