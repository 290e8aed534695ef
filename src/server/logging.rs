//! Setup of logging: level, format and outputs.

mod malformed_requests;

use std::{
    fs::{File, OpenOptions},
    io::{self, IsTerminal, Write},
    os::{fd::AsFd as _, unix::fs::OpenOptionsExt as _},
    sync::Arc,
};

use tracing::{Level, level_filters::LevelFilter};
use tracing_subscriber::{filter::Targets, layer::SubscriberExt as _, util::SubscriberInitExt as _};

use self::malformed_requests::MalformedRequests;
use crate::server::flags::{
    flag_values::items,
    serve::{LogFormat, LogLevel},
    settings::FlagError,
};

/// Maximum number of outputs.
const OUTPUTS_MAX: usize = 8;

/// Sets up logging. `outputs` is a comma-separated list in the format of `--log-outputs`. Only the first call has an
/// effect.
pub(crate) fn init(level: LogLevel, format: Option<LogFormat>, outputs: &str) -> Result<(), FlagError> {
    let outputs =
        parse_outputs(outputs).and_then(|outputs| outputs.into_iter().map(open).collect::<Result<Vec<_>, _>>());
    let outputs = outputs.map_err(|problem| FlagError { flag: "log-outputs", problem })?;
    let level = match level {
        LogLevel::Debug => Level::DEBUG,
        LogLevel::Info => Level::INFO,
        LogLevel::Warn => Level::WARN,
        LogLevel::Error => Level::ERROR,
    };
    // Warnings of the Raft library are only useful to its authors. The module `consensus` logs everything that
    // operators need.
    let filter = Targets::new()
        .with_default(level)
        .with_target("openraft", Level::ERROR)
        // This module logs an error for each call that meets a clean stop.
        .with_target("openraft::raft::", LevelFilter::OFF)
        .with_target(malformed_requests::TARGET, Level::DEBUG);
    let is_terminal = outputs.iter().all(File::is_terminal);
    let format = format.unwrap_or(if is_terminal { LogFormat::Text } else { LogFormat::Json });
    let writer = LogWriter(outputs.into());
    let builder = tracing_subscriber::fmt()
        .with_max_level(Level::DEBUG)
        .with_writer(move || writer.clone())
        .with_ansi(is_terminal);
    let result = match format {
        LogFormat::Text => {
            builder.with_target(false).finish().with(filter).with(MalformedRequests::default()).try_init()
        }
        LogFormat::Json => {
            builder.json().flatten_event(true).finish().with(filter).with(MalformedRequests::default()).try_init()
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "logging is already set up");
    }
    Ok(())
}

/// Splits the list of outputs. etcd's `default` and `systemd/journal` mean standard error, which journald collects.
fn parse_outputs(text: &str) -> Result<Vec<&str>, String> {
    let mut outputs = Vec::new();
    for name in items(text) {
        let output = if matches!(name, "default" | "systemd/journal") { "stderr" } else { name };
        if !outputs.contains(&output) {
            outputs.push(output);
        }
    }
    if outputs.len() > OUTPUTS_MAX { Err(format!("at most {OUTPUTS_MAX} outputs are allowed")) } else { Ok(outputs) }
}

/// Opens an output: a standard stream or a file. Lines are appended to the file, so log rotation may truncate it.
fn open(output: &str) -> Result<File, String> {
    let file = match output {
        "stderr" => io::stderr().as_fd().try_clone_to_owned().map(File::from),
        "stdout" => io::stdout().as_fd().try_clone_to_owned().map(File::from),
        path => OpenOptions::new().create(true).append(true).mode(0o600).open(path),
    };
    file.map_err(|error| format!("{output}: {error}"))
}

/// Writes each line to all outputs.
#[derive(Clone, Debug)]
struct LogWriter(Arc<[File]>);

impl Write for LogWriter {
    /// Writes a line. The subscriber always passes whole lines.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        for mut output in self.0.iter() {
            // A failed write must not affect the server or the other outputs.
            let _ = output.write_all(line);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_have_the_names_of_etcd() {
        assert_eq!(parse_outputs("default"), Ok(vec!["stderr"]));
        assert_eq!(parse_outputs("stdout, stderr,/var/log/x"), Ok(vec!["stdout", "stderr", "/var/log/x"]));
        assert_eq!(parse_outputs("systemd/journal,stderr,default,"), Ok(vec!["stderr"]));
        assert!(parse_outputs("a,b,c,d,e,f,g,h,i").is_err_and(|error| error.contains("at most 8")));
    }

    #[test]
    fn appends_each_line_to_every_output() {
        let dir = tempfile::tempdir().expect("a directory");
        let paths = ["a", "b"].map(|name| dir.path().join(name));
        for line in [&b"first\n"[..], b"second\n"] {
            let outputs = paths.iter().map(|path| open(path.to_str().expect("a printable path")).expect("a file"));
            LogWriter(outputs.collect()).write_all(line).expect("lines are taken");
        }
        for path in paths {
            assert_eq!(std::fs::read_to_string(path).expect("a log"), "first\nsecond\n");
        }
        let refused = open(dir.path().join("no/such").to_str().expect("a printable path")).expect_err("no directory");
        assert!(refused.ends_with("no/such: No such file or directory (os error 2)"), "{refused}");
    }
}
