//! Formats of a folder.

use base64_simd::STANDARD;
use hyper::header::HeaderValue;
use percent_encoding::percent_encode_byte;
use serde_json::value::RawValue;

use super::{
    entry::write_entry,
    problem::{Failure, bad_request},
};
use crate::{
    api::codec::{range_writer::ListFormat, write},
    store::mvcc::KeyValueRef,
};

/// Beginning of a name in a map that is written as base64.
const BASE64_PREFIX: &str = "base64:";

/// Format of a folder, as in the parameter `as`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// The names of the keys, one per line.
    Keys,
    /// A JSON object with the names and the values.
    Map,
    /// A JSON array of the values.
    Values,
    /// One entry per line, and a last line with the revision and the count.
    Ndjson,
}

impl Format {
    pub(super) fn parse(text: &str) -> Result<Format, Failure> {
        match text {
            "keys" => Ok(Format::Keys),
            "map" => Ok(Format::Map),
            "values" => Ok(Format::Values),
            "ndjson" => Ok(Format::Ndjson),
            _ => Err(bad_request(format!("There is no format {text:?}: expected keys, map, values or ndjson."))),
        }
    }
}

/// Writes a folder.
#[derive(Clone, Debug)]
pub(super) struct FolderWriter {
    format: Format,
    /// Length of the folder's name. A map omits this prefix from its keys.
    prefix_bytes: usize,
    with_values: bool,
    /// Store revision of the data in the response.
    revision: i64,
    /// True before the first pair.
    is_empty: bool,
    /// Number of keys that a search has found so far, or `None` if the whole folder is returned.
    found: Option<i64>,
}

impl FolderWriter {
    pub(super) fn new(format: Format, prefix_bytes: usize, with_values: bool, is_search: bool) -> FolderWriter {
        FolderWriter { format, prefix_bytes, with_values, revision: 0, is_empty: true, found: is_search.then_some(0) }
    }

    pub(super) fn content_type(&self) -> HeaderValue {
        HeaderValue::from_static(match self.format {
            Format::Keys => "text/plain; charset=utf-8",
            Format::Map | Format::Values => "application/json",
            Format::Ndjson => "application/x-ndjson",
        })
    }

    /// Returns a writer for the folder at this revision.
    pub(super) fn at(&self, revision: i64) -> FolderWriter {
        FolderWriter { revision, ..self.clone() }
    }

    /// Writes the end of the response. `next` is the query of the next page.
    pub(super) fn end_page(&self, out: &mut Vec<u8>, count: i64, next: Option<&str>) {
        let (open, close) = match self.format {
            Format::Keys => return,
            Format::Map => (b'{', b'}'),
            Format::Values => (b'[', b']'),
            Format::Ndjson => {
                let mut last = write::Object::begin(out);
                write::number(last.name("revision"), self.revision);
                write::number(last.name("count"), self.found.unwrap_or(count));
                last.string("next", next.unwrap_or_default());
                last.end();
                out.push(b'\n');
                return;
            }
        };
        if self.is_empty {
            out.push(open);
        }
        out.extend_from_slice(&[close, b'\n']);
    }

    /// Begins an item of a JSON object or array.
    fn separate(&mut self, out: &mut Vec<u8>, open: u8) {
        out.push(if self.is_empty { open } else { b',' });
        self.is_empty = false;
    }
}

impl ListFormat for FolderWriter {
    fn pair(&mut self, out: &mut Vec<u8>, kv: KeyValueRef<'_>) {
        self.found = self.found.map(|found| found + 1);
        match self.format {
            Format::Keys => {
                write_line_name(out, kv.key);
                out.push(b'\n');
            }
            Format::Map => {
                self.separate(out, b'{');
                write_map_name(out, kv.key.get(self.prefix_bytes..).unwrap_or_default());
                out.push(b':');
                write_text(out, kv.value);
            }
            Format::Values => {
                self.separate(out, b'[');
                match serde_json::from_slice::<&RawValue>(kv.value) {
                    Ok(json) => out.extend_from_slice(json.get().as_bytes()),
                    Err(_) => write_text(out, kv.value),
                }
            }
            Format::Ndjson => {
                write_entry(out, kv, self.with_values);
                out.push(b'\n');
            }
        }
    }

    fn end(&mut self, out: &mut Vec<u8>, count: i64) {
        self.end_page(out, count, None);
    }
}

/// Writes a name as one line of text. Percent-encodes control characters, bytes that are not valid UTF-8, and a percent
/// sign that would look like such an encoding.
fn write_line_name(out: &mut Vec<u8>, name: &[u8]) {
    let encode = |out: &mut Vec<u8>, byte: &u8| out.extend_from_slice(percent_encode_byte(*byte).as_bytes());
    for chunk in name.utf8_chunks() {
        let mut rest = chunk.valid().as_bytes();
        while let [byte, after @ ..] = rest {
            match rest {
                [b'%', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => encode(out, byte),
                _ if byte.is_ascii_control() => encode(out, byte),
                _ => out.push(*byte),
            }
            rest = after;
        }
        chunk.invalid().iter().for_each(|byte| encode(out, byte));
    }
}

/// Writes a name as a JSON string. Uses base64 if the name is not valid UTF-8, or would look like such a name.
fn write_map_name(out: &mut Vec<u8>, name: &[u8]) {
    match str::from_utf8(name) {
        Ok(text) if !text.starts_with(BASE64_PREFIX) => write::string(out, text),
        _ => write::string(out, &format!("{BASE64_PREFIX}{}", STANDARD.encode_to_string(name))),
    }
}

/// Writes a value as a string, or `null` if it is not valid UTF-8.
fn write_text(out: &mut Vec<u8>, value: &[u8]) {
    match std::str::from_utf8(value) {
        Ok(text) => write::string(out, text),
        Err(_) => out.extend_from_slice(b"null"),
    }
}
