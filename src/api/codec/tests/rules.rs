//! Tests of the rules for readers, with a table for each rule, and of the errors for malformed texts.

use std::fmt::Debug;

use crate::{
    api::codec::{
        mapping::{JsonMessage, read, read_response},
        scan::DEPTH_MAX_LEVELS,
    },
    base::{
        error::{ApiError, Code},
        proto::etcdserverpb as pb,
    },
};

fn limit(json: &str) -> Result<i64, ApiError> {
    let text = format!("{{\"limit\":{json}}}");
    read::<pb::RangeRequest>(text.as_bytes()).map(|request| request.limit)
}

fn key(json: &str) -> Result<Vec<u8>, ApiError> {
    let text = format!("{{\"key\":{json}}}");
    read::<pb::RangeRequest>(text.as_bytes()).map(|request| request.key.to_vec())
}

#[test]
fn reads_integers_exactly_as_numbers_and_as_strings() {
    let accepted = [
        ("0", 0),
        ("-0", 0),
        ("1", 1),
        ("1.0", 1),
        ("1e0", 1),
        ("1e2", 100),
        ("1E+2", 100),
        ("1.50e1", 15),
        ("100e-2", 1),
        ("0e999999999999999999999", 0),
        ("9223372036854775807", i64::MAX),
        ("9223372036854775807.0", i64::MAX),
        ("9223372036854775.807e3", i64::MAX),
        ("9007199254740993", 9_007_199_254_740_993),
        ("-9223372036854775808", i64::MIN),
    ];
    for (json, value) in accepted {
        assert_eq!(limit(json), Ok(value), "{json}");
        assert_eq!(limit(&format!("\"{json}\"")), Ok(value), "\"{json}\"");
    }
    let refused = [
        "9223372036854775808",
        "-9223372036854775809",
        "1.5",
        "1e-1",
        "1e19",
        "1e999999999",
        "1e99999999999999999999",
        "\"\"",
        "\" 1\"",
        "\"1 \"",
        "\"+1\"",
        "\"01\"",
        "\"0x1\"",
        "\"1.\"",
        "\".5\"",
        "true",
        "[1]",
        "{}",
        "\"x\"",
    ];
    for json in refused {
        assert_eq!(limit(json).map_err(|error| error.code()), Err(Code::InvalidArgument), "{json}");
    }
}

#[test]
fn reads_both_base64_alphabets_with_and_without_padding() {
    let accepted: [(&str, &[u8]); 16] = [
        ("", b""),
        ("Zm9v", b"foo"),
        ("Zm8=", b"fo"),
        ("Zm8", b"fo"),
        ("Zg==", b"f"),
        ("Zg", b"f"),
        ("+/+/", &[0xfb, 0xff, 0xbf]),
        ("-_-_", &[0xfb, 0xff, 0xbf]),
        ("-_8=", &[0xfb, 0xff]),
        ("-_8", &[0xfb, 0xff]),
        ("+\\/8", &[0xfb, 0xff]),
        // As in Go, leftover bits need not be zero.
        ("Zh", b"f"),
        ("Zh==", b"f"),
        // Line breaks are ignored.
        ("Zm9v\\n", b"foo"),
        ("Zm\\r\\n9v", b"foo"),
        ("Zg==\\n", b"f"),
    ];
    for (text, value) in accepted {
        assert_eq!(key(&format!("\"{text}\"")).as_deref(), Ok(value), "{text}");
    }
    for text in ["A", "AAAAA", "+_+_", "Zg=", "Zg===", "Zm9v=", "=", "Zm 9v", "Zm9vé", "Z=9v"] {
        assert_eq!(key(&format!("\"{text}\"")).map_err(|error| error.code()), Err(Code::InvalidArgument), "{text}");
    }
}

