//! Offline tools for the file of a store: checks, statistics, and preparation for a new member. No function here starts
//! a thread.

mod audit;
mod new_member;
pub(super) mod rebuild;
pub(super) mod source_file;
mod status;
mod usage;

pub(crate) use audit::KeyAudit;
pub(crate) use new_member::{JumpPlan, RevisionBump, check_jump, prepare_new_member, reset_log_position};
pub(crate) use status::{FileStatus, file_status};
pub(crate) use usage::{KeyUsage, SpaceUsage};
