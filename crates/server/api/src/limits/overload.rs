//! Overload control. An adaptive limit bounds the calls in flight: it follows their latency, and
//! each request class can use only a part of it. In addition, calls are shed by class while
//! runnable tasks wait too long for the CPU.
//!
//! Lists are shed first, then keys, then locks. Calls that keep sessions alive are never shed: a
//! session that expires under load releases its locks and registrations, which causes more load.
//! Rejected calls were not begun and did not wait, because a queue here would use the time that the
//! calls behind it lack. To make rejections cheap, calls are checked before any other work, and front
//! ends can prepare the responses. The check never reads a request; the handler of a range read
//! does, and then asks for admission as a list.
//!
//! A tenant inside its share of the limit is not rejected while another one is above its own.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    adaptive::{AdaptiveLimit, Permit},
    shed::{self, LoadShed},
};
use crate::operation::{Class, Kind};
use quorate_metrics::{Metrics, OverloadReading};
use quorate_net::{Quota, Resource, Tenant};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
    status::retry_delay,
};
use quorate_types::Duration;

/// The assumed deadline of calls. If a call has a shorter deadline, its latency gets a
/// proportionally higher weight: the mean latency may be half of the deadline, as the limit's target
/// is half of this. That applies only to a latency that the load has raised, because the caller
/// chooses the deadline.
const ASSUMED_TIMEOUT: Duration = Duration::from_millis(500);

/// Shorter deadlines count as this one: missing a few milliseconds is no sign of overload.
const ASSUMED_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// A call that begins with at most this many in flight measures the baseline latency.
const BASELINE_CALLS_MAX: usize = 64;

/// A latency of this many times the baseline counts as raised by load.
const LOADED_LATENCY_FACTOR: u32 = 2;

/// How long a runnable task may wait for the CPU. Tens of milliseconds are normal on a busy
/// machine. This covers load that the limit does not control, such as streams or other processes.
const DELAY_TARGET: Duration = Duration::from_millis(100);

/// How long the delay must stay above [`DELAY_TARGET`].
const DELAY_INTERVAL: Duration = Duration::from_millis(200);

/// How a node limits concurrent calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum OverloadControl {
    /// An adaptive limit that follows the latency, up to the fixed one, and shedding of less
    /// important classes.
    #[default]
    Adaptive,
    /// Only the fixed limits.
    Fixed,
}

/// Why a call was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverloadCause {
    /// The part of the limit for the call's class is in use.
    Limit,
    /// The call's class is being shed.
    Shed,
}

impl OverloadCause {
    /// The label of this cause in metrics.
    const fn name(self) -> &'static str {
        match self {
            Self::Limit => "limit",
            Self::Shed => "shed",
        }
    }

    /// The refusal of a rejected call of this class.
    #[must_use]
    pub fn refusal(self, class: Class) -> Refusal {
        let class = class.name();
        let message = match self {
            Self::Limit => format!(
                "too many concurrent calls, no more {class} are accepted: retry later or use \
                 another node"
            ),
            Self::Shed => format!(
                "node overloaded: requests of class {class} are shed before more important ones; \
                 retry later or use another node"
            ),
        };
        refusal(Reason::Overloaded, message).with("class", class)
    }
}

/// The baseline latency of one kind of call, without load, in nanoseconds: an average that rises
/// quickly and falls slowly, so that it is near the slower calls of a mix.
#[derive(Debug, Default)]
struct BaselineLatency(AtomicU64);

impl BaselineLatency {
    fn get(&self) -> Duration {
        Duration::from_nanos(self.0.load(Relaxed))
    }

    fn record(&self, latency: Duration) {
        let mean = self.get();
        let mean = match latency.checked_sub(mean) {
            Some(more) => mean + more / 8,
            None => mean - (mean - latency) / 64,
        };
        // A concurrent sample may be lost, which an average tolerates.
        self.0.store(u64::try_from(mean.as_nanos()).unwrap_or(u64::MAX), Relaxed);
    }
}

