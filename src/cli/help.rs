//! Layout of the help texts: commands under headings in `revgate --help`, and options under headings in `revgate serve
//! --help`, with one or two lines each.

pub(super) mod manual;

use clap::{Arg, ArgAction, Command};

use super::admin;

/// Headings, each with the id of its first option. A heading also covers the options that follow in [`ServeFlags`], up
/// to the next heading.
///
/// [`ServeFlags`]: crate::server::flags::serve::ServeFlags
const OPTION_HEADINGS: [(&str, &str); 12] = [
    ("config_file", "Data"),
    ("listen_client_urls", "Listening"),
    ("cert_file", "TLS"),
    ("max_connections", "Limits"),
    ("auto_compaction_mode", "History"),
    ("quota_backend_bytes", "Space"),
    ("scrub_interval", "Damage"),
    ("backup_url", "Backup"),
    ("follow", "Following etcd"),
    ("auth_token", "Auth"),
    ("initial_cluster", "Cluster"),
    ("metrics", "Metrics, logs and traces"),
];

/// Commands in the help text of `revgate`, under their headings.
const COMMAND_GROUPS: [(&str, &[&str]); 5] = [
    ("Keys", &["get", "put", "del", "cp", "mv", "ls", "watch", "history", "txn"]),
    ("Changes and undo", &["log", "diff", "revert", "export", "import"]),
    ("Running programs", &["exec", "lock", "locks", "sync"]),
    ("Usage and quotas", &["du", "top", "quota"]),
    (
        "Operating",
        &[
            "serve",
            "config",
            "snapshot",
            "backup",
            "migrate",
            "upgrade",
            "compact",
            "status",
            "doctor",
            "check",
            "inspect",
            "lease",
            "user",
            "role",
            "auth",
            "member",
            "alarm",
            "completions",
            "man",
        ],
    ),
];

/// Options in `revgate serve -h`, each with a description of one line.
const COMMON_OPTIONS: [(&str, &str); 15] = [
    ("config_file", "YAML file with options"),
    ("data_dir", "Directory of the store"),
    ("listen_client_urls", "URLs on which clients connect"),
    ("listen_metrics_urls", "URLs for probes and metrics"),
    ("cert_file", "Certificate for https"),
    ("key_file", "Its private key"),
    ("root_password_file", "Require a login from the start"),
    ("allow_anonymous", "Serve other machines without a login"),
    ("quota_backend_bytes", "Largest size of the store"),
    ("auto_compaction_retention", "History to keep"),
    ("backup_url", "Target of the continuous backup"),
    ("name", "Name of this member"),
    ("initial_cluster", "Members of a new cluster"),
    ("listen_peer_urls", "URLs on which members connect"),
    ("log_level", "Detail of the log"),
];

/// Text below the options.
const AFTER: &str = "Durations are numbers with units, such as 100ms, 30s, 1h30m or 7d. Sizes are numbers of bytes, or \
    numbers with units such as MiB or GB. Each option can also be set with an environment variable (REVGATE_DATA_DIR for \
    --data-dir) or with a key in the YAML file of --config-file (data-dir: …). The command line takes precedence over the \
    environment, the environment over the file, and the file over etcd's variables (ETCD_DATA_DIR). \
    `revgate config print` with the same options shows the effective \
    value of each option, and its source.";

/// Arranges the commands under headings, and also the options of `serve` and `config print`.
pub(super) fn arranged(command: Command) -> Command {
    let arrange = |command| short(under_headings(command)).after_help(AFTER);
    let command = command
        .mut_subcommand("serve", arrange)
        .mut_subcommand("config", |config| config.mut_subcommand("print", arrange));
    // The options of these commands may also follow the name of a subcommand, as in `revgate user ls --json`.
    let share_options = |command: Command| command.mut_args(|arg| arg.global(true));
    let names = admin::COMMAND_NAMES.into_iter().chain(["quota"]);
    let command = names.fold(command, |command, name| command.mut_subcommand(name, share_options));
    with_command_groups(command)
}

