//! Charges each command of a caller to a namespace, on this node (`buckets.rs`).
//!
//! A name counts for its namespace. A name of none, and a command without names, count for the
//! caller's namespace. A caller without one has no quota, unless it may write nothing at all.
//! A namespace has up to two accounts: one for all commands, and one for all but its events.

use std::{collections::BTreeMap, sync::Mutex};

use tokio::time::Instant;

use super::buckets::{Buckets, Meter};
use quorate_proto::{
    auth::v1::{Access, Kind, Namespace},
    command::v1::{Reason, Refusal, command::Op},
    refusal,
};
use quorate_replica::{Handle, to_refusal};
use quorate_state_machine::{Rate, Requirement, Requires, Rights, namespace_of, policy};
use quorate_types::{Duration, lock};

/// A change of permissions counts as this many writes, because all open calls are authorized again.
const PERMISSION_CHANGE_WRITES: f64 = 50.0;

/// The rate of all users together that have no namespace and may write nothing. They can still send
/// commands that need no grant, such as the end of a session.
const READERS_PER_SECOND: u64 = 100;

/// The name of their account, which no namespace can have.
const READERS: &[u8] = b"/";

/// The quotas of a namespace's accounts. Events count only against the first.
const QUOTAS: [&str; 2] = ["writes_per_second", "non_event_writes_per_second"];

/// The rates of a node.
#[derive(Debug, Default)]
pub(crate) struct Rates(Mutex<Accounts>);

#[derive(Debug, Default)]
struct Accounts {
    /// The version of the permissions that the rates are from.
    version: u64,
    /// For each namespace, the position in `limited` of each of [`QUOTAS`]; `None` if it is unlimited.
    positions: BTreeMap<Vec<u8>, [Option<usize>; 2]>,
    /// The accounts, by their namespace and their quota.
    limited: Vec<((String, &'static str), Buckets)>,
    /// What the current request costs each account. It is kept to save an allocation.
    costs: Vec<(usize, f64)>,
}

/// A request that must wait.
#[derive(Debug)]
pub(crate) struct RateLimited {
    pub(crate) refusal: Refusal,
    pub(crate) until: Instant,
}

/// A request, with the way in which it is counted.
#[derive(Clone, Copy)]
struct Charge<'a> {
    request: &'a dyn Requires,
    meter: Meter,
    counts_locks: bool,
    /// Whether each name counts, and not only the request.
    is_per_name: bool,
    /// Whether its writes to streams are events.
    adds_events: bool,
    /// The account for what belongs to no namespace.
    home: Option<&'a [u8]>,
}

impl<'a> Charge<'a> {
    /// `None` if the command is not counted here. Only the rate of writes applies to an administrator,
    /// so that a tenant cannot keep it from intervening.
    fn of(op: &'a Op, rate: Rate, home: Option<&'a [u8]>, is_administrator: bool) -> Option<Self> {
        let meter = match rate {
            Rate::CountedEarlier => return None,
            Rate::Counted | Rate::CountedWithLocks | Rate::Commit { .. } => Meter::Write,
            _ if is_administrator => return None,
            Rate::Abort { by_resolver: false } => Meter::Write,
            // A resolver's aborts slow its reports, and not the writes of the applications.
            Rate::Control | Rate::Report | Rate::Abort { by_resolver: true } => Meter::Control,
            Rate::Erasure => Meter::Erasure,
            Rate::Freeing => Meter::Freeing,
        };
        let counts_locks = !matches!(rate, Rate::Counted | Rate::Commit { .. });
        let is_per_name = meter == Meter::Write && !matches!(rate, Rate::Abort { .. });
        let adds_events = policy(op).adds_events();
        Some(Self { request: op, meter, counts_locks, is_per_name, adds_events, home })
    }
}

fn home_of(rights: &Rights) -> Option<&[u8]> {
    let is_reader = || rights.is_restricted() && !rights.may_write_anything();
    rights.home().map(|home| home.name.as_bytes()).or_else(|| is_reader().then_some(READERS))
}

impl Accounts {
    fn configure(&mut self, namespaces: Vec<Namespace>, now: Instant) {
        let rates = namespaces.into_iter().map(|row| {
            let quotas = row.quotas.unwrap_or_default();
            (row.name, [quotas.writes_per_second(), quotas.non_event_writes_per_second()])
        });
        let readers = (String::from_utf8_lossy(READERS).into_owned(), [READERS_PER_SECOND, 0]);
        let mut old: BTreeMap<_, Buckets> = self.limited.drain(..).collect();
        self.positions.clear();
        for (name, rates) in rates.chain([readers]) {
            let positions = [0, 1].map(|at| {
                let key = (name.clone(), QUOTAS[at]);
                let rate = rates[at];
                (rate > 0).then(|| {
                    let kept = old.remove(&key).filter(|old| old.writes_per_second() == rate);
                    self.limited.push((key, kept.unwrap_or_else(|| Buckets::new(rate, now))));
                    self.limited.len() - 1
                })
            });
            self.positions.insert(name.into(), positions);
        }
    }

