//! The source for sagas: stuck ones, those whose key was deleted, and queues that no runner serves.
//!
//! Sagas are only keys and events, which any client of any release may have written. A deletion leaves no
//! event. So this source follows the events that start and stop sagas, each once, and remembers a few bytes
//! for each saga that they show as open. A round reads the keys of each queue, and reports the
//! running sagas that have none.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::source::{Delay, Finding, Gap, Next, OBJECTS_PER_PAGE, Page};
use quorate_proto::{
    auth::v1::Kind,
    cluster::v1::ProblemCode,
    event::v1::{EventFilter, RecordedEvent},
    group::v1::{ListRequest, Progress},
    kv::v1::RangeRequest,
};
use quorate_saga::{EventType, Queue, Saga, State};
use quorate_state_machine::{Error, Selection, View};
use quorate_types::{Duration, LogTime};

/// For how long sagas may wait without a runner.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The most events that a page follows, and their bytes.
const FOLLOWED_MAX: usize = 8 * OBJECTS_PER_PAGE;
const FOLLOWED_BYTES_MAX: usize = 1 << 20;
/// After so many pages of events, a round continues with the keys although more events follow.
const FOLLOWED_PAGES_MAX: u32 = 64;
/// The most open sagas that a node remembers, in about 80 bytes each, and those of one namespace.
const REMEMBERED_MAX: usize = 1_000_000;
const NAMESPACE_REMEMBERED_MAX: usize = REMEMBERED_MAX / 4;
/// A queue counts as so many sagas.
const QUEUE_WEIGHT: usize = 100;
/// One of so many rounds lists the groups, to find the queues whose events are removed.
const GROUP_ROUNDS: u64 = 64;
/// The work of a page is counted in objects. This many bytes count as one more.
const BYTES_PER_WORK: usize = 4_096;
/// The work of reading a queue's consumer group.
const GROUP_WORK: usize = 8;
/// The most bytes of a summary that explain why a saga is stuck.
const CAUSE_BYTES_MAX: usize = 1_024;

/// The events after which a saga is running, and those after which it is not.
const WAKE_UPS: [EventType; 2] = [EventType::SagaStarted, EventType::SagaRetried];
const STOPS: [EventType; 4] = [
    EventType::SagaStuck,
    EventType::SagaCompleted,
    EventType::SagaCompensated,
    EventType::SagaAbandoned,
];

/// What the source keeps between pages and rounds.
#[derive(Debug, Default)]
pub(super) struct Memory {
    /// The position of the next event to follow.
    next: u64,
    queues: BTreeMap<String, Followed>,
    usage: Usage,
    round: u64,
    /// How many pages of this round have only followed events.
    followed_pages: u32,
    /// The progress of this round in its current queue.
    visit: Visit,
}

#[derive(Debug, Default)]
struct Followed {
    /// The sagas that are open according to their events, by the hash of their ids.
    open: BTreeMap<u64, Open>,
}

#[derive(Clone, Copy, Debug)]
struct Open {
    /// The position of its last wake-up or `SagaStuck`.
    position: u64,
    /// The time of that event, if it is `SagaStuck`.
    stuck_since: Option<LogTime>,
    /// The last round that has seen its key.
    seen: u64,
}

#[derive(Debug, Default)]
struct Visit {
    /// The key at which the next page starts; empty for the first.
    key: Bytes,
    /// Once all keys are read, the hash at which the search for deleted sagas continues.
    hash: Option<u64>,
    saga_count: u64,
    running_count: u64,
}

/// How much of the memory is used.
#[derive(Debug, Default)]
struct Usage {
    total: usize,
    /// By the first segment of the queue's name.
    shares: BTreeMap<String, usize>,
    /// For each full share, or `None` for the whole memory: the position and the queue of the first
    /// event for which there was no space.
    overflows: BTreeMap<Option<String>, (u64, String)>,
}

fn share_of(queue: &str) -> &str {
    queue.split_once('/').map_or("", |(namespace, _)| namespace)
}

impl Usage {
    fn has_space(&self, queue: &str, weight: usize) -> bool {
        let used = self.shares.get(share_of(queue)).copied().unwrap_or_default();
        self.total + weight <= REMEMBERED_MAX && used + weight <= NAMESPACE_REMEMBERED_MAX
    }

    fn take(&mut self, queue: &str, weight: usize, position: u64) -> bool {
        if !self.has_space(queue, weight) {
            let share = (self.total + weight <= REMEMBERED_MAX).then(|| share_of(queue).to_owned());
            self.overflows.entry(share).or_insert_with(|| (position, queue.to_owned()));
            return false;
        }
        self.total += weight;
        *self.shares.entry(share_of(queue).to_owned()).or_default() += weight;
        true
    }

