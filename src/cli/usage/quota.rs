//! `revgate quota`: sets, lists and removes the quotas of prefixes.

use std::{ffi::OsString, os::unix::ffi::OsStrExt as _};

use bytes::Bytes;
use clap::{ArgGroup, Args, Subcommand};
use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    member::{NamedSize, StoredSize, explained, name_bytes},
    text::{name_cell, visible},
};
use crate::{
    base::{
        input::{format_bytes, parse_bytes},
        proto::etcdserverpb::RangeRequest,
    },
    cli::{
        client::{Client, ClientError, ClientFlags, CommandError, only_one, query_value},
        keys::{Target, columns, write_json},
        output::{percent, write, write_error},
    },
    store::mvcc::prefix_end,
};

const RATE_EXPECTED: &str = "expected writes per second such as 100, or bytes per second such as 1MiB";

/// Flags of `revgate quota`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct QuotaFlags<const LAZY: bool = true> {
    #[command(subcommand)]
    action: QuotaAction,

    /// Print JSON, one object per line.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub(super) client: ClientFlags,
}

#[derive(Clone, Debug, Subcommand)]
enum QuotaAction<const LAZY: bool = true> {
    /// Set the quota of a prefix. It replaces all limits of the previous one.
    Set(SetFlags),
    /// List quotas with their use.
    Ls {
        /// List only the quotas whose prefix starts with this text.
        prefix: Option<OsString>,

        /// Read from one member without a quorum. The result may be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Remove the quota of a prefix. The keys stay. Exits with 1 if there is no such quota.
    #[command(visible_alias = "del")]
    Rm {
        /// Prefix, exactly as it was set.
        prefix: OsString,
    },
}

#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("limits").required(true).multiple(true)))]
struct SetFlags<const LAZY: bool = true> {
    /// Beginning of the keys that the quota covers, such as app/. The empty prefix covers all keys.
    prefix: OsString,

    /// Largest number of keys.
    #[arg(long, value_name = "N", group = "limits")]
    keys: Option<u64>,

    /// Largest size of the names and values of live keys, such as 500MiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes::<u64>, group = "limits")]
    bytes: Option<u64>,

    /// Writes per second, such as 100, or bytes per second, such as 1MiB. Use it twice to limit both.
    #[arg(long, value_name = "RATE", value_parser = parse_rate, group = "limits")]
    write_rate: Vec<WriteRate>,

    /// Apply the limits to each child of the folder separately. In /registry/, a child is a resource of Kubernetes.
    #[arg(long)]
    each_child: bool,

    /// Count and log the writes that exceed the quota, but do not refuse them.
    #[arg(long)]
    report_only: bool,
}

/// A limit per second.
#[derive(Clone, Copy, Debug, PartialEq)]
enum WriteRate {
    Writes(u64),
    Bytes(u64),
}

/// Body of `PUT /quota/PREFIX`.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct QuotaLimits {
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    writes_per_second: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_per_second: Option<u64>,
    each_child: bool,
    report_only: bool,
}

/// A quota, as the member reports it.
#[derive(Debug, Deserialize)]
struct QuotaReport {
    prefix: Option<String>,
    prefix64: Option<String>,
    #[serde(flatten)]
    limits: QuotaLimits,
    /// Size of the prefix or, with `each_child`, of the fullest child.
    used: Option<NamedSize>,
    /// `None` for a tenant, which sees only its own child.
    violations: Option<u64>,
    complete: Option<bool>,
}

pub(super) async fn run(client: &Client, flags: &QuotaFlags) -> Result<(), CommandError> {
    match &flags.action {
        QuotaAction::Set(set_flags) => set(client, set_flags, flags.json).await,
        QuotaAction::Ls { prefix, stale } => {
            list(client, prefix.as_deref().unwrap_or_default().as_bytes(), *stale, flags.json).await
        }
        QuotaAction::Rm { prefix } => remove(client, prefix.as_bytes(), flags.json).await,
    }
}

fn parse_rate(text: &str) -> Result<WriteRate, String> {
    let text = text.trim();
    let amount = text.strip_suffix("/s").unwrap_or(text).trim_end();
    let rate = match amount.ends_with(char::is_alphabetic) && !amount.contains('/') {
        true => WriteRate::Bytes(parse_bytes(amount)?),
        false => WriteRate::Writes(amount.parse().map_err(|_| RATE_EXPECTED)?),
    };
    match rate {
        WriteRate::Writes(0) | WriteRate::Bytes(0) => {
            Err("the lowest rate is 1: to refuse new keys, use --keys 0".into())
        }
        _ => Ok(rate),
    }
}

