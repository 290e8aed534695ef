//! Commands that messages advise. Pasted into the same shell, they reach the same member as the same user.
//!
//! They repeat the options of the command line, except for a password. Variables still apply, so they are not repeated.

use std::{env, ffi::OsString, os::unix::ffi::OsStrExt as _};

use crate::base::shell;

/// Commands that the texts of members advise for their own cluster. `member del` is often meant for another member.
const ADVISED_BY_MEMBERS: [&str; 12] = [
    "alarm del",
    "member ls",
    "migrate finish",
    "migrate status",
    "quota set",
    "role bind",
    "role ls",
    "snapshot save",
    "status",
    "top",
    "upgrade finish",
    "user ls",
];

/// Writes commands with the connection options of the running command.
#[derive(Clone, Debug)]
pub(in crate::cli) struct Adviser {
    /// The quoted options, each after a space.
    pub(super) options: String,
}

impl Adviser {
    /// Returns a command without names, such as `revgate lease ls`.
    pub(in crate::cli) fn command(&self, words: &str) -> String {
        format!("revgate {words}{}", self.options)
    }

    /// Returns `introduction`, followed by a command for these names. Returns `None` if a name cannot be pasted.
    pub(in crate::cli) fn advice(&self, introduction: &str, words: &str, names: &[&[u8]]) -> Option<String> {
        Some(format!("{introduction}{}{}", self.command(words), shell::operands(names)?))
    }

    /// Adds the options to the commands in a text whose author does not know them, such as a finding of a member.
    pub(in crate::cli) fn complete(&self, text: &str) -> String {
        let complete = |text: String, words: &&str| text.replace(&format!("revgate {words}"), &self.command(words));
        ADVISED_BY_MEMBERS.iter().fold(text.to_owned(), complete)
    }
}

/// Returns the running command in two parts, between which an option can be added. Returns `None` if it cannot be pasted.
pub(in crate::cli) fn own_command() -> Option<[String; 2]> {
    split_command(&Vec::from_iter(env::args_os().skip(1)))
}

fn split_command(arguments: &[OsString]) -> Option<[String; 2]> {
    let (mut head, mut words) = ("revgate".to_owned(), arguments.iter().map(|word| word.as_bytes()));
    while let Some(word) = words.next().filter(|word| word != b"--") {
        let mut parts = word.splitn(2, |byte| *byte == b'=');
        let word = match parts.next()? {
            b"--password" => {
                parts.next().or_else(|| words.next());
                continue;
            }
            b"--user" => {
                let user = str::from_utf8(parts.next().or_else(|| words.next())?).ok()?;
                shell::option("--user", without_password(user))
            }
            _ => shell::try_quote(word)?,
        };
        head = format!("{head} {word}");
    }
    Some([head, shell::operands(&Vec::from_iter(words))?])
}

/// Returns the name in the value of `--user`. A command with it asks for the password.
pub(super) fn without_password(user: &str) -> &str {
    user.split_once(':').map_or(user, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_command_is_repeated_without_a_password() {
        for (line, expected) in [
            ("backup,restore,file:///a b", Some(["revgate backup restore 'file:///a b'", ""])),
            ("log,--user,anna:secret,--,-a/", Some(["revgate log --user anna", " -- -a/"])),
            ("log,--user=anna:secret,--password=secret,a/", Some(["revgate log --user anna a/", ""])),
            ("log,--password,secret,a/", Some(["revgate log a/", ""])),
            ("log,a\n/", None),
        ] {
            let command = split_command(&Vec::from_iter(line.split(',').map(OsString::from)));
            assert_eq!(command, expected.map(|parts| parts.map(str::to_owned)));
        }
    }

    #[test]
    fn the_advice_of_a_member_gets_the_options() {
        let adviser = Adviser { options: " --endpoint u".into() };
        assert_eq!(
            adviser.complete("Run `revgate check`, and `revgate alarm del corrupt`."),
            "Run `revgate check`, and `revgate alarm del --endpoint u corrupt`."
        );
    }
}
