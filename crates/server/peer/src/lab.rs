//! Applies the faults of [`LinkFaults`] to live links: drops messages, or holds them until they
//! are due.
//!
//! Exists only in a node that was started with `--lab`; other nodes check once that there is none.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
};

use tokio::{
    select,
    sync::{Notify, watch},
    time::{Instant as Deadline, sleep_until, timeout_at},
};
use tokio_util::sync::CancellationToken;

use quorate_proto::raft::v1::{ForwardRequest, ForwardResponse};
use quorate_raft::Message;
use quorate_types::{Duration, Instant, NodeId, lock};

use crate::{
    faults::{Action, Counts, Flow, Kind, LinkFaults, MessagePath, Rule, kind_of},
    inbox::Inbox,
};

/// The maximum number of held messages; further ones are dropped.
const HELD_MAX: usize = 65_536;

/// The faults of one node's links.
pub struct LinkLab {
    epoch: Deadline,
    state: Mutex<LabState>,
    /// Signals a held message that may be due before all others.
    earlier: Notify,
    /// The rules changed.
    changed: watch::Sender<()>,
}

#[derive(Default)]
struct LabState {
    faults: LinkFaults,
    held: BTreeMap<(Instant, u64), HeldMessage>,
    /// The number of held messages that must keep their order, per path.
    waiting: BTreeMap<MessagePath, usize>,
    sequence: u64,
}

struct HeldMessage {
    path: MessagePath,
    in_order: bool,
    delivery: Arc<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for LinkLab {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkLab").field("faults", &lock(&self.state).faults).finish_non_exhaustive()
    }
}

impl Default for LinkLab {
    fn default() -> Self {
        Self {
            epoch: Deadline::now(),
            state: Mutex::default(),
            earlier: Notify::new(),
            changed: watch::Sender::new(()),
        }
    }
}

impl LinkLab {
    /// Activates a valid rule and returns its number; `None` if there are too many.
    pub(crate) fn add(&self, rule: Rule, lease: Duration) -> Option<u64> {
        let number = lock(&self.state).faults.add(self.now(), rule, lease);
        self.changed.send_replace(());
        number
    }

    /// As [`LinkFaults::clear`]. Messages that no other rule delays are delivered now, in order.
    pub(crate) fn clear(&self, numbers: &[u64]) -> usize {
        let mut state = lock(&self.state);
        let now = self.now();
        let cleared = state.faults.clear(now, numbers);
        for ((due, sequence), held) in core::mem::take(&mut state.held) {
            let due = if state.faults.delays(held.path) { due } else { due.min(now) };
            state.held.insert((due, sequence), held);
        }
        drop(state);
        self.earlier.notify_one();
        self.changed.send_replace(());
        cleared
    }

    /// As [`LinkFaults::rules`].
    pub(crate) fn rules(&self) -> Vec<(u64, Rule, Duration)> {
        lock(&self.state).faults.rules(self.now())
    }

    /// As [`LinkFaults::counts`].
    pub(crate) fn counts(&self) -> BTreeMap<MessagePath, Counts> {
        lock(&self.state).faults.counts().clone()
    }

