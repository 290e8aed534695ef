//! Completes the finding about a full disk with what the account and the mode of the member say.

use crate::{input::format_bytes, member::Core, proto::peerpb::member_report::Finding, space::Lack};

pub(super) const DISK_FULL_CODE: &str = "disk_full";

/// Rewrites the finding of a member on which deletes may not work.
pub(super) fn explain(core: &Core, finding: &mut Finding) {
    if let Some(Lack { bytes, .. }) = core.consensus.space().lack() {
        finding.sentence =
            format!("The disk is full, and deletes cannot free it: at least {} more are needed.", format_bytes(bytes));
        finding.evidence.push(format!("{bytes} bytes are missing"));
        finding.advice = "Enlarge the volume, or remove other files from it. Keep the data directory: the member \
                          continues by itself. See docs/usage.md#full-disk."
            .into();
    } else if core.members.follow.is_active() {
        finding.sentence = "The disk is full: writes that add data are refused. Reads and deletes fail as well once \
                            other clients add data to etcd."
            .into();
    }
}
