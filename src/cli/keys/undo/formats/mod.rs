//! The file formats of `revgate import`. Each parser returns all keys of a file, or an error that names its line.

mod entries;
mod env;
mod flatten;
mod format;
mod json;
mod stores;

use base64_simd::STANDARD;

pub(super) use self::{
    entries::{CONTINUED, FIRST_CONTINUED},
    format::Format,
};
use crate::{
    base::{
        input::{
            tree::{FileError, check_unique, invalid},
            yaml,
        },
        proto::mvccpb::KeyValue,
        sort,
    },
    cli::{
        keys::{target::Target, text::shown},
        output,
    },
};

/// Returns the entries of a text, sorted by key. All of them must belong to `target`. With `must_be_whole`, a file that
/// may lack keys of the target is an error. With `is_relative`, full names are put below the target too.
pub(super) fn parse(
    text: &str,
    format: Format,
    target: &Target,
    must_be_whole: bool,
    is_relative: bool,
) -> Result<Vec<KeyValue>, String> {
    if is_relative && !target.is_folder() {
        return Err("--relative needs a folder, whose name ends in a slash".into());
    }
    let settings = |fields| flatten::flatten(fields, target.name());
    let below_target = |entries| below(target, entries, is_relative);
    let entries = match format {
        Format::Export => {
            return entries::parse(text, target, must_be_whole, is_relative).inspect(|all| warn_of_base64(all));
        }
        Format::Consul => stores::consul(text).and_then(below_target),
        Format::Etcdctl => stores::etcdctl(text, must_be_whole).and_then(below_target),
        _ if !target.is_folder() => return Err("its names need a folder, whose name ends in a slash".into()),
        // The error response of a proxy, or the file of another folder, has this form too.
        _ if must_be_whole && !is_relative => {
            return Err("it is not an export: add --relative to use --delete with a file of names and values".into());
        }
        Format::Json if format::is_etcdctl(text) => {
            return Err("it is the output of etcdctl get -w json: use --format etcdctl".into());
        }
        Format::Json => json::parse(text).and_then(settings),
        Format::Yaml => yaml::parse(text).and_then(settings),
        Format::Env => env::parse(text).and_then(settings),
    };
    let entries = entries.and_then(sorted).map_err(|error| error.to_string())?;
    if entries.is_empty() {
        // A failed command leaves an empty file, with which --delete would delete the whole folder.
        return Err("it contains no keys".into());
    }
    if !matches!(format, Format::Consul | Format::Etcdctl) {
        warn_of_base64(&entries);
    }
    Ok(entries)
}

/// Checks that full names belong to the target, or puts them below it.
fn below(
    target: &Target,
    mut entries: Vec<(KeyValue, usize)>,
    is_relative: bool,
) -> Result<Vec<(KeyValue, usize)>, FileError> {
    for (entry, line) in &mut entries {
        if is_relative {
            entry.key = [target.name(), &entry.key].concat().into();
        } else if !target.contains(&entry.key) {
            let (name, folder) = (shown(&entry.key), shown(target.name()));
            return invalid(
                *line,
                format!("{name} is not in {folder}: name its folder, or add --relative to put it there"),
            );
        }
    }
    Ok(entries)
}

/// Sorts entries by key. Fails if a key is empty, or occurs twice.
fn sorted(entries: Vec<(KeyValue, usize)>) -> Result<Vec<KeyValue>, FileError> {
    if let Some((_, line)) = entries.iter().find(|(entry, _)| entry.key.is_empty()) {
        return invalid(*line, "the name is empty");
    }
    check_unique(entries.iter().map(|(entry, line)| (&entry.key[..], *line)))?;
    let mut entries = Vec::from_iter(entries.into_iter().map(|(entry, _)| entry));
    sort::by(&mut entries, |a, b| a.key.cmp(&b.key));
    Ok(entries)
}

/// Warns if the values seem to come from a tool that encodes them. Words such as `shop` are valid base64 too, so a
/// value must also be padded, or all must decode to text.
fn warn_of_base64(entries: &[KeyValue]) {
    let (mut is_padded, mut are_text, mut has_values) = (false, true, false);
    for value in entries.iter().map(|entry| &entry.value).filter(|value| !value.is_empty()) {
        let Ok(decoded) = STANDARD.decode_to_vec(value) else { return };
        let is_printable = |character: char| !character.is_control() || character.is_whitespace();
        are_text &= str::from_utf8(&decoded).is_ok_and(|text| text.chars().all(is_printable));
        is_padded |= value.ends_with(b"=");
        has_values = true;
    }
    if has_values && (is_padded || are_text) {
        output::warn(
            "all values look like base64, and are written as they are: if they are encoded, decode them first",
        );
    }
}
