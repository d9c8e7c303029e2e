//! Divides a [`Budget`](crate::Budget) among the tenants.
//!
//! Each tenant has a share that no other tenant can take: the namespaces divide half of the limit evenly,
//! and the users without a namespace have a sixteenth. Another sixteenth is reserved for administrators.
//! A tenant may borrow what belongs to no share. If there are several namespaces, it leaves a quarter of
//! that to the next. Nothing here takes back what was borrowed.

use std::{
    fmt,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

/// The highest number of a namespace. Higher ones would count as this one.
const NAMESPACES_MAX: u16 = 1_000;

/// Limits below this reserve nothing for administrators, or for users without a namespace.
const RESERVED_FROM: usize = 4;

/// Whose share a use of a limit counts against.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tenant {
    /// 0 is unlimited, 1 the users without a namespace; the namespaces follow.
    index: u16,
    /// How many namespaces the cluster had when the tenant was determined.
    namespaces: u16,
}

impl Tenant {
    /// Administrators, the node itself, and callers without a user. No share limits them.
    pub const UNLIMITED: Self = Self { index: 0, namespaces: 0 };

    /// All other users without a namespace, in a cluster with this many namespaces.
    #[must_use]
    pub fn without_namespace(namespaces: usize) -> Self {
        Self { index: 1, namespaces: namespaces.min(NAMESPACES_MAX.into()) as u16 }
    }

    /// The namespace with a number from 1, in a cluster with this many namespaces.
    #[must_use]
    pub fn namespace(number: u32, namespaces: usize) -> Self {
        let index = 1 + number.clamp(1, NAMESPACES_MAX.into()) as u16;
        Self { index, ..Self::without_namespace(namespaces.max(1)) }
    }

    /// Whether a share limits the tenant.
    #[must_use]
    pub const fn is_limited(self) -> bool {
        self.index != 0
    }

    /// Whether the tenant is a namespace.
    #[must_use]
    pub const fn is_namespace(self) -> bool {
        self.index > 1
    }

    /// Distinguishes the tenant from others, also after namespaces were added.
    #[must_use]
    pub const fn id(self) -> u16 {
        self.index
    }

    /// The tenant as a number, for an atomic variable.
    pub(crate) const fn to_bits(self) -> u32 {
        (self.index as u32) << 16 | self.namespaces as u32
    }

    pub(crate) const fn from_bits(bits: u32) -> Self {
        Self { index: (bits >> 16) as u16, namespaces: bits as u16 }
    }

    /// The part of a limit that other tenants cannot take.
    #[must_use]
    pub const fn share(self, max: usize) -> usize {
        if self.is_namespace() { max / 2 / self.namespaces as usize } else { reserve(max) }
    }
}

const fn reserve(max: usize) -> usize {
    if max < RESERVED_FROM { 0 } else { max.div_ceil(16) }
}

/// What each tenant holds of one limit. The owner of the limit counts the total, and enforces it.
pub(crate) struct Shares {
    held: Box<[AtomicUsize]>,
    /// The highest index that was ever used.
    highest: AtomicUsize,
}

impl Default for Shares {
    fn default() -> Self {
        let held = (0..NAMESPACES_MAX + 2).map(|_| AtomicUsize::new(0)).collect();
        Self { held, highest: AtomicUsize::new(1) }
    }
}

impl Shares {
    /// Counts an amount, whatever the tenant's limit is.
    pub(crate) fn add(&self, tenant: Tenant, amount: usize) {
        let index = usize::from(tenant.index);
        if tenant.is_limited() {
            self.held[index].fetch_add(amount, Relaxed);
            if self.highest.load(Relaxed) < index {
                self.highest.fetch_max(index, Relaxed);
            }
        }
    }

    /// Releases what [`Shares::add`] has counted.
    pub(crate) fn release(&self, tenant: Tenant, amount: usize) {
        if tenant.is_limited() {
            self.held[usize::from(tenant.index)].fetch_sub(amount, Relaxed);
        }
    }

    /// What a tenant holds.
    pub(crate) fn held(&self, tenant: Tenant) -> usize {
        self.held[usize::from(tenant.index)].load(Relaxed)
    }

    /// Checks that a tenant may hold `more` than now, while `total` of `max` is in use. Inside its
    /// share, that costs one atomic load.
    ///
    /// # Errors
    /// The tenant's current limit.
    pub(crate) fn check(
        &self,
        tenant: Tenant,
        more: usize,
        total: usize,
        max: usize,
    ) -> Result<(), usize> {
        let wanted = self.held(tenant) + more;
        if !tenant.is_limited() || wanted <= tenant.share(max) {
            return Ok(());
        }
        let limit = self.limit(tenant, total, max);
        if wanted <= limit { Ok(()) } else { Err(limit) }
    }