/// Whether a call ended because the node is unavailable or full. The latency of such a call says
/// nothing about load.
pub(crate) fn is_rejection<T>(result: &Result<T, Refusal>) -> bool {
    result.as_ref().is_err_and(|refusal| retry_delay(refusal.reason()).is_some())
}

/// A call in flight.
#[derive(Debug)]
pub(crate) struct Slot {
    /// `None` if the call was admitted beyond the limit.
    permit: Option<Permit>,
    _of_tenant: Option<quorate_net::Permit>,
}

impl Slot {
    /// Releases the slot without reporting a latency.
    pub(crate) fn ignore(self) {
        self.permit.into_iter().for_each(|permit| permit.end(None));
    }
}

/// The overload control of a node.
#[derive(Debug)]
pub(crate) struct Overload {
    limit: Arc<AdaptiveLimit>,
    /// Counts the slots of tenants, and those beyond the limit.
    tenants: Arc<Quota>,
    shed: Arc<LoadShed>,
    reads: BaselineLatency,
    changes: BaselineLatency,
    metrics: Metrics,
}

impl Overload {
    pub(crate) fn new(calls_max: usize, metrics: Metrics) -> Self {
        let limit = Arc::new(AdaptiveLimit::new(calls_max));
        let shed = Arc::new(LoadShed::new(shed::Config {
            target: DELAY_TARGET,
            interval: DELAY_INTERVAL,
            classes: 4,
            never_shed: 1,
        }));
        metrics.read_overload({
            let limit = Arc::clone(&limit);
            let shed = Arc::clone(&shed);
            move || OverloadReading {
                limit: limit.limit(),
                in_flight: limit.in_flight(),
                pressure: shed.pressure(),
            }
        });
        Self {
            limit,
            tenants: Quota::new(Resource::Calls, calls_max),
            shed,
            reads: BaselineLatency::default(),
            changes: BaselineLatency::default(),
            metrics,
        }
    }

    /// Admits or rejects a call that turned out to be a list.
    pub(crate) fn admit_list(&self, tenant: Tenant) -> Result<(), Refusal> {
        let class = Class::Lists;
        let admission = self.check_shedding(class, tenant).and_then(|()| {
            if self.limit.fits(class) {
                Ok(())
            } else {
                self.reject(class, tenant, OverloadCause::Limit)
            }
        });
        admission.map_err(|why| why.refusal(class))
    }

    /// Measures how long an admitted call waited for the CPU, if a measurement is due.
    pub(crate) async fn measure(&self, class: Class, arrival: Instant) {
        self.shed.measure(class as u8, arrival).await;
    }

    /// Admits a call, with a slot if the limit applies to it.
    pub(crate) fn enter(
        &self,
        kind: Kind,
        class: Class,
        tenant: Tenant,
    ) -> Result<Option<Slot>, OverloadCause> {
        self.check_shedding(class, tenant)?;
        // The latency of calls that wait or stream says nothing about load. And calls that keep
        // sessions alive must not wait until a new overload is over: lowering a limit takes time.
        if !matches!(kind, Kind::Read | Kind::Change) || class == Class::Sessions {
            return Ok(None);
        }
        self.acquire_slot(class, tenant).map(Some)
    }

    pub(crate) fn acquire_slot(&self, class: Class, tenant: Tenant) -> Result<Slot, OverloadCause> {
        let permit = self.limit.try_acquire(class);
        if permit.is_none() {
            self.reject(class, tenant, OverloadCause::Limit)?;
        }
        let is_counted = tenant.is_limited() || permit.is_none();
        let _of_tenant = is_counted.then(|| self.tenants.of(None).for_tenant(tenant).count(1));
        Ok(Slot { permit, _of_tenant })
    }

