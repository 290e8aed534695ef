//! Reads the exports of other stores: `consul kv export` and `etcdctl get -w json`. Both have full names.

use base64_simd::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, value::RawValue};

use super::{
    entries::lease_id,
    json::{Lines, typed},
};
use crate::{
    base::{
        input::tree::{FileError, invalid},
        proto::mvccpb::KeyValue,
    },
    cli::{keys::text::shown, output},
};

/// An item of `consul kv export`. Consul's HTTP API has capital letters.
#[derive(Deserialize)]
#[serde(expecting = "an object with key and value")]
struct ConsulPair {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Flags", default)]
    flags: Value,
    /// Null for an empty value. A missing field is an error.
    #[serde(alias = "Value", deserialize_with = "Option::deserialize")]
    value: Option<String>,
}

/// The output of `etcdctl get -w json`.
#[derive(Deserialize)]
#[serde(expecting = "an object with kvs")]
struct EtcdRange<'t> {
    #[serde(borrow, default)]
    kvs: Vec<&'t RawValue>,
    #[serde(default)]
    more: bool,
    /// Includes the keys that a filter has left out.
    count: Option<Value>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object with key and value")]
struct EtcdPair {
    key: String,
    /// Missing for an empty value.
    value: Option<String>,
    lease: Option<Value>,
}

/// Returns the keys of Consul's export, each with its line.
pub(super) fn consul(text: &str) -> Result<Vec<(KeyValue, usize)>, FileError> {
    let (mut entries, mut lines) = (Vec::new(), Lines::new(text));
    let mut flagged = 0;
    for item in typed::<Vec<&RawValue>>(text, 1)? {
        let line = lines.of(item);
        let ConsulPair { key, flags, value } = typed(item.get(), line)?;
        let value = decode(&value.unwrap_or_default(), || format!("the value of {}", shown(key.as_bytes())), line)?;
        flagged += usize::from(flags.as_u64().is_some_and(|flags| flags != 0));
        entries.push((KeyValue { key: key.into(), value, ..Default::default() }, line));
    }
    if flagged > 0 {
        output::warn(format!("keys have no flags here: dropping those of {flagged}"));
    }
    Ok(entries)
}

/// Returns the keys of etcdctl's output, each with its line. With `must_be_whole`, a part of the range is an error.
pub(super) fn etcdctl(text: &str, must_be_whole: bool) -> Result<Vec<(KeyValue, usize)>, FileError> {
    let EtcdRange { kvs, more, count } = typed(text, 1)?;
    // The JSON API of etcd writes numbers as strings.
    let count = count.and_then(|count| count.to_string().trim_matches('"').parse().ok());
    let is_partial = more || count.is_some_and(|count: usize| count > kvs.len());
    let refuse = |problem: &str| Err(FileError { line: None, problem: problem.into() });
    if is_partial && must_be_whole {
        return refuse("it lacks keys of its range, which --delete would delete: export without a limit or a filter");
    }
    let (mut entries, mut lines, mut has_values) = (Vec::new(), Lines::new(text), false);
    for item in kvs {
        let line = lines.of(item);
        let EtcdPair { key, value, lease } = typed(item.get(), line)?;
        has_values |= value.is_some();
        let key = decode(&key, || "the key".into(), line)?;
        let value = decode(&value.unwrap_or_default(), || format!("the value of {}", shown(&key)), line)?;
        let lease = lease_id(lease, &key).or_else(|problem| invalid(line, problem))?;
        entries.push((KeyValue { key, value, lease, ..Default::default() }, line));
    }
    if !has_values && !entries.is_empty() {
        return refuse(r#"no key has a value: export without --keys-only. If all are empty, add "value":"" to one"#);
    }
    if is_partial && has_values {
        output::warn("the file lacks keys of its range: to get all, export without a limit or a filter");
    }
    Ok(entries)
}

fn decode(base64: &str, name: impl Fn() -> String, line: usize) -> Result<Bytes, FileError> {
    STANDARD.decode_to_vec(base64).map(Bytes::from).or_else(|_| invalid(line, format!("{} is not base64", name())))
}
