//! Text in headers. A value can contain any byte but control characters, whereas `HeaderValue` converts only ASCII.

use hyper::{
    HeaderMap,
    header::{AsHeaderName, HeaderName, HeaderValue},
};
use percent_encoding::{CONTROLS, utf8_percent_encode};

/// Sets a header. Percent-encodes control characters, and all characters outside ASCII.
pub(crate) fn set_text(headers: &mut HeaderMap, name: HeaderName, text: &str) {
    match HeaderValue::try_from(utf8_percent_encode(text, CONTROLS).to_string()) {
        Ok(value) => drop(headers.insert(name, value)),
        Err(error) => tracing::error!(%name, %error, "failed to set a header"),
    }
}

/// Returns the trimmed items of a list, from all lines of its header. An item that is not UTF-8 is returned empty, and
/// does not hide the others.
pub(crate) fn items<'h>(
    headers: &'h HeaderMap,
    name: impl AsHeaderName,
    separators: &'static [u8],
) -> impl Iterator<Item = &'h str> {
    let lines = headers.get_all(name).into_iter();
    let items = lines.flat_map(move |line| line.as_bytes().split(move |byte| separators.contains(byte)));
    items.map(|item| str::from_utf8(item.trim_ascii()).unwrap_or_default())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use hyper::header::{COOKIE, WARNING};

    use super::*;

    #[test]
    fn any_text_fits_into_a_header() {
        let mut headers = HeaderMap::new();
        set_text(&mut headers, WARNING, "café: 100 %\r\n\u{7f}");
        assert_eq!(headers[WARNING], "caf%C3%A9: 100 %%0D%0A%7F");
    }

    #[test]
    fn an_item_outside_ascii_hides_no_other_item() {
        let mut headers = HeaderMap::new();
        headers.append(COOKIE, HeaderValue::from_bytes(b"a=caf\xe9; b=1").unwrap());
        headers.append(COOKIE, HeaderValue::from_bytes("c=café;d=2".as_bytes()).unwrap());
        assert_eq!(Vec::from_iter(items(&headers, COOKIE, b";")), ["", "b=1", "c=café", "d=2"]);
    }
}
