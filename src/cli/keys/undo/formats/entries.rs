//! Reads entries in the JSON format of `/kv`.
//!
//! The entries may be on lines, indented, or in an array. The last line of `?as=ndjson`, with the number of keys, is
//! checked. Any other text is an error that names its line. The files of the console have relative names.
//!
//! An export has [`CONTINUED`] before the closing brace of each line but the last, so a truncated file shows that more
//! was to follow. Readers of JSON ignore the mark, unlike a new field or line.

use base64_simd::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, value::RawValue};

use super::json::cause;
use crate::{
    base::{input::Id, proto::mvccpb::KeyValue, sort},
    cli::{
        keys::{target::Target, text::shown},
        output,
    },
};

pub(in crate::cli::keys::undo) const CONTINUED: &str = " ";
/// The mark of the first line, which shows where a second export begins in the same file.
pub(in crate::cli::keys::undo) const FIRST_CONTINUED: &str = "  ";
const EXPECTED: &str = r#"expected JSON lines such as {"key":"app/name","value":"shop"}"#;

/// An entry, or the last line of `?as=ndjson`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Record {
    key: Option<String>,
    key64: Option<String>,
    value: Option<String>,
    value64: Option<String>,
    lease: Option<Value>,
    count: Option<usize>,
    next: Option<IgnoredAny>,
    error: Option<IgnoredAny>,
    // The store assigns new numbers.
    revision: Option<IgnoredAny>,
    #[serde(rename = "created")]
    _created: IgnoredAny,
    #[serde(rename = "version")]
    _version: IgnoredAny,
}

/// Returns the entries of a text, sorted by key. All of them must belong to `target`. With `must_be_whole`, a part of
/// an export is an error.
pub(super) fn parse(
    text: &str,
    target: &Target,
    must_be_whole: bool,
    is_relative: bool,
) -> Result<Vec<KeyValue>, String> {
    let prefix = if is_relative || is_download(text, target)? { target.name() } else { b"" };
    // The file of another folder has this form too.
    if must_be_whole && !is_relative && !prefix.is_empty() {
        return Err(format!(
            "no name begins with {}: add --relative to use --delete with relative names",
            shown(prefix)
        ));
    }
    // `part` is a slice of the text.
    let line = |part: &str| text[..part.as_ptr().addr() - text.as_ptr().addr()].matches('\n').count() + 1;
    let invalid = |error: serde_json::Error| format!("line {}: {}: {EXPECTED}", error.line(), cause(&error));
    let mut entries: Vec<(KeyValue, &str)> = Vec::new();
    // The numbers of keys before the last summary, and before the last one that has ended a list.
    let (mut counted, mut listed) = (0, 0);
    let mut cut_line = None;
    for item in serde_json::Deserializer::from_str(text).into_iter::<&RawValue>() {
        let item = item.map_err(invalid)?;
        let is_array = item.get().starts_with('[');
        let records = if is_array { serde_json::from_str(item.get()).map_err(invalid)? } else { vec![item] };
        for json in records.into_iter().map(RawValue::get) {
            let at_line = |problem: String| format!("line {}: {problem}", line(json));
            let advice = if json == text.trim() { ". If the file has settings, add --format json" } else { "" };
            match Record::parse(json).map_err(|problem| at_line(problem + advice))? {
                Record { error: Some(_), .. } => {
                    return Err(at_line("the export has failed here: export again".into()));
                }
                Record { count: Some(count), next, key: None, key64: None, value: None, value64: None, .. } => {
                    cut_line = next.map(|_| json);
                    let found = entries.len() - std::mem::replace(&mut counted, entries.len());
                    if cut_line.is_some() {
                        continue;
                    }
                    // The last page of a list has the count of all its pages, unless the list has a pattern.
                    let found_in_pages = entries.len() - std::mem::replace(&mut listed, entries.len());
                    if count != found && count != found_in_pages {
                        let advice = "export without a limit or, if you have edited the file, remove this line";
                        return Err(at_line(format!("the count is {count}, but {found} keys precede it: {advice}")));
                    }
                }
                record => entries.push((record.entry(target, prefix).map_err(at_line)?, json)),
            }
        }
    }
    if let Some(json) = cut_line.filter(|_| must_be_whole) {
        return Err(format!(
            "line {}: another page follows, whose keys --delete would delete: export without a limit",
            line(json)
        ));
    }
    if let Some(json) = must_be_whole.then(|| broken_end(&mut entries[counted..])).flatten() {
        return Err(format!(
            "line {}: the export breaks off at this key, so --delete would delete keys that belong to it: export \
             again. If you have removed them on purpose, end the file with the line {{\"count\":{}}}",
            line(json),
            entries.len() - counted
        ));
    }
    if entries.is_empty() {
        // A failed export leaves an empty file, with which --delete would delete the whole folder.
        return Err(format!("it contains no keys: {EXPECTED}"));
    }
    sort::by(&mut entries, |(a, _), (b, _)| a.key.cmp(&b.key));
    entries.dedup_by(|(a, _), (b, _)| a == b);
    match entries.iter().zip(&entries[1..]).find(|((a, _), (b, _))| a.key == b.key) {
        Some(((entry, first), (_, second))) => Err(format!(
            "line {}: {} differs from the same key in line {}: remove one of them",
            line(second),
            shown(&entry.key),
            line(first)
        )),
        None => Ok(entries.into_iter().map(|(entry, _)| entry).collect()),
    }
}

