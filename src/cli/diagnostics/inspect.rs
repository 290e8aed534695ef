//! `revgate inspect`: shows what uses the space in a file.

use std::{path::PathBuf, process::ExitCode, sync::Arc};

use clap::Args;
use serde_json::{Value, json};

use crate::{
    base::input::format_bytes,
    server::offline::{Inspected, inspect_file},
    store::{
        bolt::BucketUse,
        disk::{Disk, RealDisk},
        mvcc::KeyUsage,
    },
};

use crate::cli::output::{self, EXIT_FAILED};

/// Flags of `revgate inspect`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct InspectFlags<const LAZY: bool = true> {
    /// Data dir, data file or snapshot, also compressed with gzip or zstd; - means standard input. It is not
    /// changed.
    file: PathBuf,

    /// Print JSON.
    #[arg(long)]
    json: bool,

    /// Number of keys and prefixes to show.
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    top: u16,

    /// Number of the '/' at which the prefix of a key ends, not counting a leading one.
    #[arg(long, value_name = "DEPTH", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=32))]
    depth: u8,
}

pub(in crate::cli) fn run(flags: &InspectFlags) -> ExitCode {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    match inspect_file(&disk, &flags.file, usize::from(flags.top), usize::from(flags.depth)) {
        Ok(inspected) if flags.json => output::print_json(&to_json(&inspected)),
        Ok(inspected) => output::print(&to_text(&inspected)),
        Err(error) if error.is_damage() => {
            return output::failed(format!("{error}; revgate check lists all damage"), EXIT_FAILED);
        }
        Err(error) => return output::failed(error, EXIT_FAILED),
    }
    ExitCode::SUCCESS
}

fn to_text(inspected: &Inspected) -> String {
    let pages = &inspected.pages;
    let size = |count: u64| format_bytes(count * pages.page_bytes);
    let mut text = format!(
        "file: {}; pages of {} bytes: {}, in use {}, free {} ({}) in {} stretches, the longest {}; free at the end {}\n\n",
        format_bytes(pages.file_bytes),
        pages.page_bytes,
        pages.pages,
        size(pages.pages - pages.free_pages),
        size(pages.free_pages),
        output::percent(pages.free_pages, pages.pages),
        pages.free_runs,
        size(pages.longest_free_run_pages),
        size(pages.free_tail_pages),
    );
    match &inspected.last_entry {
        Some(Ok((term, index))) => text += &format!("last log entry: term {term}, index {index}\n\n"),
        Some(Err(error)) => text += &format!("last log entry: unknown, {error}\n\n"),
        None => {}
    }
    let page_types = [
        ("meta", pages.meta_pages),
        ("branch", pages.branch_pages),
        ("leaf", pages.leaf_pages),
        ("overflow", pages.overflow_pages),
        ("freelist", pages.freelist_pages),
        ("free", pages.free_pages),
    ];
    let rows = page_types
        .map(|(name, count)| [name.to_owned(), count.to_string(), size(count), output::percent(count, pages.pages)]);
    text += &output::table(["page type", "pages", "size", "share"], rows);
    let rows = pages.buckets.iter().map(|bucket| {
        [
            output::key(&bucket.name),
            bucket.keys.to_string(),
            format_bytes(bucket.key_bytes),
            format_bytes(bucket.value_bytes),
            bucket.pages().to_string(),
            bucket.depth_levels.to_string(),
            output::percent(bucket.used_bytes, bucket.pages() * pages.page_bytes),
        ]
    });
    text += "\n";
    text += &output::table(["bucket", "keys", "key size", "value size", "pages", "depth", "fill"], rows);
    let rows = inspected.keys.iter().map(|size| {
        let newest = format_bytes(size.newest_value_bytes);
        [output::key(&size.name), format_bytes(size.bytes), size.revisions.to_string(), newest]
    });
    text += "\n";
    text += &output::table(["largest keys, all revisions", "size", "revisions", "current value"], rows);
    let rows = inspected.newest.iter().map(|size| [output::key(&size.name), format_bytes(size.newest_value_bytes)]);
    text += "\n";
    text += &output::table(["largest current values", "size"], rows);
    let rows = inspected
        .prefixes
        .iter()
        .map(|size| [prefix_text(&size.name), format_bytes(size.bytes), size.revisions.to_string()]);
    text += "\n";
    text += &output::table(["largest prefixes, all revisions", "size", "revisions"], rows);
    if inspected.dropped_bytes > 0 {
        text += &format!(
            "\nThe sizes of keys and prefixes are minimums, because the file has too many to count them all. Missing keys \
             and prefixes have at most {}.\n",
            format_bytes(inspected.dropped_bytes)
        );
    }
    text
}

fn prefix_text(prefix: &[u8]) -> String {
    if prefix.is_empty() || prefix == b"/" { "(keys without a path)".to_owned() } else { output::key(prefix) }
}

fn to_json(inspected: &Inspected) -> Value {
    let pages = &inspected.pages;
    let name = |bytes: &[u8]| json!({ "text": bytes.escape_ascii().to_string(), "base64": base64_simd::STANDARD.encode_to_string(bytes) });
    let bucket = |bucket: &BucketUse| {
        json!({
            "name": str::from_utf8(&bucket.name).map_or_else(|_| bucket.name.escape_ascii().to_string(), str::to_owned),
            "name64": base64_simd::STANDARD.encode_to_string(&bucket.name),
            "keys": bucket.keys,
            "keyBytes": bucket.key_bytes,
            "valueBytes": bucket.value_bytes,
            "branchPages": bucket.branch_pages,
            "leafPages": bucket.leaf_pages,
            "overflowPages": bucket.overflow_pages,
            "depthLevels": bucket.depth_levels,
            "usedBytes": bucket.used_bytes,
        })
    };
    let key = |size: &KeyUsage| {
        json!({
            "key": name(&size.name),
            "bytes": size.bytes,
            "revisions": size.revisions,
            "newestValueBytes": size.newest_value_bytes,
        })
    };
    let last_entry = inspected.last_entry.clone().and_then(Result::ok);
    json!({
        "lastLogEntry": last_entry.map(|(term, index)| json!({ "term": term, "index": index })),
        "fileBytes": pages.file_bytes,
        "pageBytes": pages.page_bytes,
        "pages": {
            "all": pages.pages,
            "meta": pages.meta_pages,
            "branch": pages.branch_pages,
            "leaf": pages.leaf_pages,
            "overflow": pages.overflow_pages,
            "freelist": pages.freelist_pages,
            "free": pages.free_pages,
            "freeTail": pages.free_tail_pages,
            "freeRuns": pages.free_runs,
            "longestFreeRun": pages.longest_free_run_pages,
        },
        "inUseBytes": (pages.pages - pages.free_pages) * pages.page_bytes,
        "buckets": pages.buckets.iter().map(bucket).collect::<Vec<_>>(),
        "biggestKeys": inspected.keys.iter().map(key).collect::<Vec<_>>(),
        "biggestNewestValues": inspected.newest.iter().map(key).collect::<Vec<_>>(),
        "biggestPrefixes": inspected
            .prefixes
            .iter()
            .map(|size| json!({ "prefix": name(&size.name), "bytes": size.bytes, "revisions": size.revisions }))
            .collect::<Vec<_>>(),
        "forgottenBytesMax": inspected.dropped_bytes,
    })
}
