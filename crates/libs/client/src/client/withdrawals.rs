//! The withdrawals that a client has in flight, so that a new request does not conflict with the old
//! one's grant.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use tokio::sync::{OwnedRwLockReadGuard, RwLock};

/// The subjects of the withdrawals in flight. Each of those holds a read lock.
#[derive(Debug, Default)]
pub(crate) struct Withdrawals(Mutex<HashMap<String, Weak<RwLock<()>>>>);

impl Withdrawals {
    fn subjects(&self) -> MutexGuard<'_, HashMap<String, Weak<RwLock<()>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The withdrawal lasts until the result is dropped.
    pub(crate) fn begin(&self, subject: String) -> OwnedRwLockReadGuard<()> {
        let mut subjects = self.subjects();
        if subjects.len() == subjects.capacity() {
            subjects.retain(|_, lock| lock.strong_count() > 0);
        }
        let slot = subjects.entry(subject).or_default();
        // A request that waits for the lock keeps new readers out.
        slot.upgrade().and_then(|lock| lock.try_read_owned().ok()).unwrap_or_else(|| {
            let lock = Arc::default();
            *slot = Arc::downgrade(&lock);
            lock.try_read_owned().expect("the lock is new")
        })
    }

    /// Waits for the withdrawals of a subject.
    pub(crate) async fn ended(&self, subject: &str) {
        let lock = self.subjects().get(subject).and_then(Weak::upgrade);
        if let Some(lock) = lock {
            drop(lock.write().await);
        }
    }
}
