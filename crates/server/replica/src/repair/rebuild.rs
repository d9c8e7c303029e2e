//! Fetches rows from which the store may rebuild its blocks, if no member serves the applied index.
//!
//! It asks each member that is damaged or behind for its current rows; any other can send a snapshot. The
//! store takes only blocks with the right checksum. So the rows' index does not matter, and no applier is held.

use bytes::Bytes;

use super::{
    fetch::Fetch,
    interface::{RepairJobs, WorkerJob},
    ranges,
    reports::Inputs,
};
use quorate_proto::raft::v1::repair_request::Page;
use quorate_types::{Duration, Instant, KeyRange, LogIndex, NodeId, plant};

/// The index that asks a member for its current rows.
pub(super) const CURRENT: LogIndex = LogIndex::new(u64::MAX);
/// The pause after all members were asked.
const PAUSE: Duration = Duration::from_secs(10);

/// The passes over the damaged ranges, one for each member.
#[derive(Debug, Default)]
pub(super) struct Rebuild {
    /// The member that is being asked, or was asked last.
    pub(super) source: Option<NodeId>,
    /// The key at which its pass continues; `None` once that has ended.
    from: Option<Bytes>,
    fetch: Option<Fetch>,
    /// The next fetch may begin at this time. It waits for the store, so one fetch is in memory at most.
    due: Instant,
}

impl Rebuild {
    pub(super) fn on_page(&mut self, now: Instant, from: NodeId, page: &Page) {
        if let Some(fetch) = &mut self.fetch {
            fetch.on_page(now, from, page);
        }
    }

    pub(super) const fn on_rebuilt(&mut self, now: Instant) {
        self.due = now;
    }

    /// Does what is due.
    pub(super) fn step(&mut self, inputs: &Inputs<'_>, jobs: &mut RepairJobs) {
        plant!(BaseNotPatched => return);
        let now = inputs.context.now;
        if self.fetch.is_none() && self.due <= now {
            self.begin(inputs);
        }
        let has_ended = |fetch: &mut Fetch| {
            fetch.bytes >= inputs.limits.round_bytes
                || fetch.step(now, self.source.as_slice(), jobs)
        };
        let Some(fetch) = self.fetch.take_if(has_ended) else { return };
        let Some(source) = self.source else { return };
        let cut = fetch.parts.last().and_then(|part| part.range.end.clone());
        let from = self.from.take();
        if let Some(cut) = cut
            && !fetch.is_exhausted(source)
        {
            // A block needs all its rows at once, so a range that was cut gets a fetch of its own.
            let range = inputs.damage.iter().find(|range| range.contains(&cut));
            let start = range.map(|range| range.start.clone());
            // If the last fetch began in that range already, repeating it would make no progress.
            self.from = Some(start.filter(|start| Some(start) > from.as_ref()).unwrap_or(cut));
        }
        let rows = Vec::from_iter(fetch.parts.into_iter().flat_map(|part| part.rows));
        if !rows.is_empty() {
            self.due = Instant::FAR;
            jobs.work.push(WorkerJob::Rebuild(rows));
        }
    }

    /// Starts the next fetch of the current pass, or a pass at the member with the next
    /// higher id. After the last member, it pauses and then starts again with the first.
    fn begin(&mut self, inputs: &Inputs<'_>) {
        let Inputs { context, reports, damage, .. } = *inputs;
        if self.from.is_none() {
            let sources = reports
                .recent(context.now)
                .filter(|(_, peer)| peer.damaged || peer.applied_index < context.applied.value());
            self.source = sources.map(|(id, _)| id).find(|id| Some(*id) > self.source);
            self.from = self.source.map(|_| Bytes::new());
        }
        let Some(start) = self.from.clone() else {
            self.due = context.now.after(PAUSE);
            return;
        };
        let missing = ranges::intersect(damage, &[KeyRange { start, end: None }]);
        self.fetch = Some(Fetch::new(context.now, CURRENT, missing));
    }
}
