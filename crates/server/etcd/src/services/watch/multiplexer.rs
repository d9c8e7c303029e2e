//! Decides what a stream with many watches sends, and in which order. It does no I/O and has no clock.
//!
//! A client resumes after the last event or progress notice that it received. So a notice at revision
//! R follows all events up to R of its watches, precedes all later ones, and never lies before the
//! start of a watch. The fragments of a revision are never mixed with other responses: clientv3 would
//! drop those.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
};

use prost::{Message as _, encoding::message};

use quorate_etcd_proto::{
    etcdserverpb::{
        ResponseHeader, WatchCreateRequest, WatchResponse, watch_create_request::FilterType,
    },
    mvccpb::{Event, event::EventType},
};

/// The id in a notice for all watches, and in the response to a refused creation.
const NO_WATCH: i64 = -1;

/// The most bytes of responses that wait for a progress notice.
const HELD_BYTES_MAX: usize = 4 << 20;

/// The most bytes of a revision that are joined in memory. A larger one is only measured.
const JOINED_BYTES_MAX: usize = 4 << 20;

/// The number of the field `events` of a response.
pub(super) const EVENTS_TAG: u32 = 11;

/// What the stream must send.
#[derive(Debug)]
pub(super) enum Output {
    /// A response. Its header has only a revision.
    Response(WatchResponse),
    /// A response whose events must be read again.
    Large(LargeRevision),
}

/// The response for a revision that was measured, but not kept.
#[derive(Clone, Copy, Debug)]
pub(super) struct LargeRevision {
    pub(super) id: i64,
    pub(super) revision: i64,
    pub(super) filters: Filters,
    /// The size of the events in the encoded response.
    pub(super) encoded_bytes: usize,
}

/// The types of events that a watch omits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Filters {
    omits_puts: bool,
    omits_deletions: bool,
}

impl Filters {
    pub(super) fn keeps(self, event: &Event) -> bool {
        match event.r#type() {
            EventType::Put => !self.omits_puts,
            EventType::Delete => !self.omits_deletions,
        }
    }
}

/// The watches of one stream. Each keeps an `S` until it ends.
///
/// While a revision is [split](Multiplexer::split_watch), the only inputs are the updates and the end
/// of that watch.
#[derive(Debug)]
pub(super) struct Multiplexer<S> {
    watches: BTreeMap<i64, Watch<S>>,
    next_id: i64,
    outputs: VecDeque<Output>,
    split: Option<SplitRevision>,
    joined_bytes_max: usize,
    /// Whether a request for progress waits for its round.
    is_progress_requested: bool,
    round: Option<ProgressRound>,
    /// The highest revision of the events and notices that were sent.
    sent: i64,
    demand: i64,
}

#[derive(Debug)]
struct Watch<S> {
    source: S,
    /// The revision before the watch's first one.
    after: i64,
    /// All changes of the watch up to this revision have arrived.
    passed: i64,
    filters: Filters,
    takes_fragments: bool,
    notices: NoticeState,
}

/// The state of a watch's periodic progress notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NoticeState {
    Off,
    /// The watch had events in this interval, and needs no notice.
    Busy,
    Idle,
    /// The watch gets a notice when it has passed this revision.
    Due(i64),
}

/// A revision of which only a part has arrived.
#[derive(Debug, Default)]
struct SplitRevision {
    id: i64,
    revision: i64,
    /// Empty if the parts are sent as fragments, or are too large.
    joined: Vec<Event>,
    /// The memory of `joined`.
    bytes: usize,
    /// The encoded size of all parts, unless they are sent as fragments.
    encoded_bytes: usize,
    /// Whether the parts are only measured.
    is_large: bool,
}

/// An attempt to send a notice for all watches. It has failed once a later revision was sent.
#[derive(Debug, Default)]
struct ProgressRound {
    revision: i64,
    /// How many watches have not passed the revision.
    behind: usize,
    /// Responses with later revisions.
    held: Vec<WatchResponse>,
    held_bytes: usize,
}

impl<S> Multiplexer<S> {
    pub(super) const fn new() -> Self {
        Self {
            watches: BTreeMap::new(),
            next_id: 0,
            outputs: VecDeque::new(),
            split: None,
            joined_bytes_max: JOINED_BYTES_MAX,
            is_progress_requested: false,
            round: None,
            sent: 0,
            demand: 0,
        }
    }

