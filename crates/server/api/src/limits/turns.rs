//! The turns of large reads, each of which holds a view while its client reads.
//!
//! A connection gets a quarter of them and a tenant its share, so stalled readers delay only their
//! own reads.

use std::sync::Arc;

use tokio::sync::Notify;

use quorate_net::{Caller, Permit, Quota, Resource, Tenant};

/// The number of turns. Connections without one may exceed it by half.
const TURNS_MAX: usize = 64;

/// The turns of a node.
#[derive(Debug)]
pub(crate) struct Turns {
    quota: Arc<Quota>,
    /// A quota notifies only the waiters of the same connection.
    ended: Notify,
}

/// A turn; it ends when it is dropped.
#[derive(Debug)]
pub(crate) struct Turn<'a> {
    permit: Permit,
    ended: &'a Notify,
}

impl Turns {
    pub(crate) fn new() -> Self {
        // No other quota counts the calls of a connection.
        Self { quota: Quota::new(Resource::Calls, TURNS_MAX), ended: Notify::new() }
    }

    /// Waits for a turn. Cancel safe.
    pub(crate) async fn wait(&self, caller: Option<&Caller>, tenant: Tenant) -> Turn<'_> {
        let share = self.quota.of(caller).for_tenant(tenant);
        loop {
            tokio::select! {
                biased;
                permit = share.wait(1) => return Turn { permit, ended: &self.ended },
                () = self.ended.notified() => {}
            }
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.permit.resize(0);
        self.ended.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use core::{
        pin::pin,
        task::{Context, Waker},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_waits_for_its_own_reads_and_delays_no_other() {
        let (turns, greedy, other) = (Turns::new(), Caller::default(), Caller::default());
        let (mut held, mut context) = (Vec::new(), Context::from_waker(Waker::noop()));
        for _ in 0..TURNS_MAX / 4 {
            held.push(turns.wait(Some(&greedy), Tenant::UNLIMITED).await);
        }
        let mut next = pin!(turns.wait(Some(&greedy), Tenant::UNLIMITED));
        assert!(next.as_mut().poll(&mut context).is_pending());
        assert!(pin!(turns.wait(Some(&other), Tenant::UNLIMITED)).poll(&mut context).is_ready());
        assert!(next.as_mut().poll(&mut context).is_pending());
        held.pop();
        assert!(next.as_mut().poll(&mut context).is_ready());
    }
}
