//! Finds the processes that `--reload-process` names.
//!
//! A script is sought among all arguments of an interpreter, so the options of interpreters need not be known. The
//! arguments of any other program, such as an editor, are only data.

use std::{
    collections::{HashMap, HashSet},
    ffi::OsStr,
    io, iter,
    os::unix::ffi::OsStrExt as _,
};

use rustix::process::{Pid, getpid};

use crate::cli::process::table::{self, Process};

/// Length at which Linux cuts the name of a process, in bytes.
const PROCESS_NAME_BYTES_MAX: usize = 15;
const SHELLS: [&str; 7] = ["ash", "bash", "dash", "fish", "ksh", "sh", "zsh"];
const OTHER_INTERPRETERS: [&str; 20] = [
    "awk", "bun", "deno", "dotnet", "gawk", "java", "julia", "lua", "luajit", "mawk", "mono", "node", "nodejs", "perl",
    "php", "pwsh", "pypy", "python", "ruby", "tclsh",
];
/// Characters that mark an argument as inline code.
const CODE_CHARACTERS: &[u8] = b";({$|&\n";

/// The way in which a process has the name, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    /// An argument of an interpreter after a path, which is either the value of an option or the real script.
    AfterPath,
    Script,
    Program,
}

/// Returns the processes whose program or script is called `name`. Leaves out wrappers and child processes, because a
/// server with workers, such as nginx, expects the signal only in its main process.
pub(super) fn find(name: &OsStr) -> io::Result<Vec<Process>> {
    let mut processes = table::all()?;
    let running = processes.iter().filter(|process| !process.has_ended);
    let matches = running.filter_map(|process| Some((process.pid, match_of(process, name.as_bytes())?))).collect();
    let parents = processes.iter().filter_map(|process| Some((process.pid, process.parent?))).collect();
    let receivers = select(matches, &parents, getpid());
    processes.retain(|process| receivers.contains(&process.pid));
    Ok(processes)
}

/// Returns the matching processes that are neither wrappers nor workers, and not the process `own`.
fn select(mut matches: HashMap<Pid, Match>, parents: &HashMap<Pid, Pid>, own: Pid) -> HashSet<Pid> {
    // An ID that is reused while the table is read could form a cycle.
    let ancestors = |pid: Pid| iter::successors(parents.get(&pid), |pid| parents.get(*pid)).take(parents.len());
    // The launcher of this command may have the name among its arguments only to pass it on.
    matches.insert(own, Match::Script);
    let mut wrappers = vec![own];
    for (pid, found) in &matches {
        wrappers.extend(ancestors(*pid).filter(|ancestor| matches.get(*ancestor).is_some_and(|other| other < found)));
    }
    matches.retain(|pid, _| !wrappers.contains(pid));
    let is_worker = |pid: &Pid| parents.get(pid).is_some_and(|parent| matches.contains_key(parent));
    matches.keys().copied().filter(|pid| !is_worker(pid)).collect()
}

fn match_of(process: &Process, name: &[u8]) -> Option<Match> {
    let cut_name = String::from_utf8_lossy(&name[..name.len().min(PROCESS_NAME_BYTES_MAX)]);
    if process.name == cut_name {
        return Some(Match::Program);
    }
    match_arguments(&table::arguments(process.pid), name, |path| table::has_file(process.pid, path))
}

fn match_arguments(line: &[Vec<u8>], name: &[u8], is_file: impl Fn(&[u8]) -> bool) -> Option<Match> {
    let is_name = |path: &[u8]| path == name || file_name(path) == name;
    let (program, arguments) = line.split_first()?;
    if is_name(program) {
        return Some(Match::Program);
    }
    let is_shell = is_among(program, &SHELLS);
    if !is_shell && !is_among(program, &OTHER_INTERPRETERS) {
        return None;
    }
    let (mut found, mut follows_option) = (Match::Script, false);
    for (previous, argument) in line.iter().zip(arguments) {
        // Shells also have `+o`, and Java reads options from `@FILE`.
        if matches!(argument.first(), Some(b'-' | b'+' | b'@')) {
            // Such an option has inline code as its value: `--eval=run()`.
            if argument.starts_with(b"--") && argument.contains(&b'(') {
                return None;
            }
            follows_option = argument != b"--" && !argument.starts_with(b"@") && !argument.contains(&b'=');
            continue;
        }
        // A command such as `less /srv/web.py` also ends in the name.
        if is_name(argument) && (!argument.contains(&b' ') || is_file(argument)) {
            return Some(found);
        }
        let follows_short_option = follows_option && !previous.starts_with(b"--");
        let has_words = follows_short_option && argument.contains(&b' ') && !is_file(argument);
        let is_code = has_words || argument.iter().any(|byte| CODE_CHARACTERS.contains(byte));
        let is_path = argument.contains(&b'/') || argument.contains(&b'.');
        let is_other_script = is_path && (is_shell || !follows_option);
        if is_code || is_other_script {
            return None;
        }
        if is_path {
            found = Match::AfterPath;
        }
        follows_option = false;
    }
    None
}

