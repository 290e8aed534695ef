//! The profile of a member: its report, its checks and its settings.

pub(crate) use super::peerpb::{Departure, Hold, MemberCheck, Profile};

/// The mode of a member that has closed its files, and waits for its repair.
pub(crate) const WAITING_MODE: &str = "waiting";

impl MemberCheck {
    /// Returns a check with its result, or with the reason why it is not done.
    pub(crate) fn new(name: &str, codes: &[&str], result: Result<String, String>) -> MemberCheck {
        let (is_done, Ok(detail) | Err(detail)) = (result.is_ok(), result);
        MemberCheck { name: name.into(), codes: codes.iter().map(|code| (*code).into()).collect(), is_done, detail }
    }
}
