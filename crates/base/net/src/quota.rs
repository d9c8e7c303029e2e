//! Quotas of a node for its clients, and the share that a single connection can use: permits for
//! streams and waiting calls, and bytes of memory.
//!
//! A connection can use at most a quarter, and at most as much as it leaves free. So however many
//! connections are greedy, something is left for the next one. A connection that waits for bytes
//! gets a first part up to a ceiling; there, connections that read nothing are closed. Taking and releasing cost two atomic additions. Calls without a
//! connection, such as those of the node itself and of its peers, are only counted.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout},
};

/// A connection can always have this many permits, if the node has any left.
const CONNECTION_SHARE_MIN: usize = 16;

/// How often a stream that waits for bytes checks whether other connections have released some;
/// for its own connection it is notified.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a connection may keep bytes without releasing any, while others wait for them.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The resource of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// Reads and writes.
    Calls,
    /// Lock calls whose request was not read yet.
    Acquires,
    /// Lock calls that wait in a queue.
    Waits,
    /// Open streams.
    Streams,
    /// Open streams that keep sessions alive.
    KeepAlives,
    /// Calls of health checks and reflection.
    Exempt,
    /// Bytes of unsent responses and unanswered requests.
    Bytes,
    /// Bytes that streams have read ahead of their readers.
    Queued,
    /// SQL statements that are running.
    Statements,
}

/// The number of resources.
const RESOURCES: usize = 9;

/// Identifies a connection. Clones are the same connection.
#[derive(Clone, Debug, Default)]
pub struct Caller(Arc<CallerUsage>);

#[derive(Debug, Default)]
struct CallerUsage {
    /// Whether the connection is in plaintext and comes from another machine.
    is_exposed: bool,
    has_tls: bool,
    from: Option<IpAddr>,
    identities: Option<Arc<[String]>>,
    amounts: [AtomicUsize; RESOURCES],
    /// How often a part was released.
    releases: [AtomicUsize; RESOURCES],
    /// Notified when a part is released.
    returned: [Notify; RESOURCES],
}

impl Caller {
    /// A connection in plaintext from this address.
    #[must_use]
    pub fn in_plaintext(from: IpAddr) -> Self {
        let is_exposed = !from.to_canonical().is_loopback();
        Self(Arc::new(CallerUsage { is_exposed, from: Some(from), ..CallerUsage::default() }))
    }

    /// A connection with TLS, and the names of its verified client certificate.
    pub(crate) fn with_tls(from: IpAddr, identities: Option<Arc<[String]>>) -> Self {
        Self(Arc::new(CallerUsage {
            has_tls: true,
            from: Some(from),
            identities,
            ..CallerUsage::default()
        }))
    }

    /// The address that the connection comes from.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.0.from
    }

    /// Whether the connection has TLS.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.0.has_tls
    }

    /// Whether the connection may carry a token: it has TLS, or comes from loopback.
    #[must_use]
    pub fn is_confidential(&self) -> bool {
        !self.0.is_exposed
    }

    /// The names of the verified client certificate: its URIs, then its DNS names in lower case, but
    /// never its common name. `None` without a certificate.
    #[must_use]
    pub fn identities(&self) -> Option<&Arc<[String]>> {
        self.0.identities.as_ref()
    }
}

/// The quota of a node for one resource.
#[derive(Debug)]
pub struct Quota {
    resource: Resource,
    max: AtomicUsize,
    taken: AtomicUsize,
}

/// A quota from the perspective of one connection, or without a connection. Clones are equivalent.
#[derive(Clone, Debug)]
pub struct Share {
    quota: Arc<Quota>,
    caller: Option<Caller>,
}

/// A part of a quota; released when dropped.
#[derive(Debug)]
pub struct Permit {
    share: Share,
    amount: usize,
}

/// Why a quota is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// The node's quota is used up.
    Node {
        /// The node's quota.
        limit: usize,
    },
    /// The connection has used its share.
    Connection {
        /// The connection's current share.
        limit: usize,
    },
}

impl Quota {
    /// A quota with this maximum.
    #[must_use]
    pub fn new(resource: Resource, max: usize) -> Arc<Self> {
        Arc::new(Self { resource, max: AtomicUsize::new(max), taken: AtomicUsize::new(0) })
    }

    /// Changes the maximum. Permits above a lower one stay valid.
    pub fn set_max(&self, max: usize) {
        self.max.store(max, Relaxed);
    }

    /// The amount in use.
    #[must_use]
    pub fn taken(&self) -> usize {
        self.taken.load(Relaxed)
    }

    /// Whether even a connection that has nothing must wait.
    fn is_exhausted(&self) -> bool {
        let max = self.max.load(Relaxed);
        self.taken()
            >= match self.resource {
                // Streams leave the rest to calls, which cannot wait.
                Resource::Bytes => max - max / 8,
                // Most parts are estimates, and larger than what they hold.
                _ => max + max / 2,
            }
    }

