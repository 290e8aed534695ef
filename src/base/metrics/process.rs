//! The standard metrics of the process.

use std::sync::Arc;

use prometheus::{
    core::{Collector, Desc},
    process_collector::ProcessCollector,
    proto::{Counter, MetricFamily},
};
use rustix::time::{ClockId, clock_gettime};

const CPU_TIME: &str = "process_cpu_seconds_total";

/// The library's collector, with fractions of a second in the CPU time. The library rounds that time down, so the rate
/// of a quiet member would be zero with spikes.
#[derive(Clone)]
pub(super) struct Process(Arc<ProcessCollector>);

impl Process {
    pub(super) fn new() -> Process {
        Process(Arc::new(ProcessCollector::for_self()))
    }
}

impl Collector for Process {
    fn desc(&self) -> Vec<&Desc> {
        self.0.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let used = clock_gettime(ClockId::ProcessCPUTime);
        let mut seconds = Counter::default();
        seconds.set_value(used.tv_sec as f64 + used.tv_nsec as f64 / 1e9);
        let mut families = self.0.collect();
        for family in families.iter_mut().filter(|family| family.name() == CPU_TIME) {
            family.mut_metric().iter_mut().for_each(|metric| metric.set_counter(seconds.clone()));
        }
        families
    }
}