    /// Fills `costs`.
    fn price(&mut self, charge: Charge<'_>) {
        let Charge { request, counts_locks, is_per_name, adds_events, home, .. } = charge;
        let Self { positions, costs, .. } = self;
        let mut is_charged = false;
        let mut is_change = false;
        costs.clear();
        let mut add = |namespace: Option<&[u8]>, count: f64, is_event: bool| {
            let named = namespace.and_then(|name| positions.get(name));
            let Some(&[all, non_event]) = named.or_else(|| positions.get(home?)) else { return };
            for account in all.into_iter().chain(non_event.filter(|_| !is_event)) {
                match costs.iter_mut().find(|(known, _)| *known == account) {
                    Some((_, sum)) if is_per_name => *sum += count,
                    Some(_) => {}
                    None => costs.push((account, count)),
                }
            }
        };
        request.requires(&mut |requirement| {
            let (kind, namespace, count) = match &requirement {
                // The remaining requirements are the grants that the change concerns.
                _ if is_change => return,
                Requirement::Grant(grant)
                    if grant.access != Access::Read
                        && grant.kind != Kind::Cluster
                        && (grant.kind != Kind::Lock || counts_locks) =>
                {
                    (grant.kind, namespace_of(grant.kind, grant.names.first()), 1.0)
                }
                Requirement::Partitions { access, topic, writes, .. }
                    if *access != Access::Read =>
                {
                    let namespace = namespace_of(Kind::Stream, topic.as_bytes());
                    (Kind::Stream, namespace, (*writes).max(1) as f64)
                }
                Requirement::AnyMode => {
                    is_change = true;
                    (Kind::Cluster, None, PERMISSION_CHANGE_WRITES)
                }
                _ => return,
            };
            is_charged = true;
            add(namespace, count, adds_events && kind == Kind::Stream);
        });
        if !is_charged {
            add(None, 1.0, false);
        }
    }

    /// Takes all tokens of a request, or none.
    fn take(&mut self, charge: Charge<'_>, now: impl FnOnce() -> Instant) -> Option<RateLimited> {
        let meter = charge.meter;
        self.price(charge);
        let now = self.costs.first().map(|_| now())?;
        for &(account, _) in &self.costs {
            let ((name, quota), buckets) = &mut self.limited[account];
            let wait = buckets.wait(meter, now);
            if !wait.is_zero() {
                let refusal = rate_limited((name, quota), buckets, meter, wait);
                return Some(RateLimited { refusal, until: now + wait });
            }
        }
        for &(account, count) in &self.costs {
            self.limited[account].1.take(meter, count);
        }
        None
    }

    /// Takes the tokens of a request that passes although there are none.
    fn overdraw(&mut self, charge: Charge<'_>, now: Instant) {
        let meter = charge.meter;
        self.price(charge);
        for &(account, count) in &self.costs {
            let buckets = &mut self.limited[account].1;
            buckets.wait(meter, now);
            buckets.take(meter, count);
        }
    }
}

fn rate_limited(
    (name, quota): (&str, &str),
    buckets: &Buckets,
    meter: Meter,
    wait: Duration,
) -> Refusal {
    let limit = buckets.per_second(meter);
    let unit = meter.unit();
    let futile = if meter == Meter::Freeing { ", and this one would change nothing" } else { "" };
    if name.as_bytes() == READERS {
        let message = format!(
            "the users without a namespace or a grant to write have used their {limit} calls per \
             second: wait {wait:.1?}"
        );
        return refusal(Reason::RateLimited, message).with("limit", limit);
    }
    let flag = quota.replace('_', "-");
    let message = format!(
        "namespace {name:?} has used its {limit} {unit} per second{futile}: wait {wait:.1?}, or ask \
         an administrator to raise the quota with `quorate namespace update --{flag}`"
    );
    let refusal = refusal(Reason::RateLimited, message).with("namespace", name);
    refusal.with("quota", quota).with("limit", buckets.writes_per_second())
}

impl Rates {
    /// Counts a command that was allowed, as its policy says.
    pub(crate) fn admit(
        &self,
        node: &Handle,
        rights: &Rights,
        op: &Op,
        rate: Rate,
    ) -> Result<Option<RateLimited>, Refusal> {
        match Charge::of(op, rate, home_of(rights), rights.is_administrator()) {
            Some(charge) => self.charge(node, rights, charge),
            None => Ok(None),
        }
    }

