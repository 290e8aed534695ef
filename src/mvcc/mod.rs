//! Multi-version key-value store: key index, revision history, range reads, write transactions and compaction.
//!
//! A change is visible as soon as its write transaction ends. The backend thread writes it to the file later, in whole
//! log entries, together with the log position. A read sees a single revision and holds no lock while it reads values.
//! Requests below the compact revision fail; they never return incomplete history.
//!
//! Only the apply loop changes keys, and any thread may read. Only the backend thread writes the file, except for the
//! deletions of a compaction: a low-priority helper thread writes them while the backend thread waits. This module must
//! not depend on lease expiry, watchers, requests, sessions or consensus.

mod allocation;
mod arriving_keys;
mod backend;
mod backend_thread;
mod batches;
pub(crate) mod buckets;
mod change_history;
mod checksum;
mod cold_reads;
mod commit_queue;
mod compaction;
mod compaction_debt;
mod digest;
mod error;
mod faults;
mod hash;
mod history_size;
mod import;
mod index;
mod index_file;
mod journal;
mod jumping;
mod jumps;
mod key_scan;
mod key_sort;
mod key_value;
mod last_changes;
mod obsolete;
mod offline;
mod open_reads;
mod options;
mod patterns;
mod pressure;
mod progress;
mod query;
mod range_cursor;
mod read_view;
mod recent_changes;
mod reclaim;
mod replacement;
mod replay;
mod restore;
mod restore_in_order;
mod revision;
mod saved_index;
mod scrub;
mod selection;
mod shared;
mod sorted_range;
mod spans;
mod stamp_reader;
mod stamps;
mod store;
mod stored_sums;
mod tables;
#[cfg(test)]
mod tests;
mod usage;
mod usage_view;
mod values;
mod verify;
mod write_txn;

#[cfg(test)]
pub(crate) use self::open_reads::OpenRead;
pub(crate) use buckets::STORAGE_VERSION;
pub(crate) use commit_queue::{BucketWrite, Callback, LogPosition};
pub(crate) use error::MvccError;
pub(crate) use hash::KeysHash;
pub(crate) use key_value::{ChangeSet, KeyChange, KeyMeta, KeyValueRef};
pub(crate) use offline::{
    FileStatus, JumpPlan, KeyAudit, KeyUsage, RevisionBump, SpaceUsage, check_jump, file_status, prepare_new_member,
    reset_log_position,
};
pub(crate) use open_reads::{FileSnapshot, OpenReads, ReadKind};
pub(crate) use options::{ReclaimOptions, StoreOptions};
pub(crate) use progress::{CompactionPhase, CompactionProgress, ReclaimStatus};
pub(crate) use query::{Filter, RangeQuery, SortOrder, SortTarget};
pub(crate) use range_cursor::{LevelEntry, RangeCursor};
pub(crate) use read_view::KeyHistory;
pub(crate) use replacement::Replacement;
pub(crate) use restore::{Restored, position as stored_position};
pub(crate) use revision::{KeyRange, REVISION_BYTES, Revision, prefix_end};
pub(crate) use store::Store;
pub(crate) use verify::misnamed_bucket;
pub(crate) use write_txn::WriteTxn;

pub(crate) use self::{
    arriving_keys::ArrivingKeys,
    batches::Past,
    faults::{DamageExtent, Faults, FileCheck},
    history_size::Footprint,
    index::skipped_keys_max,
    index_file::IndexFile,
    journal::{Batch, Position},
    jumps::Jump,
    last_changes::last_changes,
    offline::{
        rebuild::{
            append, attached_leases, history_start, keys_digest, stored_range, stored_revision_at, stored_revisions,
            truncate, write_spans, write_tables,
        },
        source_file::SourceFile,
    },
    restore::read_tables,
    scrub::FileScrub,
    selection::{Selection, selected_ranges},
    spans::{Doubt, STEP_MILLIS_MAX, Spans, Window},
    stamp_reader::{RevisionAt, StampReader},
    stamps::Stamp,
    tables::{Tables, row_digest, table_of},
    usage_view::{ScopeOf, UsageView},
    verify::{damaged_values, verify_small_buckets},
};
