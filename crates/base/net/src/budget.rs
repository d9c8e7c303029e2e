//! The one type for the limits of a node: a budget of one resource, such as calls, connections or bytes.
//!
//! A caller [takes](Share::take) a part or is refused, or it [acquires](Share::acquire) one and waits in
//! a queue (`budget/queue.rs`). One rule divides each budget among the tenants (`shares.rs`).
//!
//! A connection can use at most a quarter, and at most as much as it leaves free. So however many
//! connections are greedy, something is left for the next one. A stream that [waits](Share::wait) for bytes
//! gets a first part up to a ceiling; there, `accept/stall.rs` finds the connections to close. Taking and
//! releasing cost a few atomic additions.

mod queue;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{
            AtomicBool, AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::Duration,
};

use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, timeout},
};

use crate::{
    caller::{Caller, Resource, Usage},
    shares::{Shares, Tenant},
};
use quorate_types::lock;

/// A connection can always have this many permits, if the node has any left.
const CONNECTION_SHARE_MIN: usize = 16;

/// How often a stream that waits for bytes checks whether other connections have released some;
/// for its own connection it is notified.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a stream waits for bytes while its connection makes no progress. Stalled connections
/// are closed earlier.
const WAIT_TIMEOUT: Duration = Duration::from_secs(8);

/// How long it waits while other streams of its connection get the bytes.
const BUSY_WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The bytes that its connection must release to make progress.
const PROGRESS_BYTES_MIN: usize = 64 << 10;

/// The budget of a node for one resource.
#[derive(Debug)]
pub struct Budget {
    resource: Resource,
    max: AtomicUsize,
    taken: AtomicUsize,
    /// Whether a part was refused since [`Budget::take_shortage`], with little left.
    is_short: AtomicBool,
    shares: Shares,
    /// The tenants that were at their limits since [`Budget::take_short_tenants`], by id.
    short_tenants: Mutex<BTreeMap<u16, Tenant>>,
    queue: Queue,
}

/// The callers of [`Share::acquire`] that wait.
#[derive(Debug, Default)]
struct Queue {
    state: Mutex<QueueState>,
    /// The number of waiters, so that a release takes no lock while there are none. A caller joins and
    /// then reads the total, and a release lowers the total and then reads this. So one sees the other.
    len: AtomicUsize,
}

/// The id of a waiter's tenant, and the number of its arrival.
type Position = (u16, u64);

#[derive(Debug, Default)]
struct QueueState {
    waiters: BTreeMap<Position, Waiter>,
    arrivals: u64,
    /// The tenant that had the last turn.
    served: u16,
}

#[derive(Debug)]
struct Waiter {
    share: Share,
    amount: usize,
    grant: oneshot::Sender<Permit>,
    /// Whether it was the first of its tenant at the last search for a shortage.
    is_overdue: bool,
}

/// A budget from the perspective of one connection, or without a connection. Clones are equivalent.
#[derive(Clone, Debug)]
pub struct Share {
    budget: Arc<Budget>,
    caller: Option<Caller>,
    tenant: Tenant,
    /// For the share of one stream.
    wait: Option<Arc<StreamWait>>,
}

/// The wait of a stream for bytes. It continues if a future of [`Share::wait`] is dropped.
#[derive(Debug, Default)]
struct StreamWait {
    since: Mutex<Option<WaitingSince>>,
    starved: Notify,
}

#[derive(Debug)]
struct WaitingSince {
    start: Instant,
    /// The last progress of the connection, and what it had released then.
    progress: (Instant, usize),
}

/// A part of a budget; released when dropped.
#[derive(Debug)]
pub struct Permit {
    share: Share,
    amount: usize,
    /// The tenant from [`Permit::assign`], until it is moved to the share.
    assigned: OnceLock<Tenant>,
}

/// Why a budget is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// The node's budget is used up.
    Node {
        /// The node's budget.
        limit: usize,
    },
    /// The connection has used its share.
    Connection {
        /// The connection's current share.
        limit: usize,
    },
    /// The tenant has used its share, and what it may borrow.
    Tenant {
        /// The tenant's current limit.
        limit: usize,
        /// The node's budget.
        max: usize,
    },
}

impl Budget {
    /// A budget with this maximum.
    #[must_use]
    pub fn new(resource: Resource, max: usize) -> Arc<Self> {
        Arc::new(Self {
            resource,
            max: max.into(),
            taken: 0.into(),
            is_short: false.into(),
            shares: Shares::default(),
            short_tenants: Mutex::default(),
            queue: Queue::default(),
        })
    }

