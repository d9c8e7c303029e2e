//! Metrics of this process, with the names that all Prometheus exporters use.
//!
//! Read from `/proc` at each scrape; absent on systems without it.

use std::fs;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, gauge::ConstGauge},
};

/// Reads the values at each scrape.
#[derive(Debug)]
pub(crate) struct Process;

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), core::fmt::Error> {
        let Ok(status) = fs::read_to_string("/proc/self/status") else { return Ok(()) };
        let files = fs::read_dir("/proc/self/fd").map(Iterator::count).ok();
        let reported = [
            (
                "process_resident_memory_bytes",
                "Resident memory of this process",
                line(&status, "VmRSS:").map(|kib| kib * 1_024),
            ),
            (
                "process_resident_memory_max_bytes",
                "Peak resident memory of this process",
                line(&status, "VmHWM:").map(|kib| kib * 1_024),
            ),
            ("process_threads", "Number of threads of this process", line(&status, "Threads:")),
            (
                "process_open_fds",
                "Open file descriptors of this process",
                files.and_then(|files| i64::try_from(files).ok()),
            ),
        ];
        for (name, help, value) in reported {
            if let Some(value) = value {
                let row = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
                ConstGauge::new(value).encode(row)?;
            }
        }
        Ok(())
    }
}

/// The number after a name.
fn line(status: &str, name: &str) -> Option<i64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_ascii_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_where_they_stand() {
        let status = "Name:\tquorate\nVmHWM:\t   30000 kB\nVmRSS:\t   20480 kB\nThreads:\t9\n";
        assert_eq!(line(status, "VmRSS:"), Some(20_480));
        assert_eq!(line(status, "Threads:"), Some(9));
        assert_eq!(line(status, "VmSwap:"), None);
    }
}
