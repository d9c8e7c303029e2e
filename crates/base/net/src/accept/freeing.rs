//! The memory of connections that have made way, until it is really free.
//!
//! A closed connection and its calls end only when their tasks run. If others could grow meanwhile,
//! each connection of a flood could fill the whole budget in one round of the scheduler.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    task::{Context, Poll, Waker},
};

use tokio::{runtime::Handle, sync::Notify, task::yield_now};

use quorate_types::lock;

/// The rounds in which a connection's calls, and then their own tasks, notice its end.
const ROUNDS: usize = 3;

/// The bytes that are being freed, and the connections that wait for that.
#[derive(Debug)]
pub(crate) struct Freeing {
    bytes: AtomicUsize,
    bytes_max: usize,
    /// By `(lacks priority, id)`: connections with priority are woken first, and then the oldest.
    waiting: Mutex<BTreeMap<(bool, u64), Waker>>,
    freed: Notify,
}

impl Freeing {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes: 0.into(),
            bytes_max,
            waiting: Mutex::default(),
            freed: Notify::new(),
        })
    }

    pub(crate) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, SeqCst);
    }

    /// Subtracts bytes after the tasks that are ready now have run.
    pub(crate) fn subtract_soon(self: &Arc<Self>, bytes: usize) {
        if bytes == 0 {
            return;
        }
        let Ok(runtime) = Handle::try_current() else { return };
        let this = Arc::clone(self);
        runtime.spawn(async move {
            for _ in 0..ROUNDS {
                yield_now().await;
            }
            this.bytes.fetch_sub(bytes, SeqCst);
            if !this.is_behind() {
                let waiting = std::mem::take(&mut *lock(&this.waiting));
                waiting.into_values().for_each(Waker::wake);
                this.freed.notify_waiters();
            }
        });
    }

    fn is_behind(&self) -> bool {
        self.bytes.load(SeqCst) > self.bytes_max
    }

    /// Waits until the connection with this id may grow.
    pub(crate) fn poll_read(&self, id: u64, has_priority: bool, context: &Context<'_>) -> Poll<()> {
        if self.is_behind() {
            lock(&self.waiting).insert((!has_priority, id), context.waker().clone());
        }
        // Checked again, because the bytes may have been freed before the waker was registered.
        if self.is_behind() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Waits until the connections that wait have read. New ones must not displace them before.
    pub(crate) async fn caught_up(&self) {
        loop {
            let freed = self.freed.notified();
            if !self.is_behind() {
                return;
            }
            freed.await;
            yield_now().await;
        }
    }
}
