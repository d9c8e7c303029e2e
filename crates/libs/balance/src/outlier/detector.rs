//! Decides which hosts are ejected and when they return.
//!
//! The state of gRFC A50's policy: for each host its counts, its ejection and the multiplier of
//! its ejection time. The caller provides the time and random numbers, and applies the events. An
//! ejected host stays connected but gets no calls.

use std::{collections::BTreeMap, sync::Arc};

use crate::outlier::{Config, Tally, sweep, tally::Counts};
use quorate_resilience::ConfigError;
use quorate_types::{Duration, Instant, Rng};

/// Monitors a set of hosts, each identified by a key.
///
/// ```
/// use quorate_balance::outlier::{Config, Detector, Event};
/// use quorate_types::{Duration, Instant, Rng};
///
/// let mut detector = Detector::new(Config::default(), Instant::ZERO)?;
/// let mut rng = Rng::new(7);
/// let tally = detector.insert("10.0.0.1:80");
/// let woken = (0..5).map(|_| tally.record(false)).last();
/// assert_eq!(woken, Some(true));
/// let events = detector.enforce(Instant::ZERO, &mut rng);
/// assert!(matches!(events[..], [Event::Ejected { host: "10.0.0.1:80", times: 1, .. }]));
///
/// let later = Instant::ZERO.after(Duration::from_secs(31));
/// assert_eq!(detector.tick(later, &mut rng), [Event::Returned { host: "10.0.0.1:80" }]);
/// # Ok::<(), quorate_balance::ConfigError>(())
/// ```
#[derive(Debug)]
pub struct Detector<K> {
    config: Config,
    hosts: BTreeMap<K, Host>,
    /// The time of the last sweep, or the start.
    swept: Instant,
}

#[derive(Debug)]
struct Host {
    tally: Arc<Tally>,
    /// When it was ejected, if it is.
    ejected: Option<Instant>,
    /// The number of recent ejections; each interval without one reduces it by one.
    multiplier: u32,
}

/// A decision of the detector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event<K> {
    /// The host gets no more calls.
    Ejected {
        /// The host.
        host: K,
        /// The detection.
        cause: EjectionCause,
        /// It returns at the first sweep after this time.
        until: Instant,
        /// The multiplier of its ejection time: 1 for the first ejection, one more for each that
        /// follows soon.
        times: u32,
    },
    /// The host gets calls again.
    Returned {
        /// The host.
        host: K,
    },
}

/// The detection that found a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EjectionCause {
    /// Its success rate was far below that of the others.
    SuccessRate,
    /// Its failure percentage exceeded the threshold.
    FailurePercentage,
    /// It had too many consecutive failures.
    ConsecutiveFailures,
}

impl<K: Ord + Clone> Detector<K> {
    /// Starts without hosts. The first sweep is one interval after `now`.
    ///
    /// # Errors
    /// The first invalid field of `config`.
    pub fn new(mut config: Config, now: Instant) -> Result<Self, ConfigError> {
        config.validate()?;
        config.max_ejection_time = config.max_ejection_time.max(config.base_ejection_time);
        Ok(Self { config, hosts: BTreeMap::new(), swept: now })
    }

    /// Adds `host` and returns the object that counts its calls. A known host keeps its state and
    /// counts.
    pub fn insert(&mut self, host: K) -> Arc<Tally> {
        let threshold = self.config.consecutive_failures.map_or(0, |rule| rule.threshold);
        let new = || Host { tally: Arc::new(Tally::new(threshold)), ejected: None, multiplier: 0 };
        Arc::clone(&self.hosts.entry(host).or_insert_with(new).tally)
    }

    /// Removes `host` and its state. Returns `false` if it was unknown.
    pub fn remove(&mut self, host: &K) -> bool {
        self.hosts.remove(host).is_some()
    }

    /// Ejects hosts with too many consecutive failures, as far as the maximum percentage allows. A
    /// host that could not be ejected is checked again after as many further failures.
    ///
    /// Call it when [`Tally::record`] returned `true`. An unnecessary call has no effect; the next
    /// [`tick`](Self::tick) makes up for a missed one.
    pub fn enforce(&mut self, now: Instant, rng: &mut Rng) -> Vec<Event<K>> {
        let Some(rule) = self.config.consecutive_failures else { return Vec::new() };
        let tripped: Vec<K> = self
            .hosts
            .iter()
            .filter(|(_, host)| host.tally.take_tripped())
            .map(|(key, _)| key.clone())
            .collect();
        let cause = EjectionCause::ConsecutiveFailures;
        self.eject(&tripped, rule.enforcement_percentage, cause, now, rng)
    }

