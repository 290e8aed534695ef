//! `revgate snapshot restore`: creates a data dir from a snapshot or data file.

use std::{path::PathBuf, process::ExitCode, sync::Arc};

use clap::{
    Args,
    builder::{OsStringValueParser, TypedValueParser as _},
};

use crate::{
    cli::{
        output::{self, EXIT_FAILED, EXIT_USAGE},
        settings, urls,
    },
    disk::{Disk, RealDisk},
    server::offline::{RestoreOptions, RestoreReport, input_name, restore_file},
};

/// Flags of `revgate snapshot restore`. Those that etcdutl has too have the same names.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct RestoreFlags {
    /// Snapshot or data file to restore, also compressed with gzip or zstd; - means standard input.
    file: PathBuf,

    /// Data dir to create. It must not exist, or be empty except for lost+found.
    #[arg(long, value_name = "DIR", default_value = "./revgate.data")]
    data_dir: PathBuf,

    /// Directory for the log of the new member, which must be empty too. Start the member with the same flag.
    #[arg(long, value_name = "DIR", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    wal_dir: Option<PathBuf>,

    /// Directory of etcd's log, if the file is a data file of etcd that ran with --wal-dir.
    #[arg(long, value_name = "DIR", conflicts_with = "skip_log_check")]
    source_wal_dir: Option<PathBuf>,

    /// Name of the member.
    #[arg(long, default_value = "default")]
    name: String,

    /// Peer URLs of the member, separated by commas.
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,

    /// Members of the cluster as NAME=URL, separated by commas. Default: only this member.
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<String>,

    /// Token of the cluster. The ids of member and cluster depend on it and on the peer URLs.
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,

    /// Number of revisions to skip, so that clients that saw newer revisions than the file contains never see a
    /// revision twice.
    #[arg(long, value_name = "REVISIONS", requires = "mark_compacted", value_parser = clap::value_parser!(i64).range(1..))]
    bump_revision: Option<i64>,

    /// Mark all revisions up to the new one as compacted, so that watches learn that they missed some.
    #[arg(long, requires = "bump_revision")]
    mark_compacted: bool,

    /// Do not check the SHA-256 of the file or, if it has none, its integrity.
    #[arg(long)]
    skip_hash_check: bool,

    /// Restore a data file of etcd even if its log is missing or has later writes. These writes are lost.
    #[arg(long)]
    skip_log_check: bool,
}

pub(super) fn run(flags: &RestoreFlags) -> ExitCode {
    let options = match options(flags) {
        Ok(options) => options,
        Err(error) => return output::failed(error, EXIT_USAGE),
    };
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    match restore_file(&disk, &options) {
        Ok(report) => {
            output::print(&to_text(&options, &report));
            ExitCode::SUCCESS
        }
        Err(error) => output::failed(error, EXIT_FAILED),
    }
}

fn options(flags: &RestoreFlags) -> Result<RestoreOptions, String> {
    let invalid = |flag: &'static str| move |problem: String| format!("--{flag}: {problem}");
    settings::check_name(&flags.name).map_err(invalid("name"))?;
    let peer_urls =
        urls::url_list(&flags.initial_advertise_peer_urls).map_err(invalid("initial-advertise-peer-urls"))?;
    let members = urls::initial_cluster(flags.initial_cluster.as_deref(), &flags.name, peer_urls)
        .map_err(invalid("initial-cluster"))?;
    // As in etcdutl, an empty value means the default.
    let wal_dir = flags.wal_dir.as_ref().filter(|dir| !dir.as_os_str().is_empty());
    Ok(RestoreOptions {
        file: flags.file.clone(),
        // The parent directory must be synced, but a relative path such as `data` does not contain it.
        data_dir: std::path::absolute(&flags.data_dir).map_err(|error| format!("--data-dir: {error}"))?,
        wal_dir: wal_dir.map(std::path::absolute).transpose().map_err(|error| format!("--wal-dir: {error}"))?,
        source_wal_dir: flags.source_wal_dir.clone(),
        name: flags.name.clone(),
        members,
        cluster_token: flags.initial_cluster_token.clone(),
        bump: flags.bump_revision,
        skip_hash_check: flags.skip_hash_check,
        skip_log_check: flags.skip_log_check,
    })
}

fn to_text(options: &RestoreOptions, report: &RestoreReport) -> String {
    let checked = match (report.has_hash, options.skip_hash_check) {
        (_, true) => "It was not checked.",
        (true, false) => "Its SHA-256 is correct.",
        (false, false) => "It is a data file without a hash, so its pages and records were checked.",
    };
    let log = match (report.matches_log, report.has_hash) {
        (true, _) => " It contains all writes of the log of etcd.",
        (false, true) => "",
        (false, false) => " Writes that its member had only in its log are missing.",
    };
    let data_dir = options.data_dir.display();
    let mut text = format!("restored {} into {data_dir}. {checked}{log}\n", input_name(&options.file).display());
    let revisions = &report.revisions;
    text += &format!("revision: {}", revisions.before);
    if revisions.before != revisions.after {
        text += &format!(", raised to {}; all earlier revisions are marked as compacted", revisions.after);
    }
    text += &format!("\nmember {:x} of cluster {:x}\n", report.member_id, report.cluster_id);
    if report.alarms > 0 {
        text += &format!("alarms that are still raised: {}; see /v3/maintenance/alarm\n", report.alarms);
    }
    if options.members.len() > 1 {
        return text
            + "next, restore the same file for the other members, and start all members as in docs/cluster.md\n";
    }
    let name = if options.name == "default" { String::new() } else { format!(" --name {}", options.name) };
    let wal_dir = options.wal_dir.as_ref().map(|dir| format!(" --wal-dir {}", dir.display())).unwrap_or_default();
    text + &format!("next, run: revgate serve --data-dir {data_dir}{wal_dir}{name}\n")
}
