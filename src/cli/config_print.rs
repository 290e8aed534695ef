//! `revgate config print`: shows the effective settings for the given options, and the source of each one.
//!
//! Exits with 2 if a member would not start with these settings. Operators can check a configuration file this way
//! before they use it. With `--yaml`, the output is itself a configuration file.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::{
    cli::output::{self, EXIT_USAGE, warn},
    server::flags::{
        serve::ServeFlags,
        sources::{CONFIG_FILE, MergedFlags, Origin, Setting},
    },
};

/// Show the configuration.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum ConfigCommand<const LAZY: bool = true> {
    /// Show all effective settings and their sources: flag, environment, file and line, or default. Accepts the options
    /// of serve. Exits with 2 if they are invalid.
    Print(Box<PrintFlags>),
}

/// Flags of `revgate config print`: those of `serve`, and the output format.
#[derive(Args, Debug)]
pub(in crate::cli) struct PrintFlags<const LAZY: bool = true> {
    /// Print JSON.
    #[arg(long)]
    json: bool,

    /// Print a configuration file, without the sources.
    #[arg(long, conflicts_with = "json")]
    yaml: bool,

    #[command(flatten)]
    serve: ServeFlags,
}

/// Prints the settings to standard output, and warnings and errors to standard error.
pub(in crate::cli) fn run(flags: &PrintFlags, merged: &MergedFlags) -> ExitCode {
    if flags.json {
        let settings: Vec<_> = merged.settings.iter().map(to_json).collect();
        output::print(&format!("{:#}\n", json!({"settings": settings, "warnings": merged.warnings})));
    } else if flags.yaml {
        output::print(&merged.settings.iter().filter_map(to_yaml).collect::<String>());
        merged.warnings.iter().for_each(warn);
    } else {
        let row = |setting: &Setting| {
            let value = setting.value.as_deref().unwrap_or("(not set)");
            [setting.name.clone(), value.to_owned(), setting.origin.to_string()]
        };
        output::print(&output::table(["setting", "value", "from"], merged.settings.iter().map(row)));
        merged.warnings.iter().for_each(warn);
    }
    match merged.to_settings(&flags.serve) {
        Ok(_) => ExitCode::SUCCESS,
        Err(error) => output::failed(error, EXIT_USAGE),
    }
}

/// Returns the line of a setting that has a value. The values of the file in use are already among the settings.
fn to_yaml(setting: &Setting) -> Option<String> {
    let value = setting.value.as_deref().filter(|_| setting.name != CONFIG_FILE)?;
    // A string of JSON is also one of YAML.
    Some(format!("{}: {}\n", setting.name, json!(value)))
}

fn to_json(setting: &Setting) -> Value {
    let origin = match &setting.origin {
        Origin::Flag => json!({"kind": "flag"}),
        Origin::Environment(variable) => json!({"kind": "environment", "variable": variable}),
        Origin::File { path, line } => json!({"kind": "file", "path": path.to_string_lossy(), "line": line}),
        Origin::Default => json!({"kind": "default"}),
    };
    json!({"name": setting.name, "value": setting.value, "origin": origin})
}