/// Returns the path for a prefix. The prefix is a parameter, because proxies merge the slashes of a path.
fn path_for(prefix: &[u8]) -> String {
    format!("/quota?prefix={}", query_value(prefix))
}

async fn set(client: &Client, flags: &SetFlags, is_json: bool) -> Result<(), CommandError> {
    let prefix = flags.prefix.as_bytes();
    let is_folder = prefix.last().is_none_or(|last| *last == b'/');
    if flags.each_child && !is_folder {
        let folder = Target::of(prefix).quoted_as_folder();
        return Err(CommandError::Failed(format!("--each-child needs a folder: write {folder}")));
    }
    let limits = flags.limits()?;
    let response = client.send_json(Method::PUT, &path_for(prefix), json!(limits).to_string().into()).await;
    let response: Value = response.map_err(|error| explained("quota", error))?;
    let quota = QuotaReport::deserialize(&response).map_err(ClientError::from)?;
    if is_json { write_json(&response) } else { write(confirmation(prefix, &limits).as_bytes()) }?;
    if let Some(excess) = quota.used.and_then(|used| excess(&used, &limits)) {
        write_error(&format!("warning: {excess}\n"))?;
    }
    if !is_folder && let Some(sibling) = read_sibling(client, prefix).await {
        let folder = Target::of(prefix).quoted_as_folder();
        let removal = client.adviser.advice("run: ", "quota rm", &[prefix]).unwrap_or_else(|| "remove this one".into());
        let (prefix, sibling) = (visible(prefix), name_cell(&sibling));
        write_error(&format!(
            "warning: the quota also covers {sibling}, because {prefix} does not end in a slash. To limit only the \
             folder, set a quota for {folder} and {removal}\n"
        ))?;
    }
    Ok(())
}

impl SetFlags {
    fn limits(&self) -> Result<QuotaLimits, CommandError> {
        let (mut writes, mut sizes) = (Vec::new(), Vec::new());
        for rate in &self.write_rate {
            match *rate {
                WriteRate::Writes(count) => writes.push(count),
                WriteRate::Bytes(count) => sizes.push(count),
            }
        }
        Ok(QuotaLimits {
            keys: self.keys,
            bytes: self.bytes,
            writes_per_second: only_one("--write-rate without a unit", &writes)?.copied(),
            bytes_per_second: only_one("--write-rate with a unit", &sizes)?.copied(),
            each_child: self.each_child,
            report_only: self.report_only,
        })
    }
}

impl QuotaLimits {
    fn rates(&self) -> impl Iterator<Item = String> {
        let writes = self.writes_per_second.map(|count| format!("{count} writes/s"));
        writes.into_iter().chain(self.bytes_per_second.map(|count| format!("{}/s", format_bytes(count))))
    }
}

