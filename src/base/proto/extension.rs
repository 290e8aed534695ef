//! Constructors and lookups for the extension of a command.

use bytes::Bytes;

use super::revgatepb::{Beginning, Command, Extension, Idempotency, NewLease, OwnedLease};

impl Command {
    pub(crate) fn idempotency(&self) -> Option<&Idempotency> {
        self.extension.as_ref()?.idempotency.as_ref()
    }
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
            && self.idempotency.is_none()
            && !self.needs_one_compare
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

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::base::proto::{
        etcdserverpb::PutRequest,
        revgatepb::{Command, command::Request},
    };

    #[test]
    fn a_command_has_the_bytes_of_stored_logs() {
        let request = Some(Request::Put(PutRequest { key: "a".into(), ..PutRequest::default() }));
        let extension = Some(Box::new(Extension::requiring(OwnedLease { id: 1, owner: 2 })));
        let command = Command { request, extension, ..Command::default() };
        let stored = b"\x22\x03\x0a\x01a\xba\xe8\x09\x14\x1a\x12\x09\x01\0\0\0\0\0\0\0\x11\x02\0\0\0\0\0\0\0";
        assert_eq!(command.encode_to_vec(), stored);
        assert_eq!(Command::decode(&stored[..]), Ok(command));
    }
}