    /// Takes the next output. Take all of them before the next input.
    pub(super) fn next_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Whether the stream has no watch.
    pub(super) fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    /// The source of the watch with this id.
    pub(super) fn source(&self, id: i64) -> Option<&S> {
        self.watches.get(&id).map(|watch| &watch.source)
    }

    /// The revision that each watch must report when it has passed it.
    pub(super) const fn demand(&self) -> i64 {
        self.demand
    }

    /// The watch that is in the middle of a revision.
    pub(super) fn split_watch(&self) -> Option<i64> {
        self.split.as_ref().map(|split| split.id)
    }

    /// Whether responses wait for a progress notice.
    pub(super) fn is_holding(&self) -> bool {
        self.round.as_ref().is_some_and(|round| !round.held.is_empty())
    }

    /// The memory of the events that cannot be sent yet, in bytes.
    pub(super) fn gathered_bytes(&self) -> usize {
        self.split.as_ref().map_or(0, |split| split.bytes)
            + self.round.as_ref().map_or(0, |round| round.held_bytes)
    }

    /// etcd's reason for refusing this watch, if it has one.
    pub(super) fn rejection_reason(&self, request: &WatchCreateRequest) -> Option<&'static str> {
        let has_end = !matches!(&request.range_end[..], [] | [0]);
        if request.start_revision < 0 {
            Some("etcdserver: mvcc: required revision has been compacted")
        } else if has_end && request.key >= request.range_end {
            Some("mvcc: watcher range is empty")
        } else if request.watch_id != 0 && self.watches.contains_key(&request.watch_id) {
            Some("mvcc: duplicate watch ID provided on the WatchStream")
        } else {
            None
        }
    }

    /// Answers a creation that has failed.
    pub(super) fn refuse(&mut self, cancel_reason: String, revision: i64) {
        let refused = WatchResponse { created: true, canceled: true, ..empty(NO_WATCH, revision) };
        self.outputs.push_back(Output::Response(WatchResponse { cancel_reason, ..refused }));
    }

    /// Adds a watch that has no reason for rejection, while the node is at `revision`, and returns
    /// its id.
    pub(super) fn create(&mut self, request: &WatchCreateRequest, revision: i64, source: S) -> i64 {
        let mut id = request.watch_id;
        if id == 0 {
            while self.watches.contains_key(&self.next_id) {
                self.next_id += 1;
            }
            id = self.next_id;
            self.next_id += 1;
        }
        let after = start_after(request, revision);
        if let Some(round) = self.round.as_mut().filter(|round| after < round.revision) {
            round.behind += 1;
        }
        let omits = |filter: FilterType| request.filters.contains(&(filter as i32));
        let watch = Watch {
            source,
            after,
            passed: after,
            filters: Filters {
                omits_puts: omits(FilterType::Noput),
                omits_deletions: omits(FilterType::Nodelete),
            },
            takes_fragments: request.fragment,
            notices: if request.progress_notify { NoticeState::Idle } else { NoticeState::Off },
        };
        self.watches.insert(id, watch);
        self.outputs
            .push_back(Output::Response(WatchResponse { created: true, ..empty(id, revision) }));
        id
    }

    /// Ends a watch; the reason is empty if the client has asked for it. Ignores an unknown id.
    pub(super) fn cancel(&mut self, id: i64, cancel_reason: String, revision: i64) {
        self.end(WatchResponse { cancel_reason, ..empty(id, revision) });
    }

    /// Ends a watch whose next revision is compacted. As in etcd, the header has no revision: a client
    /// must not resume after it.
    pub(super) fn compacted(&mut self, id: i64, compact_revision: i64) {
        self.end(WatchResponse { compact_revision, ..empty(id, 0) });
    }

    fn end(&mut self, response: WatchResponse) {
        let id = response.watch_id;
        let Some(watch) = self.watches.remove(&id) else { return };
        self.split = None;
        if let Some(round) = &mut self.round {
            round.behind -= usize::from(watch.passed < round.revision);
            round.held.retain(|held| held.watch_id != id);
        }
        self.outputs.push_back(Output::Response(WatchResponse { canceled: true, ..response }));
        self.finish_round();
    }

    /// Takes the next changes of a watch, which has now had all of them up to `passed`. Changes above
    /// that are a part of one revision.
    pub(super) fn update(&mut self, id: i64, mut events: Vec<Event>, passed: i64) {
        let Some(watch) = self.watches.get_mut(&id) else { return };
        if let Some(round) = &mut self.round {
            round.behind -= usize::from(watch.passed < round.revision && round.revision <= passed);
        }
        watch.passed = watch.passed.max(passed);
        let filters = watch.filters;
        events.retain(|event| filters.keeps(event));
        if !events.is_empty() && watch.notices != NoticeState::Off {
            watch.notices = NoticeState::Busy;
        }
        let takes_fragments = watch.takes_fragments;
        let notice = watch.due_notice(id);
        let newest =
            events.last().map(revision_of).or(self.split.as_ref().map(|split| split.revision));
        match newest {
            Some(revision) if revision > passed => {
                let new = || SplitRevision { id, revision, ..SplitRevision::default() };
                let split = self.split.get_or_insert_with(new);
                if !takes_fragments {
                    split.join(events, self.joined_bytes_max);
                } else if !events.is_empty() {
                    self.release_before(revision);
                    self.send(WatchResponse { events, fragment: true, ..empty(id, revision) });
                }
                return;
            }
            Some(_) => {
                self.send_large(&mut events, filters);
                self.complete(id, events, passed);
            }
            None => notice.into_iter().for_each(|notice| self.send_or_hold(notice)),
        }
        self.finish_round();
    }

    /// Gives up the round if it would hold back a revision that cannot wait.
    fn release_before(&mut self, revision: i64) {
        if self.max_sendable_revision().is_some_and(|ceiling| revision > ceiling) {
            self.release();
        }
    }

    /// Sends the split revision if it is large, and removes its last part from `events`.
    fn send_large(&mut self, events: &mut Vec<Event>, filters: Filters) {
        let Some(split) = self.split.take_if(|split| split.is_large) else { return };
        let SplitRevision { id, revision, .. } = split;
        let last = events.partition_point(|event| revision_of(event) <= revision);
        let encoded_bytes =
            split.encoded_bytes + message::encoded_len_repeated(EVENTS_TAG, &events[..last]);
        events.drain(..last);
        self.release_before(revision);
        self.sent = self.sent.max(revision);
        let large = LargeRevision { id, revision, filters, encoded_bytes };
        self.outputs.push_back(Output::Large(large));
    }

    /// Sends changes that end with a whole revision.
    fn complete(&mut self, id: i64, mut events: Vec<Event>, passed: i64) {
        let split = self.split.take();
        // The client waits for the last fragment, even if a filter has left it empty.
        let ends_fragments = split.as_ref().is_some_and(|split| split.joined.is_empty());
        if let Some(SplitRevision { mut joined, .. }) = split {
            joined.append(&mut events);
            events = joined;
        }
        let ceiling = self.max_sendable_revision().map_or(passed, |ceiling| ceiling.min(passed));
        let later = events.split_off(events.partition_point(|event| revision_of(event) <= ceiling));
        if !events.is_empty() || ends_fragments {
            self.send(WatchResponse { events, ..empty(id, ceiling) });
        }
        if !later.is_empty() {
            self.send_or_hold(WatchResponse { events: later, ..empty(id, passed) });
        }
    }

    /// Ends an interval of periodic notices while the node is at `revision`.
    pub(super) fn tick(&mut self, revision: i64) {
        let mut notices = Vec::new();
        for (&id, watch) in &mut self.watches {
            match watch.notices {
                NoticeState::Busy => watch.notices = NoticeState::Idle,
                NoticeState::Idle if watch.after <= revision => {
                    watch.notices = NoticeState::Due(revision);
                    self.demand = self.demand.max(revision);
                    notices.extend(watch.due_notice(id));
                }
                NoticeState::Off | NoticeState::Idle | NoticeState::Due(_) => {}
            }
        }
        notices.into_iter().for_each(|notice| self.send_or_hold(notice));
    }

    /// Takes a request for progress. Requests that wait for the same round get one notice.
    pub(super) const fn request_progress(&mut self) {
        self.is_progress_requested = true;
    }

    /// Whether to call [`Multiplexer::begin_round`].
    pub(super) const fn is_round_due(&self) -> bool {
        self.is_progress_requested && self.round.is_none() && self.split.is_none()
    }

    /// Begins to answer a request for progress while the node is at `revision`. As in etcd, it gets no
    /// response without a watch, or while a watch starts in the future.
    pub(super) fn begin_round(&mut self, revision: i64) {
        self.is_progress_requested = false;
        let revision = revision.max(self.sent);
        if self.watches.is_empty() || self.starts_after(revision) {
            return;
        }
        let behind = self.watches.values().filter(|watch| watch.passed < revision).count();
        self.demand = self.demand.max(revision);
        self.round = Some(ProgressRound { revision, behind, ..ProgressRound::default() });
        self.finish_round();
    }

    /// Sends the responses that wait for a notice, so that a slow watch does not delay the others. The
    /// round has then failed. The next one begins when the slow watch has caught up with this one.
    pub(super) fn release(&mut self) {
        let Some(round) = &mut self.round else { return };
        round.held_bytes = 0;
        mem::take(&mut round.held).into_iter().for_each(|held| self.send(held));
    }

    fn finish_round(&mut self) {
        let Some(ProgressRound { revision, behind: 0, .. }) = self.round else { return };
        if self.sent <= revision && !self.starts_after(revision) {
            self.send(empty(NO_WATCH, revision));
        } else {
            self.is_progress_requested = true;
        }
        self.release();
        self.round = None;
    }

    /// Whether a notice at this revision would make a watch resume before its start.
    fn starts_after(&self, revision: i64) -> bool {
        self.watches.values().any(|watch| watch.after > revision)
    }

    /// The highest revision that may be sent now.
    fn max_sendable_revision(&self) -> Option<i64> {
        self.round.as_ref().map(|round| round.revision).filter(|revision| self.sent <= *revision)
    }

    fn send_or_hold(&mut self, response: WatchResponse) {
        let must_wait = self
            .max_sendable_revision()
            .is_some_and(|ceiling| header_revision(&response) > ceiling);
        let round = match &mut self.round {
            Some(round) if must_wait => round,
            _ => return self.send(response),
        };
        round.held_bytes += size_of::<WatchResponse>() + bytes_of(&response.events);
        round.held.push(response);
        if round.held_bytes > HELD_BYTES_MAX {
            self.release();
        }
    }

    fn send(&mut self, response: WatchResponse) {
        self.sent = self.sent.max(header_revision(&response));
        self.outputs.push_back(Output::Response(response));
    }
}

