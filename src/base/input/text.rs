//! Text files as people save them: passwords, tokens, PEM, JSON and YAML.
//!
//! Editors on Windows add a byte order mark and end lines with CRLF, and PowerShell writes UTF-16. The result is UTF-8
//! without the mark. Values of keys are not text files: they never pass through here.

use std::{
    borrow::Cow,
    fs::File,
    io::{self, Read},
    path::Path,
};

use thiserror::Error;

/// Reason why a file is not readable text. The caller adds the name of the file.
#[derive(Debug, Error)]
pub(crate) enum TextError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the text is larger than {0} bytes")]
    TooLarge(u64),
    #[error("line {0} is not valid UTF-8: save the text as UTF-8")]
    NotUtf8(usize),
    #[error("the text begins with the byte order mark of UTF-16, but is not valid UTF-16: save it as UTF-8")]
    NotUtf16,
    #[error("line {0} contains NUL or Ctrl-Z: remove it, and save the text as UTF-8")]
    Control(usize),
}

/// Reads a text file of at most `bytes_max` bytes.
pub(crate) fn read_file(path: &Path, bytes_max: u64) -> Result<String, TextError> {
    read(File::open(path)?, bytes_max)
}

/// Reads a text of at most `bytes_max` bytes to its end. Its lines then end with LF.
pub(crate) fn read(source: impl Read, bytes_max: u64) -> Result<String, TextError> {
    let mut text = decode(&read_bytes(source, bytes_max)?)?.into_owned();
    if text.contains('\r') {
        text = text.replace("\r\n", "\n").replace('\r', "\n");
    }
    // UTF-16 without a mark, or the Ctrl-Z that `copy` appends on Windows, would silently change a password or value.
    match text.find(['\0', '\x1a']) {
        Some(offset) => Err(TextError::Control(line_at(text.as_bytes(), offset))),
        None => Ok(text),
    }
}

/// Reads at most `bytes_max` bytes to their end, unchanged.
pub(crate) fn read_bytes(source: impl Read, bytes_max: u64) -> Result<Vec<u8>, TextError> {
    let mut bytes = Vec::new();
    source.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max { Err(TextError::TooLarge(bytes_max)) } else { Ok(bytes) }
}

/// Returns the text in the bytes of a file.
pub(crate) fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    if let Some(text) = from_utf16(bytes)? {
        return Ok(text.into());
    }
    let bytes = without_utf8_mark(bytes);
    str::from_utf8(bytes).map(Cow::from).map_err(|error| TextError::NotUtf8(line_at(bytes, error.valid_up_to())))
}

/// Converts bytes as [`decode`] does, but keeps those that are not valid UTF-8. The comments in a PEM file may have any
/// encoding, and a piece of a request may end inside a character.
pub(crate) fn normalize(bytes: &[u8]) -> Result<Cow<'_, [u8]>, TextError> {
    Ok(from_utf16(bytes)?.map_or(without_utf8_mark(bytes).into(), |text| text.into_bytes().into()))
}

/// Returns `None` if the bytes do not begin with a byte order mark of UTF-16.
fn from_utf16(bytes: &[u8]) -> Result<Option<String>, TextError> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => String::from_utf16le(rest),
        [0xfe, 0xff, rest @ ..] => String::from_utf16be(rest),
        _ => return Ok(None),
    };
    text.map(Some).map_err(|_| TextError::NotUtf16)
}

pub(crate) fn without_utf8_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes)
}

fn line_at(text: &[u8], offset: usize) -> usize {
    memchr::memchr_iter(b'\n', &text[..offset]).count() + 1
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
            (utf16("a: 1", u16::to_le_bytes), "line 1 contains NUL"),
            (b"\xff\xfea".to_vec(), "not valid UTF-16"),
            (b"\xff\xfe\0\0a\0\0\0".to_vec(), "line 1 contains NUL"),
            (b"A=1\r\nB=2\x1a".to_vec(), "line 2 contains NUL or Ctrl-Z"),
            (vec![b'a'; 101], "larger than 100 bytes"),
        ] {
            let error = read(&saved[..], 100).expect_err(cause).to_string();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn keeps_other_encodings_in_comments() {
        assert_eq!(&*normalize(b"\xef\xbb\xbf# caf\xe9\r\n").expect("bytes"), b"# caf\xe9\r\n");
    }
}
