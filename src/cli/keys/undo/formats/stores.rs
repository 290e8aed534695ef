//! Reads the exports of other stores: `consul kv export` and `etcdctl get -w json`. Both have full names.

use base64_simd::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, value::RawValue};

use super::{
    entries::lease_id,
    json::{Lines, document, part},
};
use crate::{
    cli::{
        keys::text::shown,
        output,
        yaml::{FileError, invalid},
    },
    proto::mvccpb::KeyValue,
};

/// An item of `consul kv export`. Consul's HTTP API has capital letters.
#[derive(Deserialize)]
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
struct EtcdRange<'t> {
    #[serde(borrow, default)]
    kvs: Vec<&'t RawValue>,
    #[serde(default)]
    more: bool,
}

#[derive(Deserialize)]
struct EtcdPair {
    key: String,
    /// Missing for an empty value.
    value: Option<String>,
    lease: Option<Value>,
}

/// Returns the keys of Consul's export, each with its line.
pub(super) fn consul(text: &str) -> Result<Vec<(KeyValue, usize)>, FileError> {
    let (mut entries, mut lines) = (Vec::new(), Lines::new(text));
    let (mut folders, mut flagged) = (0, 0);
    for item in document::<Vec<&RawValue>>(text)? {
        let line = lines.of(item);
        let ConsulPair { key, flags, value } = part(item, line)?;
        let value = decode(&value.unwrap_or_default(), || format!("the value of {}", shown(key.as_bytes())), line)?;
        if key.ends_with('/') && value.is_empty() {
            folders += 1;
            continue;
        }
        flagged += usize::from(flags.as_u64().is_some_and(|flags| flags != 0));
        entries.push((KeyValue { key: key.into(), value, ..Default::default() }, line));
    }
    if folders > 0 {
        output::warn(format!("folders need no keys of their own: skipping {folders}"));
    }
    if flagged > 0 {
        output::warn(format!("keys have no flags here: dropping those of {flagged}"));
    }
    Ok(entries)
}

/// Returns the keys of etcdctl's output, each with its line. With `must_be_whole`, a first page is an error.
pub(super) fn etcdctl(text: &str, must_be_whole: bool) -> Result<Vec<(KeyValue, usize)>, FileError> {
    let EtcdRange { kvs, more } = document(text)?;
    let refuse = |problem: &str| Err(FileError { line: None, problem: problem.into() });
    if more && must_be_whole {
        return refuse("it has only the first keys, so --delete would delete the others: export without --limit");
    }
    let (mut entries, mut lines, mut has_values) = (Vec::new(), Lines::new(text), false);
    for item in kvs {
        let line = lines.of(item);
        let EtcdPair { key, value, lease } = part(item, line)?;
        has_values |= value.is_some();
        let key = decode(&key, || "the key".into(), line)?;
        let value = decode(&value.unwrap_or_default(), || format!("the value of {}", shown(&key)), line)?;
        let lease = lease_id(lease, &key).or_else(|problem| invalid(line, problem))?;
        entries.push((KeyValue { key, value, lease, ..Default::default() }, line));
    }
    if !has_values && !entries.is_empty() {
        return refuse(r#"no key has a value: export without --keys-only. If all are empty, add "value":"" to one"#);
    }
    if more {
        output::warn("the file has only the first keys of its range: to get all, export without --limit");
    }
    Ok(entries)
}

fn decode(base64: &str, name: impl Fn() -> String, line: usize) -> Result<Bytes, FileError> {
    STANDARD.decode_to_vec(base64).map(Bytes::from).or_else(|_| invalid(line, format!("{} is not base64", name())))
}