fn key_count(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

fn prefix_name(prefix: &[u8]) -> String {
    if prefix.is_empty() { "(all keys)".to_owned() } else { visible(prefix) }
}

fn confirmation(prefix: &[u8], limits: &QuotaLimits) -> String {
    let sizes = limits.keys.map(key_count).into_iter().chain(limits.bytes.map(format_bytes));
    let all = Vec::from_iter(sizes.chain(limits.rates())).join(", ");
    let scope = if limits.each_child { " for each child" } else { "" };
    let mode = if limits.report_only { " Writes above it are only reported." } else { "" };
    format!("Set the quota of {}: {all}{scope}.{mode}\n", prefix_name(prefix))
}

/// Returns a warning if a prefix is larger than its limits allow.
fn excess(used: &NamedSize, limits: &QuotaLimits) -> Option<String> {
    let StoredSize { keys, bytes, .. } = used.size;
    let keys = limits.keys.is_some_and(|limit| keys > limit).then(|| key_count(keys));
    let bytes = limits.bytes.is_some_and(|limit| bytes > limit).then(|| format_bytes(bytes));
    let amounts = Vec::from_iter(keys.into_iter().chain(bytes)).join(" and ");
    let effect = if limits.report_only { "reported" } else { "refused" };
    let name = prefix_name(&used.name());
    (!amounts.is_empty()).then(|| {
        format!("{name} is already above the limit, with {amounts}. Its keys stay, but further growth is {effect}")
    })
}

/// Returns a key that starts with `prefix`, but is neither the prefix itself nor in the folder `prefix/`. Ignores
/// errors, because the quota is already set.
async fn read_sibling(client: &Client, prefix: &[u8]) -> Option<Bytes> {
    let with = |last: u8| Bytes::from([prefix, &[last]].concat());
    let end = prefix_end(prefix).unwrap_or(Bytes::from_static(b"\0"));
    for (key, range_end) in [(with(0), with(b'/')), (with(b'/' + 1), end)] {
        let request = RangeRequest { key, range_end, limit: 1, keys_only: true, ..Default::default() };
        if let Some(entry) = client.range(&request).await.ok()?.kvs.pop() {
            return Some(entry.key);
        }
    }
    None
}

/// Reads the quotas whose prefix starts with `prefix`.
async fn read(client: &Client, prefix: &[u8], is_stale: bool) -> Result<Vec<Value>, CommandError> {
    #[derive(Deserialize)]
    struct QuotaList {
        quotas: Vec<Value>,
    }
    let stale = if is_stale { "&stale" } else { "" };
    let list = client.get_json(&(path_for(prefix) + stale)).await;
    let list: QuotaList = list.map_err(|error| explained("quota", error))?;
    Ok(list.quotas)
}

async fn list(client: &Client, prefix: &[u8], is_stale: bool, is_json: bool) -> Result<(), CommandError> {
    let mut rows = Vec::new();
    for quota in read(client, prefix, is_stale).await? {
        if is_json {
            write_json(&quota)?;
        } else {
            rows.push(QuotaReport::deserialize(&quota).map_err(ClientError::from)?.row());
        }
    }
    Ok(write(columns(["PREFIX", "KEYS", "BYTES", "WRITE RATE", "VIOLATIONS", "MODE"], rows).as_bytes())?)
}

impl QuotaReport {
    fn prefix(&self) -> Vec<u8> {
        name_bytes(self.prefix.as_deref(), self.prefix64.as_deref())
    }

    fn row(&self) -> [String; 6] {
        let size = self.used.as_ref().map(|used| used.size).unwrap_or_default();
        let rates = Vec::from_iter(self.limits.rates()).join(", ");
        let mut mode = if self.limits.report_only { "report only" } else { "enforced" }.to_owned();
        if self.limits.each_child {
            mode += ", each child";
            let which = match (self.violations, self.complete) {
                (None, _) => "yours",
                (_, Some(false)) => "fullest of the first children",
                _ => "fullest",
            };
            mode.extend(self.used.iter().map(|used| format!(", {which}: {}", name_cell(&used.name()))));
        }
        [
            prefix_name(&self.prefix()),
            use_of_limit(size.keys, self.limits.keys, |count| count.to_string()),
            use_of_limit(size.bytes, self.limits.bytes, format_bytes),
            if rates.is_empty() { "-".to_owned() } else { rates },
            self.violations.map_or("-".to_owned(), |count| count.to_string()),
            mode,
        ]
    }
}

fn use_of_limit(used: u64, limit: Option<u64>, text: fn(u64) -> String) -> String {
    match limit {
        None => text(used),
        Some(0) => format!("{} of {}", text(used), text(0)),
        Some(limit) => format!("{} of {} ({})", text(used), text(limit), percent(used, limit)),
    }
}

async fn remove(client: &Client, prefix: &[u8], is_json: bool) -> Result<(), CommandError> {
    match client.send_json::<Value>(Method::DELETE, &path_for(prefix), Bytes::new()).await {
        Ok(response) if is_json => Ok(write_json(&response)?),
        Ok(_) => Ok(write(format!("Removed the quota of {}.\n", prefix_name(prefix)).as_bytes())?),
        // A member without quotas responds with the same status, but also fails to list them.
        Err(ClientError::Refused { status: 404, .. }) => {
            let quotas = read(client, prefix, false).await?;
            let advice = match quotas.first().and_then(|quota| QuotaReport::deserialize(quota).ok()) {
                Some(similar) => format!("Did you mean {}?", visible(&similar.prefix())),
                None => format!("To see all quotas, run: {}", client.adviser.command("quota ls")),
            };
            Err(CommandError::No(format!("{} has no quota. {advice}", prefix_name(prefix))))
        }
        Err(error) => Err(error.into()),
    }
}
