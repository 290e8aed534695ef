//! The new member of a restore: its flags, and the report about it.

use std::path::PathBuf;

use clap::{
    Args,
    builder::{OsStringValueParser, TypedValueParser as _},
};

use crate::{
    base::shell::{option, quote},
    server::{
        flags::{settings, urls},
        offline::{RestoreOptions, RestoreReport},
    },
    store::mvcc::JumpPlan,
};

/// Flags for the new member. Those that etcdutl has too have the same names.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct MemberFlags<const LAZY: bool = true> {
    /// Data dir to create. It must not exist, or be empty except for lost+found.
    #[arg(long, value_name = "DIR", default_value = "./revgate.data")]
    data_dir: PathBuf,

    /// Directory for the log of the new member, which must be empty too. Start the member with the same flag.
    #[arg(long, value_name = "DIR", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    wal_dir: Option<PathBuf>,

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
}

impl MemberFlags {
    /// Returns the options for a restore from `file`, with all checks and without a jump.
    pub(in crate::cli) fn options(&self, file: PathBuf) -> Result<RestoreOptions, String> {
        let invalid = |flag: &'static str| move |problem: String| format!("--{flag}: {problem}");
        settings::check_name(&self.name).map_err(invalid("name"))?;
        let peer_urls =
            urls::url_list(&self.initial_advertise_peer_urls).map_err(invalid("initial-advertise-peer-urls"))?;
        let members = urls::initial_cluster(self.initial_cluster.as_deref(), &self.name, peer_urls)
            .map_err(invalid("initial-cluster"))?;
        // As in etcdutl, an empty value means the default.
        let wal_dir = self.wal_dir.as_ref().filter(|dir| !dir.as_os_str().is_empty());
        Ok(RestoreOptions {
            file,
            // The parent directory must be synced, but a relative path such as `data` does not contain it.
            data_dir: std::path::absolute(&self.data_dir).map_err(|error| format!("--data-dir: {error}"))?,
            wal_dir: wal_dir.map(std::path::absolute).transpose().map_err(|error| format!("--wal-dir: {error}"))?,
            source_wal_dir: None,
            name: self.name.clone(),
            members,
            cluster_token: self.initial_cluster_token.clone(),
            jump: JumpPlan::Keep,
            skip_hash_check: false,
            skip_log_check: false,
        })
    }
}

/// Describes the new member and the next step. `others` says what to restore for a cluster.
pub(in crate::cli) fn to_text(options: &RestoreOptions, report: &RestoreReport, others: &str) -> String {
    let revisions = &report.revisions;
    let mut text = format!("revision: {}", revisions.before);
    match report.jump {
        JumpPlan::Keep => {}
        JumpPlan::AtStart { .. } => text += ", which jumps at the first start; the history stays readable",
        JumpPlan::Bump(_) => {
            text += &format!(", raised to {}; all earlier revisions are marked as compacted", revisions.after);
        }
    }
    text += &format!("\nmember {:x} of cluster {:x}\n", report.member_id, report.cluster_id);
    if report.alarms > 0 {
        text += &format!("alarms that are still raised: {}; see /v3/maintenance/alarm\n", report.alarms);
    }
    if options.members.len() > 1 {
        return text + &format!("next, restore {others}, and start all members as in docs/cluster.md\n");
    }
    let name = if options.name == "default" { String::new() } else { format!(" {}", option("--name", &options.name)) };
    let wal_dir = options.wal_dir.as_ref().map(|dir| format!(" --wal-dir {}", quote(dir))).unwrap_or_default();
    text + &format!("next, run: revgate serve --data-dir {}{wal_dir}{name}\n", quote(&options.data_dir))
}
