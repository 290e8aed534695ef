//! Quoting for the commands that messages advise. Users paste them, so a shell must pass each name on unchanged.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Stands for a name that cannot be pasted. It is a syntax error in a shell, so the command does not run on another name.
const UNPRINTABLE: &str = "(unprintable)";

/// Returns `name` as one word of a shell command, or `None` if it would not survive a terminal: it is not UTF-8, or has a
/// control character. The caller then advises no command.
pub(crate) fn try_quote(name: &[u8]) -> Option<String> {
    let text = str::from_utf8(name).ok().filter(|text| !text.contains(char::is_control))?;
    shlex::try_quote(text).ok().map(String::from)
}

/// Returns a name or a path as one word of a shell command. If it cannot be pasted, the shell refuses the command.
pub(crate) fn quote(name: impl AsRef<OsStr>) -> String {
    try_quote(name.as_ref().as_bytes()).unwrap_or_else(|| UNPRINTABLE.to_owned())
}
