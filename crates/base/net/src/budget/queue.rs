//! The callers that wait for a part of a budget. Tenants take turns, and the callers of one tenant are
//! served in the order of their arrival. Whoever waits must already count against another budget.

use std::sync::{Arc, OnceLock, atomic::Ordering::SeqCst};

use tokio::sync::oneshot;

use super::{Budget, Permit, Position, QueueState, Share, Waiter};
use crate::{Resource, Tenant};
use quorate_types::lock;

/// Why a part is not available.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lack {
    Node,
    Tenant,
}

impl QueueState {
    /// The first waiter of each tenant, beginning with the one that has the next turn.
    fn firsts(&self) -> Vec<Position> {
        let first_after = |(tenant, _): Position| self.waiters.range((tenant, u64::MAX)..).next();
        let all =
            std::iter::successors(self.waiters.first_key_value(), |(at, _)| first_after(**at));
        let mut firsts = Vec::from_iter(all.map(|(position, _)| *position));
        let served = firsts.partition_point(|(tenant, _)| *tenant <= self.served);
        firsts.rotate_left(served);
        firsts
    }
}

impl Budget {
    /// Waits for one unit, for work that belongs to no connection. Cancel safe.
    pub async fn acquire(self: &Arc<Self>, tenant: Tenant) -> Permit {
        self.of(None).for_tenant(tenant).acquire(1).await
    }

    /// The number of callers in the queue.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.queue.len.load(SeqCst)
    }

    /// The total up to which callers acquire parts. Reads leave some bytes to the responses that
    /// cannot wait.
    fn acquirable(&self) -> usize {
        let max = self.max.load(SeqCst);
        if self.resource == Resource::Bytes { max - max / 16 } else { max }
    }

    /// Gives the waiters what is available.
    pub(super) fn serve_queue(&self) {
        if self.waiting() == 0 {
            return;
        }
        let mut state = lock(&self.queue.state);
        let mut granted = Vec::new();
        let mut has_progress = true;
        while core::mem::take(&mut has_progress) {
            let mut is_overtaking = false;
            for position in state.firsts() {
                let Waiter { share, amount, .. } = &state.waiters[&position];
                match share.claim(*amount, is_overtaking) {
                    Ok(permit) => {
                        let waiter = state.waiters.remove(&position).expect("it was just found");
                        granted.push((waiter.grant, permit));
                        has_progress = true;
                        if !is_overtaking {
                            state.served = position.0;
                        }
                    }
                    // It keeps its turn, or small parts would starve a large one.
                    Err(Lack::Node) => is_overtaking = true,
                    Err(Lack::Tenant) => {}
                }
            }
        }
        self.queue.len.store(state.waiters.len(), SeqCst);
        // The permit of a caller that has just left is dropped here, which serves the queue again.
        drop(state);
        for (grant, permit) in granted {
            let _has_left = grant.send(permit);
        }
    }

    /// The amount that must be freed for the waiters that have not advanced since the last call. If a
    /// waiter lacks only its tenant's share, that tenant is short instead.
    pub(super) fn take_shortage_of_queue(&self) -> usize {
        let mut state = lock(&self.queue.state);
        let mut shortage = 0;
        for position in state.firsts() {
            let waiter = state.waiters.get_mut(&position).expect("it was just found");
            if core::mem::replace(&mut waiter.is_overdue, true)
                && self.check_tenant(waiter.share.tenant, waiter.amount).is_ok()
            {
                let missing = (self.taken() + waiter.amount).saturating_sub(self.acquirable());
                shortage = shortage.max(missing);
            }
        }
        shortage
    }
}

impl Share {
    /// Takes a part if [`Share::acquire`] would not have to wait for it.
    #[must_use]
    pub fn try_acquire(&self, amount: usize) -> Option<Permit> {
        if self.has_enough() || self.usage().is_some_and(|usage| usage.line.try_lock().is_err()) {
            return None;
        }
        let is_overtaking = self.budget.waiting() > 0;
        if is_overtaking {
            let id = self.tenant.id();
            let state = lock(&self.budget.queue.state);
            if state.waiters.range((id, 0)..=(id, u64::MAX)).next().is_some() {
                return None;
            }
        }
        // Single units cannot starve a waiter: it gets each that is free and that its tenant may have.
        self.claim(self.capped(amount), is_overtaking && amount > 1).ok()
    }

    /// Waits in the queue for a part, which is at most a quarter of the budget. Cancel safe.
    pub async fn acquire(&self, amount: usize) -> Permit {
        if let Some(permit) = self.try_acquire(amount) {
            return permit;
        }
        // A connection has one caller in the queue, and only while it may hold more.
        let _line = match self.usage() {
            Some(usage) => Some(usage.line.lock().await),
            None => None,
        };
        while self.has_enough() {
            self.returned().await;
        }
        let (grant, granted) = oneshot::channel();
        let amount = self.capped(amount);
        let waiter = Waiter { share: self.clone(), amount, grant, is_overdue: false };
        let _place = Place::new(&self.budget, waiter);
        granted.await.expect("only its own place removes a waiter without a grant")
    }

    fn capped(&self, amount: usize) -> usize {
        amount.min((self.budget.max() / 4).max(1))
    }

    /// Whether the connection has three quarters of its share. The rest is for what cannot wait.
    fn has_enough(&self) -> bool {
        let own = self.own();
        own > 0 && self.limit().is_none_or(|limit| own >= limit - limit / 4)
    }

