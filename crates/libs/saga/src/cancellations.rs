//! Notifies a runner of cancellations, so that it need not wait for a time limit or a back-off.
//!
//! The group delivers no second wake-up for a saga while it delays the first. So the runner that has
//! handed a saga back remembers that, and compensates it *early*, without a delivery. All this only
//! saves time: the key decides, and it is read again within seconds if a notice is lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use quorate_client::{Client, EventsOf, Filter};
use quorate_proto::event::v1::SubscribeRequest;
use tokio::{
    sync::broadcast::{self, error::TryRecvError},
    time::{Instant, sleep},
};

use crate::protocol::{EventType, Queue};

/// How many notices a task may fall behind.
const NOTICES_MAX: usize = 1_024;
/// The most sagas that are remembered as handed back; a group delays no more.
const WAITING_MAX: usize = 10_000;
/// A saga whose wake-up is due within this time is left to the runner that receives it.
const SOON: Duration = Duration::from_secs(1);
/// The pause after the subscription has failed.
const PAUSE: Duration = Duration::from_secs(5);

/// The id of a cancelled saga, and the position of that event.
type Notice = (Arc<str>, u64);

pub(crate) struct Cancellations {
    sender: broadcast::Sender<Notice>,
    sagas: Mutex<Undelivered>,
}

#[derive(Default)]
struct Undelivered {
    /// The sagas that this runner has handed back, and until when.
    waiting: BTreeMap<String, Instant>,
    /// Those that it compensates early.
    early: BTreeSet<String>,
}

/// The notices since a point in time.
pub(crate) struct Notices(broadcast::Receiver<Notice>);

impl Notices {
    /// The next notice; `None` if some were lost. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<Notice> {
        self.0.recv().await.ok()
    }

    /// Waits until this saga may have been cancelled. Cancel-safe.
    pub(crate) async fn wait_for(&mut self, id: &str) {
        while self.next().await.is_some_and(|(cancelled, _)| *cancelled != *id) {}
    }
}

impl Cancellations {
    pub(crate) fn new() -> Self {
        Self { sender: broadcast::Sender::new(NOTICES_MAX), sagas: Mutex::default() }
    }

    pub(crate) fn notices(&self) -> Notices {
        Notices(self.sender.subscribe())
    }

    /// Passes on the cancellations of a queue. It never returns.
    pub(crate) async fn listen(&self, client: &Client, queue: &Queue) {
        loop {
            if let Err(error) = self.follow(client, queue).await {
                tracing::warn!(%error, "cancellations of sagas not followed");
            }
            sleep(PAUSE).await;
        }
    }

    async fn follow(&self, client: &Client, queue: &Queue) -> Result<(), quorate_client::Error> {
        let filter = Filter::default().kind(EventType::SagaCancelled.as_str());
        let events = EventsOf::stream(queue.name()).matching(filter);
        let request = SubscribeRequest { from_end: true, ..events.into() };
        let mut subscription = client.events().subscribe(request).await?;
        while let Some(batch) = subscription.next().await? {
            for event in &batch.events {
                if let Ok(id) = Queue::id_of(event) {
                    let _has_receivers = self.sender.send((id.into(), event.position));
                }
            }
        }
        Ok(())
    }

    /// Records the delivery of a saga. Returns false if this runner already compensates it.
    pub(crate) fn take_up(&self, id: &str) -> bool {
        let mut sagas = self.lock();
        sagas.waiting.remove(id);
        !sagas.early.contains(id)
    }

    /// Records that a saga is handed back. Returns the delay, or zero if it was just cancelled.
    pub(crate) fn hand_back(&self, id: &str, delay: Duration, mut notices: Notices) -> Duration {
        let mut sagas = self.lock();
        let now = Instant::now();
        loop {
            match notices.0.try_recv() {
                Ok((cancelled, _)) if *cancelled != *id => {}
                Ok(_) | Err(TryRecvError::Lagged(_)) => return Duration::ZERO,
                Err(_) => break,
            }
        }
        // At most `WAITING_MAX` entries are current, so pruning at twice that frees half of the map.
        if sagas.waiting.len() >= 2 * WAITING_MAX {
            // The expired entries are of sagas that other runners have received.
            sagas.waiting.retain(|_, until| *until > now);
        }
        if delay > SOON && sagas.waiting.len() < 2 * WAITING_MAX {
            sagas.waiting.insert(id.to_owned(), now + delay);
        }
        delay
    }

    /// Whether this runner is to compensate a cancelled saga early.
    pub(crate) fn begin_early(&self, id: &str) -> bool {
        let mut sagas = self.lock();
        let until = sagas.waiting.remove(id);
        until.is_some_and(|until| until > Instant::now() + SOON)
            && sagas.early.insert(id.to_owned())
    }

    pub(crate) fn finish_early(&self, id: &str) {
        self.lock().early.remove(id);
    }

    fn lock(&self) -> MutexGuard<'_, Undelivered> {
        self.sagas.lock().expect("no thread panics with it")
    }
}