    /// Reports the namespaces whose sagas did not all fit into memory.
    fn report_overflows(&self, view: &View, page: &mut Page) -> Result<(), Error> {
        for share in self.overflows.keys() {
            let (place, namespace) = match share {
                None => (String::new(), None),
                Some(name) if view.namespace_number(&format!("{name}/"))?.is_some() => {
                    (format!(" in namespace {name:?}"), Some(name.clone()))
                }
                Some(_) => (" outside of namespaces".to_owned(), Some(String::new())),
            };
            let reason =
                format!("too many sagas or queues are open{place} for this node to check all");
            page.gaps.insert(Gap { reason, namespace });
        }
        Ok(())
    }

    fn release(&mut self, queue: &str, weight: usize) {
        self.total -= weight;
        let used = self.shares.get_mut(share_of(queue)).expect("it was taken");
        *used -= weight;
        if *used == 0 {
            self.shares.remove(share_of(queue));
        }
    }
}

/// The cursor is a byte that marks a round in progress, and then the name of the current queue.
pub(super) fn scan(
    view: &View,
    from: &[u8],
    page: &mut Page,
    memory: &mut Memory,
) -> Result<Next, Error> {
    if from.is_empty() {
        memory.begin_round(view)?;
    }
    let mut current = String::from_utf8_lossy(from.get(1..).unwrap_or_default()).into_owned();
    let cursor = |queue: &str| Some([b"+", queue.as_bytes()].concat());
    let is_current = memory.follow(view)?;
    if !is_current && memory.followed_pages < FOLLOWED_PAGES_MAX {
        memory.followed_pages += 1;
        return Ok(cursor(&current));
    }
    if !is_current {
        let reason = "this node is still reading the history of sagas for deleted ones".to_owned();
        page.gaps.insert(Gap { reason, namespace: None });
        // This asks for another round.
        page.is_older(page.now(), Duration::from_millis(1));
    }
    memory.usage.report_overflows(view, page)?;
    let mut work = 0;
    while let Some(name) =
        memory.queues.range(current.clone()..).next().map(|(name, _)| name.clone())
    {
        if name != current {
            current = name;
            memory.visit = Visit::default();
        }
        if work >= OBJECTS_PER_PAGE {
            return Ok(cursor(&current));
        }
        let queue = Queue::new(&current).expect("only valid names are remembered");
        let Some(hash) = memory.visit.hash else {
            work += 1 + memory.read_keys(view, &queue, page)?;
            continue;
        };
        memory.visit.hash = memory.find_deleted(view, &queue, hash, page, &mut work)?;
        if memory.visit.hash.is_some() {
            continue;
        }
        work += memory.leave(view, &queue, page)?;
        // No name lies between this one and the next.
        current.push('\0');
    }
    Ok(None)
}

impl Memory {
    fn begin_round(&mut self, view: &View) -> Result<(), Error> {
        if self.round.is_multiple_of(GROUP_ROUNDS) {
            let groups = view.groups(&ListRequest::default())?.groups;
            for group in groups.into_iter().filter_map(|listed| listed.group).filter(Queue::owns) {
                self.add_queue(&group.name, self.next);
            }
        }
        // Once a share has space again, the events that did not fit are read again.
        for (share, (position, queue)) in core::mem::take(&mut self.usage.overflows) {
            if self.usage.has_space(&queue, NAMESPACE_REMEMBERED_MAX / 2) {
                self.next = self.next.min(position);
            } else {
                self.usage.overflows.insert(share, (position, queue));
            }
        }
        self.round += 1;
        self.followed_pages = 0;
        Ok(())
    }

    fn add_queue(&mut self, name: &str, position: u64) {
        if !self.queues.contains_key(name) && self.usage.take(name, QUEUE_WEIGHT, position) {
            self.queues.insert(name.to_owned(), Followed::default());
        }
    }

