//! Page tokens, with which clients read a range page by page.
//!
//! A token contains the revision of the first page, the last key of the previous page, and the total count. It is valid
//! for the same request with any limit, on any member of the cluster. Members keep no state for tokens. A token expires
//! when its revision is compacted.
//!
//! The signature ties a token to its request and its cluster. It grants no access, because anyone can sign with the
//! [`default_key`].

use aws_lc_rs::{constant_time, hmac};
use base64_simd::URL_SAFE_NO_PAD;
use bytes::{Buf, Bytes};
use prost::Message as _;

use crate::{
    base::{error::ApiError, proto::etcdserverpb::RangeRequest},
    store::{
        members::PAGE_KEY_BYTES,
        mvcc::{KeyRange, Selection},
    },
};

const TOKEN_VERSION: u8 = 1;
/// Length of the truncated HMAC-SHA256 in a token, in bytes.
const TAG_BYTES: usize = 16;
/// Length of the version, the revision and the count in a token, in bytes.
const FIXED_BYTES: usize = 1 + 8 + 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::service) struct PageToken {
    /// Revision of the first page.
    pub(in crate::service) revision: i64,
    /// Last key of the previous page.
    pub(in crate::service) after: Bytes,
    /// Number of keys in the whole range at that revision.
    pub(in crate::service) count: i64,
}

/// Returns the key for the tokens of a member that has no replicated key.
pub(super) fn default_key(cluster_id: u64) -> [u8; PAGE_KEY_BYTES] {
    let mut key = [0; PAGE_KEY_BYTES];
    key[..size_of::<u64>()].copy_from_slice(&cluster_id.to_be_bytes());
    key
}

/// Encodes the page tokens in the response to one request.
#[derive(Clone, Debug)]
pub(crate) struct PageTokenEncoder {
    key: hmac::Key,
    request: Vec<u8>,
    revision: i64,
}

impl PageTokenEncoder {
    pub(in crate::service) fn new(
        secret: &[u8; PAGE_KEY_BYTES],
        request: &RangeRequest,
        selection: Option<&Selection>,
        revision: i64,
    ) -> PageTokenEncoder {
        PageTokenEncoder {
            key: hmac::Key::new(hmac::HMAC_SHA256, secret),
            request: signed_fields(request, selection),
            revision,
        }
    }

    /// Returns the token for the page that starts after the key `after`. `count` is the number of keys in the whole
    /// range.
    pub(crate) fn encode(&self, after: &[u8], count: i64) -> String {
        let mut token = Vec::with_capacity(FIXED_BYTES + after.len() + TAG_BYTES);
        token.push(TOKEN_VERSION);
        token.extend_from_slice(&self.revision.to_be_bytes());
        token.extend_from_slice(&count.to_be_bytes());
        token.extend_from_slice(after);
        let tag = hmac::sign(&self.key, &[self.request.as_slice(), &token].concat());
        token.extend_from_slice(&tag.as_ref()[..TAG_BYTES]);
        URL_SAFE_NO_PAD.encode_to_string(token)
    }
}

