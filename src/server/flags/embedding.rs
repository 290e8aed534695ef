//! Settings from flags, for programs that run a member in their own process.

use std::ffi::OsString;

use clap::{Args as _, Command, FromArgMatches as _};

use super::{serve::ServeFlags, sources};
use crate::base::config::{InvalidFlags, Settings};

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
    /// # Ok::<(), revgate::config::InvalidFlags>(())
    /// ```
    ///
    /// # Errors
    /// A flag is unknown, a value or a combination is invalid, or the configuration file cannot be read.
    /// `--log-format` and `--log-outputs` are refused, because they would have no effect.
    pub fn from_flags(flags: impl IntoIterator<Item = impl Into<OsString>>) -> Result<Settings, InvalidFlags> {
        let args = ["revgate".into(), "serve".into()].into_iter().chain(flags.into_iter().map(Into::into)).collect();
        // A heading marks a flag as a setting, which the configuration file can also set.
        let serve = <ServeFlags>::augment_args(Command::new("serve")).mut_args(|flag| flag.help_heading("Settings"));
        let root = Command::new("revgate").args_override_self(true).subcommand(serve);
        let merged = sources::read(&root, args, []).map_err(InvalidFlags::new)?;
        let flags = ServeFlags::from_arg_matches(sources::innermost(&merged.matches)).map_err(InvalidFlags::new)?;
        if flags.log_format.is_some() || flags.log_outputs != "stderr" {
            return Err(InvalidFlags::new(
                "--log-format and --log-outputs have no effect inside a program: remove them, and configure the \
                 program's tracing subscriber",
            ));
        }
        merged.to_start_settings(&flags).map_err(InvalidFlags)
    }
}
