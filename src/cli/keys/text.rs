//! Keys, values and changes as text and as JSON.

use std::{
    io::{self, IsTerminal as _},
    str,
};

use serde::Serialize;

use crate::cli::{
    client::{Entry, base64},
    output, terminal,
};

/// Minimum width of a value at the end of a line on a narrow terminal.
const VALUE_COLUMNS_MIN: usize = 10;

/// Writes bytes to standard output. A pipe or a file gets them unchanged; a terminal gets them as text with escapes.
pub(in crate::cli) fn write(bytes: &[u8]) -> io::Result<()> {
    output::write(bytes)
}

/// Writes one JSON object on a line.
pub(in crate::cli) fn write_json(value: &impl Serialize) -> io::Result<()> {
    write(output::json_line(serde_json::to_string(value)?).as_bytes())
}

/// Returns the width of the terminal, or `None` if standard output is a file or a pipe.
fn terminal_columns() -> Option<usize> {
    let out = io::stdout();
    let size = out.is_terminal().then(|| rustix::termios::tcgetwinsize(&out).ok()).flatten()?;
    Some(usize::from(size.ws_col)).filter(|columns| *columns > 0)
}

/// Returns bytes as text on one line. Control characters, and bytes that are not text, are escaped.
pub(in crate::cli) fn shown(bytes: &[u8]) -> String {
    terminal::escaped(bytes, |character| character == '\\' || character.is_control())
}

/// Returns a value for the end of a line that already has `used` columns. On a terminal, the value is cut at the right
/// edge. A value that is cut or is not text is followed by its size.
pub(super) fn value_at(used: usize, value: &[u8]) -> String {
    fitted(value, terminal_columns().map(|columns| columns.saturating_sub(used).max(VALUE_COLUMNS_MIN)))
}

fn fitted(value: &[u8], columns: Option<usize>) -> String {
    let text = terminal::field(&shown(value));
    let is_long = columns.is_some_and(|columns| text.chars().count() > columns);
    if !is_long && str::from_utf8(value).is_ok() {
        return text;
    }
    let size = format!("… ({} bytes)", value.len());
    let kept = columns.map_or(usize::MAX, |columns| columns.saturating_sub(size.chars().count()));
    if is_long {
        text.chars().take(kept).collect::<String>() + &size
    } else {
        format!("{text} ({} bytes)", value.len())
    }
}

/// Formats rows as columns that are separated by two spaces. Numbers are right-aligned. The last column is not padded.
/// The heading appears only on a terminal.
pub(in crate::cli) fn columns<const N: usize>(heading: [&str; N], rows: Vec<[String; N]>) -> String {
    let is_number = |cell: &String| cell == "-" || cell.bytes().all(|byte| byte.is_ascii_digit());
    let is_right: [bool; N] = std::array::from_fn(|column| rows.iter().all(|row| is_number(&row[column])));
    let has_heading = !rows.is_empty() && io::stdout().is_terminal();
    let heading = has_heading.then(|| heading.map(str::to_owned));
    let rows: Vec<[String; N]> = heading.into_iter().chain(rows.into_iter().map(output::fields)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    let line = |row: &[String; N]| {
        let cells = row.iter().enumerate().map(|(column, cell)| match (column + 1 == N, is_right[column]) {
            (true, _) => cell.clone(),
            (_, true) => format!("{cell:>width$}", width = widths[column]),
            (_, false) => format!("{cell:<width$}", width = widths[column]),
        });
        cells.collect::<Vec<_>>().join("  ") + "\n"
    };
    rows.iter().map(line).collect()
}

/// Returns bytes as text, or as base64 if they are not text. Each form has its own field in JSON.
fn text_or_base64(bytes: &[u8]) -> (Option<&str>, Option<String>) {
    match str::from_utf8(bytes) {
        Ok(text) => (Some(text), None),
        Err(_) => (None, Some(base64(bytes))),
    }
}

/// A name as JSON, with the field names of `/kv`.
#[derive(Debug, Default, Serialize)]
pub(in crate::cli) struct NameJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key64: Option<String>,
}

impl<'a> NameJson<'a> {
    pub(in crate::cli) fn new(name: &'a [u8]) -> NameJson<'a> {
        let (key, key64) = text_or_base64(name);
        NameJson { key, key64 }
    }
}

/// An entry as JSON, with the field names of `/kv`.
#[derive(Debug, Default, Serialize)]
pub(super) struct EntryJson<'a> {
    #[serde(flatten)]
    name: NameJson<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value64: Option<String>,
    revision: i64,
    created: i64,
    version: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
}

impl<'a> EntryJson<'a> {
    pub(super) fn new(entry: &'a Entry) -> EntryJson<'a> {
        let (value, value64) = text_or_base64(&entry.value);
        EntryJson { value, value64, ..EntryJson::without_value(entry) }
    }

    pub(super) fn without_value(entry: &'a Entry) -> EntryJson<'a> {
        EntryJson {
            name: NameJson::new(&entry.key),
            revision: entry.mod_revision,
            created: entry.create_revision,
            version: entry.version,
            lease: (entry.lease != 0).then(|| entry.lease.to_string()),
            ..EntryJson::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_only_what_is_not_text() {
        assert_eq!(shown("a ü/ß".as_bytes()), "a ü/ß");
        assert_eq!(shown(b"a\nb\x00\xff\\"), "a\\nb\\x00\\xff\\\\");
    }

    #[test]
    fn cuts_values_at_the_edge_of_the_terminal() {
        assert_eq!(fitted(b"short", Some(10)), "short");
        assert_eq!(fitted(&[b'a'; 40], Some(20)), "aaaaaaaa… (40 bytes)");
        assert_eq!(fitted(&[b'a'; 40], None), "a".repeat(40));
        assert_eq!(fitted(b"\x00\xff", None), "\\x00\\xff (2 bytes)");
    }

    #[test]
    fn aligns_numbers_to_the_right() {
        let rows = [["3", "-", "a"], ["12", "x", "bc"]].map(|row| row.map(str::to_owned));
        assert_eq!(columns(["A", "B", "C"], rows.to_vec()), " 3  -  a\n12  x  bc\n");
    }
}
