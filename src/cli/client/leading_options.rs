//! Connection options before the name of a command, as in `revgate --endpoint URL get KEY`.
//!
//! The options are moved behind the name. As global options of clap, they would also appear in `serve` and in the
//! commands for files, which call no member.

use std::ffi::{OsStr, OsString};

use clap::{Args as _, Command};

use super::ClientFlags;

/// Moves the connection options that precede the name of a command or subcommand behind that name.
pub(in crate::cli) fn moved_behind_command(root: &Command, args: Vec<OsString>) -> Vec<OsString> {
    let connection = <ClientFlags>::augment_args(Command::new("connection"));
    let mut rest = args.into_iter().peekable();
    let mut names = Vec::from_iter(rest.next());
    let (mut command, mut options) = (root, Vec::new());
    while let Some(word) = rest.peek() {
        if let Some(below) = command.find_subcommand(word) {
            command = below;
            names.extend(rest.next());
        } else if let Some(words) = option_words(&connection, word) {
            options.extend(rest.by_ref().take(words));
        } else {
            break;
        }
    }
    if names.len() == 1 {
        // With a misspelled command in first place, clap suggests the right one.
        names.extend(rest.next());
    }
    names.into_iter().chain(options).chain(rest).collect()
}

/// Returns the number of words of the connection option that begins with `word`, including its value.
fn option_words(connection: &Command, word: &OsStr) -> Option<usize> {
    let word = word.to_string_lossy();
    let option = word.strip_prefix("--")?;
    let (name, has_value) = option.split_once('=').map_or((option, false), |(name, _)| (name, true));
    let arg = connection
        .get_arguments()
        .find(|arg| arg.get_long_and_visible_aliases().is_some_and(|names| names.contains(&name)))?;
    Some(if has_value || !arg.get_action().takes_values() { 1 } else { 2 })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn moves_only_connection_options_before_a_command() {
        for (line, expected) in [
            ("r --endpoint u get k", "r get --endpoint u k"),
            ("r --endpoints=u --user get put k v", "r put --endpoints=u --user get k v"),
            ("r --cacert c snapshot --endpoint u save f", "r snapshot save --cacert c --endpoint u f"),
            ("r --endpoint u exec -- ls --key", "r exec --endpoint u -- ls --key"),
            ("r --endpoint u gte k", "r gte --endpoint u k"),
            ("r --name get --key-file k", "r --name get --key-file k"),
            ("r get -- --endpoint", "r get -- --endpoint"),
            ("r", "r"),
        ] {
            let moved = moved_behind_command(&Cli::command(), line.split(' ').map(OsString::from).collect());
            assert_eq!(moved.join(OsStr::new(" ")), expected);
        }
    }
}
