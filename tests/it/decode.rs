//! Tests of `?decode`, which shows values as objects of Kubernetes.

use std::io::Write as _;

use flate2::{Compression, write::DeflateEncoder};
use serde_json::{Value, json};

use crate::support::{Server, base64, is_omitted};

pub(crate) const ENCRYPTED: &[u8] = b"k8s:enc:aescbc:v1:key1:\x80\x81";
/// An envelope whose first field is longer than the value.
pub(crate) const DAMAGED: &[u8] = b"k8s\0\x0a\x7fshort";
const CBOR: &[u8] = b"\xd9\xd9\xf7\xa2\x64kind\x66Report\x6aapiVersion\x64a/v1";

/// Returns a protobuf field with a length.
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    let mut bytes = vec![(number << 3) | 2];
    prost::encode_length_delimiter(content.len(), &mut bytes).unwrap();
    [&bytes[..], content].concat()
}

fn envelope(api_version: &str, kind: &str, object: &[u8]) -> Vec<u8> {
    let type_meta = [field(1, api_version.as_bytes()), field(2, kind.as_bytes())].concat();
    [b"k8s\0".to_vec(), field(1, &type_meta), field(2, object)].concat()
}

/// Returns a Deployment that kubectl has written. `replicas` is less than 128.
pub(crate) fn deployment(replicas: u8) -> Vec<u8> {
    // The tag of `managedFields`, number 17, has two bytes.
    let metadata = [field(1, b"web"), b"\x8a\x01\x09".to_vec(), field(1, b"kubectl")].concat();
    envelope("apps/v1", "Deployment", &[field(1, &metadata), field(2, &[8, replicas])].concat())
}

pub(crate) fn secret(password: &str) -> Vec<u8> {
    let data = [field(1, b"password"), field(2, password.as_bytes())].concat();
    envelope("v1", "Secret", &[field(1, &field(1, b"login")), field(2, &data)].concat())
}

/// Returns an object in the frame of the API server, with DEFLATE.
pub(crate) fn compressed(plain: &[u8]) -> Vec<u8> {
    let mut size = Vec::new();
    prost::encode_length_delimiter(plain.len(), &mut size).unwrap();
    let mut encoder = DeflateEncoder::new(size, Compression::fast());
    encoder.write_all(plain).unwrap();
    let (head, body) = (&b"\0k8s\x01"[..], encoder.finish().unwrap());
    let checksum = crc32c::crc32c(&[head, &body].concat());
    [head, &checksum.to_le_bytes(), &body].concat()
}

pub(crate) fn put(server: &Server, key: &str, value: &[u8]) {
    server.client().call("/v3/kv/put", &json!({"key": base64(key), "value": base64(value)}));
}

fn get(server: &Server, path: &str) -> Value {
    let response = server.client().get(path).unwrap();
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response.json()
}

#[test]
fn keys_and_pages_show_objects_and_name_what_is_unreadable() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    for (key, value) in [("r/a", &deployment(3)[..]), ("r/b", DAMAGED), ("r/c", ENCRYPTED), ("r/d", CBOR)] {
        put(&server, key, value);
    }
    put(&server, "r/e", b"plain");
    let mut client = server.client();
    let response = client.get("/kv/r/a?decode").unwrap();
    assert_eq!((response.header("etag"), response.header("content-type")), (Some("\"2\""), Some("application/json")));
    assert_eq!(response.json()["spec"]["replicas"], 3);
    assert_eq!(get(&server, "/kv/r/a?decode&meta")["object"], response.json());
    let damaged = client.get("/kv/r/b?decode").unwrap();
    assert_eq!((damaged.status, damaged.json()["code"].clone()), (422, json!("undecodable")));
    assert_eq!(get(&server, "/kv/r/c?decode"), json!({"encrypted": "aescbc", "bytes": ENCRYPTED.len()}));
    assert_eq!(client.get("/kv/r/e?decode").unwrap().body, b"plain");

    for path in ["/kv/r/?decode", "/kv/r/?decode&delimiter=/"] {
        let keys = get(&server, path)["keys"].clone();
        assert_eq!(keys[0]["object"], response.json());
        assert!(keys[1]["decode_error"].is_string() && keys[1]["value"].is_null(), "{keys}");
        assert_eq!(keys[2]["encrypted"], "aescbc");
        assert_eq!(keys[3]["object"]["kind"], "Report");
        assert_eq!(keys[4]["value"], "plain");
    }
    for path in ["r/?decode&values=false", "r/?decode&as=map", "r/a?secrets", "r/a?decode&type=text/plain"] {
        assert_eq!(client.get(&format!("/kv/{path}")).unwrap().status, 400, "{path}");
    }
}

