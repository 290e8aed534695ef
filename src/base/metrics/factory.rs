//! Creates the metrics of one server and registers them.

use prometheus::{
    DEFAULT_BUCKETS, Gauge, GaugeVec, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge,
    IntGaugeVec, Opts, PullingGauge, Registry, core::Collector, exponential_buckets,
};

use super::{ranges::RangeDurations, stages::WriteStages, time::Time, timed::Timed};

/// Amount of exported metrics, as in etcd's `--metrics`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Detail {
    /// All metrics except those with many series.
    Basic,
    /// All metrics. This adds `grpc_server_handling_seconds`, which has a histogram for each called method.
    #[default]
    Extensive,
}

/// First upper bound of a histogram, and the number of its buckets. Each bound is twice the previous one, as in etcd.
type Buckets = (f64, usize);

/// Creates metrics in a new registry.
pub(super) struct Factory {
    pub(super) registry: Registry,
    pub(super) time: Time,
    detail: Detail,
}

impl Factory {
    /// Creates a registry, and registers the metrics that the server never updates itself.
    pub(super) fn new(time: Time, detail: Detail) -> Factory {
        let factory = Factory { registry: Registry::new(), time, detail };
        #[cfg(target_os = "linux")]
        factory.process_metrics();
        // A single member never receives a snapshot from a leader, so these stay at zero, as in etcd.
        factory.histogram("etcd_snap_db_fsync_duration_seconds", "Time to sync a received snapshot.", (0.001, 14));
        factory.histogram("etcd_snap_db_save_total_duration_seconds", "Time to save a received snapshot.", (0.1, 10));
        factory
    }

    fn register<C: Collector + Clone + 'static>(&self, metric: prometheus::Result<C>) -> C {
        let metric = metric.expect("names and labels are valid constants");
        self.registry.register(Box::new(metric.clone())).expect("each name is registered once, in a new registry");
        metric
    }

    pub(super) fn gauge(&self, name: &str, help: &str) -> IntGauge {
        self.register(IntGauge::new(name, help))
    }

    pub(super) fn gauge_vec(&self, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
        self.register(IntGaugeVec::new(Opts::new(name, help), labels))
    }

    pub(super) fn float_gauge(&self, name: &str, help: &str) -> Gauge {
        self.register(Gauge::new(name, help))
    }

    pub(super) fn float_gauge_vec(&self, name: &str, help: &str, labels: &[&str]) -> GaugeVec {
        self.register(GaugeVec::new(Opts::new(name, help), labels))
    }

    pub(super) fn counter(&self, name: &str, help: &str) -> IntCounter {
        self.register(IntCounter::new(name, help))
    }

    pub(super) fn counter_vec(&self, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
        self.register(IntCounterVec::new(Opts::new(name, help), labels))
    }

    pub(super) fn histogram(&self, name: &str, help: &str, buckets: Buckets) -> Histogram {
        self.register(Histogram::with_opts(histogram_opts(name, help, buckets)))
    }

    pub(super) fn histogram_vec(&self, name: &str, help: &str, labels: &[&str], buckets: Buckets) -> HistogramVec {
        self.register(HistogramVec::new(histogram_opts(name, help, buckets), labels))
    }

    pub(super) fn timed(&self, name: &str, help: &str, buckets: Buckets) -> Timed {
        Timed::new(&self.time, vec![self.histogram(name, help, buckets)])
    }

    pub(super) fn range_durations(&self, name: &str, help: &str) -> RangeDurations {
        RangeDurations::new(&self.histogram_vec(name, help, &["success"], (0.0001, 20)))
    }

    pub(super) fn write_stages(&self, name: &str, help: &str) -> WriteStages {
        let durations = self.histogram_vec(name, help, &["stage"], (0.000_05, 18));
        let write =
            self.histogram("etcd_disk_wal_write_duration_seconds", "Duration of a write to the log.", (0.001, 14));
        let sync =
            self.histogram("etcd_disk_wal_fsync_duration_seconds", "Duration of a sync of the log.", (0.001, 14));
        WriteStages::new(&self.time, &durations, write, sync)
    }

    /// Creates a histogram with many series, which is only exported with [`Detail::Extensive`]. It has the default
    /// buckets of Prometheus' clients, as in etcd's gRPC library.
    pub(super) fn extensive_histogram_vec(&self, name: &str, help: &str, labels: &[&str]) -> Option<HistogramVec> {
        let opts = HistogramOpts::new(name, help).buckets(DEFAULT_BUCKETS.to_vec());
        (self.detail == Detail::Extensive).then(|| self.register(HistogramVec::new(opts, labels)))
    }

    /// Registers `process_*`, and the number and the limit of open file descriptors under etcd's names. All are read at
    /// each scrape.
    #[cfg(target_os = "linux")]
    fn process_metrics(&self) {
        use rustix::process::{Resource, getrlimit};

        self.register(Ok(super::process::Process::new()));
        let used = || std::fs::read_dir("/proc/self/fd").map_or(f64::NAN, |descriptors| descriptors.count() as f64);
        let limit = || getrlimit(Resource::Nofile).current.map_or(f64::INFINITY, |limit| limit as f64);
        self.register(PullingGauge::new("os_fd_used", "Number of open file descriptors.", Box::new(used)));
        self.register(PullingGauge::new("os_fd_limit", "Limit of open file descriptors.", Box::new(limit)));
    }
}

fn histogram_opts(name: &str, help: &str, (start, count): Buckets) -> HistogramOpts {
    let buckets = exponential_buckets(start, 2.0, count).expect("start is positive and count is not zero");
    HistogramOpts::new(name, help).buckets(buckets)
}
