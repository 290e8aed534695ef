//! Validation of peer URLs: `http://host:port` without a path, or the URL of a Unix socket.

use crate::base::{error::ApiError, input::lowercase_scheme};

const PEER_URLS_MAX: usize = 100;
const PEER_URL_BYTES_MAX: usize = 1024;

/// Returns the URLs without surrounding spaces, and with their schemes in lower case.
///
/// # Errors
/// There is no URL, one is invalid, or a limit is exceeded.
pub(crate) fn checked_peer_urls(urls: &[String]) -> Result<Vec<String>, ApiError> {
    let trimmed: Vec<String> = urls.iter().map(|url| lowercase_scheme(url.trim())).collect();
    if trimmed.len() > PEER_URLS_MAX || trimmed.iter().any(|url| url.len() > PEER_URL_BYTES_MAX) {
        return Err(ApiError::LimitExceeded(format!(
            "a member has at most {PEER_URLS_MAX} peer URLs of at most {PEER_URL_BYTES_MAX} bytes"
        )));
    }
    if trimmed.is_empty() || !trimmed.iter().all(|url| is_address(url)) {
        return Err(ApiError::MemberUrlsInvalid);
    }
    Ok(trimmed)
}

fn is_address(url: &str) -> bool {
    let Some((scheme, rest)) = url.split_once("://") else { return false };
    if url.chars().any(|c| c.is_control() || c == ' ') {
        return false;
    }
    match scheme {
        "http" | "https" => is_host_and_port(rest),
        "unix" | "unixs" => true,
        _ => false,
    }
}

/// Returns true for `host:port`, with an IPv6 address in brackets. As in etcd, host and port may be empty.
fn is_host_and_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let host_is_plain = match host.strip_prefix('[') {
        Some(bracketed) => bracketed.strip_suffix(']').is_some_and(|host| !host.contains(['[', ']', '/'])),
        None => !host.contains([':', '/', '?', '#', '[', ']']),
    };
    host_is_plain && port.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(urls: &[&str]) -> Result<Vec<String>, ApiError> {
        checked_peer_urls(&urls.iter().map(|&url| url.to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn accepts_and_trims_addresses() {
        assert_eq!(
            check(&[" http://b:1", "http://[::1]:2380"]),
            Ok(vec!["http://b:1".into(), "http://[::1]:2380".into()])
        );
        assert_eq!(check(&["HTTP://A:1"]), Ok(vec!["http://A:1".into()]));
        for good in ["https://10.0.0.1:2380", "unix://abc:7", "unixs://x", "http://:2380"] {
            assert_eq!(check(&[good]), Ok(vec![good.to_owned()]));
        }
    }

    #[test]
    fn rejects_more_or_longer_addresses_than_the_limits() {
        let url = |bytes: usize| format!("http://{}:1", "a".repeat(bytes - "http://:1".len()));
        assert!(check(&[&url(PEER_URL_BYTES_MAX)]).is_ok());
        assert!(matches!(check(&[&url(PEER_URL_BYTES_MAX + 1)]), Err(ApiError::LimitExceeded(_))));
        assert!(check(&["http://a:1"; PEER_URLS_MAX]).is_ok());
        assert!(matches!(check(&["http://a:1"; PEER_URLS_MAX + 1]), Err(ApiError::LimitExceeded(_))));
    }

    #[test]
    fn rejects_invalid_addresses() {
        assert_eq!(check(&[]), Err(ApiError::MemberUrlsInvalid));
        for bad in [
            "",
            "abc",
            "http://x",
            "http://127.0.0.1:80/a",
            "http://127.0.0.1:80/",
            "ftp://127.0.0.1:80",
            "http://a:b",
            "127.0.0.1:2380",
            "http://::1:2380",
            "http://a b:1",
        ] {
            assert_eq!(check(&["http://good:1", bad]), Err(ApiError::MemberUrlsInvalid), "{bad:?}");
        }
    }
}
