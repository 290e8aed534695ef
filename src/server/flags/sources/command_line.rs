//! Takes the settings out of the command line of `serve`. As in Go, a flag may have one dash or two.

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt as _,
};

use clap::Command;

use super::{
    Assignment, Origin,
    names::{Target, find_target},
};
use crate::base::input::parse_bool;

/// Removes the settings from `words` and returns them. Other words stay, so that clap handles or reports them.
pub(super) fn take_settings<'a>(
    command: &'a Command,
    words: &mut Vec<OsString>,
) -> Result<Vec<Assignment<'a>>, String> {
    let mut assignments = Vec::new();
    let mut rest = std::mem::take(words).into_iter().peekable();
    while let Some(word) = rest.next_if(|word| word != "--") {
        let Some((key, target, value)) = setting(command, &word) else {
            words.push(word);
            continue;
        };
        if matches!(target, Target::Flag(flag) if flag.is_require_equals_set())
            && value.is_none()
            && let Some(next) = rest.peek().and_then(|next| next.to_str()).filter(|next| parse_bool(next).is_ok())
        {
            return Err(format!("unexpected argument '{next}' after --{key}: write --{key}={next}"));
        }
        // A word with one dash is a value, such as `-1`, unless it names a flag.
        let is_value =
            |next: &OsString| !next.as_bytes().starts_with(b"--") && next != "-h" && setting(command, next).is_none();
        let value = value.map(OsString::from).or_else(|| match target {
            Target::Flag(flag) if flag.is_require_equals_set() => Some("true".into()),
            Target::Flag(_) => rest.next_if(is_value),
            Target::OfEtcd(_) => Some(rest.next_if(is_value).unwrap_or_else(|| "true".into())),
        });
        match value {
            Some(value) => assignments.push(Assignment::new(key, target, value, Origin::Flag)),
            None => words.push(format!("--{key}").into()),
        }
    }
    words.extend(rest);
    Ok(assignments)
}

/// Returns the name and the target of the setting that a word names, and the value after its `=`.
fn setting<'a, 'w>(command: &'a Command, word: &'w OsStr) -> Option<(&'w str, Target<'a>, Option<&'w OsStr>)> {
    let flag = word.as_bytes().strip_prefix(b"-")?;
    let mut parts = flag.strip_prefix(b"-").unwrap_or(flag).splitn(2, |byte| *byte == b'=');
    let name = str::from_utf8(parts.next()?).ok()?;
    Some((name, find_target(command, name)?, parts.next().map(OsStr::from_bytes)))
}
