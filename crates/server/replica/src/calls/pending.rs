//! The calls that have a waiting caller. Each has a channel that the applier or the driver
//! completes.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard},
};

use tokio::sync::oneshot;

use crate::calls::{Reply, capacity::Reserved};
use quorate_proto::command::v1::Outcome;
use quorate_state_machine::View;
use quorate_types::{Instant, lock};

/// The number of tables for calls, so that services and applier rarely need the same lock.
const SHARDS: usize = 16;

/// The result of a call.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would cost each write an allocation")]
pub(crate) enum CallResult {
    /// The outcome of a proposal, applied by this node. An outline has the state after its entry.
    Outcome(Outcome, Option<View>),
    /// Any other response.
    Reply(Reply),
}

/// When a call reached its stages.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StageTimes {
    /// When the entry that answers it was committed, as far as this node knows.
    pub(crate) committed: Instant,
    /// When the entry was applied, or when the reply was ready.
    pub(crate) settled: Instant,
    /// Whether the call waited in a lock's queue between the two.
    pub(crate) waited: bool,
}

#[derive(Debug)]
struct Waiter {
    sender: oneshot::Sender<(CallResult, StageTimes)>,
    waited: bool,
    /// Reserved capacity, which is released when the call ends.
    _reserved: Option<Reserved>,
}

type Table = HashMap<u64, Waiter>;
type Shard = Mutex<Table>;

/// The open calls of this process.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    shards: [Shard; SHARDS],
}

impl Pending {
    /// Opens a call, with the capacity that it reserves, if any.
    pub(crate) fn open(
        &self,
        sequence: u64,
        reserved: Option<Reserved>,
    ) -> oneshot::Receiver<(CallResult, StageTimes)> {
        let (sender, receiver) = oneshot::channel();
        let waiter = Waiter { sender, waited: false, _reserved: reserved };
        let known = self.shard(sequence).insert(sequence, waiter);
        assert!(known.is_none(), "a call has one caller");
        receiver
    }

    /// Completes a call. `false` if no caller waits for it any more.
    pub(crate) fn settle(&self, sequence: u64, settled: CallResult, marks: StageTimes) -> bool {
        let waiter = self.shard(sequence).remove(&sequence);
        waiter.is_some_and(|Waiter { sender, waited, .. }| {
            sender.send((settled, StageTimes { waited, ..marks })).is_ok()
        })
    }

    /// A call was applied and waits in a lock's queue.
    pub(crate) fn park(&self, sequence: u64) {
        if let Some(waiter) = self.shard(sequence).get_mut(&sequence) {
            waiter.waited = true;
        }
    }

    /// Removes a call. `false` if it was already completed.
    pub(crate) fn forget(&self, sequence: u64) -> bool {
        self.shard(sequence).remove(&sequence).is_some()
    }

    /// Completes every call without a response, because the node stops.
    pub(crate) fn clear(&self) {
        for shard in &self.shards {
            lock(shard).clear();
        }
    }

    fn shard(&self, sequence: u64) -> MutexGuard<'_, Table> {
        let shard = usize::try_from(sequence % SHARDS as u64).expect("a small number");
        lock(&self.shards[shard])
    }
}
