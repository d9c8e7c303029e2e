//! Stamps events, sends them to subscribers in batches, and keeps the recent ones for snapshots.
//!
//! An event is encoded once, however many pages are open. A slow subscriber delays nothing: it gets
//! a new snapshot.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::sync::{Notify, broadcast};
use tokio_util::sync::CancellationToken;

use quorate_runtime::Clock;
use quorate_timeline::{Event, FORMAT, Start, What};

/// How far a snapshot looks back, and the size of that history.
const HISTORY_MS: f64 = 120_000.0;
const HISTORY_BYTES_MAX: usize = 2 << 20;

/// The number of batches by which a subscriber may lag.
const BATCHES_MAX: usize = 32;

/// Locks a mutex; a panic elsewhere does not take the page down.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The events of one cluster.
#[derive(Debug)]
pub(super) struct Feed {
    clock: Clock,
    start: String,
    events: Mutex<Events>,
    batches: broadcast::Sender<Arc<str>>,
    subscribed: Notify,
    /// Ends the subscriptions.
    pub(super) stop: CancellationToken,
}

#[derive(Debug, Default)]
struct Events {
    /// Not sent yet.
    pending: Vec<Event>,
    history: VecDeque<Kept>,
    history_bytes: usize,
    /// Events before the history that are still in force at its start.
    base: BTreeMap<Topic, Kept>,
}

/// What an event replaces.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    /// A node's event that has its log, which later ones may omit.
    Log(u64),
    Node(u64),
    Fault(u64),
    Verdict(String),
}

#[derive(Debug)]
struct Kept {
    t: f64,
    until: f64,
    topic: Option<Topic>,
    json: String,
}

impl Feed {
    pub(super) fn new(title: &str) -> Arc<Self> {
        let clock = Clock::start();
        let start = Start {
            format: FORMAT,
            source: "live".to_owned(),
            title: title.to_owned(),
            epoch_ms: clock.wall().as_millis(),
            bug: None,
        };
        Arc::new(Self {
            clock,
            start: Kept::of(Event { t: 0.0, what: What::Start(start) }).json,
            events: Mutex::default(),
            batches: broadcast::Sender::new(BATCHES_MAX),
            subscribed: Notify::new(),
            stop: CancellationToken::new(),
        })
    }

    /// The time of events, in milliseconds.
    pub(super) fn now(&self) -> f64 {
        (self.clock.now().as_nanos() / 1_000) as f64 / 1e3
    }

    /// Adds an event to the next batch.
    pub(super) fn emit(&self, what: What) {
        let pending = &mut lock(&self.events).pending;
        // Most operations end before their beginning was sent.
        if let What::Op(op) = &what {
            pending.retain(|event| !matches!(&event.what, What::Op(open) if open.id == op.id));
        }
        pending.push(Event { t: self.now(), what });
    }

    /// Sends the next batch, even if it is empty.
    pub(super) fn flush(&self) {
        let Events { pending, history, history_bytes, base } = &mut *lock(&self.events);
        let batch: Vec<Kept> = pending.drain(..).map(Kept::of).collect();
        // There may be no subscriber.
        let _ = self.batches.send(array(batch.iter().map(|kept| &kept.json)));
        *history_bytes += batch.iter().map(|kept| kept.json.len()).sum::<usize>();
        history.extend(batch);
        let oldest = self.now() - HISTORY_MS;
        while history
            .front()
            .is_some_and(|event| event.t < oldest || *history_bytes > HISTORY_BYTES_MAX)
            && let Some(mut kept) = history.pop_front()
        {
            *history_bytes -= kept.json.len();
            if let Some(topic) = kept.topic.take() {
                base.retain(|_, earlier| earlier.until > kept.t);
                base.insert(topic, kept);
            }
        }
    }

    /// Forgets all events, because nothing keeps them up to date.
    pub(super) fn clear(&self) {
        *lock(&self.events) = Events::default();
    }

