//! Finds the processes that `--reload-process` names.

use std::{ffi::OsStr, io, os::unix::ffi::OsStrExt as _};

use rustix::process::{Pid, getpid};

use crate::cli::process::table::{self, Process};

/// Length at which Linux cuts the name of a process, in bytes.
const PROCESS_NAME_BYTES_MAX: usize = 15;
/// Programs that run the script in their first argument. The argument of any other one, such as an editor, is only data.
const INTERPRETERS: [&str; 14] =
    ["ash", "bash", "bun", "dash", "deno", "java", "node", "nodejs", "perl", "php", "pypy", "python", "ruby", "sh"];
/// Options of interpreters whose value is no script.
const OPTIONS_WITH_VALUE: [&str; 9] =
    ["-I", "-W", "-X", "-r", "-cp", "-classpath", "--import", "--loader", "--require"];
/// Options of interpreters whose value is code.
const OPTIONS_WITH_CODE: [&str; 3] = ["-c", "-e", "--eval"];

/// Returns the processes with a name, and those that run a script with it. Leaves out their children, because a server
/// with workers, such as nginx, expects a signal only in their parent.
pub(super) fn find(name: &OsStr) -> io::Result<Vec<Pid>> {
    let name = name.as_bytes();
    let cut_name = String::from_utf8_lossy(&name[..name.len().min(PROCESS_NAME_BYTES_MAX)]);
    let is_name = |path: &[u8]| path == name || file_name(path) == name;
    let is_named = |process: &Process| {
        let arguments = table::arguments(process.pid);
        process.name == cut_name
            || arguments.first().is_some_and(|program| is_name(program))
            || script(&arguments).is_some_and(is_name)
    };
    let mut named = table::all()?;
    named.retain(|process| process.pid != getpid() && !process.has_ended && is_named(process));
    let has_named_parent = |process: &Process| named.iter().any(|other| Some(other.pid) == process.parent);
    Ok(named.iter().filter(|process| !has_named_parent(process)).map(|process| process.pid).collect())
}

fn file_name(path: &[u8]) -> &[u8] {
    path.rsplit(|byte| *byte == b'/').next().unwrap_or(path)
}

/// Returns the script, module or archive that an interpreter runs.
fn script(arguments: &[Vec<u8>]) -> Option<&[u8]> {
    let (program, mut rest) = arguments.split_first().map(|(program, rest)| (file_name(program), rest.iter()))?;
    let is_among = |word: &[u8], list: &[&str]| list.iter().any(|known| known.as_bytes() == word);
    let without_version = program.split(u8::is_ascii_digit).next()?;
    if !is_among(without_version, &INTERPRETERS) {
        return None;
    }
    loop {
        let argument = rest.next().filter(|argument| !is_among(argument, &OPTIONS_WITH_CODE))?;
        if is_among(argument, &OPTIONS_WITH_VALUE) {
            rest.next();
        } else if !argument.starts_with(b"-") && argument != b"run" {
            return Some(argument);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_interpreter_is_known_by_its_argument() {
        for (line, expected) in [
            ("/usr/bin/python3.12 -u -X dev /app/web.py worker", Some("/app/web.py")),
            ("python -m http.server", Some("http.server")),
            ("java -Xmx1g -jar shop.jar", Some("shop.jar")),
            ("deno run --allow-net main.ts", Some("main.ts")),
            ("sh -c nginx", None),
            ("vim web.py", None),
            ("tini -- nginx", None),
        ] {
            let arguments = Vec::from_iter(line.split(' ').map(Vec::from));
            assert_eq!(script(&arguments), expected.map(str::as_bytes), "{line}");
        }
    }
}
