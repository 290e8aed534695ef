//! Selection of the figures that the page shows. The terminal gets all of them.

use crate::{
    cluster::{CATCH_UP_SECONDS, FAILOVER_MILLIS, HANDOVER_MILLIS, P99_AFTERWARDS, P99_CATCHING_UP, PUTS},
    options::Row,
    rows::{
        CPU_MICROS, P99_MILLIS, PER_SECOND,
        compaction::{COMPACTION_SECONDS, P99_COMPACTING},
        defragment::MAX_MILLIS,
        large_store::{RESIDENT_MIB, START_SECONDS},
        single_requests::SYNCS_PREALLOCATED,
    },
};

/// A table of the page.
pub(super) struct Section {
    pub(super) title: &'static str,
    rows: &'static [(Row, &'static [&'static str])],
}

impl Section {
    /// Returns the row and the name of each figure.
    pub(super) fn lines(&self) -> impl Iterator<Item = (Row, &'static str)> {
        self.rows.iter().flat_map(|(row, names)| names.iter().map(|name| (*row, *name)))
    }
}

/// Figures of the rows in `benches/grpc/rows.py`.
const KUBERNETES: &[&str] = &[
    "cluster-get-1 requests/s",
    "cluster-get-1 CPU µs/request",
    "cluster-get-64 requests/s",
    "cluster-get-64 CPU µs/request",
    "cluster-put-1 requests/s",
    "cluster-put-1 CPU µs/request",
    "cluster-put-4k requests/s",
    "cluster-put-4k CPU µs/request",
    "follower-get-1 TCP segments/request",
    "follower-put-1 TCP segments/request",
    "put-4k requests/s",
    "put-4k CPU µs/request",
    "list-4k requests/s",
    "list-4k CPU µs/request",
    "watch requests/s",
    "watch CPU µs/request",
];

pub(super) const SECTIONS: [Section; 6] = [
    Section {
        title: "One member over HTTP",
        rows: &[
            (Row::Put1, &[PER_SECOND, P99_MILLIS]),
            (Row::Put64, &[PER_SECOND, P99_MILLIS, CPU_MICROS]),
            (Row::Put512, &[PER_SECOND, P99_MILLIS]),
            (Row::ComparePut, &[PER_SECOND]),
            (Row::Get, &[PER_SECOND, P99_MILLIS, CPU_MICROS]),
            (Row::GetSerializable, &[PER_SECOND]),
            (Row::Mixed, &[PER_SECOND, "get p99 ms"]),
            (Row::FanOut, &["deliveries/s", "same rate: p99 ms"]),
        ],
    },
    Section {
        title: "One member over gRPC",
        rows: &[
            (Row::Grpc, &["put requests/s", "put p99 ms", "put CPU µs/request"]),
            (Row::Grpc, &["txn-put requests/s"]),
            (Row::Grpc, &["range requests/s", "range p99 ms", "range CPU µs/request"]),
        ],
    },
    Section { title: "Kubernetes loads over gRPC", rows: &[(Row::Kubernetes, KUBERNETES)] },
    Section { title: "Kubernetes loads over gRPC with TLS", rows: &[(Row::KubernetesTls, KUBERNETES)] },
    Section {
        title: "Large stores",
        rows: &[
            (Row::Memory, &[RESIDENT_MIB]),
            (Row::Restart, &[START_SECONDS, "resident MiB after start"]),
            (Row::List, &["list s", "anonymous MiB growth"]),
            (Row::Page, &[PER_SECOND]),
            (Row::Compaction, &[COMPACTION_SECONDS, P99_COMPACTING]),
            (Row::Defragment, &["file before MB", "duration s", MAX_MILLIS]),
        ],
    },
    Section {
        title: "Three members",
        rows: &[
            (Row::Cluster, &[PUTS[0].0, PUTS[1].0, PUTS[2].0, PUTS[3].0, HANDOVER_MILLIS, FAILOVER_MILLIS]),
            (Row::ClusterSnapshot, &[CATCH_UP_SECONDS, P99_CATCHING_UP, P99_AFTERWARDS]),
        ],
    },
];

/// Title, row and figure of each baseline.
pub(super) const BASELINES: [(&str, Row, &str); 6] = [
    ("axum route, put-64 requests/s", Row::Put64, PER_SECOND),
    ("axum route, get requests/s", Row::Get, PER_SECOND),
    ("sync loop, syncs/s", Row::Put1, SYNCS_PREALLOCATED),
    ("round trip between two processes, µs", Row::Kubernetes, "cluster-get-1 round trip µs"),
    ("fdatasync of 256 bytes, µs", Row::Kubernetes, "cluster-put-1 fdatasync µs"),
    ("fdatasync of 256 KiB, µs", Row::Kubernetes, "put-4k fdatasync µs"),
];
