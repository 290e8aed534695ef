//! Escapes for text that a terminal would execute or reorder.
//!
//! Keys, values, names and error messages come from other people. The functions that write the output of commands pass
//! it through this module if it goes to a terminal.

use std::{
    fmt::Write as _,
    io::{self, IsTerminal as _},
};

use crate::base::shell::is_unprintable;

/// Returns bytes as text. Escapes bytes that are not UTF-8, and unprintable characters except newlines and tabs.
pub(in crate::cli) fn lines(bytes: &[u8]) -> String {
    escaped(bytes, |character| is_unprintable(character) && !matches!(character, '\n' | '\t'))
}

/// Returns a text with all unprintable characters escaped, including newlines and tabs.
pub(in crate::cli) fn line(text: &str) -> String {
    escaped(text.as_bytes(), is_unprintable)
}

/// Returns a part of a line of standard output: escaped by [`line()`] on a terminal, and unchanged otherwise.
pub(in crate::cli) fn field(text: &str) -> String {
    if io::stdout().is_terminal() { line(text) } else { text.to_owned() }
}

/// Returns compact JSON with the same meaning, in which unprintable characters are escaped. They occur only in strings.
pub(in crate::cli) fn json(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for character in text.chars() {
        if is_unprintable(character) {
            // Writing to a string cannot fail.
            let _ = write!(safe, "\\u{:04x}", u32::from(character));
        } else {
            safe.push(character);
        }
    }
    safe
}

/// Returns bytes as text. Escapes the selected characters, and bytes that are not UTF-8.
pub(in crate::cli) fn escaped(bytes: &[u8], needs_escape: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                _ if !needs_escape(character) => text.push(character),
                '\n' | '\r' | '\t' | '\\' => text.extend(character.escape_default()),
                _ => push_hex(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        push_hex(&mut text, chunk.invalid());
    }
    text
}

fn push_hex(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(text, "\\x{byte:02x}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_control_and_direction_characters() {
        assert_eq!(
            lines("ü\\\x1b\r\n\t\x7f\u{9b}\u{202e}".as_bytes()),
            "ü\\\\x1b\\r\n\t\\x7f\\xc2\\x9b\\xe2\\x80\\xae"
        );
        assert_eq!(lines(b"\x9b"), "\\x9b");
        assert_eq!(line("a\n\tb"), "a\\n\\tb");
        assert_eq!(json("\"ü\x7f\u{2066}\""), "\"ü\\u007f\\u2066\"");
    }
}
