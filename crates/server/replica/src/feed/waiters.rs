//! Counts the streams, queries and calls that wait for the feed to move.
//!
//! While there are none, a follower defers commits (rule 37). The feed's ways to wait take a
//! [`Waiting`] themselves, so a new reader is counted without doing anything. A wait wakes the driver
//! only if it is the first, and the leader may be withholding a commit.

use core::fmt;
use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
};

/// The waiters of a feed.
#[derive(Default)]
pub(crate) struct Waiters {
    count: AtomicUsize,
    has_deferred_commit: AtomicBool,
    wake_driver: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

/// While this exists, its node learns of each commit at once.
#[derive(Debug)]
#[must_use = "the wait ends when this is dropped"]
pub struct Waiting(Arc<Waiters>);

impl Waiters {
    /// Sets how the driver is woken. A feed has only one.
    pub(crate) fn set_driver(&self, wake: impl Fn() + Send + Sync + 'static) {
        assert!(self.wake_driver.set(Box::new(wake)).is_ok(), "a feed has one driver");
    }

    pub(super) fn add(self: &Arc<Self>) -> Waiting {
        if self.count.fetch_add(1, SeqCst) == 0
            && self.has_deferred_commit()
            && let Some(wake) = self.wake_driver.get()
        {
            wake();
        }
        Waiting(Arc::clone(self))
    }

    /// Whether anything waits.
    pub(crate) fn any(&self) -> bool {
        self.count.load(SeqCst) > 0
    }

    /// Whether the leader may be withholding a commit, as of the driver's last turn.
    pub(crate) fn has_deferred_commit(&self) -> bool {
        self.has_deferred_commit.load(SeqCst)
    }

    /// Call [`Waiters::any`] afterwards: a wait that began before has not woken the driver.
    pub(crate) fn set_deferred_commit(&self, has_deferred: bool) {
        self.has_deferred_commit.store(has_deferred, SeqCst);
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, SeqCst);
    }
}

impl fmt::Debug for Waiters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Waiters").field("count", &self.count).finish_non_exhaustive()
    }
}
