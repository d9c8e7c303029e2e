//! Collects the rows of some ranges at one log index, in pages, from as many members as it takes.
//!
//! Rows at an index are the same on every member, so a page may come late or twice. A page of another
//! index is never taken.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{interface::RepairJobs, ranges};
use quorate_proto::raft::v1::repair_request::{self as wire, Content, Page, page::Outcome};
use quorate_store::Replacement;
use quorate_types::{Duration, Instant, KeyRange, LogIndex, NodeId};

/// The time limit of a fetch. It bounds how long clients wait for a held applier.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time without a page, the next member is asked.
const PAGE_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay before a member that is behind or busy is asked again.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The most ranges in a request.
const RANGES_MAX: usize = 256;

/// A fetch in progress.
#[derive(Debug)]
pub(super) struct Fetch {
    pub(super) index: LogIndex,
    /// The ranges that no page has had yet.
    pub(super) missing: Vec<KeyRange>,
    /// The ranges of the pages, ascending.
    pub(super) parts: Vec<Replacement>,
    /// The size of their rows.
    pub(super) bytes: u64,
    sources: BTreeMap<NodeId, Source>,
    /// The member whose page is awaited, and until when.
    awaited: Option<(NodeId, Instant)>,
    until: Instant,
}

/// A member that was asked.
#[derive(Debug, Default)]
struct Source {
    /// The member has sent all that it can read below this key.
    next: Bytes,
    /// The outcome of the member's last page; `None` while it may send more.
    end: Option<Outcome>,
    ask_at: Instant,
}

impl Source {
    /// The missing ranges that this member may still send.
    fn unread(&self, missing: &[KeyRange]) -> Vec<KeyRange> {
        let rest = self.end.is_none().then(|| KeyRange { start: self.next.clone(), end: None });
        ranges::intersect(missing, rest.as_slice())
    }
}

impl Fetch {
    pub(super) fn new(now: Instant, index: LogIndex, missing: Vec<KeyRange>) -> Self {
        let parts = Vec::new();
        let sources = BTreeMap::new();
        let until = now.after(FETCH_TIMEOUT);
        Self { index, missing, parts, bytes: 0, sources, awaited: None, until }
    }

    /// Asks for the next page if that is due. Returns whether the fetch has ended.
    pub(super) fn step(&mut self, now: Instant, servers: &[NodeId], jobs: &mut RepairJobs) -> bool {
        if self.missing.is_empty() || now >= self.until {
            return true;
        }
        if self.awaited.is_some_and(|(_, until)| now < until) {
            return false;
        }
        let mut has_ended = true;
        for &server in servers {
            let source = self.sources.entry(server).or_default();
            let unread = source.unread(&self.missing);
            has_ended &= unread.is_empty();
            if !unread.is_empty() && source.ask_at <= now {
                // Longer than the timeout, so that another member is asked first if this one is
                // silent.
                source.ask_at = now.after(2 * PAGE_TIMEOUT);
                self.awaited = Some((server, now.after(PAGE_TIMEOUT)));
                let ranges = ranges::first_to_wire(&unread, RANGES_MAX);
                jobs.send(
                    server,
                    Content::Fetch(wire::Fetch { index: self.index.value(), ranges }),
                );
                break;
            }
        }
        has_ended
    }

    pub(super) fn on_page(&mut self, now: Instant, from: NodeId, page: &Page) {
        if page.index != self.index.value() {
            return;
        }
        let Some(source) = self.sources.get_mut(&from) else { return };
        self.awaited.take_if(|(awaited, _)| *awaited == from);
        match page.outcome() {
            Outcome::Later => source.ask_at = now.after(RETRY_DELAY),
            Outcome::Read if !page.next.is_empty() => {
                source.next = page.next.clone().max(source.next.clone());
                source.ask_at = now;
            }
            outcome => source.end = Some(outcome),
        }
        for part in &page.parts {
            let Some(range) = part.range.as_ref().map(ranges::from_wire) else { continue };
            let is_valid = !range.is_empty()
                && ranges::covers(&self.missing, &range)
                && part.rows.is_sorted_by(|one, next| one.key < next.key)
                && part.rows.iter().all(|row| range.contains(&row.key));
            if is_valid {
                let rows = part.rows.iter().map(|row| (row.key.clone(), row.value.clone()));
                self.bytes += prost::Message::encoded_len(part) as u64;
                self.missing = ranges::subtract(&self.missing, &range);
                let at = self.parts.partition_point(|before| before.range.start < range.start);
                self.parts.insert(at, Replacement { range, rows: rows.collect() });
            }
        }
    }

    /// Whether a member has sent all that it will.
    pub(super) fn is_exhausted(&self, member: NodeId) -> bool {
        self.sources.get(&member).is_some_and(|source| source.unread(&self.missing).is_empty())
    }

    /// Whether a member has read the missing ranges, and found them damaged too.
    pub(super) fn is_damaged_at(&self, member: NodeId) -> bool {
        self.is_exhausted(member) && self.sources[&member].end != Some(Outcome::Unable)
    }
}