    /// Changes the maximum. Permits above a lower one stay valid.
    pub fn set_max(&self, max: usize) {
        self.max.store(max, SeqCst);
        self.serve_queue();
    }

    /// The maximum.
    #[must_use]
    pub fn max(&self) -> usize {
        self.max.load(Relaxed)
    }

    /// Whether a permit is from this budget.
    #[must_use]
    pub fn has_issued(self: &Arc<Self>, permit: &Permit) -> bool {
        Arc::ptr_eq(self, &permit.share.budget)
    }

    /// The amount in use.
    #[must_use]
    pub fn taken(&self) -> usize {
        self.taken.load(Relaxed)
    }

    pub(crate) const fn resource(&self) -> Resource {
        self.resource
    }

    /// The amount from which even a connection that has nothing must wait.
    fn ceiling(&self) -> usize {
        let max = self.max.load(Relaxed);
        match self.resource {
            // Streams leave the rest to calls, which cannot wait.
            Resource::Bytes => max - max / 8,
            // Most parts are estimates, and larger than what they hold.
            _ => max + max / 2,
        }
    }

    fn is_exhausted(&self) -> bool {
        self.taken() >= self.ceiling()
    }

    /// Whether the amount in use is near the ceiling.
    fn is_nearly_exhausted(&self) -> bool {
        self.taken() >= self.ceiling() - self.max.load(Relaxed) / 8
    }

    /// The amount that must be freed, if callers wait now or were refused since the last call.
    pub(crate) fn take_shortage(&self) -> usize {
        let is_short = self.is_short.swap(false, Relaxed) || self.is_exhausted();
        let target = self.ceiling() - self.max.load(Relaxed) / 4;
        let excess = if is_short { self.taken().saturating_sub(target) } else { 0 };
        excess.max(self.take_shortage_of_queue())
    }

    /// What the tenants divide. They cannot reach the ceiling, at which all streams wait.
    fn divided(&self) -> usize {
        self.max.load(Relaxed).min(self.ceiling())
    }

    /// Checks that a tenant may hold `more` than now.
    fn check_tenant(&self, tenant: Tenant, more: usize) -> Result<(), Full> {
        self.shares.check(tenant, more, self.taken(), self.divided()).map_err(|limit| {
            lock(&self.short_tenants).insert(tenant.id(), tenant);
            Full::Tenant { limit, max: self.max.load(Relaxed) }
        })
    }

    /// Whether a tenant holds at most its share, so that nothing that others hold may harm it.
    #[must_use]
    pub fn is_inside_share(&self, tenant: Tenant) -> bool {
        tenant.is_limited() && self.shares.held(tenant) <= tenant.share(self.divided())
    }

    /// How much more a tenant may take now.
    #[must_use]
    pub fn available_to(&self, tenant: Tenant) -> usize {
        let limit = self.shares.limit(tenant, self.taken(), self.divided());
        limit.saturating_sub(self.shares.held(tenant)).min(self.max().saturating_sub(self.taken()))
    }

    /// The amount that must be freed of each tenant that was at its limit since the last call, by id.
    pub(crate) fn take_short_tenants(&self) -> BTreeMap<u16, usize> {
        let short = core::mem::take(&mut *lock(&self.short_tenants));
        short.into_iter().map(|(id, tenant)| (id, self.shares.held(tenant) / 4)).collect()
    }

    /// The budget from the perspective of a connection, and of the tenant of its latest call.
    #[must_use]
    pub fn of(self: &Arc<Self>, caller: Option<&Caller>) -> Share {
        let tenant = caller.map_or(Tenant::UNLIMITED, Caller::tenant);
        Share { budget: Arc::clone(self), caller: caller.cloned(), tenant, wait: None }
    }
}

impl Share {
    /// The maximum of the whole budget.
    #[must_use]
    pub fn max(&self) -> usize {
        self.budget.max()
    }

    /// The same share for another tenant.
    #[must_use]
    pub fn for_tenant(self, tenant: Tenant) -> Self {
        Self { tenant, ..self }
    }

    /// Takes a part of the budget.
    ///
    /// # Errors
    /// If the node's budget, the tenant's share or the connection's share is exceeded.
    pub fn take(&self, amount: usize) -> Result<Permit, Full> {
        let mut permit = self.count(amount);
        let before = self.own().saturating_sub(amount);
        let refused = match self.limit() {
            None => Some(Full::Node { limit: self.budget.max.load(Relaxed) }),
            // A single item may be larger than the share.
            Some(limit) if before > 0 && before + amount > limit => {
                Some(Full::Connection { limit })
            }
            Some(_) => self.budget.check_tenant(self.tenant, 0).err(),
        };
        let Some(full) = refused else { return Ok(permit) };
        // Streams are not notified, because no more is available than before.
        permit.subtract(amount);
        if self.budget.is_nearly_exhausted() {
            self.budget.is_short.store(true, Relaxed);
        }
        Err(full)
    }

