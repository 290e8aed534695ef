//! The keys that a URL names.

use std::sync::Arc;

use bytes::Bytes;
use hyper::Method;

use super::{
    parameters::{Parameters, VALUES_MAX},
    problem::{Failure, bad_request},
};
use crate::{
    api::request::path::percent_decoded,
    store::mvcc::{self, Selection},
};

/// Keys or lock that a request reads or writes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// One key.
    Key(Bytes),
    /// All keys that start with this prefix.
    Folder(Bytes),
    /// Several prefixes and keys, or the keys that match patterns.
    Selection {
        selection: Arc<Selection>,
        /// Length of the prefix if the request names only one, and no key. Otherwise 0.
        prefix_bytes: usize,
    },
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
            Target::Selection { selection, .. } => selection.bounds(),
            Target::Transaction | Target::Lock(_) => (Bytes::new(), Bytes::new()),
            // As `key`, a zero byte stands for the first key. As `range_end`, it stands for the end of all keys.
            Target::Folder(prefix) if prefix.is_empty() => (zero_byte.clone(), zero_byte),
            Target::Folder(prefix) => (prefix.clone(), mvcc::prefix_end(prefix).unwrap_or(zero_byte)),
        }
    }

    pub(super) fn selection(&self) -> Option<Arc<Selection>> {
        if let Target::Selection { selection, .. } = self { Some(Arc::clone(selection)) } else { None }
    }

    /// Returns the length of the prefix that a map omits from its names.
    pub(super) fn prefix_bytes(&self) -> usize {
        match self {
            Target::Folder(prefix) => prefix.len(),
            Target::Selection { prefix_bytes, .. } => *prefix_bytes,
            Target::Key(_) | Target::Transaction | Target::Lock(_) => 0,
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
            return if is_folder {
                Target::of(method, vec![name], Vec::new(), parameters)
            } else {
                Ok(Target::Key(name))
            };
        }
        let keys = parameters.take_all("key");
        Target::of(method, parameters.take_all("prefix"), keys, parameters)
    }

    fn of(
        method: &Method,
        prefixes: Vec<Bytes>,
        keys: Vec<Bytes>,
        parameters: &mut Parameters,
    ) -> Result<Target, Failure> {
        if keys.iter().any(Bytes::is_empty) {
            return Err(bad_request("The parameter 'key' is empty."));
        }
        let is_read = *method == Method::GET;
        let patterns = if is_read && !prefixes.is_empty() { parameters.take_all("match") } else { Vec::new() };
        if patterns.iter().any(Bytes::is_empty) {
            return Err(bad_request("The parameter 'match' is empty. To select the keys of one level, use match=*"));
        }
        let prefix_bytes = match (&prefixes[..], &keys[..]) {
            ([], []) if *method == Method::POST => return Ok(Target::Transaction),
            ([], []) => {
                return Err(bad_request(
                    "Name a key: /kv/KEY or /kv?key=KEY, or several keys: /kv/FOLDER/ or /kv?prefix=PREFIX.",
                ));
            }
            ([], [key]) => return Ok(Target::Key(key.clone())),
            ([prefix], []) if patterns.is_empty() => return Ok(Target::Folder(prefix.clone())),
            ([prefix], []) => prefix.len(),
            _ if !is_read => {
                return Err(bad_request(
                    "Only a list or a watch takes several keys and prefixes. To change them together, use POST /kv.",
                ));
            }
            _ if prefixes.len() + keys.len() > VALUES_MAX => {
                return Err(bad_request(format!("The query names more than {VALUES_MAX} keys and prefixes.")));
            }
            _ => 0,
        };
        let selection = Selection::new(prefixes, keys, patterns)
            .map_err(|error| bad_request(format!("The parameter 'match' exceeds its limit: {error}.")))?;
        Ok(Target::Selection { selection: Arc::new(selection), prefix_bytes })
    }
}

/// Decodes the part of a path that names keys.
pub(super) fn decode_name(name: &str) -> Result<Bytes, Failure> {
    let name = percent_decoded(name).map(Bytes::from);
    name.ok_or_else(|| bad_request("The path has a malformed percent-encoding: write % as %25."))
}
