//! Checks that released commands, flags, settings and environment variables remain.

use std::{
    collections::HashMap,
    fs,
    process::{Command, Output},
};

use crate::{
    lists::{assert_all_remain, entries},
    store::Store,
    support::Server,
};

/// Returns a command that runs the program without the environment of the test.
pub(crate) fn revgate() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_revgate"));
    command.env_clear();
    command
}

/// The help texts by command, such as `revgate snapshot save`. The text of an unknown command is empty.
#[derive(Default)]
struct HelpTexts(HashMap<String, String>);

impl HelpTexts {
    fn of(&mut self, command: &str) -> &str {
        self.0.entry(command.to_owned()).or_insert_with(|| {
            // Both give the compact layout with all flags.
            let help = if matches!(command, "revgate serve" | "revgate config print") { "--help" } else { "-h" };
            String::from_utf8(revgate().args(command.split(' ').skip(1)).arg(help).output().unwrap().stdout).unwrap()
        })
    }

    /// Returns the description of the flag in an entry `COMMAND --FLAG DETAIL` as one line, and the detail.
    fn flag<'a>(&mut self, entry: &'a str) -> Option<(String, &'a str)> {
        let (command, rest) = entry.split_at(entry.find(" --").unwrap());
        let (flag, detail) = rest.trim_start().split_once(' ').unwrap_or((rest.trim_start(), ""));
        // Continued descriptions are indented further than flags.
        let is_flag = |line: &&str| line.starts_with("  -") || line.starts_with("      --");
        let mut descriptions: Vec<String> = Vec::new();
        for line in self.of(command).lines().skip_while(|line| !is_flag(line)) {
            let earlier = if is_flag(&line) { None } else { descriptions.pop() };
            let words = earlier.iter().map(String::as_str).chain(line.split_whitespace());
            descriptions.push(words.collect::<Vec<_>>().join(" "));
        }
        let describes_flag = |description: &String| {
            let name = description.split([' ', '[', '.']).find(|word| word.starts_with("--"));
            name == Some(flag) || lists(description, "[alias", flag)
        };
        Some((descriptions.into_iter().find(describes_flag)?, detail))
    }

    /// Returns true if the description of a flag has the detail in the list with this title.
    fn lists(&mut self, entry: &str, title: &str) -> bool {
        self.flag(entry).is_some_and(|(description, detail)| lists(&description, title, detail))
    }
}

/// Returns true if a description has a list such as `[possible values: on, off]` that contains the word.
fn lists(description: &str, title: &str, word: &str) -> bool {
    let list = description.split_once(title).and_then(|(_, rest)| rest.split_once(']'));
    list.is_some_and(|(list, _)| list.split([' ', ',', '=']).any(|listed| listed == word))
}

#[test]
fn commands_and_flags_remain() {
    let mut help = HelpTexts::default();
    assert_all_remain("command", "revgate snapshot invented", |command| !help.of(command).is_empty());
    assert_all_remain("flag", "revgate serve --data", |entry| help.flag(entry).is_some());
    assert_all_remain("short", "revgate get --json -l", |entry| {
        help.flag(entry).is_some_and(|(description, short)| description.starts_with(&format!("{short}, ")))
    });
    assert_all_remain("value", "revgate serve --console read", |entry| help.lists(entry, "[possible values:"));
    assert_all_remain("variable", "revgate get --cert REVGATE_KEY", |entry| help.lists(entry, "[env:"));
}

/// Returns the words of a setting's row in the output of `config print`: its name, value and source.
fn row(output: &Output, setting: &str) -> Vec<String> {
    let table = String::from_utf8_lossy(&output.stdout);
    let row = table.lines().find(|row| row.split(' ').next() == Some(setting));
    row.unwrap_or_default().split_whitespace().map(str::to_owned).collect()
}

fn source(output: &Output, setting: &str) -> String {
    row(output, setting).pop().unwrap_or_default()
}

fn config_print() -> Command {
    let mut command = revgate();
    command.args(["config", "print"]);
    command
}

#[test]
fn settings_come_from_the_environment_and_the_file() {
    let (dir, settings) = (tempfile::tempdir().unwrap(), entries("setting"));
    let variable = |setting: &str| format!("REVGATE_{}", setting.to_uppercase().replace('-', "_"));
    let (defaults, choices) = (config_print().output().unwrap(), entries("value"));
    // A value must parse, but need not make sense. `1` is also the name of the file.
    let value = |setting: &str| {
        let choice = choices.iter().find_map(|entry| entry.strip_prefix(&format!("revgate serve --{setting} ")));
        let default = row(&defaults, setting).into_iter().nth(1).filter(|word| word != "(not");
        choice.map(str::to_owned).or(default).unwrap_or_else(|| "1".to_owned())
    };
    let in_file = settings.iter().filter(|setting| *setting != "config-file");
    let text: String = in_file.map(|setting| format!("{setting}: \"{}\"\n", value(setting))).collect();
    fs::write(dir.path().join("1"), text).unwrap();

    let variables = settings.iter().map(|setting| (variable(setting), value(setting)));
    let output = config_print().current_dir(&dir).envs(variables).output().unwrap();
    assert!(!output.stdout.is_empty(), "{output:?}");
    assert_all_remain("setting", "invented", |setting| source(&output, setting) == variable(setting));

    let output = config_print().current_dir(&dir).arg("--config-file=1").output().unwrap();
    assert!(!output.stdout.is_empty(), "{output:?}");
    assert_all_remain("setting", "invented", |name| name == "config-file" || source(&output, name).starts_with("1:"));

    let output = config_print().env("OTEL_EXPORTER_OTLP_ENDPOINT", "1").output().unwrap();
    assert_eq!(source(&output, "distributed-tracing-address"), "OTEL_EXPORTER_OTLP_ENDPOINT");
}

#[test]
fn hidden_aliases_remain() {
    assert_all_remain("spelling", "name --experimental-name=1", |entry| {
        let (setting, argument) = entry.split_once(' ').unwrap();
        source(&config_print().arg(argument).output().unwrap(), setting) == "flag"
    });
    assert_all_remain("value-alias", "log-level invented", |entry| {
        config_print().arg(format!("--{}", entry.replace(' ', "="))).output().unwrap().status.success()
    });
}

/// The help texts do not list the variables of etcdctl.
#[test]
fn tools_read_the_variables_of_etcdctl() {
    let store = Store::unpack("84c466f", "stopped");
    let server = Server::start_unready(&store.path("default"), &[]);
    let get = |scheme: &str, variables: &[(&str, &str)]| {
        let mut command = revgate();
        command.current_dir(store.path("")).env("ETCDCTL_ENDPOINTS", format!("{scheme}://{}", server.address()));
        let output = command.envs(variables.iter().copied()).args(["get", "app/counter"]).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    assert_eq!(get("http", &[("ETCDCTL_USER", "alice"), ("ETCDCTL_PASSWORD", "password of alice")]).trim(), "4");

    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::write(store.path("cert.pem"), certified.cert.pem()).unwrap();
    fs::write(store.path("key.pem"), certified.signing_key.serialize_pem()).unwrap();
    let files = [("ETCDCTL_CACERT", "cert.pem"), ("ETCDCTL_CERT", "cert.pem"), ("ETCDCTL_KEY", "key.pem")];
    for (variable, _) in files {
        let text = get("https", &[&files[..], &[(variable, "missing.pem")]].concat());
        assert!(text.contains("missing.pem"), "{variable}: {text}");
    }
}