    pub(super) fn subscribe(self: &Arc<Self>) -> Subscription {
        let batches = self.batches.subscribe();
        self.subscribed.notify_one();
        Subscription { feed: Arc::clone(self), batches, has_begun: false }
    }

    pub(super) fn has_subscribers(&self) -> bool {
        self.batches.receiver_count() > 0
    }

    pub(super) async fn wait_for_subscriber(&self) {
        while !self.has_subscribers() {
            self.subscribed.notified().await;
        }
    }
}

impl Kept {
    fn of(event: Event) -> Self {
        let json = serde_json::to_string(&event).expect("all keys of events are text");
        let until = if let What::Fault(fault) = &event.what { fault.until } else { f64::INFINITY };
        let topic = match event.what {
            What::Node(node) if node.log.is_some() => Some(Topic::Log(node.id)),
            What::Node(node) => Some(Topic::Node(node.id)),
            What::Fault(fault) => Some(Topic::Fault(fault.id)),
            What::Verdict(verdict) => Some(Topic::Verdict(verdict.rule)),
            _ => None,
        };
        Self { t: event.t, until, topic, json }
    }
}

fn array<'a>(events: impl Iterator<Item = &'a String>) -> Arc<str> {
    format!("[{}]", events.map(String::as_str).collect::<Vec<_>>().join(",")).into()
}

/// The events for one page.
#[derive(Debug)]
pub struct Subscription {
    feed: Arc<Feed>,
    batches: broadcast::Receiver<Arc<str>>,
    has_begun: bool,
}

impl Subscription {
    /// The next JSON array of events, about five times a second; `None` once the source has stopped.
    /// The first is a snapshot, which begins with `start`, and so is the next one after a lag.
    ///
    /// Cancel-safe.
    pub async fn next(&mut self) -> Option<Arc<str>> {
        if std::mem::replace(&mut self.has_begun, true)
            && let Ok(batch) = self.feed.stop.run_until_cancelled(self.batches.recv()).await?
        {
            return Some(batch);
        }
        // Batches are sent under this lock, so none is missed or repeated.
        let events = lock(&self.feed.events);
        self.batches = self.batches.resubscribe();
        let mut base: Vec<&Kept> = events.base.values().collect();
        base.sort_by(|a, b| a.t.total_cmp(&b.t));
        let rest = base.into_iter().chain(&events.history).map(|kept| &kept.json);
        Some(array(std::iter::once(&self.feed.start).chain(rest)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_timeline::{Fault, Node, Note};

    #[tokio::test]
    async fn a_reader_that_lags_gets_a_bounded_snapshot_with_all_that_is_in_force() {
        let feed = Feed::new("test");
        let mut reader = feed.subscribe();
        let mut next = async || {
            let json = reader.next().await.unwrap();
            assert!(json.len() < HISTORY_BYTES_MAX + 1_000);
            let events: Vec<Event> = serde_json::from_str(&json).unwrap();
            assert!(events.is_sorted_by(|a, b| a.t <= b.t));
            events.into_iter().map(|event| event.what).collect::<Vec<_>>()
        };
        let start = next().await;
        let node = |term, log| What::Node(Node { id: 1, term, log, ..Node::default() });
        let fault = |id, until| What::Fault(Fault { id, until, ..Fault::default() });
        let in_force = [node(2, Some(Vec::new())), node(3, None), fault(2, 1e9)];
        for what in [fault(1, 0.0), node(1, None)].into_iter().chain(in_force.clone()) {
            feed.emit(what);
        }
        for _ in 0..2 * BATCHES_MAX {
            feed.emit(What::Note(Note { text: "x".repeat(50_000), step: false }));
            feed.flush();
        }
        feed.emit(node(4, None));
        assert_eq!(next().await[..4], [&start[..], &in_force].concat());
        feed.flush();
        assert_eq!(next().await, [node(4, None)]);
        feed.stop.cancel();
        assert_eq!(reader.next().await, None);
    }
}
