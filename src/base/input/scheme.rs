//! Scheme names of URLs.

/// Returns a URL with its scheme in lower case (RFC 3986, 3.1). Returns other text unchanged.
pub(crate) fn lowercase_scheme(url: &str) -> String {
    match url.split_once("://") {
        Some((scheme, rest)) if scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()) => {
            format!("{}://{rest}", scheme.to_ascii_lowercase())
        }
        _ => url.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_only_the_scheme() {
        assert_eq!(lowercase_scheme("HTTPS://Host:1/Path"), "https://Host:1/Path");
        assert_eq!(lowercase_scheme("Unix:///Run/A.sock"), "unix:///Run/A.sock");
        assert_eq!(lowercase_scheme("Host:2379"), "Host:2379");
        assert_eq!(lowercase_scheme("Name=http://a"), "Name=http://a");
    }
}
