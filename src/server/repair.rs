//! Replaces the damaged files of a member with the data of its cluster.
//!
//! The member may have lost votes and acknowledged entries, so it needs a new id. It moves no file until the leader has
//! replaced it with a learner, which proves that the others are an intact majority. It then stores a plan, sets its
//! files aside, and starts like a member that joins.

pub(super) mod kept;
pub(super) mod plan;
mod record;
pub(super) mod request;
pub(super) mod site;
pub(super) mod stored;
mod volumes;
