//! Checks log time: it is never ahead of the clocks of a quorum, it never stops, and it never leaps.

use crate::invariants::Broken;
use quorate_raft::{Append, Payload, Raft, RoleKind, quorum};
use quorate_types::{Duration, Instant, LogTime, NodeId, Term};

/// The tolerance for rounding and for a node's longest sleep.
const SLACK: Duration = Duration::from_secs(1);

/// The largest step of the clocks that log time may follow, with a margin for the skew of clocks.
const LEAP_MAX: Duration = Duration::from_secs(420);

/// The observations of clocks and of log time.
#[derive(Debug, Default)]
pub(crate) struct LogTimes {
    /// For each node the latest time that its wall clock may have shown, and when.
    clocks: std::collections::BTreeMap<NodeId, (LogTime, Instant)>,
    /// The latest term, and the time and log time of its first command.
    began: Option<(Term, Instant, LogTime)>,
    /// The latest log time of any entry.
    latest: LogTime,
    /// For each process that knows the cluster's time: the log time when it first did, and when that was.
    known: std::collections::BTreeMap<usize, (LogTime, Instant)>,
}

/// The speed of a simulation's monotonic clocks, in parts per million of real time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Speeds {
    slowest: u128,
    fastest: u128,
}

impl Speeds {
    pub(crate) fn of(drift_ppm: &[i64]) -> Self {
        let speed = |drift: i64| u128::try_from(1_000_000 + drift).unwrap_or(0);
        let speeds = || drift_ppm.iter().copied().chain([0]).map(speed);
        Self { slowest: speeds().min().unwrap_or(0), fastest: speeds().max().unwrap_or(0) }
    }

    fn span(span: Duration, speed: u128) -> Duration {
        let nanos = span.as_nanos() * speed / 1_000_000;
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

impl LogTimes {
    /// Records that a node read its wall clock.
    pub(crate) fn clock_read(&mut self, node: usize, now: Instant, shown: LogTime, speeds: Speeds) {
        let node = NodeId::new(node as u64 + 1);
        // Storing the estimate again would lose a fraction of a millisecond in each turn.
        if shown >= self.latest_clock(node, now, speeds) {
            self.clocks.insert(node, (shown, now));
        }
    }

    /// The latest time that the others may assume for a node's clock. If the clock was set back in
    /// the meantime, they may not know it, because the node can be cut off.
    fn latest_clock(&self, node: NodeId, now: Instant, speeds: Speeds) -> LogTime {
        let Some(&(shown, at)) = self.clocks.get(&node) else { return LogTime::ZERO };
        shown.after(Speeds::span(now.since(at), speeds.fastest))
    }

    /// Checks that log time has not leapt since any running node learned the time. `time` is what this
    /// node knows of it, as a log time.
    pub(crate) fn check_leap(
        &mut self,
        node: usize,
        now: Instant,
        time: Option<LogTime>,
        raft: &Raft,
        speeds: Speeds,
    ) -> Result<(), Broken> {
        self.latest = self.latest.max(raft.last_time());
        let Some(time) = time else {
            self.known.remove(&node);
            return Ok(());
        };
        let start = (time.max(self.latest), now);
        self.known.entry(node).or_insert(start);
        let expected = |&(time, at): &(LogTime, Instant)| {
            time.after(Speeds::span(now.since(at), speeds.fastest))
        };
        match self.known.values().map(expected).min() {
            Some(expected) if self.latest > expected.after(LEAP_MAX) => {
                let message = format!(
                    "log time is {:?}; by the monotonic clocks it is {expected:?}",
                    self.latest
                );
                Err(Broken::new("log-time-does-not-leap", message))
            }
            _ => Ok(()),
        }
    }

    /// Checks a turn of a node; `offset` is how far log time is intentionally ahead.
    pub(crate) fn proposed_at(
        &mut self,
        now: Instant,
        raft: &Raft,
        appends: &[&Append],
        offset: Duration,
        speeds: Speeds,
    ) -> Result<(), Broken> {
        let status = raft.status();
        let own = appends.iter().flat_map(|append| &append.entries).filter(|entry| {
            entry.term == status.term && matches!(entry.payload, Payload::Command(_))
        });
        let Some(time) = own.map(|entry| entry.time).next_back() else { return Ok(()) };
        if status.role != RoleKind::Leader {
            return Ok(());
        }
        let clock = |node| self.latest_clock(node, now, speeds);
        let clocks = quorum::reached(&status.membership, clock).unwrap_or_default();
        if time > clocks.after(offset).after(SLACK) {
            let message = format!(
                "log time is {time:?} in {:?}; the clocks of a quorum have reached {clocks:?}, and \
                 the offset is {offset:?}",
                status.term
            );
            return Err(Broken::new("log-time-of-a-quorum", message));
        }
        match self.began {
            Some((term, began, first)) if term == status.term => {
                let least = Speeds::span(now.since(began), speeds.slowest) / 2;
                if time.after(SLACK) < first.after(least) {
                    let message = format!(
                        "log time went from {first:?} to {time:?} in {:?}",
                        now.since(began)
                    );
                    return Err(Broken::new("log-time-moves", message));
                }
            }
            _ => self.began = Some((status.term, now, time)),
        }
        Ok(())
    }
}