/// Shortens the help of `serve` and `config print` to one screen.
pub(super) fn with_common_options(command: Command) -> Command {
    let shorten = |command: Command| {
        let lines = COMMON_OPTIONS.iter().filter_map(|(id, description)| {
            let option = command.get_arguments().find(|arg| arg.get_id() == id)?;
            let usage = format!("--{} <{}>", option.get_long()?, option.get_value_names()?.first()?);
            Some(format!("  {usage:<42}{description}\n"))
        });
        let lines = String::from_iter(lines);
        command.help_template(format!(
            "{{usage-heading}} {{usage}}\n\nCommon options:\n{lines}\nFor all options and their defaults, use --help."
        ))
    };
    command.mut_subcommand("serve", shorten).mut_subcommand("config", |config| config.mut_subcommand("print", shorten))
}

/// Lists the commands of `revgate --help` under headings, each with the first sentence of its description.
fn with_command_groups(command: Command) -> Command {
    let header = *command.get_styles().get_header();
    let literal = *command.get_styles().get_literal();
    let mut groups = String::new();
    for (heading, names) in COMMAND_GROUPS {
        groups += &format!("{header}{heading}:{header:#}\n");
        for name in names {
            let about = command.find_subcommand(name).and_then(Command::get_about).map(ToString::to_string);
            let about = about.unwrap_or_default();
            let sentence = about.split_once(". ").map_or(&*about, |(sentence, _)| sentence);
            groups += &format!("  {literal}{name:<12}{literal:#}{}\n", sentence.trim_end_matches('.'));
        }
        groups += "\n";
    }
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}{header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    command.help_template(template)
}

fn under_headings(command: Command) -> Command {
    let mut heading = None;
    command.mut_args(|arg| {
        heading =
            OPTION_HEADINGS.iter().find(|(first, _)| arg.get_id() == first).map(|(_, heading)| *heading).or(heading);
        let is_bool = arg.get_value_names().unwrap_or_default().iter().any(|name| name.as_str() == "BOOL");
        arg.hide_possible_values(is_bool).help_heading(heading)
    })
}

/// Gives `--help` clap's compact layout.
fn short(command: Command) -> Command {
    let help = Arg::new("help").short('h').long("help").action(ArgAction::HelpShort).help("Print help");
    command.disable_help_flag(true).arg(help).next_line_help(true)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    /// Width of the help page, in characters.
    const COLUMNS: usize = 120;

    #[test]
    fn every_command_has_a_heading() {
        let mut command = arranged(Cli::command());
        let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
        let visible: BTreeSet<String> = visible.map(|command| command.get_name().to_owned()).collect();
        let grouped = COMMAND_GROUPS.iter().flat_map(|(_, names)| names.iter().map(|name| (*name).to_owned()));
        assert_eq!(grouped.collect::<BTreeSet<_>>(), visible);
        let page = command.render_help().to_string();
        assert!(page.contains("\nKeys:\n  get         Print values\n") && page.contains("\nOptions:\n  -h"), "{page}");
    }

    #[test]
    fn the_short_help_of_serve_fits_on_a_screen() {
        let mut command = with_common_options(arranged(Cli::command()));
        let page = command.find_subcommand_mut("serve").expect("the command").render_help().to_string();
        assert_eq!(page.matches("\n  --").count(), COMMON_OPTIONS.len(), "{page}");
        assert!(page.lines().count() < 24 && page.lines().all(|line| line.len() <= 80), "{page}");
    }

    #[test]
    fn every_option_of_serve_has_a_heading() {
        let command = arranged(Cli::command());
        let serve = command.find_subcommand("serve").expect("the command");
        let without = serve.get_arguments().filter(|arg| arg.get_help_heading().is_none());
        assert_eq!(without.map(|arg| arg.get_id().as_str()).collect::<Vec<_>>(), ["help"]);
        let used: BTreeSet<_> = serve.get_arguments().filter_map(|arg| arg.get_help_heading()).collect();
        assert_eq!(used, OPTION_HEADINGS.iter().map(|(_, heading)| *heading).collect());
    }

    #[test]
    fn descriptions_of_options_have_at_most_two_lines() {
        let mut command = arranged(Cli::command()).term_width(COLUMNS);
        let serve = command.find_subcommand_mut("serve").expect("the command");
        let page = serve.render_help().to_string();
        assert!(!page.contains("[env:"), "{page}");
        let mut lines = 0;
        for line in page.lines() {
            lines = if line.starts_with("          ") { lines + 1 } else { 0 };
            assert!(lines <= 2, "{line}\n{page}");
        }
        assert!(page.contains("\nTLS:\n") && page.contains("\nMetrics, logs and traces:\n"), "{page}");
    }
}
