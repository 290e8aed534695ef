//! Tells the keys of locks from other keys.
//!
//! The store does not mark locks. As in etcd, a key of the lock `NAME` is `NAME/<lease in hex>`. Two kinds of keys need
//! a second read to decide. The caller makes this read, so that a member and the command line share the rules.

/// Fewest hexadecimal digits of a lease ID that counts as generated. About one generated ID in 500,000 is shorter.
const GENERATED_DIGITS_MIN: usize = 12;

/// A key whose name has the form of a lock's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LockKey<'a> {
    /// Name of the lock.
    pub(crate) lock: &'a [u8],
    /// Lease at the end of the key's name.
    lease: i64,
}

/// The remaining condition for a key to belong to a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LockProof {
    /// The key is attached to the lease in its name.
    Complete,
    /// This other key must not exist. Next to `NAME/1`, the key `NAME/0` is an item of a list.
    Missing(Vec<u8>),
    /// The first version of the key must have this lease, unless that version is compacted. A client of `/lock` waits
    /// with a temporary lease, and its key gets the requested TTL afterwards.
    FirstLease(i64),
}

impl<'a> LockKey<'a> {
    /// Splits a key into the name of a lock and a lease. Returns `None` if it has another form.
    pub(crate) fn parse(key: &'a [u8]) -> Option<LockKey<'a>> {
        let slash = memchr::memrchr(b'/', key)?;
        let suffix = str::from_utf8(&key[slash + 1..]).ok()?;
        let lease = i64::from_str_radix(suffix, 16).ok().filter(|lease| hex(*lease) == suffix)?;
        Some(LockKey { lock: &key[..slash], lease })
    }

    /// Returns true if the key can belong to a lock although it is not attached to the lease in its name.
    pub(crate) fn may_be_detached(self) -> bool {
        self.lease == 0 || hex(self.lease).len() >= GENERATED_DIGITS_MIN
    }

    /// Returns the remaining condition for a key with this lease and version, or `None` if it belongs to no lock.
    pub(crate) fn proof(self, lease: i64, version: i64) -> Option<LockProof> {
        match (self.lease, lease, version) {
            (0, 0, 1) => Some(LockProof::Missing([self.lock, b"/1"].concat())),
            (0, ..) => None,
            (named, attached, _) if named == attached => Some(LockProof::Complete),
            (named, _, 2) if self.may_be_detached() => Some(LockProof::FirstLease(named)),
            _ => None,
        }
    }
}

/// Formats a lease ID as in keys: in hexadecimal, with a sign if it is negative.
pub(super) fn hex(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decides_by_name_lease_and_version() {
        let long = 0x34c8_a752_ec13_f78f;
        for (key, lease, version, expected) in [
            ("a/1f", 31, 1, Some(LockProof::Complete)),
            ("a/-5", -5, 9, Some(LockProof::Complete)),
            ("a/0", 0, 1, Some(LockProof::Missing(b"a/1".to_vec()))),
            ("a/34c8a752ec13f78f", 0, 2, Some(LockProof::FirstLease(long))),
            ("a/34c8a752ec13f78f", 0, 1, None),
            ("a/0", 0, 2, None),
            ("a/0", 7, 1, None),
            ("a/face", 0, 2, None),
            ("a/01f", 31, 1, None),
            ("a/1F", 31, 1, None),
            ("a/name", 31, 1, None),
            ("1f", 31, 1, None),
        ] {
            assert_eq!(LockKey::parse(key.as_bytes()).and_then(|key| key.proof(lease, version)), expected, "{key}");
        }
    }
}
