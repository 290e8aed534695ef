//! Selects the format of a file by its name, and among the JSON formats by its fields.

use std::{collections::BTreeMap, path::Path};

use clap::ValueEnum;
use serde_json::value::RawValue;

use super::{flatten, json};
use crate::cli::output;

/// A format of `revgate import`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(in crate::cli::keys::undo) enum Format {
    /// Entries with `key` and `value`, from `revgate export` or the console.
    #[value(alias = "jsonl", alias = "ndjson")]
    Export,
    /// An object of names and values. Nested objects become folders. Comments and trailing commas are allowed.
    #[value(alias = "jsonc")]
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
    /// Returns the format of a file. If the content decides that values are decoded, says so, or fails if the
    /// import `deletes`.
    pub(in crate::cli::keys::undo) fn of(path: &Path, text: &str, deletes: bool) -> Result<Format, String> {
        let mut values = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
        let is_bracketed = text.trim_start().starts_with(['{', '[']);
        match (values.next(), Format::of_name(path)) {
            // Earlier releases read JSON under any name.
            (Some(Ok(first)), _) if is_bracketed => Format::of_json(first.get(), values.next().is_none(), deletes),
            (_, Some(format)) if format != Format::Json => Ok(format),
            (None, _) => Ok(Format::Export),
            (Some(Err(error)), by_name) if by_name.is_some() || text.trim_start().starts_with(['{', '[', '/']) => {
                let plain = flatten::json(json::tree(text).map_err(|error| error.to_string())?);
                // Only settings may have comments and trailing commas.
                match Format::of_json(&plain, true, deletes)? {
                    Format::Json => Ok(Format::Json),
                    _ => Err(format!("line {}: is not JSON: {}", error.line(), json::cause(&error))),
                }
            }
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
            "json" | "jsonc" => Some(Format::Json),
            "jsonl" | "ndjson" => Some(Format::Export),
            // Also `.env.production`.
            _ => name.split('.').skip(1).any(|part| part == "env").then_some(Format::Env),
        }
    }

    fn of_json(first: &str, is_alone: bool, deletes: bool) -> Result<Format, String> {
        let announce = |format, source, name| {
            if deletes {
                return Err(format!("it seems to be the output of {source}: confirm this with --format {name}"));
            }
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
        let is_number = |name: &str| object.get(name).is_some_and(|value| value.get().parse::<u64>().is_ok());
        let ambiguous = |what: &str| Err(format!("{what}: if the file has settings, add --format json"));
        let entry_field = object.keys().find(|name| ENTRY_FIELDS.contains(&&*name.to_lowercase()));
        let is_entry = has(&["key", "value"]) || has(&["key64"]) || has(&["value64"]);
        let is_last_line = has_only(&["revision", "count"]) && is_number("count");
        if is_etcdctl(first) {
            announce(Format::Etcdctl, "etcdctl get -w json", "etcdctl")
        } else if is_entry || (!is_alone && (entry_field.is_some() || is_last_line)) {
            Ok(Format::Export)
        } else if let Some(name) = entry_field {
            ambiguous(&format!("the name {name:?} belongs to an entry or an error of an export, but this is no entry"))
        } else if is_last_line {
            ambiguous("it contains no keys, but only the last line of an export")
        } else if has(&["revision", "count", "keys"]) && object["keys"].get().starts_with('[') {
            ambiguous("it is a page of /kv, and not the whole folder of ?as=ndjson")
        } else if has(&["title", "status", "code", "detail"]) && is_number("status") {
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

/// Returns true for a response of etcd's API.
pub(super) fn is_etcdctl(json: &str) -> bool {
    let object: Object<'_> = serde_json::from_str(json).unwrap_or_default();
    let header = object.get("header").and_then(|header| serde_json::from_str::<Object<'_>>(header.get()).ok());
    let has_kvs = object.get("kvs").is_some_and(|kvs| kvs.get().starts_with('['));
    let has_only_range_fields = object.keys().all(|name| ["header", "kvs", "count", "more"].contains(&name.as_str()));
    let has_ids = header.is_some_and(|header| header.contains_key("cluster_id") && header.contains_key("member_id"));
    has_ids || (has_kvs && has_only_range_fields)
}
