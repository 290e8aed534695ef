//! Conditions on the key of a write.

use bytes::Bytes;

use crate::base::proto::etcdserverpb::{
    Compare,
    compare::{CompareResult, CompareTarget, TargetUnion},
};

/// A condition on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Exists,
    Missing,
    /// The last change of the key has this revision.
    Revision(i64),
}

/// The conditions of a write, one of which must hold. An unconditional write has none.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Conditions(pub(crate) Vec<Condition>);

/// A key that meets none of the conditions of a write.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Unmet {
    pub(crate) key: Bytes,
    /// Revision of the key's last change, or 0 if the key does not exist.
    pub(crate) mod_revision: i64,
    pub(crate) conditions: Conditions,
}

impl Conditions {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the first condition that holds for a key. A missing key has the revision 0.
    pub(super) fn holding(&self, mod_revision: i64) -> Option<Condition> {
        self.0.iter().copied().find(|condition| condition.holds(mod_revision))
    }

    /// Returns true if the write may change a key. A missing key has the revision 0.
    pub(in crate::service) fn allow(&self, mod_revision: i64) -> bool {
        self.is_empty() || self.holding(mod_revision).is_some()
    }
}

impl Condition {
    fn holds(self, mod_revision: i64) -> bool {
        match self {
            Condition::Exists => mod_revision != 0,
            Condition::Missing => mod_revision == 0,
            Condition::Revision(expected) => mod_revision == expected,
        }
    }

    /// Returns the condition as a compare of a txn.
    pub(in crate::service) fn compare(self, key: Bytes) -> Compare {
        let (result, target, operand) = match self {
            Condition::Exists => (CompareResult::Greater, CompareTarget::Create, TargetUnion::CreateRevision(0)),
            Condition::Missing => (CompareResult::Equal, CompareTarget::Create, TargetUnion::CreateRevision(0)),
            Condition::Revision(revision) => {
                (CompareResult::Equal, CompareTarget::Mod, TargetUnion::ModRevision(revision))
            }
        };
        Compare {
            result: result.into(),
            target: target.into(),
            key,
            range_end: Bytes::new(),
            target_union: Some(operand),
        }
    }
}
