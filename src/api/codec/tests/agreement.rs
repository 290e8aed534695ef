//! Compares the JSON mapping with that of prost-reflect.

use std::fmt::Debug;

use proptest::prelude::*;
use prost_reflect::{
    DynamicMessage, SerializeOptions,
    prost::{Message, Name},
};

use super::strategies as any_of;
use crate::{
    api::codec::{
        mapping::{JsonMessage, Value as _, read},
        range_writer::RangeWriter,
        scan::Scanner,
        stream_messages::{events_head, result},
    },
    base::proto::etcdserverpb as pb,
    store::mvcc::KeyValueRef,
};

/// Returns a message as prost-reflect writes it, with the options that the mapping uses.
pub(super) fn written_by_reflection(message: &DynamicMessage) -> String {
    let mut text = serde_json::Serializer::new(Vec::new());
    message.serialize_with_options(&mut text, &SerializeOptions::new().use_proto_field_name(true)).unwrap();
    String::from_utf8(text.into_inner()).unwrap()
}

fn written(message: &impl JsonMessage) -> String {
    let mut out = Vec::new();
    message.write(&mut out);
    String::from_utf8(out).unwrap()
}

/// Checks that a message is written exactly as prost-reflect writes it, and that it can be read back with snake_case
/// and with camelCase field names.
fn check_mapping<M: JsonMessage + Message + Name + PartialEq + Debug>(message: &M) {
    let mut dynamic = DynamicMessage::new(super::descriptor(&M::full_name()));
    dynamic.transcode_from(message).unwrap();
    let snake = written(message);
    assert_eq!(snake, written_by_reflection(&dynamic));
    let mut camel = serde_json::Serializer::pretty(Vec::new());
    let options = SerializeOptions::new().stringify_64_bit_integers(false).use_enum_numbers(true);
    dynamic.serialize_with_options(&mut camel, &options).unwrap();
    for text in [snake.into_bytes(), camel.into_inner()] {
        assert_eq!(read::<M>(&text).as_ref(), Ok(message), "{}", String::from_utf8_lossy(&text));
    }
}

/// Reads any text. If it is accepted, the message must be the same after it was written and read again.
fn check_text<M: JsonMessage + PartialEq + Debug>(text: &[u8]) {
    if let Ok(message) = read::<M>(text) {
        assert_eq!(read::<M>(written(&message).as_bytes()), Ok(message), "{}", String::from_utf8_lossy(text));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(96) })]

    #[test]
    #[ignore = "takes several seconds: .ci/run long_tests"]
    fn maps_requests(
        range in any_of::range_request(), put in any_of::put_request(), delete in any_of::delete_request(),
        txn in any_of::txn_request(), watch in any_of::watch_request(), id: i64,
    ) {
        check_mapping(&range);
        check_mapping(&put);
        check_mapping(&delete);
        check_mapping(&txn);
        check_mapping(&watch);
        check_mapping(&pb::LeaseKeepAliveRequest { id });
    }

    #[test]
    #[ignore = "takes several seconds: .ci/run long_tests"]
    fn maps_responses(
        range in any_of::range_response(), put in any_of::put_response(), delete in any_of::delete_response(),
        txn in any_of::txn_response(), watch in any_of::watch_response(), header in any_of::header(), id: i64, ttl: i64,
    ) {
        check_mapping(&range);
        check_mapping(&put);
        check_mapping(&delete);
        check_mapping(&txn);
        check_mapping(&watch);
        check_mapping(&pb::LeaseKeepAliveResponse { header: Some(header), id, ttl });
    }

    #[test]
    fn writes_ranges_and_events_part_by_part(
        range in any_of::range_response(), header in any_of::header(), watch in any_of::watch_response(),
    ) {
        let range = pb::RangeResponse { header: Some(header), ..range };
        let mut writer = RangeWriter::json(header);
        for kv in &range.kvs {
            writer.pair(KeyValueRef {
                key: &kv.key, create_revision: kv.create_revision, mod_revision: kv.mod_revision, version: kv.version,
                value: &kv.value, lease: kv.lease,
            });
        }
        let streamed = writer.end(range.more, range.count, &range.r#continue);
        prop_assert_eq!(String::from_utf8_lossy(&streamed), written(&range));

        prop_assume!(!watch.events.is_empty());
        let events: Vec<String> = watch.events.iter().map(written).collect();
        let head = events_head(&pb::WatchResponse { events: Vec::new(), ..watch.clone() }, 0);
        let whole = format!("{}{}]}}}}", String::from_utf8_lossy(&head), events.join(","));
        prop_assert_eq!(whole.as_bytes(), result(&watch));
    }

    #[test]
    fn reads_odd_texts_consistently(text in any_of::request_text(), at: usize, byte: u8, how: u8) {
        for text in [text.as_bytes().to_vec(), any_of::edit(text.as_bytes(), at, byte, how)] {
            check_text::<pb::RangeRequest>(&text);
            check_text::<pb::PutRequest>(&text);
            check_text::<pb::DeleteRangeRequest>(&text);
            check_text::<pb::TxnRequest>(&text);
            check_text::<pb::WatchRequest>(&text);
            check_text::<pb::LeaseKeepAliveRequest>(&text);
        }
    }

    #[test]
    fn never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
        check_text::<pb::TxnRequest>(&bytes);
        let mut inside = b"{\"compare\":[{\"key\":\"".to_vec();
        inside.extend_from_slice(&bytes);
        check_text::<pb::TxnRequest>(&inside);
    }

    #[test]
    fn accepts_the_same_texts_as_serde_json(text in any_of::request_text(), at: usize, byte: u8, how: u8) {
        for text in [text.as_bytes().to_vec(), any_of::edit(text.as_bytes(), at, byte, how)] {
            let mut scanner = Scanner::new(&text);
            let taken = scanner.skip_value().is_ok() && scanner.at_end();
            let expected = match serde_json::from_slice::<serde_json::Value>(&text) {
                // The scanner accepts numbers of any size. The fields check their range.
                Err(error) if error.to_string().starts_with("number out of range") => {
                    serde_json::from_slice::<serde::de::IgnoredAny>(&text).is_ok()
                }
                parsed => parsed.is_ok(),
            };
            prop_assert_eq!(taken, expected, "{}", String::from_utf8_lossy(&text));
        }
    }
}
