//! `revgate top`: shows the rates of writes by prefix and by user, and the growth of the store.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::{self, IsTerminal as _},
    time::Duration,
};

use clap::{Args, value_parser};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    member::{StoredSize, explained},
    text::{folder_of, name_cell, table},
    writers::{self, WINDOW_SECS, WriterRates},
};
use crate::{
    base::{
        input::format_bytes,
        kubernetes::{DecodeOptions, Decoded, decode, last_manager},
        sort,
    },
    cli::{
        client::{Client, ClientError, ClientFlags, CommandError},
        keys::{Target, write_json},
        output::{percent, redraw, warn, write},
    },
    store::usage::{Scope, name_text},
};

/// Time between two screens. The member samples the sizes at the same interval.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Number of writers whose last key is read to find the program that wrote it.
const DECODED_KEYS_MAX: usize = 5;

/// Flags of `revgate top`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct TopFlags<const LAZY: bool = true> {
    /// Folder whose writes are shown. The default is the whole store.
    prefix: Option<OsString>,

    /// Number of prefixes, and of users, in the tables.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 10, value_parser = value_parser!(u16).range(1..))]
    limit: u16,

    /// Print the tables once. This is the default if the output is not a terminal.
    #[arg(long)]
    once: bool,

    /// Print one JSON object with all writers and prefixes.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub(super) client: ClientFlags,
}

/// Response to `GET /debug/usage`.
#[derive(Debug, Deserialize, Serialize)]
struct StoreActivity {
    window_seconds: f64,
    used_bytes: u64,
    quota_bytes: Option<u64>,
    full_in_seconds: Option<serde_json::Number>,
    growing_prefix: Option<String>,
    #[serde(skip_serializing)]
    advice: Option<String>,
    writers: Vec<WriterRates>,
    prefixes: Vec<PrefixGrowth>,
}

#[derive(Debug, Deserialize, Serialize)]
struct PrefixGrowth {
    prefix: String,
    #[serde(flatten)]
    size: StoredSize,
    growth_bytes_per_second: f64,
}

/// Sum of the writers of one prefix or one user.
#[derive(Debug, Default)]
struct WriteSum<'a> {
    writes_per_second: f64,
    bytes_per_second: f64,
    last_manager: Option<&'a str>,
}

pub(super) async fn run(client: Client, flags: &TopFlags) -> Result<(), CommandError> {
    // The command must also work without a quorum.
    let client = client.with_stale_reads(true);
    let folder = folder_of(flags.prefix.as_deref());
    let activity = read(&client, &folder).await.map_err(|error| explained("top", error))?;
    let named = Target::new(flags.prefix.as_deref().unwrap_or_default());
    if activity.writers.is_empty()
        && !named.is_folder()
        && client.range(&named.request()).await.is_ok_and(|found| !found.kvs.is_empty())
    {
        warn(format!("showing the folder {0}/, and not the key {0}", name_cell(named.name())));
    }
    if flags.json {
        return Ok(write_json(&json!(activity))?);
    }
    let mut screen = to_text(&activity, flags.limit.into());
    if flags.once || !io::stdout().is_terminal() {
        return Ok(write(screen.as_bytes())?);
    }
    redraw(&screen)?;
    loop {
        tokio::time::sleep(REFRESH_INTERVAL).await;
        match read(&client, &folder).await {
            Ok(activity) => {
                screen = to_text(&activity, flags.limit.into());
                redraw(&screen)?;
            }
            Err(error) if error.is_transient() => redraw(&format!("OUT OF DATE, trying again: {error}\n{screen}"))?,
            Err(error) => return Err(explained("top", error)),
        }
    }
}

/// Reads the activity of a folder.
async fn read(client: &Client, folder: &[u8]) -> Result<StoreActivity, ClientError> {
    let mut activity: StoreActivity = client.get_json("/debug/usage").await?;
    let name = name_text(folder);
    let overlaps = |prefix: &str| prefix.starts_with(&name) || (!prefix.is_empty() && name.starts_with(prefix));
    activity.writers.retain(|writer| overlaps(writer.prefix.as_deref().unwrap_or_default()));
    activity.prefixes.retain(|growth| overlaps(&growth.prefix));
    if let Scope::Prefix(group) = Scope::top_level(folder)
        && group != folder
    {
        match writers::read(client, folder).await {
            Ok(writers) => {
                activity = StoreActivity { window_seconds: WINDOW_SECS, writers, prefixes: Vec::new(), ..activity }
            }
            Err(error) => warn(format!(
                "showing all of {}, because the history of {name} cannot be read: {error}",
                name_text(group)
            )),
        }
    }
    let first = activity.writers.iter().take(DECODED_KEYS_MAX);
    let managers = join_all(first.map(|writer| read_manager(client, writer.last_key.as_deref()))).await;
    for (writer, manager) in activity.writers.iter_mut().zip(managers) {
        writer.last_manager = manager;
    }
    Ok(activity)
}

