//! Commands with the additions of feature level 9. The released `InternalRaftRequest` cannot get further fields.

use bytes::{Buf, BufMut, Bytes};
use prost::{
    DecodeError, Enumeration, Message,
    encoding::{DecodeContext, WireType, message},
};

use super::revgatepb::InternalRaftRequest;

/// Number of the field that follows those of `InternalRaftRequest` in the same bytes.
const EXTENSION_FIELD: u32 = 20103;

/// A command in the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Command {
    pub(crate) base: InternalRaftRequest,
    pub(crate) extension: Option<Box<Extension>>,
}

/// The parts of a command that etcd's messages cannot express.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Extension {
    /// Leases that the command creates if it attaches a key to them. Sorted by ID.
    #[prost(message, repeated, tag = "1")]
    pub(crate) leases: Vec<NewLease>,
    /// Puts of a txn that add to a number instead of setting their value. Sorted by key.
    #[prost(message, repeated, tag = "2")]
    pub(crate) additions: Vec<Addition>,
    /// If set, the command is refused unless this lease exists and has this owner.
    #[prost(message, optional, tag = "3")]
    pub(crate) required: Option<OwnedLease>,
    /// Only for a rise to feature level 11 or higher.
    #[prost(enumeration = "Beginning", tag = "4")]
    pub(crate) beginning: i32,
}

/// The event with which a rise of the feature level coincides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub(crate) enum Beginning {
    None = 0,
    /// The members have begun with empty stores, which compact by default.
    Created = 1,
    /// `--force-new-cluster` has removed the other members, which may have had later revisions.
    Forced = 2,
}

/// A lease that ends with its last key.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct NewLease {
    #[prost(sfixed64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl_secs: i64,
    /// Random number of the request that keeps the lease, or 0. If the lease exists with another owner, a command that
    /// succeeds replaces the owner and the TTL.
    #[prost(fixed64, tag = "3")]
    pub(crate) owner: u64,
}

/// An amount for the put of a key. The lease of that put applies only if the key is new.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Addition {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(sint64, tag = "2")]
    pub(crate) amount: i64,
}

/// A lease, and the request that keeps it.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct OwnedLease {
    #[prost(sfixed64, tag = "1")]
    pub(crate) id: i64,
    #[prost(fixed64, tag = "2")]
    pub(crate) owner: u64,
}

/// A record of the bucket `lease`. It extends `leasepb.Lease`, and etcd ignores the further fields.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct LeaseRecord {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl_secs: i64,
    /// True if the lease ends with its last key.
    #[prost(bool, tag = "20000")]
    pub(crate) is_bound: bool,
    /// See [`NewLease::owner`].
    #[prost(fixed64, tag = "20001")]
    pub(crate) owner: u64,
}

impl Extension {
    pub(crate) fn with_lease(lease: NewLease) -> Extension {
        Extension { leases: vec![lease], ..Extension::default() }
    }

    pub(crate) fn requiring(lease: OwnedLease) -> Extension {
        Extension { required: Some(lease), ..Extension::default() }
    }

    pub(crate) fn of_beginning(beginning: Beginning) -> Extension {
        Extension { beginning: beginning.into(), ..Extension::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.leases.is_empty()
            && self.additions.is_empty()
            && self.required.is_none()
            && self.beginning() == Beginning::None
    }

    /// Establishes the order that the lookups need.
    pub(crate) fn sort(&mut self) {
        self.leases.sort_unstable_by_key(|lease| lease.id);
        self.additions.sort_unstable_by(|a, b| a.key.cmp(&b.key));
    }

    pub(crate) fn lease(&self, id: i64) -> Option<&NewLease> {
        self.leases.binary_search_by_key(&id, |lease| lease.id).ok().map(|index| &self.leases[index])
    }

    pub(crate) fn amount_for(&self, key: &Bytes) -> Option<i64> {
        let index = self.additions.binary_search_by(|addition| addition.key.cmp(key)).ok()?;
        Some(self.additions[index].amount)
    }
}

impl From<InternalRaftRequest> for Command {
    fn from(base: InternalRaftRequest) -> Command {
        Command { base, extension: None }
    }
}

impl Message for Command {
    fn encode_raw(&self, out: &mut impl BufMut) {
        self.base.encode_raw(out);
        if let Some(extension) = &self.extension {
            message::encode(EXTENSION_FIELD, extension, out);
        }
    }

    fn merge_field(
        &mut self,
        field: u32,
        wire_type: WireType,
        bytes: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match field {
            EXTENSION_FIELD => message::merge(wire_type, self.extension.get_or_insert_default(), bytes, context),
            _ => self.base.merge_field(field, wire_type, bytes, context),
        }
    }

    fn encoded_len(&self) -> usize {
        let extension = self.extension.as_ref();
        self.base.encoded_len() + extension.map_or(0, |extension| message::encoded_len(EXTENSION_FIELD, extension))
    }

    fn clear(&mut self) {
        *self = Command::default();
    }
}
