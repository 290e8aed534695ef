//! Output of the tools: tables, shares, keys and JSON.
//!
//! All output passes through [`write()`], [`write_error`] and [`redraw`]. They escape standard output only for a
//! terminal, and messages always.

pub(super) mod progress;
pub(super) mod terminal;

use std::{
    array,
    fmt::Display,
    io::{self, IsTerminal, Write},
    process::ExitCode,
    time::Duration,
};

use serde_json::Value;
use unicode_width::UnicodeWidthStr as _;

/// Exit code of a failed command.
pub(super) const EXIT_FAILED: u8 = 1;
/// Exit code for invalid flags, as in clap.
pub(super) const EXIT_USAGE: u8 = 2;
/// Time after which a long-running command repeats the warning about a lasting cause.
pub(super) const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Writes bytes to standard output.
pub(super) fn write(bytes: &[u8]) -> io::Result<()> {
    write_to(io::stdout().lock(), bytes)
}

/// Writes a text to standard error.
pub(super) fn write_error(text: &str) -> io::Result<()> {
    io::stderr().write_all(terminal::lines(text.as_bytes()).as_bytes())
}

/// Prints a warning. A closed standard error does not fail the command.
pub(super) fn warn(text: impl Display) {
    drop(write_error(&format!("warning: {text}\n")));
}

/// Replaces the screen of the terminal with a text, cut at the right and the bottom edge. Changes no mode of the
/// terminal, so an interrupted command has nothing to restore.
pub(super) fn redraw(text: &str) -> io::Result<()> {
    const HOME: &str = "\x1b[H";
    const ERASE_LINE: &str = "\x1b[K";
    const ERASE_BELOW: &str = "\x1b[J";
    let mut out = io::stdout().lock();
    let (rows, columns) = rustix::termios::tcgetwinsize(&out).map_or((0, 0), |size| (size.ws_row, size.ws_col));
    // A terminal of unknown size reports 0. The last row and column stay free, because using them scrolls or wraps.
    let usable = |count: u16| usize::from(count).checked_sub(1).unwrap_or(usize::MAX);
    let mut screen = HOME.to_owned();
    for line in text.lines().take(usable(rows)) {
        screen.extend(terminal::line(line).chars().take(usable(columns)));
        screen.extend([ERASE_LINE, "\n"]);
    }
    screen.push_str(ERASE_BELOW);
    out.write_all(screen.as_bytes())?;
    out.flush()
}

fn write_to(mut out: impl Write + IsTerminal, bytes: &[u8]) -> io::Result<()> {
    if out.is_terminal() { out.write_all(terminal::lines(bytes).as_bytes()) } else { out.write_all(bytes) }?;
    out.flush()
}

/// Returns compact JSON as a line for standard output. On a terminal, the line is still valid JSON.
pub(super) fn json_line(json: &[u8]) -> String {
    let json = String::from_utf8_lossy(json);
    let json = if io::stdout().is_terminal() { terminal::json(&json) } else { json.into_owned() };
    json + "\n"
}

/// Prints a text to standard output. A closed pipe is not an error.
pub(super) fn print(text: &str) {
    if let Err(error) = write(text.as_bytes())
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        print_error(format!("failed to write to standard output: {error}"));
    }
}

/// Prints JSON on one line.
pub(super) fn print_json(value: &Value) {
    print(&json_line(value.to_string().as_bytes()));
}

fn print_error(error: impl Display) {
    // If standard error is closed, the error cannot be reported anywhere.
    let _ = write_error(&format!("error: {error}\n"));
}

/// Prints the error of a failed command and returns the exit code.
pub(super) fn failed(error: impl Display, code: u8) -> ExitCode {
    print_error(error);
    ExitCode::from(code)
}

/// Formats a table. Each column is as wide as its widest cell. Numbers are right-aligned, except in the first column.
pub(super) fn table<const N: usize>(head: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let rows = Vec::from_iter([head.map(str::to_owned)].into_iter().chain(rows.into_iter().map(fields)));
    let is_number = |column: usize| rows[1..].iter().all(|row| row[column].starts_with(|c: char| c.is_ascii_digit()));
    let layout: [_; N] = array::from_fn(|column| (width(&rows, column), column > 0 && is_number(column)));
    let line = |row| format!("{}\n", aligned(row, &layout).trim_end());
    let rule = "-".repeat(layout.iter().map(|(width, _)| width + 2).sum::<usize>().saturating_sub(2));
    line(&rows[0]) + &rule + "\n" + &rows[1..].iter().map(line).collect::<String>()
}

/// Returns the width of the widest cell of a column, as a terminal shows it.
pub(super) fn width<const N: usize>(rows: &[[String; N]], column: usize) -> usize {
    rows.iter().map(|row| row[column].width()).max().unwrap_or(0)
}

/// Joins the cells of a row. `layout` has the width of each column, and true for a right-aligned one.
pub(super) fn aligned<const N: usize>(row: &[String; N], layout: &[(usize, bool); N]) -> String {
    let cells = row.iter().zip(layout).map(|(cell, (width, is_right))| {
        let padding = " ".repeat(width.saturating_sub(cell.width()));
        if *is_right { padding + cell } else { format!("{cell}{padding}") }
    });
    cells.collect::<Vec<_>>().join("  ")
}

/// Returns the cells of a row. On a terminal, a cell cannot begin another line.
pub(super) fn fields<const N: usize>(row: [String; N]) -> [String; N] {
    row.map(|cell| terminal::field(&cell))
}

/// Formats a share in percent.
pub(super) fn percent(part: u64, whole: u64) -> String {
    format!("{:.1} %", if whole == 0 { 0.0 } else { 100.0 * part as f64 / whole as f64 })
}

/// Formats a key as text. Bytes that are not printable ASCII are escaped. Long keys are truncated, and get a checksum
/// so that they stay distinct.
pub(super) fn key(key: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 80;
    let shown = key[..key.len().min(SHOWN_BYTES_MAX)].escape_ascii().to_string();
    if key.len() <= SHOWN_BYTES_MAX {
        return shown;
    }
    format!("{shown}... ({} bytes) #{:08x}", key.len(), crc32c::crc32c(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aligns_the_columns_of_a_table() {
        let rows = [["a", "7"], ["longer", "12"]].map(|row| row.map(str::to_owned));
        assert_eq!(table(["name", "keys"], rows), "name    keys\n------------\na          7\nlonger    12\n");
    }

    #[test]
    fn aligns_wide_and_combining_characters() {
        let rows = [["日本語", "1"], ["e\u{301}", "2"]].map(|row| row.map(str::to_owned));
        assert_eq!(table(["name", "n"], rows), "name    n\n---------\n日本語  1\ne\u{301}       2\n");
    }

    #[test]
    fn formats_shares_and_keys() {
        assert_eq!((percent(1, 3), percent(0, 0)), ("33.3 %".into(), "0.0 %".into()));
        assert_eq!(key(b"a\xff"), "a\\xff");
        let long = |last| key(&[&[b'a'; 90][..], &[last]].concat());
        assert_ne!(long(0xfe), long(0xff));
    }
}
