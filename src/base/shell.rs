//! Quoting for the commands that messages advise. Users paste them, so a shell must pass each name on unchanged.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Stands for a name that cannot be pasted. It is a syntax error in a shell, so the command does not run on another name.
const UNPRINTABLE: &str = "(unprintable)";

/// Returns true for a control character (C0, DEL, C1), a line or paragraph separator, or a character that changes the
/// direction of text.
pub(crate) fn is_unprintable(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{206f}')
}

/// Returns `name` as one word of a shell command, or `None` if it would not survive a terminal: it is not UTF-8, or has an
/// unprintable character. The caller then advises no command.
pub(crate) fn try_quote(name: &[u8]) -> Option<String> {
    let text = str::from_utf8(name).ok().filter(|text| !text.contains(is_unprintable))?;
    shlex::try_quote(text).ok().map(String::from)
}

/// Returns a name or a path as one word of a shell command. If it cannot be pasted, the shell refuses the command.
pub(crate) fn quote(name: impl AsRef<OsStr>) -> String {
    try_quote(name.as_ref().as_bytes()).unwrap_or_else(|| UNPRINTABLE.to_owned())
}

/// Returns an option with its value. A value that begins with a dash is joined to it, or it would be another option.
pub(crate) fn option(flag: &str, value: impl AsRef<OsStr>) -> String {
    let separator = if value.as_ref().as_bytes().starts_with(b"-") { '=' } else { ' ' };
    format!("{flag}{separator}{}", quote(value))
}

/// Returns the last arguments of a command, each after a space. `--` precedes them if one would be an option.
pub(crate) fn operands(names: &[&[u8]]) -> Option<String> {
    let end_of_options = if names.iter().any(|name| name.starts_with(b"-")) { " --" } else { "" };
    names.iter().try_fold(end_of_options.to_owned(), |text, name| Some(format!("{text} {}", try_quote(name)?)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::process::Command;

    use super::*;

    /// Returns the arguments that a shell passes on, or `None` if it refuses the line.
    fn pasted(arguments: &str) -> Option<String> {
        let output = Command::new("sh").arg("-c").arg(format!("printf '[%s]' {arguments}")).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    }

    #[test]
    fn a_shell_passes_each_name_on_unchanged() {
        for name in ["", "a b", "it's \"so\"", "$HOME`id`", "*", "~", "a\\n", "#;&|<>(!)", "{a,b}", "ü\u{a0}ß"] {
            assert_eq!(pasted(&quote(name)), Some(format!("[{name}]")));
        }
        assert_eq!(quote("app/web.yaml"), "app/web.yaml");
    }

    #[test]
    fn a_name_with_a_dash_does_not_become_an_option() {
        assert_eq!(pasted(&option("--dir", "-a b")).unwrap(), "[--dir=-a b]");
        assert_eq!(pasted(&option("--dir", "a-b")).unwrap(), "[--dir][a-b]");
        assert_eq!(pasted(&operands(&[b"a", b"-r"]).unwrap()).unwrap(), "[--][a][-r]");
        assert_eq!(operands(&[b"a", b"b"]).unwrap(), " a b");
    }

    #[test]
    fn a_name_that_a_terminal_would_change_runs_no_command() {
        for name in [&b"a\nb"[..], b"a\tb", b"\x1b[2J", b"a\0", b"\xff", "a\u{202e}b".as_bytes()] {
            assert_eq!((try_quote(name), operands(&[b"a", name])), (None, None));
            assert_eq!(pasted(&quote(OsStr::from_bytes(name))), None);
        }
    }
}