    /// Releases a slot and reports the call's latency, relative to its deadline `allowed`, unless it
    /// was rejected.
    pub(crate) fn leave(
        &self,
        slot: Slot,
        kind: Kind,
        was_rejected: bool,
        allowed: Option<Duration>,
    ) {
        let Some(slot) = slot.permit else { return };
        if was_rejected {
            return slot.end(None);
        }
        let baseline = if kind == Kind::Read { &self.reads } else { &self.changes };
        let latency = slot.age();
        // If the deadline may have ended the call, its duration is only a lower bound of the
        // latency.
        let hit_deadline = allowed.is_some_and(|allowed| latency >= allowed / 2);
        if slot.in_flight() <= BASELINE_CALLS_MAX && (!hit_deadline || latency > baseline.get()) {
            baseline.record(latency);
        }
        let allowed = allowed.filter(|_| latency > LOADED_LATENCY_FACTOR * baseline.get());
        let effective_timeout = allowed
            .map_or(ASSUMED_TIMEOUT, |allowed| allowed.clamp(ASSUMED_TIMEOUT_MIN, ASSUMED_TIMEOUT));
        slot.end(Some(latency.mul_f64(ASSUMED_TIMEOUT.div_duration_f64(effective_timeout))));
    }

    fn check_shedding(&self, class: Class, tenant: Tenant) -> Result<(), OverloadCause> {
        if self.shed.admit(class as u8) {
            Ok(())
        } else {
            self.reject(class, tenant, OverloadCause::Shed)
        }
    }

    /// Fails, unless another tenant causes the overload.
    fn reject(
        &self,
        class: Class,
        tenant: Tenant,
        why: OverloadCause,
    ) -> Result<(), OverloadCause> {
        if self.tenants.taken() > 0 && self.tenants.is_crowded_out(tenant, self.limit.limit()) {
            return Ok(());
        }
        Err(self.refused(class, why))
    }

