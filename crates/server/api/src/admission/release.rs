//! Lets a handler give up the slot that its call's ticket holds.

use core::cell::Cell;

thread_local! {
    /// Set by [`release_slot`] for the [`Ticket::run`](crate::Ticket::run) that polls it.
    pub(super) static RELEASE_REQUESTED: Cell<bool> = const { Cell::new(false) };
}

/// Releases the slot of the current call when it next waits. For a read that turns out to wait for
/// something else than this node: its latency says nothing about load.
pub(crate) fn release_slot() {
    RELEASE_REQUESTED.set(true);
}
