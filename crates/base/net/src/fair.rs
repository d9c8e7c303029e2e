//! A semaphore for work that waits instead of being refused, such as reads that need a thread.
//!
//! Each tenant holds at most what `shares.rs` allows. Waiting tenants take turns, and the callers of
//! one tenant are served in the order of their arrival. The callers bound how many wait.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use tokio::sync::oneshot;

use crate::shares::{Shares, Tenant};
use quorate_types::lock;

/// Permits that tenants wait for.
#[derive(Debug)]
pub struct FairSemaphore(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    max: usize,
    taken: usize,
    shares: Shares,
    /// The waiting callers by tenant and ticket.
    waiting: BTreeMap<(u16, u64), (Tenant, oneshot::Sender<()>)>,
    tickets: u64,
    /// The tenant that last got a permit after waiting.
    served: u16,
}

/// A permit of a [`FairSemaphore`]; released when dropped.
#[derive(Debug)]
pub struct FairPermit {
    semaphore: Arc<FairSemaphore>,
    tenant: Tenant,
    ticket: u64,
}

impl FairSemaphore {
    /// A semaphore with this many permits.
    #[must_use]
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State { max, ..State::default() })))
    }

    /// Waits for a permit. Cancel safe.
    pub async fn acquire(self: &Arc<Self>, tenant: Tenant) -> FairPermit {
        let (ticket, granted) = lock(&self.0).enter(tenant);
        // While the caller waits, dropping this removes it from the queue.
        let permit = FairPermit { semaphore: Arc::clone(self), tenant, ticket };
        if let Some(granted) = granted {
            granted.await.expect("only its own permit removes a caller without a grant");
        }
        permit
    }
}

impl State {
    /// Returns a ticket, and what to wait for unless the permit was taken.
    fn enter(&mut self, tenant: Tenant) -> (u64, Option<oneshot::Receiver<()>>) {
        self.tickets += 1;
        // Each caller that waits is at a limit, so this one overtakes none.
        if self.try_take(tenant) {
            return (self.tickets, None);
        }
        let (sender, granted) = oneshot::channel();
        self.waiting.insert((tenant.id(), self.tickets), (tenant, sender));
        (self.tickets, Some(granted))
    }

    fn try_take(&mut self, tenant: Tenant) -> bool {
        let fits =
            self.taken < self.max && self.shares.check(tenant, 1, self.taken, self.max).is_ok();
        if fits {
            self.taken += 1;
            self.shares.add(tenant, 1);
        }
        fits
    }

    /// Offers the free permits to each waiting tenant in turn, until a whole round takes none.
    fn grant(&mut self) {
        let mut last = self.served;
        let mut first_refused = None;
        while self.taken < self.max {
            let next = self.waiting.range((last, u64::MAX)..).chain(&self.waiting).next();
            let Some((&key, &(tenant, _))) = next else { return };
            last = tenant.id();
            if first_refused == Some(last) {
                return;
            } else if self.try_take(tenant) {
                let (_, sender) = self.waiting.remove(&key).expect("it was just found");
                // If the caller is leaving, its permit releases the grant.
                let _leaving = sender.send(());
                self.served = last;
                first_refused = None;
            } else {
                first_refused.get_or_insert(last);
            }
        }
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        let mut state = lock(&self.semaphore.0);
        if state.waiting.remove(&(self.tenant.id(), self.ticket)).is_none() {
            state.taken -= 1;
            state.shares.release(self.tenant, 1);
            state.grant();
        }
    }
}

#[cfg(test)]
mod tests {
    use core::{
        pin::Pin,
        task::{Context, Poll, Waker},
    };

    use super::*;

    type Acquire = Pin<Box<dyn Future<Output = FairPermit>>>;

    fn begin(semaphore: &Arc<FairSemaphore>, tenant: Tenant) -> Acquire {
        let semaphore = Arc::clone(semaphore);
        Box::pin(async move { semaphore.acquire(tenant).await })
    }

    fn poll(acquire: &mut Acquire) -> Option<FairPermit> {
        match acquire.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(permit) => Some(permit),
            Poll::Pending => None,
        }
    }

    #[test]
    fn permits_that_one_tenant_never_releases_do_not_delay_another() {
        let semaphore = FairSemaphore::new(16);
        let [shop, bank] = [1, 2].map(|number| Tenant::namespace(number, 2));
        let mut greedy = Vec::from_iter((0..100).map(|_| begin(&semaphore, shop)));
        let hanging = Vec::from_iter(greedy.iter_mut().filter_map(poll));
        let served = Vec::from_iter((0..4).filter_map(|_| poll(&mut begin(&semaphore, bank))));
        assert_eq!((hanging.len(), served.len()), (9, 4));
        drop((hanging, served, greedy));
        let state = lock(&semaphore.0);
        assert_eq!((state.taken, state.waiting.len(), state.shares.held(shop)), (0, 0, 0));
    }

    #[test]
    fn waiting_tenants_take_turns() {
        let semaphore = FairSemaphore::new(1);
        let mut held = poll(&mut begin(&semaphore, Tenant::UNLIMITED));
        let caller = |number| (number, begin(&semaphore, Tenant::namespace(number, 3)));
        let mut waiting = Vec::from([1, 1, 1, 2, 2, 3].map(caller));
        assert!(waiting.iter_mut().all(|(_, acquire)| poll(acquire).is_none()));
        let mut order = Vec::new();
        while held.take().is_some() {
            let granted = |(_, acquire): &mut (u32, Acquire)| {
                poll(acquire).map(|permit| held = Some(permit)).is_some()
            };
            order.extend(waiting.iter_mut().position(granted).map(|at| waiting.remove(at).0));
        }
        assert_eq!(order, [1, 2, 3, 1, 2, 1]);
    }
}
