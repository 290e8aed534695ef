//! Tests with small inputs. The suite `kubernetes_objects` compares every kind with Kubernetes itself.

use std::io::Write as _;

use flate2::{Compression, write::DeflateEncoder};
use serde_json::json;

use super::{schema::Content, *};

fn varint(mut value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
    bytes
}

fn integer(number: u64, value: i64) -> Vec<u8> {
    [varint(number << 3), varint(value.cast_unsigned())].concat()
}

fn field(number: u64, content: impl AsRef<[u8]>) -> Vec<u8> {
    let content = content.as_ref();
    [&varint(number << 3 | 2), &varint(content.len() as u64), content].concat()
}

fn nested(number: u64, fields: &[Vec<u8>]) -> Vec<u8> {
    field(number, fields.concat())
}

fn stored(api_version: &str, kind: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    [b"k8s\0".to_vec(), nested(1, &[field(1, api_version), field(2, kind)]), nested(2, fields)].concat()
}

fn hidden(value: &[u8]) -> Result<Decoded, DecodeError> {
    decode(value, DecodeOptions::default())
}

fn object(value: &[u8], options: DecodeOptions) -> Value {
    match decode(value, options) {
        Ok(Decoded::Object(object)) => object,
        other => panic!("{other:?}"),
    }
}

