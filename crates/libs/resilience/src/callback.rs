//! Calls a user's observer or classifier. These run in an unrelated call, or while one is dropped,
//! so a panic must not unwind from there: it would lose a permit, or abort the process.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

/// The number of panics in the callbacks of one breaker or limit.
#[derive(Debug, Default)]
pub(crate) struct Panics(AtomicU64);

impl Panics {
    /// Runs a callback. If it panics, this counts and logs that, and returns `None`.
    pub(crate) fn catch<T>(&self, name: &'static str, callback: impl FnOnce() -> T) -> Option<T> {
        let result = catch_unwind(AssertUnwindSafe(callback)).ok();
        if result.is_none() {
            self.0.fetch_add(1, Relaxed);
            tracing::error!(callback = name, "callback panicked");
        }
        result
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.load(Relaxed)
    }
}