    fn refused(&self, class: Class, why: OverloadCause) -> OverloadCause {
        self.metrics.record_overload_refused(class.name(), why.name());
        why
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::limits::adaptive::{LATENCY_MAX, LIMIT_MIN};

    const MS: Duration = Duration::from_millis(1);

    fn is_admitted(overload: &Overload, class: Class) -> bool {
        overload.enter(Kind::Change, class, Tenant::UNLIMITED).is_ok()
    }

    /// Reports a high delay until this many tenths of a class are shed.
    async fn stand(overload: &Overload, pressure: u32) {
        for _ in 0..5_000 {
            if overload.shed.pressure() >= pressure {
                return;
            }
            advance(MS).await;
            overload.shed.observe(Class::Keys as u8, 120 * MS);
        }
        panic!("the pressure never came to {pressure}");
    }

    fn refused(metrics: &Metrics, class: Class, why: &str) -> String {
        let row = format!(
            "quorate_overload_refused_total{{class=\"{}\",reason=\"{why}\"}} ",
            class.name()
        );
        let text = metrics.encode();
        let line = text.lines().find_map(|line| line.strip_prefix(&row));
        line.expect("the row is there from the start").to_owned()
    }

    #[tokio::test(start_paused = true)]
    async fn lists_are_shed_first_and_sessions_never() {
        let metrics = Metrics::new();
        let overload = Overload::new(1_000, metrics.clone());
        let classes = [Class::Lists, Class::Keys, Class::Locks, Class::Sessions];
        let admitted =
            || classes.map(|class| (0..10).filter(|_| is_admitted(&overload, class)).count());
        assert_eq!(admitted(), [10, 10, 10, 10]);
        stand(&overload, 10).await;
        assert_eq!(admitted(), [0, 10, 10, 10], "lists, wholly");
        stand(&overload, 20).await;
        assert_eq!(admitted(), [0, 0, 10, 10], "keys too");
        stand(&overload, 30).await;
        assert_eq!(admitted(), [0, 0, 0, 10]);
        assert_eq!(
            overload.admit_list(Tenant::UNLIMITED).map_err(|why| why.reason()),
            Err(Reason::Overloaded)
        );
        assert_eq!(refused(&metrics, Class::Lists, "shed"), "31");
        assert_eq!(refused(&metrics, Class::Sessions, "shed"), "0");
        advance(Duration::from_secs(60)).await;
        assert_eq!(admitted(), [10, 10, 10, 10], "no call waits any more");
    }

    #[tokio::test(start_paused = true)]
    async fn each_class_fills_its_part_of_the_limit() {
        let metrics = Metrics::new();
        let overload = Overload::new(100, metrics.clone());
        let fill = |class| {
            let slots =
                std::iter::from_fn(|| overload.enter(Kind::Change, class, Tenant::UNLIMITED).ok());
            slots.collect::<Vec<_>>()
        };
        let lists = fill(Class::Lists);
        assert_eq!(lists.len(), 50);
        let why = overload
            .enter(Kind::Change, Class::Lists, Tenant::UNLIMITED)
            .expect_err("there is no more for lists");
        let message = why.refusal(Class::Lists).message;
        assert!(message.contains("no more lists"), "{message}");
        assert!(overload.admit_list(Tenant::UNLIMITED).is_ok(), "admitted ones may continue");
        let keys = fill(Class::Keys);
        assert_eq!(keys.len(), 90 - 50);
        assert!(
            overload.admit_list(Tenant::UNLIMITED).is_err(),
            "a key that turns out to be a list"
        );
        assert_eq!(fill(Class::Locks).len(), 100 - 90);
        let renewal = overload
            .enter(Kind::Change, Class::Sessions, Tenant::UNLIMITED)
            .expect("it needs no slot");
        assert!(renewal.is_none());
        drop(keys);
        assert_eq!((fill(Class::Lists).len(), fill(Class::Keys).len()), (0, 40));
        assert_eq!(refused(&metrics, Class::Lists, "limit"), "4");
        assert_eq!(refused(&metrics, Class::Lists, "shed"), "0");
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_follows_the_latency_within_its_bounds() {
        let overload = Overload::new(4_096, Metrics::new());
        let end_all = async |count, windows, latency| {
            for _ in 0..windows {
                let slot = || overload.enter(Kind::Change, Class::Locks, Tenant::UNLIMITED).ok()?;
                let slots: Vec<_> = std::iter::from_fn(slot).take(count).collect();
                advance(100 * MS).await;
                slots.into_iter().for_each(|slot| slot.permit.unwrap().end(Some(latency)));
            }
        };
        let limit = || overload.limit.limit();
        assert_eq!(limit(), 4_096, "at the start");
        end_all(LIMIT_MIN - 1, 30, 300 * MS).await;
        assert_eq!(limit(), 4_096, "slow, but few");
        end_all(1_000, 5, 300 * MS).await;
        assert!(limit() < 2_000, "too many, though less than half of it is in use");
        end_all(4_096, 15, 300 * MS).await;
        assert_eq!(limit(), LIMIT_MIN, "too slow for it");
        end_all(4_096, 80, 200 * MS).await;
        assert_eq!(limit(), 4_096, "soon enough again");
        let few = Overload::new(3, Metrics::new());
        assert_eq!(few.limit.limit(), 3, "never more than the fixed limit");
    }

    #[tokio::test(start_paused = true)]
    async fn what_callers_give_up_late_lowers_the_limit_and_what_they_give_up_soon_does_not() {
        let overload = Overload::new(4_096, Metrics::new());
        let give_up_after = async |span: Duration| {
            for _ in 0..5 {
                let slot = || overload.enter(Kind::Change, Class::Locks, Tenant::UNLIMITED).ok()?;
                let slots: Vec<_> = std::iter::from_fn(slot).collect();
                advance(span).await;
                drop(slots);
            }
            overload.limit.limit()
        };
        assert_eq!(give_up_after(LATENCY_MAX - MS).await, 4_096);
        assert!(give_up_after(LATENCY_MAX + MS).await < 3_000);
    }

    /// The limit after ten windows of 3,000 calls with a deadline of `allowed` ms. The first 100 of
    /// each take `first` ms, and the others `rest` ms.
    async fn limit_after(first: u32, rest: u32, allowed: u32) -> usize {
        let overload = Overload::new(4_096, Metrics::new());
        let leave = |slot| overload.leave(slot, Kind::Change, false, Some(allowed * MS));
        for _ in 0..10 {
            let slot = || overload.enter(Kind::Change, Class::Locks, Tenant::UNLIMITED).ok()?;
            let mut slots: Vec<_> = (0..3_000).filter_map(|_| slot()).collect();
            advance(first * MS).await;
            slots.drain(..100).for_each(leave);
            advance((rest - first) * MS).await;
            slots.into_iter().for_each(leave);
            advance(100 * MS).await;
        }
        overload.limit.limit()
    }

    #[tokio::test(start_paused = true)]
    async fn a_latency_that_the_load_has_raised_counts_by_the_time_that_the_call_was_given() {
        assert_eq!(limit_after(10, 150, 1_000).await, 4_096, "soon enough");
        assert!(limit_after(10, 150, 200).await < 3_500, "hardly in time");
        assert!(limit_after(10, 200, 200).await < 3_500);
        assert!(limit_after(10, 100, 100).await < 3_500, "all calls expire");
    }

    #[tokio::test(start_paused = true)]
    async fn no_deadline_lowers_the_limit_of_a_node_that_is_as_fast_as_without_load() {
        for latency in [5, 60, 150, 240] {
            for allowed in [0, 1, 15, 60, 100, 200, 400] {
                let took = latency.min(allowed);
                assert_eq!(limit_after(took, took, allowed).await, 4_096, "{latency} {allowed}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_calls_that_are_given_up_late_are_no_overload() {
        let overload = Overload::new(4_096, Metrics::new());
        for _ in 0..10 {
            let slot = || {
                overload
                    .enter(Kind::Change, Class::Locks, Tenant::UNLIMITED)
                    .expect("there is room")
            };
            let slow = slot();
            advance(300 * MS).await;
            let quick: Vec<_> = (0..2_500).filter_map(|_| slot()).collect();
            advance(5 * MS).await;
            drop(slow);
            quick.into_iter().for_each(|slot| overload.leave(slot, Kind::Change, false, None));
        }
        assert_eq!(overload.limit.limit(), 4_096);
    }

    #[tokio::test(start_paused = true)]
    async fn streams_and_waiting_calls_take_no_slot() {
        let overload = Overload::new(1, Metrics::new());
        for kind in [Kind::Stream, Kind::Wait] {
            assert!(
                overload
                    .enter(kind, Class::Keys, Tenant::UNLIMITED)
                    .expect("it is admitted")
                    .is_none(),
                "{kind:?}"
            );
        }
        stand(&overload, 30).await;
        assert!(overload.enter(Kind::Stream, Class::Keys, Tenant::UNLIMITED).is_err());
    }

    #[tokio::test]
    async fn the_tenant_above_its_share_is_rejected_and_not_the_next_to_ask() {
        let overload = Overload::new(320, Metrics::new());
        let [shop, bank] = [1, 2].map(|number| Tenant::namespace(number, 2));
        let fill = |tenant| {
            let enter = || overload.enter(Kind::Change, Class::Locks, tenant).ok().flatten();
            Vec::from_iter(core::iter::from_fn(enter))
        };
        let greedy = fill(shop);
        assert!(overload.admit_list(shop).is_err() && overload.admit_list(bank).is_ok());
        let (of_bank, of_administrators) = (fill(bank), fill(Tenant::UNLIMITED));
        assert_eq!([greedy.len(), of_bank.len(), of_administrators.len()], [320, 80, 20]);
    }
}