fn file_name(path: &[u8]) -> &[u8] {
    path.rsplit(|byte| *byte == b'/').next().unwrap_or(path)
}

/// Returns true if a list has the name of a program without its version.
fn is_among(program: &[u8], names: &[&str]) -> bool {
    let without_version = file_name(program).split(u8::is_ascii_digit).next();
    names.iter().any(|name| Some(name.as_bytes()) == without_version)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::{Match::*, *};

    /// Matches a command line with the name `web.x`. An underscore stands for a space inside an argument.
    fn matched(line: &str) -> Option<Match> {
        let arguments = Vec::from_iter(line.split(' ').map(|argument| argument.replace('_', " ").into_bytes()));
        match_arguments(&arguments, b"web.x", |path| path == b"/my app/web.x")
    }

    #[test]
    fn a_script_is_found_after_any_options() {
        for (line, expected) in [
            ("/srv/web.x --port 80", Program),
            ("/usr/bin/python3.15 -u -X dev /srv/web.x worker", Script),
            ("python -I web.x", Script),
            ("python -m web.x", Script),
            ("python /my_app/web.x", Script),
            ("bash -e web.x", Script),
            ("bash -o errexit +O extglob -- web.x", Script),
            ("node --max-old-space-size 512 --title my_shop web.x", Script),
            ("java @jvm.options -Dfile=a;b -jar web.x", Script),
            ("deno run --allow-net web.x", Script),
            ("node --env-file .env -r ./trace.js web.x", AfterPath),
            ("php -c /etc/php.ini web.x", AfterPath),
        ] {
            assert_eq!(matched(line), Some(expected), "{line}");
        }
    }

    #[test]
    fn an_argument_that_is_data_does_not_match() {
        for line in [
            "vim web.x",
            "tail -f /srv/web.x",
            "tini -- web.x",
            "shellcheck web.x",
            "revgate sync a/ files --reload-process web.x",
            "python lint.py web.x",
            "python -X dev lint.py web.x",
            "node --title=lint lint.js web.x",
            "node --watch-path=/srv/web.x",
            "bash -e entrypoint.sh web.x",
            "sh -c less_/srv/web.x",
            "sh -c less_$0 web.x",
            "python -c print(1) web.x",
            "perl -e sleep_99 web.x",
            "node --eval=run() web.x",
            "awk BEGIN{getline} web.x",
            "python old-web.x",
        ] {
            assert_eq!(matched(line), None, "{line}");
        }
        assert_eq!(match_arguments(&[], b"web.x", |_| true), None);
    }

    /// Returns the positions of the receivers in a chain of processes, in which each is the parent of the next.
    fn selected(chain: &[Option<Match>], own: usize) -> Vec<usize> {
        let pid = |position: usize| Pid::from_raw(i32::try_from(position).unwrap() + 1).unwrap();
        let matches = chain.iter().enumerate().filter_map(|(position, found)| Some((pid(position), (*found)?)));
        let parents = (1..chain.len()).map(|position| (pid(position), pid(position - 1))).collect();
        let receivers = select(matches.collect(), &parents, pid(own));
        (0..chain.len()).filter(|position| receivers.contains(&pid(*position))).collect()
    }

    #[test]
    fn wrappers_and_workers_are_left_out() {
        const ELSEWHERE: usize = 9;
        assert_eq!(selected(&[Some(Program), Some(Program), Some(Program)], ELSEWHERE), [0]);
        assert_eq!(selected(&[Some(AfterPath), Some(AfterPath)], ELSEWHERE), [0]);
        assert_eq!(selected(&[Some(Script), Some(Program), Some(Program)], ELSEWHERE), [1]);
        assert_eq!(selected(&[Some(AfterPath), None, Some(Script)], ELSEWHERE), [2]);
    }

    #[test]
    fn the_command_leaves_out_itself_and_its_launcher_but_not_a_program_that_has_started_it() {
        assert_eq!(selected(&[Some(AfterPath), None, Some(Program)], 2), [0_usize; 0]);
        assert_eq!(selected(&[Some(Script), None], 1), [0]);
        assert_eq!(selected(&[Some(Program), None], 1), [0]);
    }
}
