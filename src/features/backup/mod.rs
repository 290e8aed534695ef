//! The continuous backup: the format of its objects, their upload, and restores from them.
//!
//! A timeline holds the history of one cluster, as snapshots and objects of changes. Objects never change, and their names
//! say between which positions they lead. No list of the objects is stored, so an upload is complete or has no effect.
//! `docs/internals/backup.md` describes the format.
//!
//! Two tasks work on the leader. `uploader` appends to the timeline. `snapshots` keeps it restorable, and deletes old
//! objects. Neither keeps state outside the bucket, so any leader can continue. Objects contain only committed entries,
//! so the late upload of a former leader does no harm. Writes never wait for either task.

mod bucket;
mod catalog;
mod changes;
mod encoding;
mod error;
mod keys;
mod location;
mod names;
mod presence;
mod reader;
mod rebuild;
mod replay;
mod s3;
mod selection;
mod snapshots;
mod staged;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod threads;
mod uploader;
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
    status::Backup,
    threads::BackupThreads,
    verify::Verification,
    writer::Writer,
};