    /// Follows a page of events. Returns whether these were the last of the view.
    fn follow(&mut self, view: &View) -> Result<bool, Error> {
        let last = view.head()?.position.value();
        if self.next > last {
            return Ok(true);
        }
        let types = WAKE_UPS.iter().chain(&STOPS).map(ToString::to_string).collect();
        let filters = [EventFilter { types, ..EventFilter::default() }];
        let of = Selection { filters: &filters, ..Selection::default() };
        let found = view.event_page(&of, self.next, FOLLOWED_MAX, FOLLOWED_BYTES_MAX)?;
        for event in &found.events {
            let Some((kind, id)) = parse(event) else { continue };
            let name = &event.stream;
            let hash = xxh3_64(id.as_bytes());
            let position = event.position;
            let time = event.record_time.map_or(LogTime::ZERO, LogTime::from_timestamp);
            let stuck_since = (kind == EventType::SagaStuck).then_some(time);
            let is_open = WAKE_UPS.contains(&kind) || stuck_since.is_some();
            if is_open {
                self.add_queue(name, position);
            }
            let Some(Followed { open }) = self.queues.get_mut(name) else { continue };
            if open.remove(&hash).is_some() {
                self.usage.release(name, 1);
            }
            if is_open && self.usage.take(name, 1, position) {
                open.insert(hash, Open { position, stuck_since, seen: 0 });
            }
        }
        self.next = if found.more { found.through } else { last } + 1;
        Ok(self.next > last)
    }

    /// Reads a page of a queue's keys, reports the stuck sagas, and returns the work.
    fn read_keys(&mut self, view: &View, queue: &Queue, page: &mut Page) -> Result<usize, Error> {
        let prefix = queue.key("");
        let response = view.range(&RangeRequest {
            key: self.visit.key.clone().max(prefix.clone().into()),
            // `0` follows the slash.
            range_end: format!("{}0", queue.name()).into(),
            limit: OBJECTS_PER_PAGE as u64,
            ..RangeRequest::default()
        })?;
        let open = &mut self.queues.get_mut(queue.name()).expect("it is visited").open;
        let mut work = 0;
        let mut has_group = None;
        for stored in &response.kvs {
            work += 1 + stored.value.len() / BYTES_PER_WORK;
            let id = String::from_utf8_lossy(&stored.key[prefix.len()..]);
            // A key whose rest is no id belongs to a queue with a longer name, or to no saga.
            if queue.filter(&id).is_err() {
                continue;
            }
            let known = open.get_mut(&xxh3_64(id.as_bytes())).map(|known| {
                known.seen = self.round;
                *known
            });
            let saga = Saga::from_json(&stored.value);
            // One who may only append must not make ordinary keys look like damaged sagas.
            if saga.is_err() {
                if known.is_some() && has_group.is_none() {
                    has_group = Some(group_of(view, queue.name())?.is_some());
                    work += GROUP_WORK;
                }
                if known.is_none() || has_group != Some(true) {
                    continue;
                }
            }
            self.visit.saga_count += 1;
            let cause = match &saga {
                Ok(saga) if saga.state == State::Running => {
                    self.visit.running_count += 1;
                    continue;
                }
                Ok(saga) => {
                    format!(
                        "at step {:?} ({}): {}",
                        saga.due_step().name,
                        saga.operation,
                        saga.error
                    )
                }
                Err(_) => "because its key holds no saga".to_owned(),
            };
            let cause = &cause[..cause.floor_char_boundary(CAUSE_BYTES_MAX)];
            let summary = format!("saga {id:?} of queue {:?} is stuck {cause}", queue.name());
            let operation = saga.map_or("", |saga| saga.operation.as_str());
            let stuck =
                finding(ProblemCode::SagaStuck, queue, &id, summary).with("operation", operation);
            page.report(stuck.since(known.and_then(|known| known.stuck_since)));
        }
        self.visit.hash = (!response.more).then_some(0);
        self.visit.key = response.next_key;
        Ok(work)
    }

    /// Reports the running sagas without a key, from a hash on. Returns the hash at which to continue.
    fn find_deleted(
        &mut self,
        view: &View,
        queue: &Queue,
        from: u64,
        page: &mut Page,
        work: &mut usize,
    ) -> Result<Option<u64>, Error> {
        let open = &mut self.queues.get_mut(queue.name()).expect("it is visited").open;
        let unseen = open.range(from..).filter(|(_, saga)| saga.seen != self.round);
        let unseen = unseen.map(|(hash, saga)| (*hash, *saga));
        let is_behind = self.next <= view.head()?.position.value();
        // With a filter, a read ends at its last event and does not load the next.
        let filters = [EventFilter::default()];
        let any = Selection { filters: &filters, ..Selection::default() };
        for (hash, saga) in Vec::from_iter(unseen.take(OBJECTS_PER_PAGE + 1)) {
            if *work >= OBJECTS_PER_PAGE {
                return Ok(Some(hash));
            }
            let event = view.event_page(&any, saga.position, 1, 0)?.events.pop();
            *work += 1 + event.as_ref().map_or(0, |event| event.encoded_len() / BYTES_PER_WORK);
            let id = event.filter(|event| event.position == saga.position).as_ref().and_then(parse);
            if let Some((_, id)) = &id {
                let key = queue.key(id).into();
                let key = RangeRequest { key, keys_only: true, ..Default::default() };
                if !view.range(&key)?.kvs.is_empty() {
                    continue;
                }
            }
            let running = if saga.stuck_since.is_none() { id } else { None };
            let Some((_, id)) = running else {
                // The stream no longer retains the saga, or it was given up while it was stuck.
                open.remove(&hash);
                self.usage.release(queue.name(), 1);
                continue;
            };
            // That search may read megabytes.
            *work += usize::from(is_behind) * OBJECTS_PER_PAGE / 4;
            if !is_behind || !may_have_stopped(view, queue, &id, self.next)? {
                let summary = format!(
                    "the key of saga {id:?} of queue {:?} was deleted while it was running, so its steps may be partly done",
                    queue.name()
                );
                page.report(finding(ProblemCode::SagaDeleted, queue, &id, summary));
            }
        }
        Ok(None)
    }

