//! `revgate backup list`: shows what a backup can restore, according to the names of its objects.

use std::process::ExitCode;

use clap::Args;
use serde_json::{Value, json};

use super::source;
use crate::{
    base::input::{format_bytes, format_time},
    cli::output::{self, EXIT_FAILED, EXIT_USAGE},
    features::backup::{Catalog, Identities, Retries},
    store::mvcc::Position,
};

/// Flags of `revgate backup list`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct ListFlags<const LAZY: bool = true> {
    /// URL of the backup, as in --backup-url.
    url: String,

    /// Ask the metadata service of the cloud for credentials, if there are no others.
    #[arg(long)]
    metadata_service: bool,

    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(super) fn run(flags: &ListFlags) -> ExitCode {
    let reader = match source::open(&flags.url, (flags.metadata_service, Retries::Few), Identities::default()) {
        Ok(reader) => reader,
        Err(error) => return output::failed(error, EXIT_USAGE),
    };
    match reader.catalogs() {
        Ok(all) if flags.json => output::print_json(
            &json!({"timelines": Vec::from_iter(all.iter().map(|catalog| to_json(catalog, reader.now())))}),
        ),
        Ok(all) => output::print(&to_text(&all, reader.now())),
        Err(error) => return output::failed(error, EXIT_FAILED),
    }
    ExitCode::SUCCESS
}

pub(super) fn to_json(catalog: &Catalog, now: u64) -> Value {
    let ranges = catalog.ranges().into_iter().map(|(first, last)| {
        json!({
            "first_revision": first.revision, "first_time": time(first),
            "last_revision": last.revision, "last_time": time(last),
        })
    });
    let mut json = json!({
        "timeline": catalog.timeline.to_string(),
        "ranges": Vec::from_iter(ranges),
        "snapshots": catalog.snapshots.len(),
        "objects": catalog.objects().count(),
        "bytes": stored_bytes(catalog),
        "encrypted": catalog.lifetime().is_some() && catalog.objects().all(|object| object.recipients != 0),
    });
    if let Some(marker) = &catalog.marker {
        json["cluster"] = format!("{:x}", marker.cluster).into();
        json["writer"] = marker.member_name.clone().into();
        json["continues"] = marker
            .origin
            .map(|origin| json!({"timeline": origin.timeline.to_string(), "revision": origin.revision}))
            .into();
        json["whole_until"] = catalog.whole_until(now).map(format_time).into();
    }
    json
}

/// Returns a table with a row for each range of revisions.
pub(super) fn to_text<'a>(catalogs: impl IntoIterator<Item = &'a Catalog>, now: u64) -> String {
    let mut rows = Vec::new();
    for catalog in catalogs {
        let cells = |position: Position| [position.revision.to_string(), time(position).unwrap_or_else(|| "-".into())];
        let mut ranges = Vec::from_iter(catalog.ranges().into_iter().map(|(first, last)| (cells(first), cells(last))));
        if ranges.is_empty() {
            ranges.push((["-"; 2].map(String::from), ["-"; 2].map(String::from)));
        }
        let marker = catalog.marker.as_ref();
        let mut totals = Some(
            [
                Some(catalog.snapshots.len().to_string()),
                Some(format_bytes(stored_bytes(catalog))),
                catalog.whole_until(now).map(format_time),
                marker.map(|marker| format!("{}@{:x}", marker.member_name.escape_debug(), marker.cluster)),
                marker.and_then(|marker| Some(marker.origin?.timeline.to_string())),
            ]
            .map(|cell| cell.unwrap_or_else(|| "-".into())),
        );
        for ([first, first_time], [last, last_time]) in ranges {
            let name = if totals.is_some() { catalog.timeline.to_string() } else { "  after a gap".into() };
            let [snapshots, size, whole, writer, origin] = totals.take().unwrap_or_default();
            rows.push([name, first, first_time, last, last_time, snapshots, size, whole, writer, origin]);
        }
    }
    output::table(
        [
            "timeline",
            "from revision",
            "from time",
            "to revision",
            "last change",
            "snapshots",
            "size",
            "whole until",
            "writer",
            "continues",
        ],
        rows,
    )
}

fn time(position: Position) -> Option<String> {
    (position.millis > 0).then(|| format_time(position.millis))
}

fn stored_bytes(catalog: &Catalog) -> u64 {
    catalog.objects().fold(0, |sum, object| object.stored_bytes.saturating_add(sum))
}
