//! Counts and samples requests and messages for `ClusterService.Observe`.
//!
//! The node records only for a while after each observation; otherwise a request or a message costs
//! the load of one flag. The size of the counts, and so the cost of an observation, does not depend
//! on the load.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use quorate_proto::{
    cluster::v1::{MessageCount, ObserveResponse, ObservedRequest},
    lab::v1::MessageKind,
};
use quorate_runtime::Clock;
use quorate_types::{Duration, Instant, NodeId, lock};

/// How long the node records after an observation.
const RECORDING_DURATION: Duration = Duration::from_secs(10);

/// The number of sampled requests that are kept.
const SAMPLES_MAX: usize = 16;

/// In each window, this many successful requests are sampled, and as many failed ones.
const SAMPLES_PER_WINDOW: u64 = 2;
const SAMPLE_WINDOW: Duration = Duration::from_millis(200);

/// The recent activity of a node.
#[derive(Debug, Default)]
pub struct Activity {
    clock: Clock,
    is_observed: AtomicBool,
    counts: Mutex<Counts>,
}

/// A number of requests for each outcome.
#[derive(Debug, Default)]
struct ByOutcome {
    answered: u64,
    failed: u64,
}

impl ByOutcome {
    const fn of(&mut self, failed: bool) -> &mut u64 {
        if failed { &mut self.failed } else { &mut self.answered }
    }
}

#[derive(Debug, Default)]
struct Counts {
    until: Instant,
    /// Message counts by sender, receiver, kind, and whether the message was lost.
    messages: BTreeMap<(NodeId, NodeId, MessageKind, bool), u64>,
    /// The numbers of successful and failed requests.
    requests: ByOutcome,
    latencies: BTreeMap<u64, u64>,
    samples: VecDeque<ObservedRequest>,
    window_end: Instant,
    /// Successful and failed requests that were sampled in this window.
    sampled: ByOutcome,
}

impl Activity {
    /// Whether anything is recorded.
    pub fn is_observed(&self) -> bool {
        self.is_observed.load(Relaxed)
    }

    /// Counts a message that has arrived or is lost.
    pub fn message(&self, from: NodeId, to: NodeId, kind: MessageKind, lost: bool) {
        if let Some((mut counts, _)) = self.recording() {
            *counts.messages.entry((from, to, kind, lost)).or_default() += 1;
        }
    }

    /// Counts a completed request. `sample` is called for a few of them.
    pub fn request(
        &self,
        failed: bool,
        latency: Option<Duration>,
        sample: impl FnOnce() -> Option<ObservedRequest>,
    ) {
        let Some((mut counts, now)) = self.recording() else { return };
        *counts.requests.of(failed) += 1;
        if let Some(latency) = latency {
            *counts.latencies.entry(bucket(latency)).or_default() += 1;
        }
        if now >= counts.window_end {
            counts.window_end = now.after(SAMPLE_WINDOW);
            counts.sampled = ByOutcome::default();
        }
        if *counts.sampled.of(failed) < SAMPLES_PER_WINDOW
            && let Some(sample) = sample()
        {
            *counts.sampled.of(failed) += 1;
            if counts.samples.len() == SAMPLES_MAX {
                counts.samples.pop_front();
            }
            let ended_us = now.as_nanos().div_ceil(1_000);
            counts.samples.push_back(ObservedRequest { ended_us, ..sample });
        }
    }

    /// Adds the counts and samples to an observation, and continues to record.
    pub(crate) fn report(&self, into: &mut ObserveResponse) {
        let mut counts = lock(&self.counts);
        let now = self.clock.now();
        counts.until = now.after(RECORDING_DURATION);
        self.is_observed.store(true, Relaxed);
        into.uptime_us = now.as_nanos().div_ceil(1_000);
        into.answered = counts.requests.answered;
        into.failed = counts.requests.failed;
        into.latencies.extend(&counts.latencies);
        into.requests.extend(counts.samples.iter().cloned());
        into.messages.extend(counts.messages.iter().map(|(&(from, to, kind, lost), &count)| {
            MessageCount {
                from_id: from.value(),
                to_id: to.value(),
                kind: kind.into(),
                lost,
                count,
            }
        }));
    }

    fn recording(&self) -> Option<(MutexGuard<'_, Counts>, Instant)> {
        if !self.is_observed() {
            return None;
        }
        let counts = lock(&self.counts);
        let now = self.clock.now();
        if now > counts.until {
            self.is_observed.store(false, Relaxed);
            return None;
        }
        Some((counts, now))
    }
}

/// Microseconds, rounded up to four significant bits: there are fewer than 256 buckets.
fn bucket(latency: Duration) -> u64 {
    let micros = u64::from(u32::try_from(latency.as_micros()).unwrap_or(u32::MAX)).max(1);
    micros.next_multiple_of(1 << micros.ilog2().saturating_sub(3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_are_counted_only_while_observed_and_few_are_sampled() {
        let activity = Activity::default();
        let load = || {
            for micros in 0..10_000 {
                let latency = Some(Duration::from_micros(micros));
                activity.request(micros == 9_000, latency, || Some(ObservedRequest::default()));
            }
            let mut seen = ObserveResponse::default();
            activity.report(&mut seen);
            assert!(seen.latencies.len() < 100);
            (seen.answered, seen.failed, seen.requests.len())
        };
        assert_eq!(load(), (0, 0, 0));
        assert_eq!(load(), (9_999, 1, 3), "the rare failure is sampled too");
        tokio::time::advance(2 * RECORDING_DURATION).await;
        assert_eq!(load(), (9_999, 1, 3));
        assert_eq!(bucket(Duration::from_micros(1_025)), 1_152);
    }
}