    /// Takes a part if the node and the tenant have it. Only a tenant inside its share may overtake.
    fn claim(&self, amount: usize, is_overtaking: bool) -> Result<Permit, Lack> {
        let Self { budget, tenant, .. } = self;
        let total = budget.taken.load(SeqCst);
        if total + amount > budget.acquirable() {
            return Err(Lack::Node);
        }
        budget.shares.check(*tenant, amount, total, budget.divided()).map_err(|_| Lack::Tenant)?;
        if is_overtaking && !budget.is_inside_share(*tenant) {
            return Err(Lack::Node);
        }
        let total_max = budget.acquirable();
        let add = |total: usize| Some(total + amount).filter(|total| *total <= total_max);
        budget.taken.try_update(SeqCst, SeqCst, add).map_err(|_| Lack::Node)?;
        self.attribute(amount);
        Ok(Permit { share: self.clone(), amount, assigned: OnceLock::new() })
    }
}

/// A waiter's place in the queue; it leaves when this is dropped.
struct Place<'a> {
    budget: &'a Budget,
    position: Position,
}

impl<'a> Place<'a> {
    fn new(budget: &'a Budget, waiter: Waiter) -> Self {
        let mut state = lock(&budget.queue.state);
        state.arrivals += 1;
        let position = (waiter.share.tenant.id(), state.arrivals);
        state.waiters.insert(position, waiter);
        budget.queue.len.store(state.waiters.len(), SeqCst);
        drop(state);
        budget.serve_queue();
        Self { budget, position }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let has_waited = lock(&self.budget.queue.state).waiters.remove(&self.position).is_some();
        if has_waited {
            // The next one may need less.
            self.budget.serve_queue();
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
    use crate::Caller;

    type Acquire = Pin<Box<dyn Future<Output = Permit>>>;

    fn begin(share: Share, amount: usize) -> Acquire {
        Box::pin(async move { share.acquire(amount).await })
    }

    fn unit(budget: &Arc<Budget>, tenant: Tenant) -> Acquire {
        begin(budget.of(None).for_tenant(tenant), 1)
    }

    fn poll(acquire: &mut Acquire) -> Option<Permit> {
        match acquire.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(permit) => Some(permit),
            Poll::Pending => None,
        }
    }

    #[test]
    fn permits_that_one_tenant_never_releases_do_not_delay_another() {
        let budget = Budget::new(Resource::Work, 16);
        let [shop, bank] = [1, 2].map(|number| Tenant::namespace(number, 2));
        let mut greedy = Vec::from_iter((0..100).map(|_| unit(&budget, shop)));
        let hanging = Vec::from_iter(greedy.iter_mut().filter_map(poll));
        let served = Vec::from_iter((0..4).filter_map(|_| poll(&mut unit(&budget, bank))));
        assert_eq!((hanging.len(), served.len()), (9, 4));
        drop((hanging, served, greedy));
        assert_eq!((budget.taken(), budget.waiting(), budget.shares.held(shop)), (0, 0, 0));
    }

    #[test]
    fn waiting_tenants_take_turns() {
        let budget = Budget::new(Resource::Work, 1);
        let mut held = poll(&mut unit(&budget, Tenant::UNLIMITED));
        let caller = |number| (number, unit(&budget, Tenant::namespace(number, 3)));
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

    #[test]
    fn no_small_part_overtakes_a_large_one_and_a_waiter_without_progress_is_a_shortage() {
        let budget = Budget::new(Resource::Bytes, 8_000);
        let mut held = budget.of(None).count(6_900);
        let [mut large, mut small] = [1_000, 10].map(|bytes| begin(budget.of(None), bytes));
        assert!(poll(&mut large).is_none() && poll(&mut small).is_none());
        assert_eq!([(); 2].map(|()| budget.take_shortage()), [0, 400]);
        held.resize(6_500);
        let large = poll(&mut large).expect("it fits now");
        assert!(poll(&mut small).is_none(), "a sixteenth stays free");
        drop(large);
        assert!(poll(&mut small).is_some());
    }

    #[tokio::test]
    async fn a_connection_waits_for_its_own_parts_and_delays_no_other() {
        let budget = Budget::new(Resource::Work, 128);
        let greedy = Caller::default();
        let other = Caller::default();
        let of = |caller| begin(budget.of(Some(caller)), 1);
        let mut held = Vec::from_iter(core::iter::from_fn(|| poll(&mut of(&greedy))));
        let mut next = of(&greedy);
        assert_eq!(held.len(), 24);
        assert!(poll(&mut next).is_none());
        assert!(poll(&mut of(&other)).is_some());
        held.pop();
        assert!(poll(&mut next).is_some());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn concurrent_callers_never_exceed_the_budget_and_none_is_forgotten() {
        let budget = Budget::new(Resource::Work, 2);
        let mut callers = tokio::task::JoinSet::new();
        for _ in 0..8 {
            let budget = Arc::clone(&budget);
            callers.spawn(async move {
                for _ in 0..2_000 {
                    let _permit = budget.acquire(Tenant::UNLIMITED).await;
                    assert!(budget.taken() <= 2);
                }
            });
        }
        let all = tokio::time::timeout(core::time::Duration::from_secs(60), callers.join_all());
        all.await.expect("each caller is served");
    }
}