impl SplitRevision {
    /// Adds a part. Above `bytes_max`, only the size of the parts is kept.
    fn join(&mut self, mut events: Vec<Event>, bytes_max: usize) {
        self.encoded_bytes += message::encoded_len_repeated(EVENTS_TAG, &events);
        self.bytes += bytes_of(&events);
        self.joined.append(&mut events);
        self.is_large |= self.bytes > bytes_max;
        if self.is_large {
            self.joined = Vec::new();
            self.bytes = 0;
        }
    }
}

impl<S> Watch<S> {
    fn due_notice(&mut self, id: i64) -> Option<WatchResponse> {
        matches!(self.notices, NoticeState::Due(revision) if revision <= self.passed).then(|| {
            self.notices = NoticeState::Idle;
            empty(id, self.passed)
        })
    }
}

/// The revision after which a watch starts, if the node is at `revision`.
pub(super) const fn start_after(request: &WatchCreateRequest, revision: i64) -> i64 {
    if request.start_revision == 0 { revision } else { request.start_revision - 1 }
}

/// The revision in the header of a response.
pub(super) fn header_revision(response: &WatchResponse) -> i64 {
    response.header.map_or(0, |header| header.revision)
}

fn empty(watch_id: i64, revision: i64) -> WatchResponse {
    let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
    WatchResponse { header, watch_id, ..WatchResponse::default() }
}

/// The revision of a change.
pub(super) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn bytes_of(events: &[Event]) -> usize {
    events.iter().map(|event| size_of::<Event>() + event.encoded_len()).sum()
}

#[cfg(test)]
mod tests;
