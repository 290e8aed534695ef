//! Tools for files that no running member uses: check a file, report its contents, and restore a member from it.
//!
//! As in etcd, a snapshot is a copy of the data file followed by its SHA-256. A data file (`member/snap/db` of etcd or
//! revgate) has no hash. Files are opened read-only with a shared lock and are never changed. They may be
//! compressed with gzip or zstd, and the path `-` means standard input.

mod check;
mod error;
mod etcd_source;
mod input_file;
mod inspect;
mod restore;
mod restore_backup;
#[cfg(test)]
mod tests;
mod unpack;

pub(crate) use check::{CheckReport, check_file};
pub(crate) use error::OfflineError;
pub(crate) use input_file::snapshot_status;
pub(crate) use inspect::{Inspected, inspect_file};
pub(crate) use restore::{RestoreOptions, RestoreReport, restore_file};
pub(crate) use restore_backup::{Jump, begin_restore, read_backup, restore_backup, try_restore};
pub(crate) use unpack::input_name;
