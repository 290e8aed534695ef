//! Hashing and checking of passwords with bcrypt, in the format that etcd stores.
//!
//! These functions are slow by design. Do not call them on a thread that serves other requests.

use std::ops::Range;

use bcrypt::{HashParts, Version};

use crate::base::error::ApiError;

/// Maximum length of a password, in bytes. bcrypt ignores all further bytes.
pub(crate) const PASSWORD_BYTES_MAX: usize = 72;

/// Lowest cost that bcrypt allows. Each increment doubles the time.
const COST_MIN: u32 = 4;
/// Highest cost that bcrypt allows.
const COST_MAX: u32 = 31;
/// Salt of hashes that are computed only to spend time.
const UNUSED_SALT: [u8; 16] = [0; 16];

/// Hashes a password with a new random salt.
pub(crate) fn hash_password(password: &str, cost: u32) -> Result<String, ApiError> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(ApiError::PasswordTooLong);
    }
    let hash = bcrypt::hash_with_result(password, cost).map_err(|error| ApiError::Internal(error.to_string()))?;
    // etcd writes the version `2a`. All versions are checked in the same way.
    Ok(hash.format_for_version(Version::TwoA))
}

/// Returns true if the hash matches the password. An invalid hash, such as an empty one, matches no password.
///
/// A failed check always takes as long as hashing with the cost `cost_max()`. Otherwise the response time would reveal
/// which users exist.
pub(crate) fn check_password(password: &str, hash: &[u8], cost_max: impl FnOnce() -> u32) -> bool {
    let hash = std::str::from_utf8(hash).unwrap_or_default();
    // bcrypt ignores bytes beyond the limit, so a longer password could match.
    if bcrypt::verify(password, hash).unwrap_or(false) && password.len() <= PASSWORD_BYTES_MAX {
        return true;
    }
    let spent = cost_of(hash.as_bytes());
    if spent.is_none() {
        spend_time(password, COST_MIN);
    }
    padding(spent.unwrap_or(COST_MIN), cost_max()).for_each(|cost| spend_time(password, cost));
    false
}

/// Returns the costs of the additional hashes that slow down a failed check. Together with a hash of the cost `spent`,
/// they take as long as one hash of the cost `cost_max`.
fn padding(spent: u32, cost_max: u32) -> Range<u32> {
    spent..cost_max
}

/// Returns the cost of a hash, or `None` if the hash is invalid.
pub(super) fn cost_of(hash: &[u8]) -> Option<u32> {
    let parts: HashParts = std::str::from_utf8(hash).ok()?.parse().ok()?;
    Some(parts.get_cost()).filter(|cost| (COST_MIN..=COST_MAX).contains(cost))
}

fn spend_time(password: &str, cost: u32) {
    // The hash is not needed, only the time it takes.
    let _ = bcrypt::hash_with_salt(password, cost, UNUSED_SALT);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const COST: u32 = 4;

    fn is_right(password: &str, hash: &[u8]) -> bool {
        check_password(password, hash, || COST)
    }

    #[test]
    fn padding_adds_up_to_the_time_of_the_highest_cost() {
        let time = |cost: u32| 1_u64 << cost;
        for cost_max in COST_MIN..=COST_MAX {
            for spent in COST_MIN..=cost_max {
                assert_eq!(time(spent) + padding(spent, cost_max).map(time).sum::<u64>(), time(cost_max));
            }
        }
    }

    #[test]
    fn reads_the_cost_of_a_hash() {
        assert_eq!(cost_of(hash_password("secret", 5).unwrap().as_bytes()), Some(5));
        let too_high = hash_password("secret", 5).unwrap().replace("$05$", "$32$");
        assert_eq!((cost_of(too_high.as_bytes()), cost_of(b""), cost_of(b"secret")), (None, None, None));
    }

    #[test]
    fn a_hash_has_the_format_of_etcd_and_matches_only_its_password() {
        let hash = hash_password("secret", COST).unwrap();
        assert!(hash.starts_with("$2a$04$") && hash.len() == 60, "{hash}");
        assert!(is_right("secret", hash.as_bytes()));
        assert!(!is_right("Secret", hash.as_bytes()));
        assert!(!is_right("", hash.as_bytes()));
        assert_ne!(hash, hash_password("secret", COST).unwrap(), "another salt");
        // This hash was created by a real etcd, with Go's bcrypt.
        assert!(is_right("pw", b"$2a$04$bc0fvUk2TkvKuUQWHlUjVO..r61EAH/pUl.XjJN.wXkaH9gRMh7pm"));
    }

    #[test]
    fn an_invalid_hash_matches_no_password() {
        for damaged in [&b""[..], b"secret", b"$2a$04$", &[0xff; 60]] {
            assert!(!is_right("secret", damaged));
        }
    }

    #[test]
    fn rejects_passwords_longer_than_72_bytes() {
        let longest = "p".repeat(PASSWORD_BYTES_MAX);
        let hash = hash_password(&longest, COST).unwrap();
        assert!(is_right(&longest, hash.as_bytes()));
        assert!(!is_right(&format!("{longest}x"), hash.as_bytes()), "not cut off in silence");
        assert_eq!(hash_password(&format!("{longest}x"), COST), Err(ApiError::PasswordTooLong));
        assert!(is_right("", hash_password("", COST).unwrap().as_bytes()));
    }
}