    /// Makes `held` cover at least this amount of this budget.
    ///
    /// # Errors
    /// As [`Share::take`].
    pub fn cover(&self, held: &mut Option<Permit>, amount: usize) -> Result<(), Full> {
        let more = amount.saturating_sub(held.as_ref().map_or(0, Permit::amount));
        if let Some(limit) = self.caller.as_ref().and_then(Caller::request_bytes_max)
            && more > 0
            && self.own() + more > limit
        {
            return Err(Full::Connection { limit });
        }
        match held {
            Some(held) if held.amount >= amount => {}
            Some(held) if self.has_issued(held) => held.grow(amount - held.amount)?,
            _ => *held = Some(self.take(amount)?),
        }
        Ok(())
    }

    /// Makes `held` count exactly this amount of this budget, even if that exceeds it.
    pub fn hold(&self, held: &mut Option<Permit>, amount: usize) {
        match held {
            Some(held) if self.has_issued(held) => held.resize(amount),
            _ => *held = Some(self.count(amount)),
        }
    }

    /// The budget of a connection changes when it authenticates, and its tenant may change.
    fn has_issued(&self, permit: &Permit) -> bool {
        self.budget.has_issued(permit) && self.tenant.id() == permit.share.tenant.id()
    }

    /// Checks that the connection may take bytes for headers and small frames. Those of large holders
    /// must not make streams wait.
    ///
    /// # Errors
    /// If little of the budget is left.
    pub fn check_spare(&self) -> Result<(), Full> {
        let max = self.budget.max.load(Relaxed);
        if self.budget.is_nearly_exhausted()
            && self.own() > max / 256
            && !self.budget.is_inside_share(self.tenant)
        {
            self.budget.is_short.store(true, Relaxed);
            return Err(Full::Node { limit: max });
        }
        Ok(())
    }

    /// Whether a stream must wait before it takes more.
    #[must_use]
    pub fn is_full(&self) -> bool {
        let own = self.own();
        self.budget.is_exhausted()
            || (own > 0 && self.limit().is_none_or(|limit| own >= limit))
            || self.budget.check_tenant(self.tenant, 1).is_err()
    }

    /// The connection's current share; `None` if more than the budget is in use.
    fn limit(&self) -> Option<usize> {
        let free = self.budget.max.load(Relaxed).checked_sub(self.budget.taken())?;
        if self.budget.resource == Resource::Unread {
            // A client sends the beginnings of all its requests at once.
            return Some(usize::MAX);
        }
        let quarter = self.budget.max.load(Relaxed) / 4;
        let is_safe =
            || self.caller.iter().any(|caller| self.budget.is_inside_share(caller.tenant()));
        Some(if free >= quarter || is_safe() { quarter } else { free }.max(CONNECTION_SHARE_MIN))
    }

    /// Takes a part even if that exceeds the budget, for resources that are already in use.
    #[must_use]
    pub fn count(&self, amount: usize) -> Permit {
        self.add(amount);
        Permit { share: self.clone(), amount, assigned: OnceLock::new() }
    }

    fn add(&self, amount: usize) {
        self.budget.taken.fetch_add(amount, Relaxed);
        self.attribute(amount);
    }

    /// Counts an amount for the tenant and the connection, once it is in the budget's total.
    fn attribute(&self, amount: usize) {
        self.budget.shares.add(self.tenant, amount);
        if let Some(caller) = &self.caller {
            caller.usage(self.budget.resource).amount.fetch_add(amount, Relaxed);
            if amount > 0 && caller.is_budgeted() {
                caller.wake();
            }
        }
    }

    /// The same share for one stream, for which [`Share::starved`] reports a wait that is too long.
    #[must_use]
    pub fn for_stream(self) -> Self {
        Self { wait: Some(Arc::default()), ..self }
    }

    /// Waits until the stream of this share has waited too long for bytes, and must end.
    pub async fn starved(&self) {
        match &self.wait {
            Some(wait) => wait.starved.notified().await,
            None => core::future::pending().await,
        }
    }

    /// Waits until enough is available for a stream, and takes it. Streams keep no order. Cancel safe.
    pub async fn wait(&self, amount: usize) -> Permit {
        // Waiting for more than the whole budget would never end.
        let amount = amount.min(self.budget.max.load(Relaxed) / 4);
        if let Some(held) = self.attempt(amount) {
            return held;
        }
        loop {
            self.returned().await;
            if let Some(held) = self.attempt(amount) {
                // There may be enough left for another waiter.
                self.usage().iter().for_each(|usage| usage.returned.notify_one());
                return held;
            }
        }
    }