fn deployment() -> Vec<u8> {
    let manager = |name, seconds| {
        nested(17, &[field(1, name), nested(4, &[integer(1, seconds)]), field(7, field(1, r#"{"f:spec":{}}"#))])
    };
    let metadata = nested(1, &[field(1, "web"), field(2, ""), field(8, ""), manager("new", 61), manager("old", 60)]);
    let volume = nested(1, &[field(1, "tmp"), nested(2, &[nested(2, &[field(2, field(1, "1Gi"))])])]);
    let surge = nested(2, &[nested(1, &[integer(2, 1)]), nested(2, &[integer(1, 1), field(3, "25%")])]);
    let spec = nested(2, &[integer(1, 0), nested(3, &[field(2, volume)]), field(4, surge), integer(5, 0)]);
    stored("apps/v1", "Deployment", &[metadata, spec])
}

const CBOR_SECRET: &[u8] = b"\xd9\xd9\xf7\xa4\x4aapiVersion\x42v1\x44kind\x46Secret\x44data\xa1\x41a\xd6\x45hello\
    \x41n\x9f\x20\xf9\xbe\x00\xf9\x42\x00\xf6\xf5\x61x\xff";

#[test]
fn keeps_and_omits_zero_values_as_kubernetes_does() {
    let found = object(&deployment(), DecodeOptions { mod_revision: 9, show_secrets: false });
    let manager = |name, time| json!({"manager": name, "time": time, "fieldsV1": {"f:spec": {}}});
    let managers = [manager("new", "1970-01-01T00:01:01Z"), manager("old", "1970-01-01T00:01:00Z")];
    let pod = json!({"containers": null, "volumes": [{"name": "tmp", "emptyDir": {"sizeLimit": "1Gi"}}]});
    let expected = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "status": {},
        "metadata": {"name": "web", "resourceVersion": "9", "managedFields": managers},
        "spec": {
            "replicas": 0, "selector": null, "template": {"metadata": {}, "spec": pod},
            "strategy": {"rollingUpdate": {"maxUnavailable": 1, "maxSurge": "25%"}},
        },
    });
    assert_eq!(found, expected);
    assert_eq!(last_manager(&found, None), Some("new"));
    assert_eq!(last_manager(&json!({"metadata": 1}), None), None);
}

#[test]
fn shows_unknown_kinds_and_fields_by_number() {
    let spec = nested(2, &[integer(1, -3), field(2, "a"), field(2, "b"), field(3, b"\xff\xfe")]);
    let found = object(&stored("x/v1", "New", &[nested(1, &[field(1, "n"), integer(99, 1)]), spec]), <_>::default());
    assert_eq!(found["metadata"], json!({"name": "n", "99": 1}));
    assert_eq!(found["2"], json!({"1": -3, "2": ["a", "b"], "3": "//4="}));
    assert_eq!(object(&stored("x/v1", "New", &[integer(1, 5)]), <_>::default())["1"], 5);
}

#[test]
fn reads_cbor() {
    let found = object(CBOR_SECRET, DecodeOptions { mod_revision: 0, show_secrets: true });
    assert_eq!((&found["data"], &found["n"]), (&json!({"a": "aGVsbG8="}), &json!([-1, -1.5, 3, null, true, "x"])));
}

#[test]
fn the_manager_is_that_of_the_changed_subresource() {
    let version = |replicas: u8, ready: u8| {
        let managers = json!([
            {"manager": "kubectl", "subresource": "scale"},
            {"manager": "controller", "subresource": "status", "time": "2026-01-01T00:00:00Z"},
            {"manager": "helm", "time": "2026-01-01T00:00:00Z"},
        ]);
        json!({"metadata": {"managedFields": managers}, "spec": {"replicas": replicas}, "status": {"ready": ready}})
    };
    assert_eq!(last_manager(&version(5, 3), Some(&version(3, 3))), Some("kubectl"));
    assert_eq!(last_manager(&version(5, 5), Some(&version(5, 3))), Some("controller"));
    assert_eq!(last_manager(&version(5, 5), Some(&version(5, 5))), Some("helm"));
    assert_eq!(last_manager(&version(5, 5), None), None);
}

#[test]
fn hides_secrets_in_every_form() {
    let data = nested(2, &[field(1, "a"), field(2, "hello")]);
    let applied = nested(12, &[field(1, "kubectl.kubernetes.io/last-applied-configuration"), field(2, "hello")]);
    let secret = stored("v1", "Secret", std::slice::from_ref(&data));
    let values = [
        stored("apps/v1", "ControllerRevision", &[field(2, field(1, &secret))]),
        secret,
        stored("v1", "Secret", &[field(1, applied)]),
        stored("v1", "Secret", &[field(77, "hello")]),
        stored("v1", "Secret", &[field(1, field(77, "hello"))]),
        stored("v2", "Secret", &[field(2, "hello")]),
        stored("v1", "SecretList", &[field(2, "hello")]),
        CBOR_SECRET.to_vec(),
        br#"{"apiVersion":"x.io/v1","kind":"Object","spec":{"manifests":[{"kind":"Secret"}]},
            "metadata":{"annotations":{"kubectl.kubernetes.io/last-applied-configuration":"hello"}}}"#
            .to_vec(),
        br#"{"apiVersion":"v1","kind":"Secret","stringData":{"a":"hello"}}"#.to_vec(),
        br#"{"apiVersion":"v1","kind":"SecretList","items":[{"data":{"a":"aGVsbG8="}}]}"#.to_vec(),
        br#"{"apiVersion":"v1","kind":"List","items":[{"kind":"Secret","data":"aGVsbG8="}]}"#.to_vec(),
    ];
    let reveals = |text: &str| text.contains("hello") || text.contains("aGVsbG8");
    for value in values {
        let text = object(&value, DecodeOptions::default()).to_string();
        assert!(!reveals(&text) && text.contains("\"(hidden, 5 bytes)\""), "{text}");
        assert!(reveals(&object(&value, DecodeOptions { mod_revision: 0, show_secrets: true }).to_string()));
    }
}

#[test]
fn recognizes_encrypted_and_other_values() {
    assert_eq!(hidden(b"k8s:enc:aescbc:v1:key:\xff"), Ok(Decoded::Encrypted { provider: "aescbc".to_owned() }));
    assert_eq!(hidden(b"k8s:enc:\x1b[2J"), Ok(Decoded::Encrypted { provider: "unknown".to_owned() }));
    let large = format!("{{\"a\":\"{}\"}}", "a".repeat(DECODED_VALUE_BYTES_MAX));
    for value in ["", "k8s", "[1]", "{oops", r#"{"kind":"A"}"#, r#"{"apiVersion":1,"kind":"A"}"#, &large] {
        assert_eq!(hidden(value.as_bytes()), Ok(Decoded::Other));
    }
}

#[test]
fn rejects_damaged_objects() {
    let whole = deployment();
    let wrong_type = stored("v1", "Pod", &[integer(2, 1)]);
    let json = br#"{"apiVersion":"v1","kind":"Secret","data":{"#;
    for value in [&whole[..whole.len() - 1], b"k8s\0", &wrong_type, json, &CBOR_SECRET[..40]] {
        assert!(matches!(hidden(value), Err(DecodeError::Damaged(_))), "{value:?}");
    }
}

#[test]
fn limits_size_depth_and_expansion() {
    let large = stored("v1", "Pod", &[field(9, vec![0; DECODED_VALUE_BYTES_MAX])]);
    assert_eq!(hidden(&large), Err(DecodeError::TooLarge));

    let json = |depth| format!(r#"{{"apiVersion":"v1","kind":"A","a":{}{}}}"#, "[".repeat(depth), "]".repeat(depth));
    assert!(matches!(hidden(json(99).as_bytes()), Ok(Decoded::Object(_))));
    assert_eq!(hidden(json(100).as_bytes()), Err(DecodeError::TooDeep));
    let cbor = [&CBOR_SECRET[..CBOR_SECRET.len() - 1], &[0x81; 1000]].concat();
    assert_eq!(hidden(&cbor), Err(DecodeError::TooDeep));
    let negations = (0..1000).fold(Vec::new(), |inner, _| field(28, inner));
    let spec = field(2, field(7, field(4, field(1, &negations))));
    let definition = stored("apiextensions.k8s.io/v1", "CustomResourceDefinition", &[spec]);
    assert_eq!(hidden(&definition), Err(DecodeError::TooDeep));
    fuzz::kubernetes_object(&stored("x/v1", "New", &[negations]));

    let empty_containers = stored("v1", "Pod", &[field(2, field(2, "").repeat(10_000))]);
    assert_eq!(hidden(&empty_containers), Err(DecodeError::TooManyParts));
}

fn framed(algorithm: u8, body: &[u8]) -> Vec<u8> {
    let head = [b"\0k8s", &[algorithm][..]].concat();
    let checksum = crc32c::crc32c(&[&head, body].concat());
    [&head, &checksum.to_le_bytes()[..], body].concat()
}

/// Returns the body of a frame with DEFLATE.
fn deflated(plain: &[u8], declared_bytes: usize) -> Vec<u8> {
    let mut encoder = DeflateEncoder::new(varint(declared_bytes as u64), Compression::fast());
    encoder.write_all(plain).expect("a vector takes all bytes");
    encoder.finish().expect("a vector takes all bytes")
}

fn compressed(plain: &[u8]) -> Vec<u8> {
    framed(1, &deflated(plain, plain.len()))
}

fn secret() -> Vec<u8> {
    stored("v1", "Secret", &[nested(2, &[field(1, "a"), field(2, "hello".repeat(100))])])
}

#[test]
fn a_frame_decodes_like_its_content() {
    let json = br#"{"apiVersion":"v1","kind":"Secret","data":{"a":"aGVsbG8="}}"#;
    // The memory for this object follows from its inflated size.
    let large = format!(r#"{{"apiVersion":"v1","kind":"A","a":"{}"}}"#, "a".repeat(DECODED_VALUE_BYTES_MAX - 37));
    assert_eq!(large.len(), DECODED_VALUE_BYTES_MAX);
    for plain in [&deployment(), &secret(), CBOR_SECRET, json, large.as_bytes()] {
        for frame in [framed(0, plain), compressed(plain)] {
            assert_eq!(plain_bytes(&frame), plain.len().max(frame.len()));
            assert!(is_binary_object(&frame));
            for show_secrets in [false, true] {
                let options = DecodeOptions { mod_revision: 9, show_secrets };
                assert_eq!(object(&frame, options), object(plain, options));
            }
        }
    }
    assert_eq!(object(&compressed(&secret()), <_>::default())["data"]["a"], "(hidden, 500 bytes)");
    assert_eq!(hidden(b"\0k8"), Ok(Decoded::Other));
}

#[test]
fn rejects_damaged_frames() {
    let (plain, bytes) = (secret(), secret().len());
    let body = deflated(&plain, bytes);
    for (frame, problem) in [
        (b"\0k8s\0abc".to_vec(), "is incomplete"),
        ([&framed(0, &plain)[..], b"x"].concat(), "wrong checksum"),
        (framed(2, &plain), "unknown algorithm 2"),
        (framed(1, b""), "has no size"),
        (framed(1, &[0xff; 20]), "has no size"),
        (framed(1, &deflated(&plain, 0)), "declared size"),
        (framed(1, &deflated(&plain, bytes - 1)), "declared size"),
        (framed(1, &deflated(&plain, bytes + 1)), "declared size"),
        (framed(1, &deflated(&vec![0; 1 << 20], 100)), "declared size"),
        (framed(1, &body[..body.len() - 1]), "declared size"),
        (framed(1, b"\x05\xff\xff"), "is invalid"),
        (framed(1, &deflated(&plain, DECODED_VALUE_BYTES_MAX + 1)), "too large"),
        (framed(1, &deflated(&plain, usize::MAX)), "too large"),
        (framed(0, b""), "no object"),
        (framed(0, &plain[1..]), "no object"),
        (framed(0, &framed(0, &plain)), "no object"),
        (compressed(&compressed(&plain)), "no object"),
    ] {
        let error = hidden(&frame).expect_err("the frame is invalid").to_string();
        assert!(error.contains(problem), "{frame:?}: {error}");
        assert!(plain_bytes(&frame) <= (bytes + 1).max(frame.len()), "{frame:?}");
    }
}

#[test]
fn detects_each_changed_byte_of_a_frame() {
    for frame in [framed(0, &secret()), compressed(&secret())] {
        for position in frame::PREFIX.len()..frame.len() {
            let mut changed = frame.clone();
            changed[position] ^= 1;
            assert!(hidden(&changed).is_err() && hidden(&frame[..position]).is_err(), "{position}");
        }
    }
}

#[test]
fn survives_changed_streams_with_a_valid_checksum() {
    let (mut random, original) = (fastrand::Rng::with_seed(1), deflated(&deployment(), deployment().len()));
    for _ in 0..2000 {
        let mut body = original.clone();
        body[random.usize(..original.len())] = random.u8(..);
        fuzz::kubernetes_object(&framed(1, &body));
    }
}

#[test]
fn survives_changed_bytes() {
    let mut random = fastrand::Rng::with_seed(1);
    for original in [deployment(), CBOR_SECRET.to_vec(), br#"{"apiVersion":"v1","kind":"A","a":["\n ",1.5]}"#.to_vec()]
    {
        for _ in 0..2000 {
            let mut value = original.clone();
            for _ in 0..random.usize(1..4) {
                value[random.usize(..original.len())] = random.u8(..);
            }
            fuzz::kubernetes_object(&value);
        }
    }
}

#[test]
fn formats_durations_as_go_does() {
    let found = [0, 100, 1_500, 20_000_000, -90_000_000_000, 3_600_250_000_000].map(scalars::duration);
    assert_eq!(found, ["0s", "100ns", "1.5µs", "20ms", "-1m30s", "1h0m0.25s"]);
}

#[test]
fn finds_every_line_and_message_of_the_table() {
    for line in schema::TABLE.lines().skip(1) {
        let (name, rest) = line.split_once(' ').unwrap_or((line, ""));
        assert_eq!(schema::find(name), Some(rest));
        if name.contains('@') {
            assert!(schema::find(rest).is_some(), "{line}");
            continue;
        }
        assert_eq!(schema::fields_of(name).count(), rest.split_whitespace().count(), "{line}");
        for field in schema::fields_of(name) {
            if let Content::Message(message) | Content::OneOf(message) = field.content {
                assert!(schema::find(message).is_some(), "{line}");
            }
        }
    }
    assert_eq!(["", "Pod", "~"].map(schema::find), [None; 3]);
}

#[test]
fn prints_yaml_as_kubectl_does() {
    let long = "word ".repeat(30) + "end";
    let value = json!({
        "text": "one\ntwo\n", "quoted": ["yes", "1", "null", "", "2024-01-01T00:00:00Z"], "long": long,
        "escape": "\u{1b}[2J\n\u{9b}", "list": [{"b": {}, "a": [], "c": null}], "\r": 1.5,
    });
    let expected = format!(
        "\"\\r\": 1.5\nescape: \"\\e[2J\\n\\x9B\"\nlist:\n- a: []\n  b: {{}}\n  c: null\nlong: {long}\n\
         quoted:\n- \"yes\"\n- \"1\"\n- \"null\"\n- \"\"\n- \"2024-01-01T00:00:00Z\"\ntext: |\n  one\n  two\n"
    );
    assert_eq!(to_yaml(&value), expected);
}
