//! Decodes protobuf requests within the memory that is reserved for them.
//!
//! A two-byte txn operation can take almost 200 bytes of memory after decoding. The items of a request are
//! therefore counted before it is decoded.

use bytes::Bytes;
use prost::{
    DecodeError,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field},
};

use crate::{api::pipeline::messages::Request, base::error::ApiError};

/// Smallest size of an encoded field, in bytes.
const FIELD_BYTES_MIN: usize = 2;
/// Maximum size of the unknown or duplicate fields that a decoded request may keep in memory, in bytes.
const IGNORED_BYTES_MAX: usize = 64;
/// Deepest nesting of messages that the decoder accepts.
const DEPTH_MAX: u32 = 100;
/// Field numbers in `TxnRequest` and `RequestOp`. These fields can contain a nested txn.
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;
const REQUEST_TXN: u32 = 4;

/// Type of an encoded message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Txn,
    Operation,
    Other,
}

/// Decodes a request with at most `items_max` items. Its keys and values usually share the buffer of `encoded`.
pub(super) fn decode<M: Request>(encoded: Bytes, items_max: usize) -> Result<M, ApiError> {
    if encoded.len() / FIELD_BYTES_MIN > items_max {
        let items = count_items(&encoded, if M::IS_TXN { Kind::Txn } else { Kind::Other }, DEPTH_MAX);
        if items.ok_or_else(|| ApiError::Malformed("malformed request: invalid protobuf".into()))? > items_max {
            return Err(M::too_many_items());
        }
    }
    let bytes = encoded.len();
    let request = M::decode(encoded).map_err(malformed)?;
    if bytes <= request.encoded_len() + IGNORED_BYTES_MAX {
        return Ok(request);
    }
    // Keys and values get a new buffer, so that they do not keep the ignored bytes in memory.
    let without_ignored = Bytes::from(request.encode_to_vec());
    drop(request);
    M::decode(without_ignored).map_err(malformed)
}

fn malformed(error: DecodeError) -> ApiError {
    ApiError::Malformed(format!("malformed request: {error}"))
}

/// Counts the fields of a request and of its nested txns. Returns `None` if the message is malformed.
fn count_items(mut rest: &[u8], kind: Kind, depth_left: u32) -> Option<usize> {
    let mut items = 0;
    while !rest.is_empty() {
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        items += usize::from(kind != Kind::Operation);
        let nested = match (kind, number, wire_type) {
            (Kind::Txn, SUCCESS | FAILURE, WireType::LengthDelimited) => Kind::Operation,
            (Kind::Operation, REQUEST_TXN, WireType::LengthDelimited) => Kind::Txn,
            _ => {
                skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
                continue;
            }
        };
        let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
        items += count_items(rest.split_off(..length)?, nested, depth_left.checked_sub(1)?)?;
    }
    Some(items)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use prost::Message as _;

    use super::*;
    use crate::base::proto::etcdserverpb::{MemberAddRequest, PutRequest, RequestOp, TxnRequest, request_op};

    #[test]
    fn counts_the_items_of_nested_txns() {
        let inner =
            TxnRequest { compare: vec![Default::default(); 4], success: vec![Default::default(); 5], failure: vec![] };
        let nested = vec![RequestOp { request: Some(request_op::Request::RequestTxn(inner)) }];
        let txn = TxnRequest { compare: vec![], success: nested.clone(), failure: nested };
        assert_eq!(decode::<TxnRequest>(txn.encode_to_vec().into(), 19), Err(ApiError::TooManyOps));
        assert_eq!(decode(txn.encode_to_vec().into(), 20), Ok(txn));
    }

    #[test]
    fn refuses_long_lists_in_other_requests() {
        let urls = b"\x0a\x00".repeat(21);
        assert!(matches!(decode::<MemberAddRequest>(urls.into(), 20), Err(ApiError::LimitExceeded(_))));
    }

    /// Without this check, the decoder would read all operations before reporting the wrong length.
    #[test]
    fn refuses_a_txn_that_is_longer_than_its_parent() {
        let encoded = [&b"\x12\x02\x22\x64"[..], &b"\x12\x00".repeat(50)].concat();
        assert_eq!(count_items(&encoded, Kind::Txn, DEPTH_MAX), None);
    }

    #[test]
    fn a_request_does_not_keep_unknown_fields_in_memory() {
        let encoded = Bytes::from([&b"\x0a\x01k\x7a\x64"[..], &[0; 100]].concat());
        let put: PutRequest = decode(encoded.clone(), 20).unwrap();
        assert!(encoded.is_unique());
        assert_eq!(put.key, "k");
    }
}
