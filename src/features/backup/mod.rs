//! The continuous backup: the format of its objects, their upload, and restores from them.
//!
//! A timeline holds the history of one cluster, as snapshots and objects of changes. Objects never change, and their names
//! say between which positions they lead. No list of the objects is stored, so an upload is complete or has no effect.
//! Markers record the owner of a timeline, and its times. `docs/internals/backup.md` describes the format.
//!
//! Two tasks work on the leader. `uploader` appends to the timeline. `snapshots` keeps it restorable, and deletes old
//! objects. Neither keeps state outside the bucket, so any leader can continue. Objects contain only committed entries,
//! so the late upload of a former leader does no harm. Writes wait for neither task, except briefly for an
//! upload that `--compact-before-full` needs.

mod bucket;
mod catalog;
mod certainty;
mod changes;
mod clock;
mod encoding;
mod error;
mod http;
mod keys;
mod location;
mod log;
mod marker;
mod names;
mod origin;
mod ownership;
mod presence;
mod private_upload;
mod reader;
mod rebuild;
mod replay;
mod retention;
mod s3;
mod selection;
mod session;
mod snapshots;
mod staged;
mod status;
mod surroundings;
mod survey;
mod target;
#[cfg(test)]
pub(crate) mod tests;
mod threads;
mod uploader;
mod verify;
mod writer;

pub(crate) use self::{
    catalog::Catalog,
    changes::OBJECT_BYTES_MAX,
    error::BackupError,
    http::Retries,
    keys::{Identities, Recipients},
    location::Location,
    log::Logged,
    names::{Kind, Object, Timeline},
    origin::Origin,
    reader::{Progress, Reader},
    rebuild::Rebuilt,
    selection::Selection,
    status::Backup,
    target::{ExactState, Target},
    threads::BackupThreads,
    verify::Verification,
    writer::Writer,
};