impl PageToken {
    /// Verifies and decodes the token of a request.
    pub(super) fn decode(
        secret: &[u8; PAGE_KEY_BYTES],
        request: &RangeRequest,
        selection: Option<&Selection>,
    ) -> Result<PageToken, ApiError> {
        let token = URL_SAFE_NO_PAD.decode_to_vec(&request.r#continue).map_err(|_| ApiError::PageTokenInvalid)?;
        let payload_bytes = token.len().checked_sub(TAG_BYTES).filter(|bytes| *bytes >= FIXED_BYTES);
        let (payload, tag) = token.split_at(payload_bytes.ok_or(ApiError::PageTokenInvalid)?);
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        let expected = hmac::sign(&key, &[signed_fields(request, selection).as_slice(), payload].concat());
        // Compares in constant time, so that an attacker cannot guess the tag byte by byte.
        let is_signed = constant_time::verify_slices_are_equal(&expected.as_ref()[..TAG_BYTES], tag).is_ok();
        let mut fields = payload;
        if !is_signed || fields.get_u8() != TOKEN_VERSION {
            return Err(ApiError::PageTokenInvalid);
        }
        let (revision, count) = (fields.get_i64(), fields.get_i64());
        // The page begins after this key, so a key outside the range would lead past the permissions.
        let is_in_range = KeyRange::new(request.key.clone(), request.range_end.clone()).contains(fields);
        if !is_in_range || (request.revision > 0 && request.revision != revision) {
            return Err(ApiError::PageTokenInvalid);
        }
        Ok(PageToken { revision, after: Bytes::copy_from_slice(fields), count })
    }
}

/// Encodes the fields that must be the same in the requests for all pages: all except `limit`, `revision`,
/// `serializable` and the token.
fn signed_fields(request: &RangeRequest, selection: Option<&Selection>) -> Vec<u8> {
    let request =
        RangeRequest { limit: 0, revision: 0, serializable: false, r#continue: String::new(), ..request.clone() };
    let mut fields = request.encode_to_vec();
    let lists =
        selection.into_iter().flat_map(|selection| [selection.prefixes(), selection.keys(), selection.patterns()]);
    for names in lists {
        // Neither a field of the request nor a token begins with a zero byte.
        fields.push(0);
        fields.extend((names.len() as u64).to_be_bytes());
        for name in names {
            fields.extend((name.len() as u64).to_be_bytes());
            fields.extend_from_slice(name);
        }
    }
    fields
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const SECRET: [u8; PAGE_KEY_BYTES] = [7; PAGE_KEY_BYTES];

    fn request() -> RangeRequest {
        RangeRequest { key: "a".into(), range_end: "z".into(), limit: 5, min_mod_revision: 3, ..Default::default() }
    }

    fn next_page(token: &str) -> RangeRequest {
        RangeRequest { r#continue: token.into(), ..request() }
    }

    #[test]
    fn accepts_the_token_of_the_same_request_with_any_limit() {
        let token = PageTokenEncoder::new(&SECRET, &request(), None, 9).encode(b"key\0\xff", 1 << 40);
        let decoded = PageToken { revision: 9, after: Bytes::from_static(b"key\0\xff"), count: 1 << 40 };
        for request in [
            next_page(&token),
            RangeRequest { limit: 1, serializable: true, ..next_page(&token) },
            RangeRequest { revision: 9, ..next_page(&token) },
        ] {
            assert_eq!(PageToken::decode(&SECRET, &request, None), Ok(decoded.clone()));
        }
    }

    #[test]
    fn rejects_the_token_of_another_request_or_cluster() {
        let token = PageTokenEncoder::new(&SECRET, &request(), None, 9).encode(b"key", 3);
        for other in [
            RangeRequest { key: "b".into(), ..next_page(&token) },
            RangeRequest { range_end: "y".into(), ..next_page(&token) },
            RangeRequest { min_mod_revision: 0, ..next_page(&token) },
            RangeRequest { sort_order: 2, ..next_page(&token) },
            RangeRequest { keys_only: true, ..next_page(&token) },
            RangeRequest { revision: 8, ..next_page(&token) },
        ] {
            assert_eq!(PageToken::decode(&SECRET, &other, None), Err(ApiError::PageTokenInvalid), "{other:?}");
        }
        let other_secret = [8; PAGE_KEY_BYTES];
        assert_eq!(PageToken::decode(&other_secret, &next_page(&token), None), Err(ApiError::PageTokenInvalid));
    }

    #[test]
    fn rejects_a_signed_token_that_leads_out_of_the_range() {
        for (after, is_valid) in [("", false), ("A", false), ("a", true), ("yz", true), ("z", false), ("zz", false)] {
            let token = PageTokenEncoder::new(&default_key(1), &request(), None, 9).encode(after.as_bytes(), 3);
            assert_eq!(PageToken::decode(&default_key(1), &next_page(&token), None).is_ok(), is_valid, "{after}");
            assert!(PageToken::decode(&default_key(2), &next_page(&token), None).is_err());
        }
    }

    #[test]
    fn rejects_a_token_with_any_changed_bit_or_missing_byte() {
        let token = PageTokenEncoder::new(&SECRET, &request(), None, 9).encode(b"k", 3);
        let token = URL_SAFE_NO_PAD.decode_to_vec(token).unwrap();
        let decode =
            |token: &[u8]| PageToken::decode(&SECRET, &next_page(&URL_SAFE_NO_PAD.encode_to_string(token)), None);
        for bit in 0..token.len() * 8 {
            let mut forged = token.clone();
            forged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&forged), Err(ApiError::PageTokenInvalid), "bit {bit}");
        }
        for bytes in 0..token.len() {
            assert_eq!(decode(&token[..bytes]), Err(ApiError::PageTokenInvalid), "{bytes} bytes");
        }
        assert_eq!(PageToken::decode(&SECRET, &next_page("no base64!"), None), Err(ApiError::PageTokenInvalid));
    }
}
