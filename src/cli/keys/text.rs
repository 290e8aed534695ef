//! Keys, values and changes as text and as JSON.

use std::{
    io::{self, IsTerminal as _},
    str,
    time::{Duration, Instant},
};

use serde_json::Value;
use similar::algorithms::{Capture, Compact, Replace, myers};

use crate::{
    api::{
        JsonObject,
        entry_json::{self, Values},
    },
    base::proto::mvccpb::KeyValue,
    cli::output::{self, terminal, write},
};

/// Time after which a comparison of two values settles for more lines than necessary.
const DIFF_TIME_MAX: Duration = Duration::from_secs(2);
/// Minimum width of a value at the end of a line on a narrow terminal.
const VALUE_COLUMNS_MIN: usize = 10;

/// Writes one JSON object on a line.
pub(in crate::cli) fn write_json(value: &Value) -> io::Result<()> {
    write(output::json_line(value.to_string().as_bytes()).as_bytes())
}

/// Writes one JSON object on a line, with its fields in the order in which `fields` adds them.
pub(in crate::cli) fn write_object(fields: impl FnOnce(&mut JsonObject<'_>)) -> io::Result<()> {
    let mut text = Vec::new();
    let mut object = JsonObject::begin(&mut text);
    fields(&mut object);
    object.end();
    write(output::json_line(&text).as_bytes())
}

/// Writes an entry in the JSON format of `/kv`.
pub(super) fn write_entry(entry: &KeyValue, with_value: bool) -> io::Result<()> {
    write_object(|object| entry_json::write_fields(object, entry.into(), Values::raw_if(with_value)))
}

/// Returns the lines that differ between two texts. In each place, the old lines come first.
pub(super) fn changed_lines(old: &str, new: &str) -> String {
    // Unlike `str::lines`, this keeps carriage returns.
    let [old, new] = [old, new].map(|text| Vec::from_iter(text.split_terminator('\n')));
    let (deadline, mut text) = (Some(Instant::now() + DIFF_TIME_MAX), String::new());
    // `similar::capture_diff` would compile every other algorithm too.
    let mut steps = Compact::new(Replace::new(Capture::new()), &old, &new);
    let Ok(()) = myers::diff_deadline(&mut steps, &old, 0..old.len(), &new, 0..new.len(), deadline);
    for step in steps.into_inner().into_inner().ops().iter().filter(|step| step.tag() != similar::DiffTag::Equal) {
        text.extend(step.old_range().map(|line| format!("-{}\n", old[line])));
        text.extend(step.new_range().map(|line| format!("+{}\n", new[line])));
    }
    text
}

/// Writes a name in the JSON format of `/kv`.
pub(in crate::cli) fn write_name(name: &[u8]) -> io::Result<()> {
    write_object(|object| entry_json::write_key(object, name))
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
    let mut layout: [_; N] = std::array::from_fn(|column| (output::width(&rows, column), is_right[column]));
    layout[N - 1].0 = 0;
    let line = |row| output::aligned(row, &layout) + "\n";
    rows.iter().map(line).collect()
}

/// Returns the text of an error without its full stop, and without a member's remark that nothing was written.
pub(super) fn without_outcome(error: &str) -> &str {
    error.trim_end_matches(" Nothing was written.").trim_end_matches('.')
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
    fn shows_only_lines_that_differ() {
        assert_eq!(changed_lines("a\nb\nc\nd", "A\nb\nc\nD"), "-a\n+A\n-d\n+D\n");
        assert_eq!(changed_lines("", "a\nb\n"), "+a\n+b\n");
        assert_eq!(changed_lines("a\nb\nc\n", "a\nB\nc\n"), "-b\n+B\n");
        assert_eq!(changed_lines("a\na\n", "a\na\na\n"), "+a\n");
        assert_eq!(changed_lines("a\nb\n", "a\nb\n"), "");
        assert_eq!(changed_lines("a\nb\n", "a\r\nb\n"), "-a\n+a\r\n");
    }

    #[test]
    fn aligns_numbers_to_the_right() {
        let rows = [["3", "-", "a"], ["12", "x", "bc"]].map(|row| row.map(str::to_owned));
        assert_eq!(columns(["A", "B", "C"], rows.to_vec()), " 3  -  a\n12  x  bc\n");
    }
}
