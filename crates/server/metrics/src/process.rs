//! Metrics of this process, with the names that all Prometheus exporters use.
//!
//! Read from `/proc` at each scrape; absent on systems without it.

use std::{fs, sync::OnceLock};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

/// The unit of times in `/proc`: `USER_HZ` is 100 on all architectures that Rust supports.
const TICKS_PER_SECOND: i64 = 100;

/// Reads the values at each scrape.
#[derive(Debug)]
pub(crate) struct Process;

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), core::fmt::Error> {
        let Ok(status) = fs::read_to_string("/proc/self/status") else { return Ok(()) };
        let files = fs::read_dir("/proc/self/fd").map(Iterator::count).ok();
        let times = fs::read_to_string("/proc/self/stat").ok().and_then(|stat| Times::of(&stat));
        if let Some(Times { cpu, .. }) = times {
            let help = "User and system CPU time of this process";
            let row = encoder.encode_descriptor(
                "process_cpu_seconds",
                help,
                None,
                MetricType::Counter,
            )?;
            ConstCounter::new(cpu as f64 / TICKS_PER_SECOND as f64).encode(row)?;
        }
        let reported = [
            (
                "process_start_time_seconds",
                "When this process started, in seconds since 1970",
                times.zip(boot_time()).map(|(times, boot)| boot + times.start / TICKS_PER_SECOND),
            ),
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

/// The times in `/proc/self/stat`, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Times {
    cpu: i64,
    /// Since the boot.
    start: i64,
}

impl Times {
    fn of(stat: &str) -> Option<Self> {
        // Field 2, the program's name, may contain spaces and parentheses; see proc(5).
        let (_, from_third) = stat.rsplit_once(')')?;
        let field = |number: usize| {
            from_third.split_ascii_whitespace().nth(number - 3)?.parse::<i64>().ok()
        };
        Some(Self { cpu: field(14)? + field(15)?, start: field(22)? })
    }
}

/// In seconds since 1970. Read once, so that a step of the clock does not look like a restart.
fn boot_time() -> Option<i64> {
    static BOOT: OnceLock<Option<i64>> = OnceLock::new();
    *BOOT.get_or_init(|| line(&fs::read_to_string("/proc/stat").ok()?, "btime"))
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

    #[test]
    fn times_are_read_whatever_the_name_of_the_program() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 90 0 0 0 250 31 5 6 20 0 9 0 8800 5 4\n";
        assert_eq!(Times::of(stat), Some(Times { cpu: 281, start: 8_800 }));
        assert_eq!(Times::of("7 (a) S 1"), None);
    }
}
