//! Converts JSON with comments and trailing commas, as editors and .NET accept it, to plain JSON.

use crate::input::tree::{FileError, invalid};

const UNCLOSED: &str = "the comment is not closed: end it with */";

/// Replaces comments and trailing commas with spaces, so that everything else keeps its line and column.
pub(super) fn remove(text: &str) -> Result<String, FileError> {
    let (mut plain, mut rest) = (String::with_capacity(text.len()), text);
    // The position of the last token if it is a comma after a value.
    let (mut comma, mut follows_value) = (None, false);
    while let Some(first) = rest.chars().next() {
        let comment = comment_bytes(rest).map_or_else(|| invalid(plain.matches('\n').count() + 1, UNCLOSED), Ok)?;
        if comment > 0 {
            plain.extend(rest[..comment].bytes().map(|byte| if byte == b'\n' { '\n' } else { ' ' }));
            rest = &rest[comment..];
            continue;
        }
        if let (Some(comma), '}' | ']') = (comma, first) {
            plain.replace_range(comma..=comma, " ");
        }
        if !first.is_ascii_whitespace() {
            comma = (first == ',' && follows_value).then_some(plain.len());
            follows_value = !"[{:,".contains(first);
        }
        let (token, after) = rest.split_at(if first == '"' { string_bytes(rest) } else { first.len_utf8() });
        plain.push_str(token);
        rest = after;
    }
    Ok(plain)
}

/// Returns the length of the comment at the start of a text, which may be 0. Returns `None` if it does not end.
fn comment_bytes(text: &str) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    let Some(content) = text.strip_prefix("/*") else { return Some(0) };
    Some(content.find("*/")? + "/**/".len())
}

/// Returns the length of the string at the start of a text, with its quotes.
fn string_bytes(text: &str) -> usize {
    let mut is_escaped = false;
    let end = text.bytes().skip(1).position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    });
    end.map_or(text.len(), |end| end + 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_comments_and_trailing_commas_become_spaces() {
        for (text, expected) in [
            ("[1, /* ä\n*/ ] // \"", "[1       \n   ]     "),
            (r#"{"a//":"/*\",]","b\\":[{},],}"#, r#"{"a//":"/*\",]","b\\":[{} ] }"#),
            ("1/**/2", "1    2"),
            (r#"[,] [1,,] {"a":,} "ä"#, r#"[,] [1,,] {"a":,} "ä"#),
        ] {
            assert_eq!(remove(text).as_deref(), Ok(expected));
        }
        assert_eq!(remove("{\n/*/}").map_err(|error| error.line), Err(Some(2)));
    }
}