#[test]
fn reads_enums_nulls_and_unknown_fields() {
    let request = read::<pb::RangeRequest>(
        br#"{"rangeEnd":"AA==","sortOrder":"DESCEND","sort_target":4,"keysOnly":true,"limit":null,"later":[{"x":"y"}]}"#,
    )
    .unwrap();
    assert_eq!((&request.range_end[..], request.sort_order, request.sort_target), (&b"\0"[..], 2, 4));
    assert!(request.keys_only);
    assert_eq!(request.limit, 0);
    // An unknown name is ignored. An unknown number is kept, and the service refuses it.
    assert_eq!(read::<pb::RangeRequest>(br#"{"sort_order":"SIDEWAYS"}"#).unwrap().sort_order, 0);
    assert_eq!(read::<pb::RangeRequest>(br#"{"sort_order":9}"#).unwrap().sort_order, 9);
    assert_eq!(read::<pb::RangeRequest>(br#"{"sort_order":"1"}"#).unwrap().sort_order, 0);
    assert!(read::<pb::RangeRequest>(br#"{"sort_order":1.5}"#).is_err());
    // Field names can contain escape sequences.
    assert_eq!(&read::<pb::RangeRequest>(br#"{"\u006bey":"Zm9v"}"#).unwrap().key[..], b"foo");
}

#[test]
fn an_unknown_enum_value_in_a_response_is_an_error() {
    assert_eq!(read_response::<pb::AlarmMember>(br#"{"alarm":"NOSPACE","later":1}"#).unwrap().alarm, 1);
    let error = read_response::<pb::AlarmMember>(br#"{"alarm":"FIRE"}"#).unwrap_err();
    assert_eq!(error.to_string(), r#"unknown enum value "FIRE""#);
}

#[test]
fn reads_the_first_value_or_an_empty_message() {
    for text in ["", " \n", "{}", "{} {\"key\":", "{}x"] {
        assert_eq!(read::<pb::RangeRequest>(text.as_bytes()), Ok(pb::RangeRequest::default()), "{text}");
    }
}

/// As in etcd, `null` leaves a field unset, but it is not a valid message.
#[test]
fn refuses_a_body_that_is_not_an_object() {
    fn assert_refused<M: JsonMessage + Debug>(text: &str, found: &str) {
        let error = read::<M>(text.as_bytes()).expect_err(text);
        let expected = format!("malformed request: expected an object, found {found} at byte 1");
        assert_eq!((error.to_string(), error.code()), (expected, Code::InvalidArgument), "{text}");
    }
    for (text, found) in [
        (" null", "null"),
        (" null {}", "null"),
        (" true", "true or false"),
        (" 0", "a number"),
        (" \"{}\"", "a string"),
        (" [{}]", "an array"),
    ] {
        assert_refused::<pb::RangeRequest>(text, found);
        assert_refused::<pb::WatchRequest>(text, found);
        assert_refused::<pb::StatusRequest>(text, found);
    }
}

#[test]
fn errors_contain_the_position() {
    const MALFORMED_BASE64: &str =
        "malformed request: malformed base64 (keys and values are base64: did you mean \"Kioq\"?) at byte 7";
    let cases: [(&[u8], &str); 16] = [
        (b"{", "malformed request: unexpected end of input at byte 1"),
        (b"[]", "malformed request: expected an object, found an array at byte 0"),
        (b"x", "malformed request: expected a JSON value at byte 0"),
        (b"{\"key\"}", "malformed request: expected a colon after a field name at byte 6"),
        (b"{\"key\":}", "malformed request: expected a JSON value at byte 7"),
        (b"{\"key\":\"Zm9v\",}", "malformed request: expected a field name in quotes at byte 14"),
        (b"{\"key\":\"Zm9v\" \"x\":1}", "malformed request: expected a comma or the object's end at byte 14"),
        (b"{\"key\":\"Zm9v", "malformed request: unexpected end of input in a string at byte 12"),
        (b"{\"key\":\"***\"}", MALFORMED_BASE64),
        (b"{\"key\":7}", "malformed request: expected a string, found a number at byte 7"),
        (b"{\"limit\":1.5}", "malformed request: expected an integer (int64) at byte 9"),
        (b"{\"keys_only\":\"true\"}", "malformed request: expected true or false, found a string at byte 13"),
        (b"{\"key\":\"\",\"key\":\"\"}", "malformed request: duplicate field at byte 16"),
        (b"{\"range_end\":\"\",\"rangeEnd\":\"\"}", "malformed request: duplicate field at byte 27"),
        (b"{\"x\":\"\xff\"}", "malformed request: invalid UTF-8 at byte 6"),
        (b"{\"x\":\"\\ud800\"}", "malformed request: half a surrogate pair at byte 6"),
    ];
    for (text, message) in cases {
        let shown = String::from_utf8_lossy(text);
        let error = read::<pb::RangeRequest>(text).expect_err(&shown);
        assert_eq!(error.to_string(), message, "{shown}");
        assert_eq!(error.code(), Code::InvalidArgument, "{shown}");
    }
}

#[test]
fn refuses_several_members_of_a_oneof() {
    for text in [r#"{"compare":[{"version":1,"value":""}]}"#, r#"{"success":[{"request_put":{},"requestRange":{}}]}"#] {
        assert!(read::<pb::TxnRequest>(text.as_bytes()).is_err(), "{text}");
    }
    let null_does_not_count = r#"{"compare":[{"version":null,"value":"AA=="}]}"#;
    assert!(read::<pb::TxnRequest>(null_does_not_count.as_bytes()).is_ok());
}

#[test]
fn limits_the_depth_to_what_protobuf_can_decode() {
    use prost_reflect::prost::Message;

    let nested = |levels: usize| {
        let open = r#"{"success":[{"request_txn":"#.repeat(levels);
        format!("{open}{{}}{}", "}]}".repeat(levels))
    };
    let deepest = usize::try_from(DEPTH_MAX_LEVELS).unwrap() / 3 - 1;
    let request = read::<pb::TxnRequest>(nested(deepest).as_bytes()).unwrap();
    assert_eq!(pb::TxnRequest::decode(&request.encode_to_vec()[..]), Ok(request));
    assert!(read::<pb::TxnRequest>(nested(deepest + 1).as_bytes()).is_err());
    let brackets = format!("{{\"x\":{}", "[".repeat(1_000_000));
    assert!(read::<pb::TxnRequest>(brackets.as_bytes()).is_err());
}
