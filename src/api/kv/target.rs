//! The key or the folder that a URL names.

use bytes::Bytes;
use hyper::Method;

use super::{
    parameters::Parameters,
    problem::{Failure, bad_request},
};
use crate::{api::request::path::percent_decoded, mvcc};

/// Keys or lock that a request reads or writes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// One key.
    Key(Bytes),
    /// All keys that start with this prefix.
    Folder(Bytes),
    /// Keys that the request body names.
    Transaction,
    /// A lock.
    Lock(Bytes),
}

impl Target {
    /// Returns the keys of the target as the fields `key` and `range_end` of a request to a service.
    pub(super) fn range(&self) -> (Bytes, Bytes) {
        let zero_byte = Bytes::from_static(b"\0");
        match self {
            Target::Key(key) => (key.clone(), Bytes::new()),
            Target::Transaction | Target::Lock(_) => (Bytes::new(), Bytes::new()),
            // As `key`, a zero byte stands for the first key. As `range_end`, it stands for the end of all keys.
            Target::Folder(prefix) if prefix.is_empty() => (zero_byte.clone(), zero_byte),
            Target::Folder(prefix) => (prefix.clone(), mvcc::prefix_end(prefix).unwrap_or(zero_byte)),
        }
    }

    /// Reads the target from the path, or from the parameters `key` and `prefix` if the path is `/kv`.
    pub(super) fn parse(method: &Method, path: &str, parameters: &mut Parameters) -> Result<Target, Failure> {
        if path == "/lock" {
            let name = parameters.take("name").filter(|name| !name.is_empty());
            return name.map(Target::Lock).ok_or_else(|| bad_request("Name a lock: /lock/NAME or /lock?name=NAME."));
        }
        if let Some(name) = path.strip_prefix("/lock/") {
            return Ok(Target::Lock(decode_name(name)?));
        }
        if let Some(name) = path.strip_prefix("/kv/") {
            let name = decode_name(name)?;
            let is_folder = name.is_empty() || name.ends_with(b"/");
            return Ok(if is_folder { Target::Folder(name) } else { Target::Key(name) });
        }
        match (parameters.take("key"), parameters.take("prefix")) {
            (Some(key), None) if key.is_empty() => Err(bad_request("The parameter 'key' is empty.")),
            (Some(key), None) => Ok(Target::Key(key)),
            (None, Some(prefix)) => Ok(Target::Folder(prefix)),
            (None, None) if *method == Method::POST => Ok(Target::Transaction),
            _ => Err(bad_request(
                "Name a key: /kv/KEY or /kv?key=KEY, or several keys: /kv/FOLDER/ or /kv?prefix=PREFIX.",
            )),
        }
    }
}

/// Decodes the part of a path that names keys.
pub(super) fn decode_name(name: &str) -> Result<Bytes, Failure> {
    let name = percent_decoded(name).map(Bytes::from);
    name.ok_or_else(|| bad_request("The path has a malformed percent-encoding: write % as %25."))
}
