//! Text files as people save them: passwords, tokens, PEM, JSON and YAML.
//!
//! Editors on Windows add a byte order mark and end lines with CRLF, and PowerShell writes UTF-16. The result is UTF-8
//! without the mark, and its lines end with LF. Values of keys are not text files: they never pass through here.

use std::{
    borrow::Cow,
    fs::File,
    io::{self, Read},
    path::Path,
};

use thiserror::Error;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
/// End-of-file character, which `copy` on Windows appends when it joins files.
const CONTROL_Z: u8 = 0x1a;

/// Reason why a file is not readable text. The caller adds the name of the file.
#[derive(Debug, Error)]
pub(crate) enum TextError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the text is larger than {0} bytes")]
    TooLarge(u64),
    #[error("line {0} is not valid UTF-8: save the text as UTF-8")]
    NotUtf8(usize),
    #[error("the text seems to be {0}: save it as UTF-8")]
    Encoding(&'static str),
}

/// Reads a text file of at most `bytes_max` bytes.
pub(crate) fn read_file(path: &Path, bytes_max: u64) -> Result<String, TextError> {
    read(File::open(path)?, bytes_max)
}

/// Reads a text of at most `bytes_max` bytes to its end.
pub(crate) fn read(source: impl Read, bytes_max: u64) -> Result<String, TextError> {
    Ok(decode(&read_bytes(source, bytes_max)?)?.into_owned())
}

/// Reads at most `bytes_max` bytes to their end, unchanged.
pub(crate) fn read_bytes(source: impl Read, bytes_max: u64) -> Result<Vec<u8>, TextError> {
    let mut bytes = Vec::new();
    source.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max { Err(TextError::TooLarge(bytes_max)) } else { Ok(bytes) }
}

/// Returns the text in the bytes of a file.
pub(crate) fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    let not_utf8 = |valid: &[u8]| TextError::NotUtf8(memchr::memchr_iter(b'\n', valid).count() + 1);
    match normalize(bytes)? {
        Cow::Borrowed(bytes) => str::from_utf8(bytes).map(Cow::from).map_err(|e| not_utf8(&bytes[..e.valid_up_to()])),
        Cow::Owned(bytes) => String::from_utf8(bytes)
            .map(Cow::from)
            .map_err(|error| not_utf8(&error.as_bytes()[..error.utf8_error().valid_up_to()])),
    }
}

/// Converts the bytes of a file as [`decode`] does, but keeps bytes that are not valid UTF-8. Comments in PEM files may
/// have any encoding.
pub(crate) fn normalize(bytes: &[u8]) -> Result<Cow<'_, [u8]>, TextError> {
    let utf8 = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(TextError::Encoding("UTF-32")),
        [0xff, 0xfe, rest @ ..] => Cow::Owned(from_utf16(rest, u16::from_le_bytes)?),
        [0xfe, 0xff, rest @ ..] => Cow::Owned(from_utf16(rest, u16::from_be_bytes)?),
        [1..=127, 0, 1..=127, 0, ..] | [0, 1..=127, 0, 1..=127, ..] => {
            return Err(TextError::Encoding("UTF-16 without a byte order mark"));
        }
        _ => Cow::Borrowed(bytes),
    };
    Ok(match utf8 {
        Cow::Borrowed(bytes) => with_line_feeds(without_marks(bytes)),
        Cow::Owned(bytes) => Cow::Owned(with_line_feeds(without_marks(&bytes)).into_owned()),
    })
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Vec<u8>, TextError> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.ok().filter(|_| rest.is_empty()).map(String::into_bytes).ok_or(TextError::Encoding("damaged UTF-16"))
}

/// Removes the marks at the beginning and the end. A tool that does not know the byte order mark can add a second one.
fn without_marks(mut bytes: &[u8]) -> &[u8] {
    while let Some(rest) = bytes.strip_prefix(UTF8_MARK) {
        bytes = rest;
    }
    bytes.strip_suffix(&[CONTROL_Z]).unwrap_or(bytes)
}

/// Replaces CRLF and CR with LF. Also removes a byte order mark after a line break, where `cat` has joined two files.
fn with_line_feeds(bytes: &[u8]) -> Cow<'_, [u8]> {
    if memchr::memchr(b'\r', bytes).is_none() && memchr::memmem::find(bytes, b"\n\xef\xbb\xbf").is_none() {
        return Cow::Borrowed(bytes);
    }
    let (mut text, mut rest) = (Vec::with_capacity(bytes.len()), bytes);
    while let Some(end) = memchr::memchr2(b'\r', b'\n', rest) {
        text.extend_from_slice(&rest[..end]);
        text.push(b'\n');
        rest = rest[end..].strip_prefix(b"\r\n").unwrap_or(&rest[end + 1..]);
        rest = rest.strip_prefix(UTF8_MARK).unwrap_or(rest);
    }
    text.extend_from_slice(rest);
    Cow::Owned(text)
}

/// Removes the line break at the end of a secret that was made from a file.
pub(crate) fn without_line_break(secret: &str) -> &str {
    secret.trim_end_matches(['\r', '\n'])
}

/// Reads a file with a bearer token. The error names the file, and quotes none of it.
pub(crate) fn read_token(path: &Path) -> Result<String, String> {
    const FILE_BYTES_MAX: u64 = 64 << 10;
    match read_file(path, FILE_BYTES_MAX).as_deref().map(str::trim) {
        Ok(token) if !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(token.into()),
        Ok(_) => Err(format!("{}: the file must contain one token, and nothing else", path.display())),
        Err(error) => Err(format!("{}: {error}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_way_of_saving_gives_the_same_text() {
        for saved in [
            "é: 1\nb: 2\n".into(),
            "é: 1\r\nb: 2\r\n".into(),
            "é: 1\rb: 2\r".into(),
            "\u{feff}é: 1\nb: 2\n".into(),
            "\u{feff}\u{feff}é: 1\r\n\u{feff}b: 2\r\n\x1a".into(),
            utf16("\u{feff}é: 1\r\nb: 2\r\n", u16::to_le_bytes),
            utf16("\u{feff}é: 1\nb: 2\n", u16::to_be_bytes),
        ] {
            assert_eq!(read(&saved[..], 100).expect("text"), "é: 1\nb: 2\n", "{saved:?}");
        }
    }

    #[test]
    fn names_the_cause_of_a_refusal() {
        for (saved, cause) in [
            (b"a: 1\r\nb: caf\xe9\n".to_vec(), "line 2 is not valid UTF-8"),
            (b"caf\xe9".to_vec(), "line 1 is not valid UTF-8"),
            (utf16("a: 1", u16::to_le_bytes), "UTF-16 without a byte order mark"),
            (b"\xff\xfea".to_vec(), "damaged UTF-16"),
            (b"\xff\xfe\0\0a\0\0\0".to_vec(), "UTF-32"),
            (vec![b'a'; 101], "larger than 100 bytes"),
        ] {
            let error = read(&saved[..], 100).expect_err(cause).to_string();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn keeps_other_encodings_in_comments() {
        assert_eq!(&*normalize(b"\xef\xbb\xbf# caf\xe9\r\n").expect("bytes"), b"# caf\xe9\n");
    }
}
