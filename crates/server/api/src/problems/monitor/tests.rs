//! Tests of the thresholds, with a clock that they move.

use super::*;

const MINUTE: u64 = 60;
const HOUR: u64 = 3_600;
const GIB: u64 = 1 << 30;

/// The first of three nodes, which is observed every 2 s.
struct Node {
    monitor: Monitor,
    second: u64,
    metrics: Reading,
    nodes: [NodeStatus; 3],
}

impl Node {
    fn new() -> Self {
        let options = MonitorOptions {
            scrub_interval: Duration::from_secs(24 * HOUR),
            backup_max_age: Duration::from_secs(26 * HOUR),
        };
        let status = |node_id| NodeStatus { node_id, reachable: true, ..Default::default() };
        let mut node = Self {
            monitor: Monitor::new(options),
            second: 0,
            metrics: Reading::default(),
            nodes: [1, 2, 3].map(status),
        };
        assert_eq!(node.after(0), []);
        node
    }

    fn time_of_day(&self) -> LogTime {
        LogTime::ZERO.after(Duration::from_secs(1_000 * HOUR + self.second))
    }

    /// Observes the node once, after so many seconds.
    fn after(&mut self, seconds: u64) -> Vec<Code> {
        self.second += seconds;
        let seen = Observation {
            now: Instant::ZERO.after(Duration::from_secs(self.second)),
            time_of_day: self.time_of_day(),
            metrics: self.metrics,
            own: &self.nodes[0],
            nodes: &self.nodes,
        };
        self.monitor.check(&seen).problems.iter().map(Problem::code).collect()
    }

    /// Makes a change before each observation, and returns the last result.
    fn during(&mut self, seconds: u64, mut change: impl FnMut(&mut Self)) -> Vec<Code> {
        let mut found = Vec::new();
        for _ in 0..seconds / 2 {
            change(self);
            found = self.after(2);
        }
        found
    }

    fn sync(&mut self, fast: u64, slow: u64) {
        self.metrics.syncs += fast + slow;
        self.metrics.slow_syncs += slow;
    }
}

#[test]
fn a_slow_disk_is_listed_within_half_a_minute_and_gone_within_one() {
    let mut node = Node::new();
    assert_eq!(node.during(MINUTE, |node| node.sync(1_000, 0)), []);
    assert_eq!(node.during(20, |node| node.sync(0, 1)), [Code::SlowDisk]);
    assert_eq!(node.during(40, |_| {}), []);
}

#[test]
fn the_probes_of_an_idle_node_keep_a_slow_disk_listed() {
    let mut node = Node::new();
    let probe = |node: &mut Node| node.sync(0, u64::from(node.second % 10 == 8));
    assert_eq!(node.during(30, probe), [Code::SlowDisk]);
    for _ in 0..60 {
        assert_eq!(node.during(2, probe), [Code::SlowDisk]);
    }
}

#[test]
fn a_few_slow_syncs_among_fast_ones_are_no_problem() {
    let mut node = Node::new();
    for _ in 0..60 {
        assert_eq!(node.during(2, |node| node.sync(5, u64::from(node.second % 6 == 0))), []);
    }
}

#[test]
fn elections_count_across_restarts_once_for_each_term_and_not_for_transfers() {
    let mut node = Node::new();
    assert_eq!(node.during(20, |node| node.nodes[0].term += 1), [], "transfers");
    node.during(16 * MINUTE, |_| {});
    let split_vote = |node: &mut Node| {
        node.nodes[0].term += 1;
        node.nodes[1].unplanned_elections += 1;
        node.nodes[2].unplanned_elections += 1;
    };
    assert_eq!(node.during(10, split_vote), []);
    node.nodes[1].unplanned_elections = 0;
    node.nodes[2].unplanned_elections = 0;
    assert_eq!(node.after(2), []);
    assert_eq!(node.during(2, split_vote), [Code::FrequentElections]);
    assert_eq!(node.during(16 * MINUTE, |_| {}), []);
}

#[test]
fn rejected_and_failed_calls_are_listed_for_a_minute() {
    let mut node = Node::new();
    node.metrics.overload_refusals[Limit::Connections as usize] = 1;
    node.metrics.internal_errors = 1;
    assert_eq!(node.during(58, |_| {}), [Code::Overloaded, Code::InternalErrors]);
    assert_eq!(node.during(4, |_| {}), []);
}

#[test]
fn a_disk_that_fills_within_a_day_is_listed_after_an_hour_unlike_one_that_lasts_a_week() {
    for (loss_per_hour, expected) in [(5 * GIB, vec![Code::DiskFillingUp]), (GIB / 2, vec![])] {
        let mut node = Node::new();
        node.nodes[0].disk_free_bytes = 100 * GIB;
        let fill = |node: &mut Node| node.nodes[0].disk_free_bytes -= loss_per_hour * 2 / HOUR;
        assert_eq!(node.during(59 * MINUTE, fill), []);
        assert_eq!(node.during(2 * MINUTE, fill), expected);
    }
}

#[test]
fn a_backup_of_a_lost_member_counts_and_a_scrub_is_overdue_after_three_intervals() {
    let mut node = Node::new();
    assert_eq!(node.after(26 * HOUR), []);
    assert_eq!(node.after(HOUR), [Code::BackupOverdue]);
    node.nodes[1].backup_time = Some(node.time_of_day().to_timestamp());
    assert_eq!(node.after(0), []);
    node.nodes[1] = NodeStatus::default();
    assert_eq!(node.after(26 * HOUR), []);
    let future = node.time_of_day().after(Duration::from_secs(100 * HOUR));
    node.nodes[2].backup_time = Some(future.to_timestamp());
    assert_eq!(node.after(18 * HOUR), [Code::BackupOverdue]);
    assert_eq!(node.after(HOUR), [Code::ScrubOverdue, Code::BackupOverdue]);
    node.metrics.scrubs += 1;
    node.metrics.backup_seconds = node.time_of_day().as_millis() / 1_000;
    assert_eq!(node.after(2), []);
}

#[test]
fn restarts_repairs_and_the_index_are_problems_only_above_their_limits() {
    let mut node = Node::new();
    node.metrics.recent_restarts = 3;
    node.metrics.recent_repairs = 2;
    node.metrics.index_limit_bytes = 100;
    node.metrics.index_bytes = 80;
    assert_eq!(node.after(2), []);
    node.metrics.recent_restarts += 1;
    node.metrics.recent_repairs += 1;
    node.metrics.index_bytes += 1;
    assert_eq!(node.after(2), [Code::NodeRestarting, Code::RepeatedRepairs, Code::IndexNearlyFull]);
}