/// Returns the program that last changed an object of Kubernetes, or `None` if it cannot be found for any reason.
async fn read_manager(client: &Client, key: Option<&str>) -> Option<String> {
    // The API server begins every key with a slash.
    let key = key.filter(|key| key.starts_with('/') && !key.ends_with('/'))?;
    let entry = client.range(&Target::of(key.as_bytes()).request()).await.ok()?.kvs.pop()?;
    match decode(&entry.value, DecodeOptions { mod_revision: 0, show_secrets: false }) {
        Ok(Decoded::Object(object)) => last_manager(&object, None).map(str::to_owned),
        _ => None,
    }
}

fn to_text(activity: &StoreActivity, limit: usize) -> String {
    let window = format!("in the last {:.0} s", activity.window_seconds);
    let prefixes = prefix_rows(activity, limit);
    if prefixes.is_empty() {
        return format!("{}\nNo writes {window}.\n", summary(activity));
    }
    let program = if activity.writers.iter().any(|writer| writer.last_manager.is_some()) { "LAST WRITER" } else { "" };
    let heading = ["PREFIX", "WRITES/S", "BYTES/S", "GROWTH/S", "STORED", program];
    let mut text = format!("{}\nWrites {window}, growth in the last minute:\n\n", summary(activity));
    text += &table(heading, 1..5, prefixes);
    let users = busiest_first(sums(&activity.writers, |writer| writer.user.as_deref()));
    let users = Vec::from_iter(users.into_iter().take(limit).map(|(user, sum)| {
        [label(user, "(no user)"), format!("{:.1}", sum.writes_per_second), rate(sum.bytes_per_second)]
    }));
    if !users.is_empty() {
        text += "\n";
        text += &table(["USER", "WRITES/S", "BYTES/S"], 1..3, users);
    }
    text
}

/// Returns a line with the size of the store, and one with the time until it is full if it grows.
fn summary(activity: &StoreActivity) -> String {
    let used = activity.used_bytes;
    let mut text = match activity.quota_bytes {
        Some(quota) => {
            format!("The store uses {} of {} ({}).", format_bytes(used), format_bytes(quota), percent(used, quota))
        }
        None => format!("The store uses {}, and has no quota.", format_bytes(used)),
    };
    if let Some(seconds) = activity.full_in_seconds.as_ref().and_then(serde_json::Number::as_f64) {
        text += &format!("\nIt is full in {} at this rate.", time_left(seconds as u64));
        if let Some(prefix) = &activity.growing_prefix {
            text += &format!(" {} grows fastest.", label(Some(prefix.as_str()), "(no folder)"));
        }
        text.extend(activity.advice.iter().map(|advice| format!("\n{}", advice.escape_debug())));
    }
    text
}

/// Returns a row for each prefix that is written or that changes its size.
fn prefix_rows(activity: &StoreActivity, limit: usize) -> Vec<[String; 6]> {
    let mut prefixes = sums(&activity.writers, |writer| writer.prefix.as_deref());
    for growth in activity.prefixes.iter().filter(|growth| growth.growth_bytes_per_second.abs() >= 1.0) {
        prefixes.entry(Some(growth.prefix.as_str())).or_default();
    }
    let rows = busiest_first(prefixes).into_iter().take(limit).map(|(prefix, sum)| {
        let growth = activity.prefixes.iter().find(|growth| Some(growth.prefix.as_str()) == prefix);
        [
            label(prefix, "(no folder)"),
            format!("{:.1}", sum.writes_per_second),
            rate(sum.bytes_per_second),
            growth.map_or("-".to_owned(), |growth| rate(growth.growth_bytes_per_second)),
            growth.map_or("-".to_owned(), |growth| format_bytes(growth.size.stored_bytes())),
            name_cell(sum.last_manager.unwrap_or_default().as_bytes()),
        ]
    });
    rows.collect()
}

/// Adds up the writers that have the same name.
fn sums(writers: &[WriterRates], name: fn(&WriterRates) -> Option<&str>) -> BTreeMap<Option<&str>, WriteSum<'_>> {
    let mut sums: BTreeMap<_, WriteSum<'_>> = BTreeMap::new();
    for writer in writers {
        let sum = sums.entry(name(writer)).or_default();
        sum.writes_per_second += writer.writes_per_second;
        sum.bytes_per_second += writer.bytes_per_second;
        sum.last_manager = sum.last_manager.or(writer.last_manager.as_deref());
    }
    sums
}

fn busiest_first<Name>(sums: BTreeMap<Name, WriteSum<'_>>) -> Vec<(Name, WriteSum<'_>)> {
    let mut sums = Vec::from_iter(sums);
    sort::by(&mut sums, |(_, a), (_, b)| b.bytes_per_second.total_cmp(&a.bytes_per_second));
    sums
}

/// Returns the cell for a prefix or a user. `None` stands for the writers that the member does not list.
fn label(name: Option<&str>, if_empty: &str) -> String {
    match name {
        None => "(other)".to_owned(),
        Some("") => if_empty.to_owned(),
        Some(name) => name_cell(name.as_bytes()),
    }
}

fn rate(bytes_per_second: f64) -> String {
    let sign = if bytes_per_second <= -0.5 { "-" } else { "" };
    format!("{sign}{}", format_bytes(bytes_per_second.abs().round() as u64))
}

fn time_left(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..3_600 => format!("{} min", seconds / 60),
        3_600..172_800 => format!("{} h {} min", seconds / 3_600, seconds % 3_600 / 60),
        _ => format!("{} days", seconds / 86_400),
    }
}