    /// Counts a command that [`Rates::admit`] has limited, and that passes nevertheless.
    pub(crate) fn overdraw(
        &self,
        node: &Handle,
        rights: &Rights,
        op: &Op,
        rate: Rate,
    ) -> Result<(), Refusal> {
        let charge = Charge::of(op, rate, home_of(rights), rights.is_administrator());
        self.with_accounts(node, rights.head().version, |accounts| {
            charge.map(|charge| accounts.overdraw(charge, Instant::now()))
        })?;
        Ok(())
    }

    /// Counts one write for each name of a batch whose caller waits in this node if it is limited.
    pub(crate) fn admit_batch(
        &self,
        node: &Handle,
        rights: &Rights,
        request: &dyn Requires,
    ) -> Result<Option<RateLimited>, Refusal> {
        let home = home_of(rights);
        let charge = Charge {
            request,
            meter: Meter::Bulk,
            counts_locks: false,
            is_per_name: true,
            adds_events: true,
            home,
        };
        self.charge(node, rights, charge)
    }

    /// How long a batch of Kafka's records would have to wait in a namespace. Takes nothing.
    pub(crate) fn delay_of_batch(&self, namespace: &str) -> Duration {
        let mut accounts = lock(&self.0);
        let Some(&[Some(account), _]) = accounts.positions.get(namespace.as_bytes()) else {
            return Duration::ZERO;
        };
        accounts.limited[account].1.wait(Meter::Bulk, Instant::now())
    }

    /// Counts a command that this node proposes for the first of these names that is in a namespace.
    /// Returns when it may be proposed, if that is later.
    pub(crate) fn reserve(
        &self,
        node: &Handle,
        names: &[&str],
    ) -> Result<Option<Instant>, Refusal> {
        let version = node.view().auth_version().map_err(to_refusal)?;
        self.with_accounts(node, version, |accounts| {
            let namespaces =
                names.iter().filter_map(|name| namespace_of(Kind::Cluster, name.as_bytes()));
            let both = *namespaces.filter_map(|name| accounts.positions.get(name)).next()?;
            let mut wait = Duration::ZERO;
            let now = Instant::now();
            for account in both.into_iter().flatten() {
                let buckets = &mut accounts.limited[account].1;
                wait = wait.max(buckets.wait(Meter::Background, now));
                buckets.take(Meter::Background, 1.0);
            }
            (!wait.is_zero()).then(|| now + wait)
        })
    }

    fn charge(
        &self,
        node: &Handle,
        rights: &Rights,
        charge: Charge<'_>,
    ) -> Result<Option<RateLimited>, Refusal> {
        self.with_accounts(node, rights.head().version, |accounts| {
            let has_limits = accounts.limited.len() > 1 || charge.home == Some(READERS);
            has_limits.then(|| accounts.take(charge, Instant::now)).flatten()
        })
    }