#[test]
fn histories_and_watches_show_secrets_only_on_request() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    put(&server, "s", &secret("one"));
    put(&server, "s", &secret("two"));
    let hidden = || "(hidden, 3 bytes)".to_owned();
    for (query, [old, new]) in [("decode&secrets", [base64("one"), base64("two")]), ("decode", [hidden(), hidden()])] {
        let history = get(&server, &format!("/kv/s?history&{query}"));
        assert_eq!(history["history"][1]["object"]["data"]["password"], old);
        let event = get(&server, &format!("/kv/s?watch&since=2&wait=60&prev&{query}"))["events"][0].clone();
        assert_eq!(event["object"]["data"]["password"], new);
        assert_eq!(event["prev"]["object"]["data"]["password"], old);
    }
    assert!(get(&server, "/kv/s?watch&since=2&wait=60")["events"][0]["object"].is_null());
}

#[test]
fn large_objects_come_in_pages_and_a_revision_stays_whole() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let object = json!({"apiVersion": "a/v1", "kind": "Report", "text": "x".repeat(300_000)}).to_string();
    for number in 0..6 {
        put(&server, &format!("r/{number}"), object.as_bytes());
    }
    let first = get(&server, "/kv/r/?decode");
    let second = get(&server, &format!("/kv/r/{}", first["next"].as_str().unwrap()));
    let keys = [&first, &second].map(|page| page["keys"].as_array().unwrap().clone()).concat();
    assert!(keys.len() == 6 && keys.iter().all(|entry| entry["object"]["kind"] == "Report"));

    assert_eq!(server.client().request("DELETE", "/kv/r/?recursive", b"").unwrap().status, 200);
    let changes = get(&server, "/kv/r/?watch&since=7&wait=60&prev&decode");
    let events = changes["events"].as_array().unwrap();
    assert!(events.len() == 6 && events.iter().all(|event| event["prev"]["object"]["kind"] == "Report"));
}

/// Returns the entries of each page.
fn pages(server: &Server, path: &str, query: &str, field: &str) -> Vec<Vec<Value>> {
    let next = |page: &Value| Some(get(server, &format!("{path}{}", page["next"].as_str()?)));
    let pages = std::iter::successors(Some(get(server, &format!("{path}{query}"))), next);
    pages.map(|page| page[field].as_array().unwrap().clone()).collect()
}

#[test]
fn compressed_secrets_are_hidden_and_their_inflated_size_ends_a_page() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let value = compressed(&secret(&"x".repeat(1_500_000)));
    for key in ["r/0", "r/1", "r/2", "r/3", "s", "s", "s", "s"] {
        put(&server, key, &value);
    }
    let is_hidden = |object: &Value| object["data"]["password"] == "(hidden, 1500000 bytes)";
    let hidden_count = |entries: &[Value]| entries.iter().filter(|entry| is_hidden(&entry["object"])).count();
    let counts = |pages: Vec<Vec<Value>>| Vec::from_iter(pages.iter().map(|entries| hidden_count(entries)));
    assert!(is_hidden(&get(&server, "/kv/s?decode")));
    assert_eq!(get(&server, "/kv/s?decode&secrets")["data"]["password"], base64("x".repeat(1_500_000)));
    assert_eq!(counts(pages(&server, "/kv/r/", "?decode", "keys")), [1; 4]);
    assert_eq!(counts(pages(&server, "/kv/s", "?history&decode", "history")), [3, 1]);
    assert_eq!(pages(&server, "/kv/r/", "", "keys").len(), 1);

    assert_eq!(server.client().request("DELETE", "/kv/r/?recursive", b"").unwrap().status, 200);
    let changes = get(&server, "/kv/r/?watch&since=9&wait=60&prev&decode");
    let previous = Vec::from_iter(changes["events"].as_array().unwrap().iter().map(|event| event["prev"].clone()));
    assert_eq!(hidden_count(&previous), 4);

    put(&server, "s", &value[..value.len() - 1]);
    let damaged = server.client().get("/kv/s?decode").unwrap();
    assert!(damaged.status == 422 && damaged.text().contains("wrong checksum"), "{}", damaged.text());
}