    /// Delivers held messages when they are due, until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        loop {
            let due = self.deliver_due();
            let wait = async {
                match due {
                    Some(due) => sleep_until(self.deadline(due)).await,
                    None => std::future::pending().await,
                }
            };
            select! {
                () = stop.cancelled() => break,
                () = self.earlier.notified() => {}
                () = wait => {}
            }
        }
        lock(&self.state).held.clear();
    }

    /// Delivers a message now, later, twice or never. Returns `true` if it was accepted, which is
    /// also what the sender of a dropped message sees.
    pub(crate) fn transmit(
        &self,
        path: MessagePath,
        delivery: impl Fn() -> bool + Send + Sync + 'static,
    ) -> bool {
        let mut state = lock(&self.state);
        let now = self.now();
        let (copies, in_order) = match state.faults.decide(now, path) {
            Action::Lost => return true,
            Action::Deliver if !state.waiting.contains_key(&path) => {
                drop(state);
                return delivery();
            }
            // The message must not overtake those of its path that are still held.
            Action::Deliver => (vec![now], true),
            Action::Held { copies, in_order } => (copies, in_order),
        };
        if state.held.len() >= HELD_MAX {
            return true;
        }
        let delivery: Arc<dyn Fn() + Send + Sync> = Arc::new(move || {
            // If its connection has closed meanwhile, the message is lost like any other.
            let _ = delivery();
        });
        let mut in_order = in_order;
        for due in copies {
            state.hold(due, HeldMessage { path, in_order, delivery: Arc::clone(&delivery) });
            in_order = false;
        }
        drop(state);
        self.earlier.notify_one();
        true
    }

    /// Waits for the delay of a message on a stream. Returns `false` if it is dropped.
    pub(crate) async fn hold(&self, path: MessagePath) -> bool {
        match self.decide(path) {
            Action::Deliver => true,
            Action::Lost => false,
            Action::Held { copies, .. } => {
                let mut changed = self.changed.subscribe();
                let cleared = async {
                    while lock(&self.state).faults.delays(path) && changed.changed().await.is_ok() {
                    }
                };
                let _or_due = timeout_at(self.deadline(copies[0]), cleared).await;
                true
            }
        }
    }

    /// Decides the action for a message that the caller itself delays; see [`LinkLab::deadline`].
    pub(crate) fn decide(&self, path: MessagePath) -> Action {
        lock(&self.state).faults.decide(self.now(), path)
    }

    /// Converts the time of an [`Action`] to a deadline for sleeping.
    pub(crate) fn deadline(&self, due: Instant) -> Deadline {
        self.epoch + Duration::from_nanos(due.as_nanos())
    }

    /// Whether connections in this direction are cut; counts the rejected connection if so.
    pub(crate) fn rejects(&self, peer: NodeId, flow: Flow) -> bool {
        let mut state = lock(&self.state);
        let cut = state.faults.is_cut(self.now(), peer, flow);
        if cut {
            state.faults.count_cut(peer, flow);
        }
        cut
    }

    /// Waits until connections in this direction are cut.
    pub(crate) async fn cut(&self, peer: NodeId, flow: Flow) {
        let mut changed = self.changed.subscribe();
        while !self.rejects(peer, flow) {
            // The sender lives as long as `self`.
            let _ = changed.changed().await;
        }
    }

    /// Delivers a received Raft message.
    pub(crate) fn deliver(&self, inbox: &Arc<dyn Inbox>, from: NodeId, message: Message) {
        let path = MessagePath::from(from, kind_of(&message));
        let inbox = Arc::clone(inbox);
        self.transmit(path, move || {
            inbox.deliver(from, message.clone());
            true
        });
    }

    /// Delivers a forwarded request from a peer.
    pub(crate) fn forwarded(&self, inbox: &Arc<dyn Inbox>, from: NodeId, request: ForwardRequest) {
        let inbox = Arc::clone(inbox);
        self.transmit(MessagePath::from(from, Kind::Forward), move || {
            inbox.forwarded(from, request.clone());
            true
        });
    }

    /// Delivers a response to a forwarded request.
    pub(crate) fn answered(&self, inbox: &Arc<dyn Inbox>, from: NodeId, response: ForwardResponse) {
        let inbox = Arc::clone(inbox);
        self.transmit(MessagePath::from(from, Kind::ForwardReply), move || {
            inbox.answered(from, response.clone());
            true
        });
    }

    /// Delivers all messages that are due; returns when the next one is.
    fn deliver_due(&self) -> Option<Instant> {
        loop {
            let mut state = lock(&self.state);
            let due = state.held.keys().next()?.0;
            if due > self.now() {
                return Some(due);
            }
            let (_, held) = state.held.pop_first()?;
            drop(state);
            (held.delivery)();
            if held.in_order {
                lock(&self.state).release(held.path);
            }
        }
    }

    fn now(&self) -> Instant {
        Instant::ZERO.after(self.epoch.elapsed())
    }
}

impl LabState {
    fn hold(&mut self, due: Instant, held: HeldMessage) {
        if held.in_order {
            *self.waiting.entry(held.path).or_default() += 1;
        }
        self.sequence += 1;
        self.held.insert((due, self.sequence), held);
    }

    fn release(&mut self, path: MessagePath) {
        if let Some(waiting) = self.waiting.get_mut(&path) {
            *waiting -= 1;
            if *waiting == 0 {
                self.waiting.remove(&path);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_delay_holds_no_message_beyond_its_end_or_its_removal() {
        for clears in [false, true] {
            let (lab, peer) = (LinkLab::default(), NodeId::new(2));
            let (kinds, drop, jitter, duplicate, reorder, cut, seed) = Default::default();
            let (flow, delay, lease) = (Flow::To, Duration::from_secs(60), Duration::from_secs(3));
            lab.add(
                Rule { peer, flow, kinds, drop, delay, jitter, duplicate, reorder, cut, seed },
                lease,
            );
            let (sender, arrived) = std::sync::mpsc::channel();
            let send = |number| {
                let sender = sender.clone();
                lab.transmit(MessagePath::to(peer, Kind::Append), move || {
                    sender.send(number).is_ok()
                });
                lab.deliver_due();
                Vec::<u32>::from_iter(arrived.try_iter())
            };
            assert!(send(1).is_empty());
            if clears {
                lab.clear(&[]);
            } else {
                tokio::time::advance(lease).await;
            }
            assert_eq!(send(2), [1, 2]);
        }
    }
}