    /// Uses the accounts of at least this version of the permissions. Without users there are none.
    fn with_accounts<T>(
        &self,
        node: &Handle,
        version: u64,
        action: impl FnOnce(&mut Accounts) -> Option<T>,
    ) -> Result<Option<T>, Refusal> {
        if version == 0 {
            return Ok(None);
        }
        let mut accounts = lock(&self.0);
        if accounts.version < version {
            let all = node.view().namespaces(&Default::default()).map_err(to_refusal)?;
            accounts.configure(all.namespaces, Instant::now());
            accounts.version = version;
        }
        Ok(action(&mut accounts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::{
        auth::v1::Quotas,
        event::v1::{AppendRequest, Event, SetPrefixLimitsRequest},
        kv::v1::PutRequest,
    };

    fn namespaces(rate: u64) -> Vec<Namespace> {
        let namespace = |(name, rate): (&str, u64)| Namespace {
            name: name.to_owned(),
            quotas: Some(Quotas { writes_per_second: Some(rate), ..Quotas::default() }),
            ..Namespace::default()
        };
        [("a", rate), ("b", rate), ("free", 0)].map(namespace).into()
    }

    fn accounts(rate: u64, now: Instant) -> Accounts {
        let mut accounts = Accounts::default();
        accounts.configure(namespaces(rate), now);
        accounts
    }

    fn offer(accounts: &mut Accounts, op: &Op, home: &str, now: Instant) -> Option<RateLimited> {
        let charge = Charge::of(op, policy(op).rate, Some(home.as_bytes()), false)?;
        accounts.take(charge, || now)
    }

    fn append(streams: &[(&str, usize)]) -> Op {
        let event = |stream: &str| Event { stream: stream.to_owned(), ..Event::default() };
        let events = streams.iter().flat_map(|(stream, count)| vec![event(stream); *count]);
        Op::Append(AppendRequest { events: events.collect(), ..AppendRequest::default() })
    }

    #[test]
    fn a_namespace_gets_its_rate_on_average_and_takes_nothing_from_others() {
        let now = Instant::now();
        let accounts = &mut accounts(10, now);
        let batch = append(&[("a/x", 29)]);
        assert!(offer(accounts, &batch, "b", now).is_none(), "a batch may leave a debt");
        accounts.configure(namespaces(10), now);
        let both = append(&[("b/x", 20), ("a/x", 20)]);
        let limited = offer(accounts, &both, "b", now).expect("the debt is kept");
        assert_eq!((limited.until - now).as_secs(), 2);
        let other = append(&[("b/x", 20)]);
        assert!(offer(accounts, &other, "b", now).is_none(), "a refusal takes nothing");
        assert!((0..9).all(|_| offer(accounts, &append(&[("free/x", 99)]), "a", now).is_none()));
        assert!(offer(accounts, &batch, "b", limited.until).is_none());
    }

    #[test]
    fn only_events_exceed_the_rate_for_all_but_events() {
        let (now, accounts, mut all) = (Instant::now(), &mut Accounts::default(), namespaces(100));
        all[0].quotas.as_mut().unwrap().non_event_writes_per_second = Some(2);
        accounts.configure(all, now);
        let put = PutRequest { key: "a/k".into(), ..PutRequest::default() };
        for (op, passed, quota) in
            [(put.into(), 2, QUOTAS[1]), (append(&[("a/x", 1)]), 98, QUOTAS[0])]
        {
            assert!((0..passed).all(|_| offer(accounts, &op, "a", now).is_none()));
            let limited = offer(accounts, &op, "a", now).expect("the rate is used up");
            assert_eq!(limited.refusal.metadata["quota"], quota);
        }
    }

    #[test]
    fn no_write_takes_the_tokens_of_releases() {
        let now = Instant::now();
        let accounts = &mut accounts(1, now);
        for op in Op::all().filter(|op| policy(op).rate != Rate::Freeing) {
            (0..20).for_each(|_| drop(offer(accounts, &op, "a", now)));
        }
        assert!(offer(accounts, &Op::Release(Default::default()), "a", now).is_none());
    }

    #[test]
    fn each_command_of_a_tenant_counts_against_a_rate_of_its_namespace() {
        let prefix = |prefix: &str| {
            let prefix = prefix.to_owned();
            Op::SetPrefixLimits(SetPrefixLimitsRequest { prefix, ..Default::default() })
        };
        let named = [prefix("a/"), prefix("a"), append(&[("none/x", 1)]), append(&[("x", 1)])];
        for op in Op::all().chain(named) {
            let now = Instant::now();
            let accounts = &mut accounts(1, now);
            // Put streams and Kafka's batches pass `admit_batch`, and the others `reserve`.
            let is_counted_earlier = matches!(
                op,
                Op::PutBatch(_)
                    | Op::Produce(_)
                    | Op::CommitQuery(_)
                    | Op::CommitQueries(_)
                    | Op::SaveKafkaGroup(_)
            );
            for home in ["a", "/"] {
                let limited = (0..200).find_map(|_| offer(accounts, &op, home, now));
                assert_eq!(limited.is_none(), is_counted_earlier, "{op:?} of {home}");
            }
            let is_of_a = matches!(&op, Op::SetPrefixLimits(rule) if rule.prefix == "a/");
            assert_eq!(offer(accounts, &op, "b", now).is_some(), is_of_a, "{op:?}");
        }
    }
}
