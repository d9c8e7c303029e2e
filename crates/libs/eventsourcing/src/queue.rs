//! The queues in which the commands of this process wait for their aggregate.
//!
//! They only avoid conflicts; the conditions of an append keep the rules. A queue exists while a
//! command is in it, and holds nothing but the futures of its callers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::sync::{self, OwnedMutexGuard};

/// By the location of the store and the name. Shared by all repositories, because many programs make
/// one for each request.
static QUEUES: Mutex<BTreeMap<Key, Queue>> = Mutex::new(BTreeMap::new());

type Key = (String, String);

#[derive(Default)]
struct Queue {
    /// Fair, so commands run in the order of their arrival.
    lock: Arc<sync::Mutex<()>>,
    commands: usize,
}

/// A command in a queue: waiting, or running if it has the guard.
pub(crate) struct Ticket {
    key: Key,
    guard: Option<OwnedMutexGuard<()>>,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut queues = queues();
        let queue = queues.get_mut(&self.key).expect("a queue exists while it has a ticket");
        queue.commands -= 1;
        if queue.commands == 0 {
            queues.remove(&self.key);
        }
    }
}

fn queues() -> MutexGuard<'static, BTreeMap<Key, Queue>> {
    QUEUES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits until the caller is first in all these queues. All callers enter them in the same order, so
/// there is no deadlock. Cancel-safe.
pub(crate) async fn enter(location: String, names: BTreeSet<String>) -> Vec<Ticket> {
    let mut tickets = Vec::new();
    for name in names {
        let key = (location.clone(), name);
        let lock = {
            let mut queues = queues();
            let queue = queues.entry(key.clone()).or_default();
            queue.commands += 1;
            Arc::clone(&queue.lock)
        };
        let mut ticket = Ticket { key, guard: None };
        ticket.guard = Some(lock.lock_owned().await);
        tickets.push(ticket);
    }
    tickets
}

/// The number of queues for a store.
#[cfg(test)]
pub(crate) fn count(location: &str) -> usize {
    queues().keys().filter(|(of, _)| of == location).count()
}
