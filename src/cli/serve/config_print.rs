//! `revgate config print`: shows the effective settings for the given options, and the source of each one.
//!
//! Exits with 2 if a member would not start with these settings. Operators can check a configuration file this way
//! before they use it. The output is itself a valid configuration file.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{
    config_sources::{MergedFlags, NOT_SET, Origin, Setting, TABLE_HEAD},
    flags::ServeFlags,
};
use crate::cli::output::{self, EXIT_USAGE, warn};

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

    #[command(flatten)]
    serve: ServeFlags,
}

/// Prints the settings to standard output, and warnings and errors to standard error.
pub(in crate::cli) fn run(flags: &PrintFlags, merged: &MergedFlags) -> ExitCode {
    if flags.json {
        let settings: Vec<_> = merged.settings.iter().map(to_json).collect();
        output::print(&format!("{:#}\n", json!({"settings": settings, "warnings": merged.warnings})));
    } else {
        let row = |setting: &Setting| {
            let value = setting.value.as_deref().unwrap_or(NOT_SET);
            [setting.name.clone(), value.to_owned(), setting.origin.to_string()]
        };
        output::print(&output::table(TABLE_HEAD, merged.settings.iter().map(row)));
        merged.warnings.iter().for_each(warn);
    }
    match merged.to_settings(&flags.serve) {
        Ok(_) => ExitCode::SUCCESS,
        Err(error) => output::failed(error, EXIT_USAGE),
    }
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