    /// Ends the visit of a queue: reports it if no runner serves it, or forgets it. Returns the work.
    fn leave(&mut self, view: &View, queue: &Queue, page: &mut Page) -> Result<usize, Error> {
        let name = queue.name();
        let count = self.visit.running_count;
        if self.visit.saga_count == 0 && self.queues[name].open.is_empty() {
            self.queues.remove(name);
            self.usage.release(name, QUEUE_WEIGHT);
        }
        if count == 0 {
            return Ok(0);
        }
        let progress = group_of(view, name)?;
        let backlog = view.group_backlogs(name.as_bytes(), 1)?.0.pop();
        let waiting = backlog.filter(|backlog| backlog.name == name && !backlog.is_working);
        let (cause, mark) = match (progress, waiting.and_then(|backlog| backlog.oldest)) {
            (None, _) => ("no runner has served it", 0),
            (Some(_), Some(oldest)) => ("no runner is working on any", oldest.mark),
            (Some(progress), None) if progress.lag < count => {
                ("wake-ups are lost, so `quorate saga retry` must wake them", progress.through)
            }
            (Some(_), None) => return Ok(GROUP_WORK),
        };
        let plural = if count == 1 { "" } else { "s" };
        let summary = format!("queue {name:?} has {count} running saga{plural}, and {cause}");
        let audience = (Kind::Key, queue.key(""));
        let finding = Finding::new(ProblemCode::SagaRunnerMissing, name, audience, summary);
        let delay = Delay::Observed(WAIT_MAX, Some(mark));
        page.report(Finding { delay, ..finding.with("queue", name) });
        Ok(GROUP_WORK)
    }
}

/// Whether a saga may have stopped among the events that are not followed yet, from this position on.
fn may_have_stopped(view: &View, queue: &Queue, id: &str, from: u64) -> Result<bool, Error> {
    let own = queue.filter(id).expect("the id was checked");
    let filters = [STOPS.iter().fold(own, |all, kind| all.kind(kind.as_str())).into()];
    let of = Selection { filters: &filters, ..Selection::default() };
    let found = view.event_page(&of, from, 16, FOLLOWED_BYTES_MAX)?;
    Ok(found.more || found.events.iter().any(|event| event.stream == queue.name()))
}

/// The group of this name, if it is that of a queue.
pub(super) fn group_of(view: &View, name: &str) -> Result<Option<Progress>, Error> {
    let request = ListRequest { prefix: name.to_owned(), page_size: 1, ..Default::default() };
    Ok(view.groups(&request)?.groups.pop().filter(|progress| {
        progress.group.as_ref().is_some_and(|group| group.name == name && Queue::owns(group))
    }))
}

/// The type and the saga's id, unless it is an application's own event with such a type.
fn parse(event: &RecordedEvent) -> Option<(EventType, String)> {
    let kind = EventType::named(&event.r#type)?;
    let id = Queue::id_of(event).ok()?;
    let queue = Queue::new(&event.stream).ok()?;
    let is_tagged = event.tags.iter().any(|tag| tag.strip_prefix("saga:") == Some(&id));
    let has_own_id = kind != EventType::SagaStarted || event.id == queue.start_event_id(&id);
    (is_tagged && has_own_id).then_some((kind, id))
}

fn finding(code: ProblemCode, queue: &Queue, id: &str, summary: String) -> Finding {
    let key = queue.key(id);
    Finding::new(code, &key, (Kind::Key, &key), summary).with("queue", queue.name()).with("id", id)
}
