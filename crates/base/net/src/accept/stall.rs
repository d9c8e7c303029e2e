//! Finds the connections that keep memory which others need.
//!
//! A connection makes progress if it releases a part of what it holds, not just any bytes. Nothing
//! is stalled while the budget has memory for all who ask. A tenant at its limit loses only its own
//! connections, and a tenant inside its share loses none.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, sync::atomic::Ordering::Relaxed};

use crate::{Budget, Caller};

/// The number of checks, one each second, over which progress is measured.
const WINDOW_CHECKS: usize = 3;

/// A connection must release this part of its bytes within the window.
const PROGRESS_DIVISOR: usize = 8;

/// After this many checks in a row with a shortage, it must release all of them.
const SHORTAGE_CHECKS_MAX: usize = 4;

/// Follows the holders of one budget.
#[derive(Debug)]
pub(crate) struct Stalls {
    budget: Arc<Budget>,
    /// What each holder had released at its last checks, the oldest first.
    released: BTreeMap<u64, Vec<usize>>,
    shortage_checks: usize,
}

impl Stalls {
    pub(crate) fn new(budget: &Arc<Budget>) -> Self {
        Self { budget: Arc::clone(budget), released: BTreeMap::new(), shortage_checks: 0 }
    }

    /// Returns the ids of the connections to close, the largest first. Call it each second, with the
    /// connections that use the budget.
    pub(crate) fn check<'a>(
        &mut self,
        callers: impl Iterator<Item = (u64, &'a Caller)>,
    ) -> Vec<u64> {
        let mut excess = self.budget.take_shortage();
        let mut of_tenants = self.budget.take_short_tenants();
        let is_short = excess > 0 || !of_tenants.is_empty();
        self.shortage_checks = if is_short { self.shortage_checks + 1 } else { 0 };
        let divisor = if self.shortage_checks > SHORTAGE_CHECKS_MAX { 1 } else { PROGRESS_DIVISOR };
        let mut before = std::mem::take(&mut self.released);
        let mut stalled = Vec::new();
        for (id, caller) in callers {
            let usage = caller.usage(self.budget.resource());
            let held = usage.amount.load(Relaxed);
            let released = usage.released.load(Relaxed);
            if held == 0 {
                continue;
            }
            let mut checks = before.remove(&id).unwrap_or_default();
            let oldest = (checks.len() == WINDOW_CHECKS).then(|| checks.remove(0));
            if oldest.is_some_and(|oldest| released.wrapping_sub(oldest) < held.div_ceil(divisor)) {
                stalled.push((Reverse(held), id, caller.tenant()));
            }
            checks.push(released);
            self.released.insert(id, checks);
        }
        // Closing a connection that holds little would gain nothing.
        let held_min = self.budget.taken() / self.released.len().max(1) / 2;
        stalled.sort_unstable_by_key(|(held, id, _)| (*held, *id));
        stalled.retain(|&(Reverse(held), _, tenant)| {
            let of_tenant = of_tenants.entry(tenant.id()).or_default();
            let is_blamed = *of_tenant > 0 || (excess > 0 && !self.budget.is_inside_share(tenant));
            let is_needed = is_blamed && held >= held_min;
            if is_needed {
                excess = excess.saturating_sub(held);
                *of_tenant = of_tenant.saturating_sub(held);
            }
            is_needed
        });
        stalled.into_iter().map(|(_, id, _)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Resource, Tenant};

    /// The first check that closes connections, and those. Each connection holds some bytes of
    /// 8,000, and passes some more each second.
    fn closed(connections: &[(usize, usize)]) -> Option<(usize, Vec<u64>)> {
        let budget = Budget::new(Resource::Bytes, 8_000);
        let callers: Vec<_> = connections.iter().map(|_| Caller::default()).collect();
        let count = |id: usize, bytes| budget.of(Some(&callers[id])).count(bytes);
        let _held: Vec<_> = (0..callers.len()).map(|id| count(id, connections[id].0)).collect();
        let mut stalls = Stalls::new(&budget);
        (0..20).find_map(|check| {
            (0..callers.len()).for_each(|id| drop(count(id, connections[id].1)));
            let closed = stalls.check((0..).zip(&callers));
            (!closed.is_empty()).then_some((check, closed))
        })
    }

    #[test]
    fn a_small_release_is_no_progress_and_the_largest_holders_are_closed_first() {
        let connections = [(1_500, 1), (1_900, 1), (10, 0), (1_800, 1), (2_000, 100)];
        assert_eq!(closed(&connections), Some((3, vec![1, 3])));
    }

    #[test]
    fn a_shortage_that_lasts_closes_slow_holders_but_no_fast_ones() {
        assert_eq!(closed(&[(4_000, 4_000), (3_000, 500), (10, 0)]), Some((4, vec![1])));
    }

    #[test]
    fn a_tenant_at_its_limit_loses_only_its_own_stalled_connections() {
        let budget = Budget::new(Resource::Bytes, 8_000);
        let callers = [(2, 1_700), (1, 1_300), (1, 1_400), (1, 1_200)].map(|(number, bytes)| {
            let caller = Caller::default();
            caller.set_tenant(Tenant::namespace(number, 2));
            (budget.of(Some(&caller)).count(bytes), caller)
        });
        let mut stalls = Stalls::new(&budget);
        let closed = (0..20).find_map(|_| {
            assert!(budget.of(Some(&callers[3].1)).is_full());
            let closed = stalls.check((0..).zip(callers.iter().map(|(_, caller)| caller)));
            (!closed.is_empty()).then_some(closed)
        });
        assert_eq!(closed, Some(vec![2]));
    }

    #[test]
    fn without_a_shortage_a_connection_may_keep_its_memory() {
        assert_eq!(closed(&[(2_000, 0), (2_000, 0), (2_000, 0)]), None);
    }
}
