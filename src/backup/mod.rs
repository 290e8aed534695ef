//! The objects of a continuous backup: their format, their upload, and restores from them.
//!
//! A timeline holds the history of one cluster, as snapshots and objects of changes. Objects never change, and their names
//! say between which positions they lead. No list of the objects is stored, so an upload is complete or has no effect.
//! `service` decides what to upload. `docs/internals/backup.md` describes the format.

mod bucket;
mod catalog;
mod changes;
mod encoding;
mod error;
mod keys;
mod location;
mod names;
mod reader;
mod rebuild;
mod replay;
mod s3;
mod selection;
mod staged;
#[cfg(test)]
pub(crate) mod tests;
mod verify;
mod writer;

pub(crate) use self::{
    catalog::{Catalog, Target},
    changes::OBJECT_BYTES_MAX,
    error::BackupError,
    keys::{Identities, Recipients},
    location::Location,
    names::{Kind, Object, Timeline},
    reader::{Progress, Reader},
    rebuild::Rebuilt,
    selection::Selection,
    verify::Verification,
    writer::Writer,
};