    /// The quota from the perspective of a connection.
    #[must_use]
    pub fn of(self: &Arc<Self>, caller: Option<&Caller>) -> Share {
        Share { quota: Arc::clone(self), caller: caller.cloned() }
    }
}

impl Share {
    /// Takes a part of the quota.
    ///
    /// # Errors
    /// If the node's quota or the connection's share is exceeded.
    pub fn take(&self, amount: usize) -> Result<Permit, Full> {
        let mut permit = self.count(amount);
        let before = self.own().map_or(0, |own| own.load(Relaxed).saturating_sub(amount));
        let refused = match self.limit() {
            None => Some(Full::Node { limit: self.quota.max.load(Relaxed) }),
            // A single item may be larger than the share.
            Some(limit) if before > 0 && before + amount > limit => {
                Some(Full::Connection { limit })
            }
            Some(_) => None,
        };
        let Some(full) = refused else { return Ok(permit) };
        // Waiters are not notified, because no more is available than before.
        permit.release();
        Err(full)
    }

    /// Whether a stream must wait before it takes more.
    #[must_use]
    pub fn is_full(&self) -> bool {
        let own = self.own().map_or(0, |own| own.load(Relaxed));
        self.quota.is_exhausted() || (own > 0 && self.limit().is_none_or(|limit| own >= limit))
    }

    /// The connection's current share; `None` if more than the quota is in use.
    fn limit(&self) -> Option<usize> {
        let free = self.quota.max.load(Relaxed).checked_sub(self.quota.taken())?;
        Some((self.quota.max.load(Relaxed) / 4).min(free).max(CONNECTION_SHARE_MIN))
    }

    /// Takes a part even if that exceeds the quota, for resources that are already in use.
    #[must_use]
    pub fn count(&self, amount: usize) -> Permit {
        self.quota.taken.fetch_add(amount, Relaxed);
        if let Some(own) = self.own() {
            own.fetch_add(amount, Relaxed);
        }
        Permit { share: self.clone(), amount }
    }

    /// Waits until enough is available, and takes it. Cancel safe.
    pub async fn wait(&self, amount: usize) -> Permit {
        // Waiting for more than the whole quota would never end.
        let amount = amount.min(self.quota.max.load(Relaxed) / 4);
        if let Some(held) = self.take_or_first(amount) {
            return held;
        }
        loop {
            let returned = async {
                match &self.caller {
                    Some(caller) => {
                        caller.0.returned[self.quota.resource as usize].notified().await
                    }
                    None => core::future::pending().await,
                }
            };
            let _ = timeout(CHECK_INTERVAL, returned).await;
            if let Some(held) = self.take_or_first(amount) {
                // There may be enough left for another waiter.
                held.share.notify();
                return held;
            }
        }
    }

    /// Takes a part. A connection without any gets one up to the ceiling, so that a few stalled
    /// readers do not block the streams of other connections.
    fn take_or_first(&self, amount: usize) -> Option<Permit> {
        if self.quota.is_exhausted() {
            return None;
        }
        let has_none = self.own().is_some_and(|own| own.load(Relaxed) == 0);
        self.take(amount).ok().or_else(|| has_none.then(|| self.count(amount)))
    }

    fn own(&self) -> Option<&AtomicUsize> {
        Some(&self.caller.as_ref()?.0.amounts[self.quota.resource as usize])
    }

    fn notify(&self) {
        if let Some(caller) = &self.caller {
            caller.0.returned[self.quota.resource as usize].notify_one();
        }
    }
}

/// Waits until a connection must be closed: the first exhausted one of its `shares` makes others
/// wait, and it has released nothing of its part for [`STALL_TIMEOUT`]. List the shares in the order in
/// which they block each other.
pub async fn stalled<const N: usize>(shares: [Share; N]) {
    let progress = || {
        let exhausted = shares.iter().find(|share| share.quota.is_exhausted())?;
        let (taken, resource) = (&exhausted.caller.as_ref()?.0, exhausted.quota.resource);
        let holds = taken.amounts[resource as usize].load(Relaxed) > 0;
        holds.then(|| (resource, taken.releases[resource as usize].load(Relaxed)))
    };
    let mut before = None;
    loop {
        sleep_until(Instant::now() + STALL_TIMEOUT).await;
        let now = progress();
        if now.is_some() && now == before {
            return;
        }
        before = now;
    }
}

impl Permit {
    /// Splits off a part that can be released separately.
    #[must_use]
    pub fn split(&mut self, amount: usize) -> Self {
        let amount = amount.min(self.amount);
        self.amount -= amount;
        Self { share: self.share.clone(), amount }
    }

    /// Takes more of the same resource.
    ///
    /// # Errors
    /// As [`Share::take`].
    pub fn grow(&mut self, amount: usize) -> Result<(), Full> {
        self.amount += core::mem::take(&mut self.share.take(amount)?.amount);
        Ok(())
    }

    fn release(&mut self) {
        let amount = core::mem::take(&mut self.amount);
        self.share.quota.taken.fetch_sub(amount, Relaxed);
        if let Some(own) = self.share.own() {
            own.fetch_sub(amount, Relaxed);
        }
    }

