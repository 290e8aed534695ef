//! What the integration tests, the benchmarks and the fuzz targets need from inside. It can change in any release.

use std::{error::Error, path::Path, sync::Arc};

pub use crate::base::proto::{etcdserverpb, grpc, mvccpb, v3lockpb};
#[cfg(any(test, fuzzing))]
pub use crate::{api::fuzz, base::kubernetes::fuzz::kubernetes_object as fuzz_kubernetes_object};
use crate::{
    base::{background, metrics::Metrics},
    store::{bolt, disk::RealDisk, members, mvcc::buckets},
};

#[cfg(feature = "instructions")]
#[path = "../benches/instructions/operations/mod.rs"]
pub mod instructions;

/// The highest feature level of this release.
pub const FEATURE_LEVEL: u64 = members::FEATURE_LEVEL;

/// Lowers the priority of the calling thread.
pub fn lower_priority() {
    background::lower_priority();
}

/// Replaces the records of a data file for which `edit` returns new bytes. Leaves the checksums, as etcd's tools would.
pub fn edit_records(path: &Path, edit: &dyn Fn(&[u8]) -> Option<Vec<u8>>) -> Result<(), Box<dyn Error>> {
    let db = bolt::Db::open(Arc::new(RealDisk), path, &bolt::Options { map_bytes_max: 1 << 30 })?;
    let (read, mut write) = (db.read()?, db.write()?);
    let mut cursor = read.bucket(buckets::KEY)?.ok_or("the file has no keys")?.cursor();
    while let Some((name, record)) = cursor.next()? {
        if let Some(edited) = edit(record) {
            write.put(buckets::KEY, name, &edited)?;
        }
    }
    write.commit()?;
    Ok(())
}

/// Renders the metrics of a new member, and those that appear only with a flag, with peers, or after a rare event.
pub fn metrics_after_rare_events() -> Result<Vec<u8>, Box<dyn Error>> {
    let metrics = Metrics::new();
    let Metrics { snapshots_sent, snapshots_failed, peer_received_bytes, peer_sent_bytes, peer_sent_failures, .. } =
        &metrics;
    for counters in [snapshots_sent, snapshots_failed, peer_received_bytes, peer_sent_bytes, peer_sent_failures] {
        counters.with_label_values(&["1"]).inc();
    }
    metrics.active_peers.with_label_values(&["1", "2"]).set(1);
    metrics.peer_round_trip_time.with_label_values(&["1"]).observe(0.001);
    metrics.tls_handshake_failures.with_label_values(&["client", "expired"]).inc();
    metrics.certificate_expiry.with_label_values(&["client"]).set(1);
    metrics.clock_lead.with_label_values(&["bucket"]).set(1.0);
    metrics.limit_refusals.with_label_values(&["/kv/{key}", "streams"]).inc();
    metrics.follower_lag_entries.with_label_values(&["1"]).set(1);
    metrics.expendable_history.with_label_values(&["quota"]).set(1);
    metrics.limit_compactions.with_label_values(&["quota", "old"]).inc();
    Ok(metrics.render()?)
}