    /// Waits until the connection releases a part, or until it is time to look at the others.
    pub async fn returned(&self) {
        let returned = async {
            match self.usage() {
                Some(usage) => usage.returned.notified().await,
                None => core::future::pending().await,
            }
        };
        let _ = timeout(CHECK_INTERVAL, returned).await;
    }

    /// Tries to take a part for a waiter, and follows how long its stream has waited.
    fn attempt(&self, amount: usize) -> Option<Permit> {
        let held = self.take_or_first(amount);
        let Some(wait) = &self.wait else { return held };
        let mut since = lock(&wait.since);
        if held.is_some() {
            *since = None;
            return held;
        }
        let now = (Instant::now(), self.usage().map_or(0, |usage| usage.released.load(Relaxed)));
        let since = since.get_or_insert(WaitingSince { start: now.0, progress: now });
        if !self.budget.is_exhausted() && now.1.wrapping_sub(since.progress.1) >= PROGRESS_BYTES_MIN
        {
            since.progress = now;
        }
        if now.0 >= (since.progress.0 + WAIT_TIMEOUT).min(since.start + BUSY_WAIT_TIMEOUT) {
            wait.starved.notify_waiters();
        }
        None
    }

    /// Takes a part. A connection without any gets one up to the ceiling, so that a few stalled
    /// readers do not block the streams of other connections.
    fn take_or_first(&self, amount: usize) -> Option<Permit> {
        if self.budget.is_exhausted() {
            return None;
        }
        let has_none = self.caller.is_some() && self.own() == 0;
        // More connections gain a tenant nothing.
        let is_first = || has_none && self.budget.check_tenant(self.tenant, 1).is_ok();
        self.take(amount).ok().or_else(|| is_first().then(|| self.count(amount)))
    }

    fn usage(&self) -> Option<&Usage> {
        Some(self.caller.as_ref()?.usage(self.budget.resource))
    }

    /// What the connection has taken.
    #[must_use]
    pub fn own(&self) -> usize {
        self.usage().map_or(0, |usage| usage.amount.load(Relaxed))
    }
}

impl Permit {
    /// Counts a permit that was taken before its tenant was known against that tenant's share. It changes
    /// nothing if the permit has a tenant.
    ///
    /// # Errors
    /// If that exceeds the tenant's limit. Drop the permit then.
    pub fn assign(&self, tenant: Tenant) -> Result<(), Full> {
        if !tenant.is_limited()
            || self.share.tenant.is_limited()
            || self.assigned.set(tenant).is_err()
        {
            return Ok(());
        }
        self.share.budget.shares.add(tenant, self.amount);
        self.share.budget.check_tenant(tenant, 0)
    }

    /// The share, with the tenant that was assigned.
    fn share(&mut self) -> &Share {
        self.share.tenant = self.assigned.take().unwrap_or(self.share.tenant);
        &self.share
    }

    /// Splits off a part that can be released separately.
    #[must_use]
    pub fn split(&mut self, amount: usize) -> Self {
        let amount = amount.min(self.amount);
        self.amount -= amount;
        Self { share: self.share().clone(), amount, assigned: OnceLock::new() }
    }

    /// Takes more of the same resource.
    ///
    /// # Errors
    /// As [`Share::take`].
    pub fn grow(&mut self, amount: usize) -> Result<(), Full> {
        let mut more = self.share().take(amount)?;
        self.amount += core::mem::take(&mut more.amount);
        Ok(())
    }

    /// Changes the amount, even if that exceeds the budget.
    pub fn resize(&mut self, amount: usize) {
        if amount > self.amount {
            let more = amount - self.amount;
            self.share().add(more);
            self.amount = amount;
        } else if amount < self.amount {
            let released = self.amount - amount;
            self.subtract(released);
            if let Some(usage) = self.share.usage() {
                usage.released.fetch_add(released, Relaxed);
                usage.returned.notify_one();
            }
        }
    }

    fn subtract(&mut self, amount: usize) {
        self.amount -= amount;
        let Share { budget, tenant, .. } = self.share();
        budget.shares.release(*tenant, amount);
        budget.taken.fetch_sub(amount, SeqCst);
        if let Some(usage) = self.share.usage() {
            usage.amount.fetch_sub(amount, Relaxed);
        }
        self.share.budget.serve_queue();
    }

    /// The amount.
    #[must_use]
    pub const fn amount(&self) -> usize {
        self.amount
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests;