    /// The amount.
    #[must_use]
    pub const fn amount(&self) -> usize {
        self.amount
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.amount > 0 {
            self.release();
            if let Some(caller) = &self.share.caller {
                caller.0.releases[self.share.quota.resource as usize].fetch_add(1, Relaxed);
            }
            self.share.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use core::{
        pin::pin,
        task::{Context, Waker},
    };

    use super::*;

    fn fill(quota: &Arc<Quota>, caller: &Caller) -> Vec<Permit> {
        let share = quota.of(Some(caller));
        std::iter::from_fn(|| share.take(1).ok()).collect()
    }

    #[test]
    fn no_number_of_greedy_connections_takes_everything() {
        let quota = Quota::new(Resource::Streams, 16_384);
        let greedy: Vec<_> = (0..8).map(|_| fill(&quota, &Caller::default())).collect();
        let took: Vec<_> = greedy.iter().map(Vec::len).collect();
        assert_eq!(took, [4_096, 4_096, 4_096, 2_048, 1_024, 512, 256, 128]);
        assert!(quota.of(Some(&Caller::default())).take(1).is_ok(), "the next one gets some");
        drop(greedy);
        assert_eq!(quota.taken(), 0);
    }

    #[test]
    fn a_few_are_no_share_and_what_has_no_connection_is_only_counted() {
        let quota = Quota::new(Resource::Waits, 20);
        let caller = Caller::default();
        let held = fill(&quota, &caller);
        assert_eq!(held.len(), CONNECTION_SHARE_MIN);
        assert_eq!(
            quota.of(Some(&caller)).take(1).err(),
            Some(Full::Connection { limit: CONNECTION_SHARE_MIN })
        );
        let own: Vec<_> = (0..4).map(|_| quota.of(None).take(1).expect("there are four")).collect();
        assert_eq!(quota.of(None).take(1).err(), Some(Full::Node { limit: 20 }));
        drop((held, own));
        assert_eq!(quota.taken(), 0);
        assert_eq!(
            fill(&quota, &caller).len(),
            CONNECTION_SHARE_MIN,
            "the connection's own count is down again"
        );
    }

    #[test]
    fn one_thing_may_be_larger_than_a_share_and_parts_are_given_back_apart() {
        let quota = Quota::new(Resource::Bytes, 1_000);
        let caller = Caller::default();
        let share = quota.of(Some(&caller));
        let mut large = share.take(700).expect("it is the only one");
        assert!(share.take(100).is_err());
        let part = large.split(600);
        drop(large);
        assert_eq!(quota.taken(), 600);
        drop(part);
        let mut grown = share.take(100).expect("all is free");
        grown.grow(150).expect("a quarter in all");
        assert!(grown.grow(1).is_err());
        assert_eq!((grown.amount(), quota.taken()), (250, 250));
    }

    #[tokio::test(start_paused = true)]
    async fn first_parts_end_at_a_ceiling_and_only_stalled_holders_are_closed() {
        for (resource, ceiling) in [(Resource::Bytes, 900), (Resource::Queued, 1_500)] {
            let quota = Quota::new(resource, 1_000);
            let connection = || quota.of(Some(&Caller::default()));
            let mut held = Vec::from_iter(std::iter::from_fn(|| connection().take_or_first(100)));
            assert_eq!(quota.taken(), ceiling);
            assert!(connection().is_full());
            let is_closed =
                async |share| timeout(STALL_TIMEOUT * 5, stalled([share])).await.is_ok();
            assert!(is_closed(held[0].share.clone()).await);
            assert!(!is_closed(connection()).await, "it holds nothing");
            let slow = held[1].share.clone();
            let reads = async {
                loop {
                    sleep_until(Instant::now() + STALL_TIMEOUT / 2).await;
                    drop(slow.count(1));
                }
            };
            tokio::select! {
                is_closed = is_closed(slow.clone()) => assert!(!is_closed, "it reads"),
                () = reads => {}
            }
            held.pop();
            assert!(!is_closed(held[0].share.clone()).await, "no other connection waits");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn who_waits_for_bytes_gets_them_when_some_are_given_back() {
        let quota = Quota::new(Resource::Bytes, 1_000);
        let (caller, other) = (Caller::default(), Caller::default());
        let share = quota.of(Some(&caller));
        let first = share.take(250).expect("a quarter");
        let mut next = pin!(share.wait(100));
        assert!(next.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(first);
        let next = next.await;
        assert_eq!((next.amount(), quota.taken()), (100, 100));
        // It is also notified of bytes that another connection releases.
        let all = quota.of(Some(&other)).take(900).expect("it is the only one");
        let mut more = pin!(share.wait(100));
        assert!(more.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(all);
        assert_eq!(more.await.amount(), 100);
        let whole = quota.of(Some(&Caller::default())).wait(5_000).await;
        assert_eq!(whole.amount(), 250, "a request above the quota does not wait forever");
    }
}