/// Returns true for a download of the console: one array without revisions, whose names lack the folder.
fn is_download(text: &str, target: &Target) -> Result<bool, String> {
    let items: Vec<&RawValue> = serde_json::from_str(text).unwrap_or_default();
    let records = Vec::from_iter(items.iter().filter_map(|item| Record::parse(item.get()).ok()));
    if records.is_empty() || !target.name().ends_with(b"/") || records.iter().any(|record| record.revision.is_some()) {
        return Ok(false);
    }
    let keys = Vec::from_iter(records.into_iter().filter_map(|record| data("key", record.key, record.key64).ok()?));
    let (folder, advice) = (shown(target.name()), "add --relative if the file is from the console");
    match keys.iter().filter(|key| target.contains(key)).count() {
        0 => Ok(true),
        inside if inside < keys.len() => Err(format!("only some names begin with {folder}: correct them, or {advice}")),
        _ => {
            output::warn(format!("all names begin with {folder}, so they are read as full names: {advice}"));
            Ok(false)
        }
    }
}

/// Returns the line at which an export lacks its beginning or its end. The order of the lines does not matter.
fn broken_end<'t>(entries: &mut [(KeyValue, &'t str)]) -> Option<&'t str> {
    sort::by(entries, |(a, _), (b, _)| a.key.cmp(&b.key));
    // People and other programs write spaces too, but not in this form.
    let exported = entries.iter().filter(|(_, json)| json.starts_with("{\"key") && json.contains(",\"version\":"));
    let mut open = None;
    for (entry, json) in exported {
        let fields = json.strip_suffix('}')?;
        let mark = &fields[fields.trim_end().len()..];
        if mark == FIRST_CONTINUED && open.is_some_and(|(key, _)| key != &entry.key) {
            break;
        }
        if mark == CONTINUED && open.is_none() {
            return Some(json);
        }
        open = [CONTINUED, FIRST_CONTINUED].contains(&mark).then_some((&entry.key, *json));
    }
    open.map(|(_, json)| json)
}

impl Record {
    fn parse(json: &str) -> Result<Record, String> {
        // serde would also fill the fields from an array.
        if !json.starts_with('{') {
            return Err(EXPECTED.into());
        }
        serde_json::from_str(json).map_err(|error| format!("{}: {EXPECTED}", cause(&error)))
    }

    fn entry(self, target: &Target, prefix: &[u8]) -> Result<KeyValue, String> {
        let key = data("key", self.key, self.key64)?.map(|key| Bytes::from([prefix, &key].concat()));
        let key = key.filter(|key| !key.is_empty());
        let key = key.ok_or_else(|| format!("the key is missing or empty: {EXPECTED}"))?;
        let name = shown(&key);
        if let Some(field) = self.count.map(|_| "count").or(self.next.map(|_| "next")) {
            return Err(format!("{name} has the unknown field `{field}`: {EXPECTED}"));
        }
        if !target.contains(&key) {
            let advice = match target.is_folder() {
                true => "the file must contain the full names of the keys, and only keys of this folder",
                false => "the name of a folder ends in a slash",
            };
            return Err(format!("{name} is not in {}: {advice}", shown(target.name())));
        }
        let value = data("value", self.value, self.value64)?;
        let value = value.ok_or_else(|| format!("{name} has no value: for an empty one, write \"\""))?;
        let lease = lease_id(self.lease, &key)?;
        Ok(KeyValue { key, value, lease, ..Default::default() })
    }
}

/// Returns the bytes of a field that is given as text or as base64.
fn data(field: &str, text: Option<String>, base64: Option<String>) -> Result<Option<Bytes>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(format!("use either {field} or {field}64, not both")),
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(base64)) => match STANDARD.decode_to_vec(base64) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(_) => Err(format!("{field}64 is not base64")),
        },
    }
}

/// Returns the ID in the field `lease` of a key, or 0 without that field.
pub(super) fn lease_id(lease: Option<Value>, key: &[u8]) -> Result<i64, String> {
    let id = match lease {
        None => Some(0),
        Some(Value::String(text)) => text.parse().and_then(Id::lease).ok(),
        Some(number) => number.as_i64(),
    };
    id.ok_or_else(|| format!("the lease of {} is not an ID: correct or remove it", shown(key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_that_is_not_the_last_is_no_whole_export() {
        let page = |key: &str, next: &str| format!("{{\"key\":\"{key}\",\"value\":\"\"}}\n{{\"count\":1{next}}}\n");
        let keys = |text: &str, must_be_whole| parse(text, &Target::of(b"a/"), must_be_whole, false).map(|it| it.len());
        let first = page("a/1", r#","next":"?continue=x""#);
        assert!(keys(&first, true).is_err_and(|error| error.starts_with("line 2: another page follows")));
        assert_eq!(keys(&first, false), Ok(1));
        assert_eq!(keys(&(first.clone() + &page("a/2", "")), true), Ok(2));

        // Without a pattern, each page has the count of the whole list.
        let [first, last] = [first, page("a/2", "")].map(|page| page.replace(":1", ":2"));
        assert!(keys(&first, true).is_err_and(|error| error.starts_with("line 2: another page follows")));
        assert!(keys(&last, true).is_err_and(|error| error.contains("export without a limit")));
        assert_eq!(keys(&(first + &last), true), Ok(2));
    }
}
