//! Settings from flags, for programs that run a member in their own process.

use std::ffi::OsString;

use clap::{CommandFactory as _, FromArgMatches as _};
use thiserror::Error;

use super::{config_sources, flags::ServeFlags};
use crate::{
    cli::{Cli, checked_config, help},
    config::{Config, Settings},
};

/// The reason why [`Settings::from_flags`] failed. Its text names the flag, or the line of the configuration file.
#[derive(Clone, Debug, Error)]
#[error("{0}")]
pub struct InvalidFlags(String);

impl InvalidFlags {
    fn new(error: impl ToString) -> InvalidFlags {
        InvalidFlags(error.to_string().trim_start_matches("error: ").trim_end().to_owned())
    }
}

impl Settings {
    /// Returns the settings for the flags of `revgate serve`, with the same defaults and checks. Pass them to
    /// [`Server::start_with`](crate::server::Server::start_with).
    ///
    /// Reads the file of `--config-file`, but no environment variables. Prints nothing, and installs no logger:
    /// warnings go to the program's `tracing` subscriber.
    ///
    /// ```
    /// use revgate::config::Settings;
    ///
    /// let settings = Settings::from_flags(["--name", "a", "--listen-client-urls=http://127.0.0.1:0"])?;
    /// assert_eq!(settings.name, "a");
    /// # Ok::<(), revgate::cli::InvalidFlags>(())
    /// ```
    ///
    /// # Errors
    /// A flag is unknown, a value or a combination is invalid, or the configuration file cannot be read.
    /// `--log-format` and `--log-outputs` are refused, because they would have no effect.
    pub fn from_flags(flags: impl IntoIterator<Item = impl Into<OsString>>) -> Result<Settings, InvalidFlags> {
        let args = ["revgate".into(), "serve".into()].into_iter().chain(flags.into_iter().map(Into::into)).collect();
        let merged = config_sources::read(&help::arranged(Cli::command()), args, []).map_err(InvalidFlags::new)?;
        let flags =
            ServeFlags::from_arg_matches(config_sources::innermost(&merged.matches)).map_err(InvalidFlags::new)?;
        if flags.log_format.is_some() || flags.log_outputs != "stderr" {
            return Err(InvalidFlags::new(
                "--log-format and --log-outputs have no effect inside a program: remove them, and configure the \
                 program's tracing subscriber",
            ));
        }
        checked_config(&flags, &merged).map_err(InvalidFlags)
    }
}

impl Config {
    /// Like [`Settings::from_flags`], for the flags that a `Config` has fields for.
    ///
    /// # Errors
    /// As for [`Settings::from_flags`]. A flag that a `Config` cannot hold is refused, so that it is never ignored.
    pub fn from_flags(flags: impl IntoIterator<Item = impl Into<OsString>>) -> Result<Config, InvalidFlags> {
        let mut settings = Settings::from_flags(flags)?;
        if let Some(error) = settings.first_start_errors.pop() {
            return Err(InvalidFlags(error));
        }
        // A `Config` holds the number.
        settings.is_connections_max_given = false;
        if settings != settings.config.clone().into() {
            return Err(InvalidFlags::new("a Config has no field for some of these flags: use Settings::from_flags"));
        }
        Ok(settings.config)
    }
}
