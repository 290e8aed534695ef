//! Multi-version key-value store: key index, revision history, range reads, write transactions and compaction.
//!
//! A change is visible as soon as its write transaction ends. The backend thread writes it to the file later, in whole
//! log entries, together with the log position. A read sees a single revision and holds no lock while it reads values.
//! Requests below the compact revision fail; they never return incomplete history.
//!
//! Only the apply loop changes keys, and any thread may read. Only the backend thread writes the file, except for the
//! deletions of a compaction: a low-priority helper thread writes them while the backend thread waits. This module must
//! not depend on lease expiry, watchers, requests, sessions or consensus.

mod backend;
mod backup;
pub(crate) mod buckets;
mod compaction;
mod error;
mod index;
mod integrity;
mod jumps;
mod key_value;
mod offline;
mod options;
mod read;
mod restore;
mod revision;
mod shared;
mod store;
#[cfg(test)]
mod tests;
mod time;
mod write;

#[cfg(test)]
pub(crate) use self::read::open_reads::OpenRead;
pub(crate) use backend::{
    commit_queue::{BucketWrite, Callback, LogPosition},
    progress::{CompactionPhase, CompactionProgress, ReclaimStatus},
    replacement::Replacement,
};
pub(crate) use buckets::STORAGE_VERSION;
pub(crate) use error::MvccError;
pub(crate) use integrity::{hash::KeysHash, verify::misnamed_bucket};
pub(crate) use key_value::{ChangeSet, KeyChange, KeyMeta, KeyValueRef};
pub(crate) use offline::{
    FileStatus, JumpPlan, KeyAudit, KeyUsage, RevisionBump, SpaceUsage, check_jump, file_status, prepare_new_member,
    reset_log_position,
};
pub(crate) use options::{ReclaimOptions, StoreOptions};
pub(crate) use read::{
    open_reads::{FileSnapshot, OpenReads, ReadKind},
    query::{Filter, RangeQuery, SortOrder, SortTarget},
    range_cursor::{LevelEntry, RangeCursor},
    read_view::KeyHistory,
};
pub(crate) use restore::{Restored, position as stored_position};
pub(crate) use revision::{KeyRange, REVISION_BYTES, Revision, prefix_end};
pub(crate) use store::Store;
pub(crate) use write::txn::WriteTxn;

pub(crate) use self::{
    backup::{
        batches::Past,
        journal::{Batch, Position},
        tables::{Tables, row_digest, table_of},
    },
    compaction::history_size::Footprint,
    index::skipped_keys_max,
    integrity::{
        faults::{DamageExtent, Faults, FileCheck},
        last_changes::last_changes,
        scrub::FileScrub,
        verify::{damaged_values, verify_small_buckets},
    },
    jumps::Jump,
    offline::{
        rebuild::{
            append, attached_leases, history_start, keys_digest, stored_range, stored_revision_at, stored_revisions,
            truncate, write_spans, write_tables,
        },
        source_file::SourceFile,
    },
    read::{
        selection::{Selection, selected_ranges},
        usage_view::{ScopeOf, UsageView},
    },
    restore::{arriving_keys::ArrivingKeys, index_file::IndexFile, read_tables},
    time::{
        spans::{Doubt, STEP_MILLIS_MAX, Spans, Window},
        stamp_reader::{RevisionAt, StampReader},
        stamps::Stamp,
    },
};
