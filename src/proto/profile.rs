//! The profile of a member: its report, and what later releases have added. The generated messages are released, and
//! can get no further fields.

use std::collections::BTreeMap;

use prost::Message;

use super::peerpb::MemberReport;

/// The mode of a member that has closed its files, and waits for its repair.
pub(crate) const WAITING_MODE: &str = "waiting";

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Profile {
    #[prost(message, optional, boxed, tag = "1")]
    pub(crate) report: Option<Box<MemberReport>>,
    #[prost(string, tag = "2")]
    pub(crate) mode: String,
    #[prost(message, repeated, tag = "3")]
    pub(crate) checks: Vec<MemberCheck>,
    /// Values of the flags that must be equal on all members, without secrets.
    #[prost(btree_map = "string, string", tag = "4")]
    pub(crate) settings: BTreeMap<String, String>,
    /// Time of the member's clock, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "5")]
    pub(crate) unix_millis: u64,
    #[prost(message, optional, tag = "6")]
    pub(crate) hold: Option<Hold>,
    #[prost(enumeration = "Departure", tag = "7")]
    pub(crate) departure: i32,
    /// Newest revision in the backup: 0 if it is unknown, and `None` without a backup.
    #[prost(int64, optional, tag = "8")]
    pub(crate) saved_revision: Option<i64>,
}

/// The stage of a member's stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum Departure {
    Staying = 0,
    /// The member stops as soon as the others have a quorum without it.
    Waiting = 1,
    Stopping = 2,
}

/// A check that a member makes. It fails if one of its findings is reported.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MemberCheck {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// Prefixes of the codes of its findings.
    #[prost(string, repeated, tag = "2")]
    pub(crate) codes: Vec<String>,
    #[prost(bool, tag = "3")]
    pub(crate) is_done: bool,
    /// The result, or the reason why the check is not done.
    #[prost(string, tag = "4")]
    pub(crate) detail: String,
}

/// A member's part in the hold after an upgrade.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Hold {
    #[prost(uint64, tag = "1")]
    pub(crate) supported_level: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) left_secs: u64,
    /// True if no earlier release has used the store.
    #[prost(bool, tag = "3")]
    pub(crate) is_new_store: bool,
}

impl MemberCheck {
    /// Returns a check with its result, or with the reason why it is not done.
    pub(crate) fn new(name: &str, codes: &[&str], result: Result<String, String>) -> MemberCheck {
        let (is_done, Ok(detail) | Err(detail)) = (result.is_ok(), result);
        MemberCheck { name: name.into(), codes: codes.iter().map(|code| (*code).into()).collect(), is_done, detail }
    }
}
