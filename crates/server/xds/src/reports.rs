//! Counts what clients reject and what they do not get, and logs it at a limited rate.

use std::sync::Mutex;

use tokio::time::Instant;

use crate::{pb::Node, resources::Kind};
use quorate_metrics::Metrics;
use quorate_types::{Duration, lock};

/// The most lines of one kind in a period. The metrics count the others too.
const LINES_MAX: u32 = 10;
const PERIOD: Duration = Duration::from_secs(10);
/// The most bytes of a client's text in a line.
const TEXT_BYTES_MAX: usize = 1_000;

#[derive(Debug)]
pub(crate) struct Reports {
    metrics: Metrics,
    rejections: LogRate,
    omissions: LogRate,
}

/// Limits the lines of one kind to [`LINES_MAX`] in each [`PERIOD`].
#[derive(Debug, Default)]
struct LogRate(Mutex<Period>);

#[derive(Debug, Default)]
struct Period {
    /// `None` before the first line.
    end: Option<Instant>,
    lines: u32,
}

impl LogRate {
    fn admits(&self) -> bool {
        let now = Instant::now();
        let mut period = lock(&self.0);
        if period.end.is_none_or(|end| end <= now) {
            *period = Period { end: Some(now + PERIOD), lines: 0 };
        }
        period.lines = period.lines.saturating_add(1);
        period.lines <= LINES_MAX
    }
}

impl Reports {
    pub(crate) fn new(metrics: Metrics) -> Self {
        Self { metrics, rejections: LogRate::default(), omissions: LogRate::default() }
    }

    /// A client has rejected a response.
    pub(crate) fn rejected(&self, node: &Node, kind: Kind, reason: &str) {
        self.metrics.record_xds_rejection();
        if self.rejections.admits() {
            let [client, library, reason] = [node.id.as_str(), &node.user_agent_name, reason]
                .map(|text| &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
            tracing::warn!(client, library, ?kind, reason, "xDS client rejected an update");
        }
    }

    /// The number of a service's omitted instances has changed. `reason` is about one of them.
    pub(crate) fn omitted(&self, service: &str, before: usize, count: usize, reason: &str) {
        self.metrics.add_xds_omitted(count as i64 - before as i64);
        if count > before && self.omissions.admits() {
            tracing::warn!(service, count, reason, "instances omitted from xDS");
        }
    }
}