    /// Performs a sweep if it is due (see [`next_deadline`](Self::next_deadline)): evaluates the
    /// counts of the interval and readmits hosts whose ejection has ended. Performs only one
    /// sweep, however late it is.
    pub fn tick(&mut self, now: Instant, rng: &mut Rng) -> Vec<Event<K>> {
        if self.next_deadline().is_none_or(|due| now < due) {
            return Vec::new();
        }
        self.swept = now;
        let mut events = self.enforce(now, rng);
        let keys: Vec<K> = self.hosts.keys().cloned().collect();
        let counts: Vec<Counts> = self.hosts.values().map(|host| host.tally.take()).collect();
        let named = |places: Vec<usize>| -> Vec<K> {
            places.into_iter().map(|place| keys[place].clone()).collect()
        };
        if let Some(rule) = self.config.success_rate {
            let outliers = named(sweep::by_success_rate(&rule, &counts));
            let enforcement = rule.enforcement_percentage;
            events.extend(self.eject(&outliers, enforcement, EjectionCause::SuccessRate, now, rng));
        }
        if let Some(rule) = self.config.failure_percentage {
            let outliers = named(sweep::by_failure_percentage(&rule, &counts));
            let enforcement = rule.enforcement_percentage;
            events.extend(self.eject(
                &outliers,
                enforcement,
                EjectionCause::FailurePercentage,
                now,
                rng,
            ));
        }
        self.release(now, &mut events);
        events
    }

    /// When the next sweep is due; `None` if no detection is enabled.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.config.detects().then(|| self.swept.after(self.config.interval))
    }

    /// Whether `host` is ejected. `false` for an unknown host.
    #[must_use]
    pub fn is_ejected(&self, host: &K) -> bool {
        self.hosts.get(host).is_some_and(|host| host.ejected.is_some())
    }

    /// The number of ejected hosts.
    #[must_use]
    pub fn ejected(&self) -> usize {
        self.hosts.values().filter(|host| host.ejected.is_some()).count()
    }

    /// Ejects those `suspects` that the enforcement probability and the maximum percentage allow.
    /// Already ejected hosts are skipped: two detections in the same interval are one ejection.
    fn eject(
        &mut self,
        suspects: &[K],
        enforcement_percentage: u32,
        cause: EjectionCause,
        now: Instant,
        rng: &mut Rng,
    ) -> Vec<Event<K>> {
        let mut events = Vec::new();
        for key in suspects {
            if !self.has_capacity() {
                break;
            }
            let config = &self.config;
            let Some(host) = self.hosts.get_mut(key).filter(|host| host.ejected.is_none()) else {
                continue;
            };
            if rng.below(100) >= u64::from(enforcement_percentage) {
                continue;
            }
            host.ejected = Some(now);
            host.multiplier = host.multiplier.saturating_add(1);
            let until = now.after(ejection_time(config, host.multiplier));
            events.push(Event::Ejected { host: key.clone(), cause, until, times: host.multiplier });
        }
        events
    }

    /// Whether another host can be ejected: according to A50's percentage, but always one.
    fn has_capacity(&self) -> bool {
        let ejected = self.ejected() as u64;
        let all = self.hosts.len() as u64;
        ejected == 0 || ejected * 100 < u64::from(self.config.max_ejection_percent) * all
    }

    /// A50, step 5 of the timer: reduces the multipliers of hosts in service, and readmits those
    /// whose ejection has ended.
    fn release(&mut self, now: Instant, events: &mut Vec<Event<K>>) {
        for (key, host) in &mut self.hosts {
            match host.ejected {
                None => host.multiplier = host.multiplier.saturating_sub(1),
                Some(at) if now > at.after(ejection_time(&self.config, host.multiplier)) => {
                    host.ejected = None;
                    host.tally.reset_run();
                    events.push(Event::Returned { host: key.clone() });
                }
                Some(_) => {}
            }
        }
    }
}

/// `min(base * multiplier, max)`, with the maximum at least the base.
fn ejection_time(config: &Config, multiplier: u32) -> Duration {
    let base = config.base_ejection_time;
    base.saturating_mul(multiplier).min(config.max_ejection_time)
}
