//! The URL of a member, or of a proxy in front of it.

use hyper::Uri;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct MemberUrl {
    /// Host and port for the connection.
    pub(super) authority: String,
    /// Value of the header `Host`, by which a proxy selects its rules.
    pub(super) host: String,
    /// Path before each route, without a final slash.
    pub(super) base: String,
}

impl MemberUrl {
    pub(super) fn parse(url: &str) -> Result<MemberUrl, String> {
        if url.contains('@') {
            return Err("--endpoint contains a user: pass it with --user instead".into());
        }
        let invalid = || format!("{url}: expected a URL such as http://127.0.0.1:2379 or https://example.com/store");
        let uri: Uri = url.parse().ok().filter(|_| !url.contains(['?', '#'])).ok_or_else(invalid)?;
        let host = uri.authority().filter(|host| !host.host().is_empty()).ok_or_else(invalid)?;
        let port = match (uri.scheme_str(), host.as_str() == host.host()) {
            (Some("http"), true) => 80,
            (Some("https"), true) => 443,
            (Some("http" | "https"), false) => host.port_u16().ok_or_else(invalid)?,
            _ => return Err(invalid()),
        };
        let base = uri.path().trim_end_matches('/').to_owned();
        Ok(MemberUrl { authority: format!("{}:{port}", host.host()), host: host.to_string(), base })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn a_url_may_have_a_path_and_needs_no_port() {
        for (url, expected) in [
            ("http://a:1", ["a:1", "a:1", ""]),
            ("http://[::1]/", ["[::1]:80", "[::1]", ""]),
            ("https://a/b/c/", ["a:443", "a", "/b/c"]),
        ] {
            let MemberUrl { authority, host, base } = MemberUrl::parse(url).unwrap();
            assert_eq!([authority, host, base], expected);
        }
        for url in ["http://a:", "http://a:99999", "http://:1", "ftp://a", "http://a/?b", "http://u:secret@a"] {
            assert!(!MemberUrl::parse(url).unwrap_err().contains("secret"), "{url}");
        }
    }
}
