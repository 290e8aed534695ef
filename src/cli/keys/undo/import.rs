//! `revgate import`: writes the keys of a file.

use std::{ffi::OsString, io, path::PathBuf};

use clap::Args;

use super::{
    comparison::{Sides, Source},
    formats::{self, Format},
    report::Purpose,
    restore::RestoreFlags,
};
use crate::{
    base::input::text,
    cli::{
        client::{Client, ClientFlags, CommandError},
        keys::{missing::hint_at_folder, target::Target},
    },
};

/// Maximum size of a file, in bytes. The whole file is checked in memory before the first write.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// Flags of `revgate import`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct ImportFlags<const LAZY: bool = true> {
    /// Folder, which ends in a slash, or a key. All keys of the file must be in it.
    #[arg(value_name = "FOLDER/")]
    name: OsString,

    /// File with the keys, or `-` for standard input.
    file: PathBuf,

    /// Format of the file. By default, `.yaml`, `.yml` and `.env` go by their names, and JSON by its fields.
    #[arg(long, value_enum)]
    format: Option<Format>,

    /// Delete the keys of the folder that are not in the file.
    #[arg(long)]
    delete: bool,

    /// Read the names in the file as relative to the folder, even if they begin with its name.
    #[arg(long)]
    relative: bool,

    #[command(flatten)]
    restore: RestoreFlags,

    #[command(flatten)]
    pub(in crate::cli::keys) client: ClientFlags,
}

pub(in crate::cli::keys) async fn run(client: Client, flags: &ImportFlags) -> Result<(), CommandError> {
    let target = Target::new(&flags.name);
    let is_stdin = flags.file.as_os_str() == "-";
    flags.restore.check(&target, is_stdin)?;
    hint_at_folder(&client, &target).await;
    let (name, text) = match is_stdin {
        true => ("standard input".to_owned(), text::read(io::stdin().lock(), FILE_BYTES_MAX)),
        false => (flags.file.display().to_string(), text::read_file(&flags.file, FILE_BYTES_MAX)),
    };
    let parse = |text: String| {
        let format = flags.format.map_or_else(|| Format::of(&flags.file, &text, flags.delete), Ok)?;
        formats::parse(&text, format, &target, flags.delete, flags.relative)
    };
    let entries = text.map_err(|error| error.to_string()).and_then(parse);
    let entries = entries.map_err(|error| CommandError::Failed(format!("failed to read {name}: {error}")))?;
    let sides = Sides::of(&target, Source::File(&entries));
    flags.restore.restore(&client, Purpose::Import, &[sides], None, flags.delete).await
}