    /// The most that a tenant may hold while `total` of `max` is in use: its share, and what it may borrow.
    pub(crate) fn limit(&self, tenant: Tenant, total: usize, max: usize) -> usize {
        if !tenant.is_limited() {
            return max;
        }
        let share = tenant.share(max);
        let count = usize::from(tenant.namespaces);
        let of_namespace = Tenant::namespace(1, count).share(max);
        let mut of_tenants = 0;
        let mut unused = reserve(max) + count * of_namespace;
        for (index, held) in self.others(tenant) {
            of_tenants += held;
            let share = if index == 1 { reserve(max) } else { of_namespace };
            unused = unused.saturating_sub(held.min(share));
        }
        let of_administrators = total.saturating_sub(of_tenants + self.held(tenant));
        let available = max.saturating_sub(of_tenants + of_administrators.max(reserve(max)));
        // `unused` includes the tenant's own share.
        let borrowable = available.saturating_sub(unused);
        let left = if count > 1 { borrowable / 4 } else { 0 };
        // With many namespaces a share is less than one unit.
        (share + borrowable - left).max(available.min(1))
    }

    /// What each other tenant holds, by index.
    fn others(&self, tenant: Tenant) -> impl Iterator<Item = (u16, usize)> {
        let all = (0..).zip(&self.held[..=self.highest.load(Relaxed)]).skip(1);
        let others = all.filter(move |(index, _)| *index != tenant.index);
        others.map(|(index, held)| (index, held.load(Relaxed)))
    }
}

impl fmt::Debug for Shares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.others(Tenant::UNLIMITED).filter(|(_, held)| *held > 0)).finish()
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::Rng;

    use super::*;

    /// Lets each tenant in turn take all that it can.
    fn fill(max: usize, tenants: &[Tenant]) -> Vec<usize> {
        let (shares, mut total) = (Shares::default(), 0);
        let take_all = |tenant: &Tenant| {
            let before = total;
            while total < max && shares.check(*tenant, 1, total, max).is_ok() {
                shares.add(*tenant, 1);
                total += 1;
            }
            total - before
        };
        tenants.iter().map(take_all).collect()
    }

    #[test]
    fn a_cluster_with_at_most_one_tenant_keeps_nearly_all_capacity() {
        let [users, shop] = [Tenant::without_namespace(1), Tenant::namespace(1, 1)];
        assert_eq!(fill(128, &[Tenant::UNLIMITED]), [128]);
        assert_eq!(fill(128, &[Tenant::without_namespace(0), Tenant::UNLIMITED]), [120, 8]);
        assert_eq!(fill(128, &[shop, users, Tenant::UNLIMITED]), [112, 8, 8]);
        assert_eq!(fill(128, &[users, shop, Tenant::UNLIMITED]), [56, 64, 8]);
    }

    #[test]
    fn a_borrower_leaves_something_to_the_next() {
        let [shop, bank] = [1, 2].map(|number| Tenant::namespace(number, 2));
        assert_eq!(fill(128, &[shop, bank]), [68, 41]);
        let many = [1, 2, 1_000].map(|number| Tenant::namespace(number, 1_000));
        assert_eq!(fill(128, &many), [84, 21, 6]);
    }

    #[test]
    fn whatever_others_take_each_tenant_can_take_its_share_and_administrators_their_reserve() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let (max, count) = (4 + rng.below(300) as usize, 1 + rng.below(9) as usize);
            let namespaces = (1..=count).map(|number| Tenant::namespace(number as u32, count));
            let all = Vec::from_iter(namespaces.chain([Tenant::without_namespace(count)]));
            let (shares, mut total) = (Shares::default(), 0);
            for _ in 0..300 {
                let tenant = all[rng.below(all.len() as u64) as usize];
                let amount = 1 + rng.below(max as u64 / 4) as usize;
                if rng.below(4) == 0 {
                    let amount = amount.min(shares.held(tenant));
                    shares.release(tenant, amount);
                    total -= amount;
                } else if shares.check(tenant, amount, total, max).is_ok() {
                    shares.add(tenant, amount);
                    total += amount;
                }
                let unused =
                    |tenant: &Tenant| tenant.share(max).saturating_sub(shares.held(*tenant));
                // Shares of less than one unit overlap.
                if all[0].share(max) > 0 {
                    let promised = all.iter().map(unused).sum::<usize>() + reserve(max);
                    assert!(total + promised <= max, "seed {seed}: {shares:?} of {max}");
                }
            }
        }
    }
}
