//! Selects the format of a file by its name, and among the JSON formats by its fields.

use std::{collections::BTreeMap, path::Path};

use clap::ValueEnum;
use serde_json::value::RawValue;

use super::json::explain;
use crate::cli::output;

/// A format of `revgate import`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(in crate::cli::keys::undo) enum Format {
    /// Entries with `key` and `value`, from `revgate export` or the console.
    #[value(alias = "jsonl", alias = "ndjson")]
    Export,
    /// An object of names and values. Nested objects become folders.
    Json,
    /// Names and values. Nested mappings become folders.
    #[value(alias = "yml")]
    Yaml,
    /// Lines of the form NAME=VALUE.
    #[value(alias = "dotenv")]
    Env,
    /// The output of `consul kv export`.
    Consul,
    /// The output of `etcdctl get -w json`.
    #[value(alias = "etcd")]
    Etcdctl,
}

/// Names that mark an object as an entry of an export, or as the error of a server.
const ENTRY_FIELDS: [&str; 6] = ["", "key", "key64", "value", "value64", "error"];

type Object<'t> = BTreeMap<String, &'t RawValue>;

impl Format {
    /// Returns the format of a file. Says so if the content decides that values are decoded.
    pub(in crate::cli::keys::undo) fn of(path: &Path, text: &str) -> Result<Format, String> {
        let mut values = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
        let is_bracketed = text.trim_start().starts_with(['{', '[']);
        match (values.next(), Format::of_name(path)) {
            // Earlier releases read JSON under any name.
            (Some(Ok(first)), _) if is_bracketed => Format::of_json(first.get(), values.next().is_none()),
            (_, Some(format)) if format != Format::Json => Ok(format),
            (None, _) => Ok(Format::Export),
            (Some(Err(error)), by_name) if is_bracketed || by_name.is_some() => Err(explain(&error, text).to_string()),
            _ => {
                let line = text[..text.len() - text.trim_start().len()].matches('\n').count() + 1;
                Err(format!("line {line}: expected JSON: for YAML or .env, add --format yaml or --format env"))
            }
        }
    }

    fn of_name(path: &Path) -> Option<Format> {
        let name = path.file_name()?.to_string_lossy().to_lowercase();
        match name.rsplit_once('.')?.1 {
            "yaml" | "yml" => Some(Format::Yaml),
            "json" | "jsonl" | "ndjson" => Some(Format::Json),
            // Also `.env.production`.
            _ => name.split('.').skip(1).any(|part| part == "env").then_some(Format::Env),
        }
    }

    fn of_json(first: &str, is_alone: bool) -> Result<Format, String> {
        let announce = |format, source, name| {
            output::warn(format!("reading the file as the output of {source}: add --format {name} to confirm this"));
            Ok(format)
        };
        let Ok(object) = serde_json::from_str::<Object<'_>>(first) else {
            return if is_consul(first) {
                announce(Format::Consul, "consul kv export", "consul")
            } else {
                Ok(Format::Export)
            };
        };
        let has = |names: &[&str]| names.iter().all(|name| object.contains_key(*name));
        let has_only = |names: &[&str]| object.keys().all(|name| names.contains(&name.as_str()));
        let ambiguous = |what: &str| Err(format!("{what}: if the file has settings, add --format json"));
        let entry_field = object.keys().find(|name| ENTRY_FIELDS.contains(&&*name.to_lowercase()));
        if is_etcdctl(first) {
            announce(Format::Etcdctl, "etcdctl get -w json", "etcdctl")
        } else if !is_alone || object.is_empty() || has(&["key", "value"]) || has(&["key64"]) || has(&["value64"]) {
            Ok(Format::Export)
        } else if let Some(name) = entry_field {
            ambiguous(&format!("the name {name:?} belongs to an entry or an error of an export, but this is no entry"))
        } else if has(&["count"]) && has_only(&["revision", "count"]) && object["count"].get().parse::<u64>().is_ok() {
            ambiguous("it contains no keys, but only the last line of an export")
        } else if has(&["revision", "count", "keys"]) && object["keys"].get().starts_with('[') {
            ambiguous("it is a page of /kv, and not the whole folder of ?as=ndjson")
        } else if has(&["title", "status", "code", "detail"]) && object["status"].get().parse::<u16>().is_ok() {
            ambiguous("it is an error response of /kv")
        } else {
            Ok(Format::Json)
        }
    }
}

fn is_consul(json: &str) -> bool {
    let items: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
    let first = items.first().and_then(|first| serde_json::from_str::<Object<'_>>(first.get()).ok());
    first.is_some_and(|first| first.contains_key("flags") || first.contains_key("Flags"))
}

/// Returns true for the response to a range of etcd's API.
pub(super) fn is_etcdctl(json: &str) -> bool {
    let object: Object<'_> = serde_json::from_str(json).unwrap_or_default();
    let header = object.get("header").and_then(|header| serde_json::from_str::<Object<'_>>(header.get()).ok());
    let has_kvs = object.get("kvs").is_some_and(|kvs| kvs.get().starts_with('['));
    object.keys().all(|name| ["header", "kvs", "count", "more"].contains(&name.as_str()))
        && (has_kvs || header.is_some_and(|header| header.contains_key("cluster_id")))
}
