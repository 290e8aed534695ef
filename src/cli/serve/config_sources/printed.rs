//! Reads the output of `revgate config print` as a configuration file, as a table or as JSON.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{CONFIG_FILE, ETCD_PREFIX, VARIABLE_PREFIX, entries::Entry};
use crate::input::tree::{FileError, invalid};

/// Column names of the table.
pub(in crate::cli) const TABLE_HEAD: [&str; 3] = ["setting", "value", "from"];
/// Text in the table for a setting without a value.
pub(in crate::cli) const NOT_SET: &str = "(not set)";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Printed<'a> {
    #[serde(borrow)]
    settings: Vec<&'a RawValue>,
    #[serde(default, rename = "warnings")]
    _warnings: Vec<String>,
}

#[derive(Deserialize)]
struct PrintedSetting {
    name: String,
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<String>,
}

/// Returns the settings in the text, or `None` if it is not output of `config print`.
pub(super) fn parse(text: &str) -> Option<Result<Vec<Entry>, FileError>> {
    let entries: Result<Vec<Entry>, FileError> = if text.lines().next()?.split_whitespace().eq(TABLE_HEAD) {
        // A line of dashes follows the head.
        text.lines()
            .zip(1..)
            .skip(1)
            .filter(|(row, _)| !row.trim().trim_matches('-').is_empty())
            .map(from_row)
            .collect()
    } else {
        let printed: Printed<'_> = serde_json::from_str(text).ok()?;
        let (mut at, mut line) = (0, 1);
        let entry = |setting: &&RawValue| {
            let skipped = text[at..].find(setting.get()).unwrap_or(0);
            line += text[at..at + skipped].matches('\n').count();
            at += skipped;
            from_json(setting.get(), line)
        };
        printed.settings.iter().map(entry).collect()
    };
    // The values of the file that was in use are already part of the output.
    Some(entries.map(|entries| entries.into_iter().filter(|entry| entry.key != CONFIG_FILE).collect()))
}

fn from_row((row, line): (&str, usize)) -> Result<Entry, FileError> {
    let cells: Vec<&str> = row.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect();
    match cells[..] {
        [key, value, _] => Ok(Entry { key: key.to_owned(), value: (value != NOT_SET).then(|| value.to_owned()), line }),
        // The value is empty.
        [key, origin] if is_origin(origin) => Ok(Entry { key: key.to_owned(), value: Some(String::new()), line }),
        _ => invalid(line, "expected three columns with two spaces between them: use `config print --json` instead"),
    }
}

/// Returns true if a cell names the source of a setting. A URL also ends in a number, but is a value.
fn is_origin(cell: &str) -> bool {
    let is_line = cell.rsplit_once(':').is_some_and(|(_, line)| line.parse::<usize>().is_ok()) && !cell.contains("://");
    is_line || cell == "flag" || cell.starts_with(VARIABLE_PREFIX) || cell.starts_with(ETCD_PREFIX)
}

fn from_json(json: &str, line: usize) -> Result<Entry, FileError> {
    match serde_json::from_str(json) {
        Ok(PrintedSetting { name, value }) => Ok(Entry { key: name, value, line }),
        Err(_) => invalid(line, "expected a setting with a \"name\", and a \"value\" that is a string or null"),
    }
}
