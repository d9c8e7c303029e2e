//! Fetches the keys of issuers in the background, and proposes what has changed.
//!
//! The leader fetches at each issuer's interval. Any node fetches, at a limited rate, when a token
//! has a key that it does not know. No call waits for a fetch. A failure keeps the last keys, and
//! proves nothing about an unknown one.

use core::fmt;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    auth::{jwt::limits::limiter, recent::Recent},
    peers::Pending,
};
use quorate_proto::{
    auth::v1::{Issuer, PublicKey},
    command::v1::{ReportIssuerKeys, command::Op},
};
use quorate_replica::Handle;
use quorate_resilience::rate_limit::{Config, Gcra};
use quorate_runtime::Clock;
use quorate_state_machine::{IssuerRow, REFRESH_ERROR_BYTES_MAX};
use quorate_types::{Duration, backoff, lock};

/// Tokens make a node fetch an issuer's keys once in this period, after a burst of two.
const DEMAND_PERIOD: Duration = Duration::from_secs(5);
/// The pause before a fetch that failed, or that did not find a key, is repeated.
const REPEAT_PAUSE: Duration = Duration::from_secs(10);
/// After a failure that follows a success, a node repeats a fetch this often at first. The pause doubles.
const RETRIES_MAX: u32 = 6;
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
/// How often a node with issuers looks for fetches that are due.
const TICK: Duration = Duration::from_millis(500);
/// How long a refresh waits for the cluster, before and after its fetch.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(5);
/// How many unknown key ids are remembered.
const MISSING_MAX: usize = 8_192;

/// Why a fetch has returned no keys. Its text is stored with the issuer.
#[derive(Debug, thiserror::Error)]
pub enum KeyFetchError {
    /// The fetch has exceeded this time limit.
    #[error("the issuer has not responded within {0:?}")]
    TimedOut(Duration),
    /// A request has failed, or its response is unusable, for this reason.
    #[error("{0}")]
    Failed(String),
}

/// Fetches the keys of issuers. The assembly implements it.
pub trait KeySource: fmt::Debug + Send + Sync + 'static {
    /// The issuer's current keys, or why there are none. It ends within seconds.
    fn fetch<'a>(
        &'a self,
        issuer: &'a Issuer,
    ) -> Pending<'a, Result<Vec<PublicKey>, KeyFetchError>>;
}

/// What this node has fetched, and what tokens have asked for.
#[derive(Debug)]
pub(crate) struct Refreshes {
    state: Mutex<State>,
    wake: Notify,
    /// The time for limits of rates.
    pub(super) clock: Clock,
}

#[derive(Debug)]
struct State {
    /// By the entry that created each issuer.
    issuers: BTreeMap<u64, Schedule>,
    /// For the hash of an issuer and a key id, the first refresh that began after a token had it.
    missing: Recent<u64, u64>,
}

/// The refreshes of one issuer, which are numbered from 1 and run one after the other.
#[derive(Debug)]
struct Schedule {
    begun: u64,
    /// The last refresh that has fetched keys, which the state then had.
    finished: u64,
    /// The issuer's revision with that result. A call may still have an older view.
    finished_revision: u64,
    is_running: bool,
    /// When the last refresh ended.
    ended: Option<Instant>,
    /// The issuer's revision when the last refresh began.
    revision: u64,
    is_demanded: bool,
    demands: Gcra,
}

impl Default for Schedule {
    fn default() -> Self {
        Self {
            begun: 0,
            finished: 0,
            finished_revision: 0,
            is_running: false,
            ended: None,
            revision: 0,
            is_demanded: false,
            demands: limiter(Config { rate: 1, period: DEMAND_PERIOD, burst: 2 }),
        }
    }
}

impl Schedule {
    /// The pause before the next retry, if the last refreshes have failed and retries are left.
    fn retry_pause(&self) -> Option<Duration> {
        if self.is_running {
            return None;
        }
        let failures = u32::try_from(self.begun - self.finished).ok()?;
        (1..=RETRIES_MAX)
            .contains(&failures)
            .then(|| backoff::doubled(RETRY_PAUSE_MIN, failures - 1, REPEAT_PAUSE))
    }

    fn has_paused(&self, pause: Duration) -> bool {
        !self.is_running && self.ended.is_none_or(|ended| ended.elapsed() >= pause)
    }

    /// Whether the leader fetches now.
    fn is_due(&self, row: &IssuerRow) -> bool {
        let Issuer { refresh_interval, refreshing, refresh_error, .. } = &row.issuer;
        let interval = refresh_interval.and_then(|interval| interval.try_into().ok());
        let interval: Duration = interval.unwrap_or(REPEAT_PAUSE);
        let is_newly_requested = *refreshing && row.revision != self.revision;
        let has_failed = *refreshing || !refresh_error.is_empty() || self.finished < self.begun;
        let pause = if has_failed { interval.min(REPEAT_PAUSE) } else { interval };
        is_newly_requested || self.has_paused(pause)
    }

    /// Decides whether a refresh begins now. One that only tokens demand is charged to `demands`.
    fn admit(&mut self, row: &IssuerRow, is_leader: bool, now: quorate_types::Instant) -> bool {
        if self.is_running {
            return false;
        }
        if is_leader && self.is_due(row) {
            return true;
        }
        if let Some(pause) = self.retry_pause() {
            return self.has_paused(pause);
        }
        if !self.is_demanded {
            return false;
        }
        self.demands.try_take(1, now).is_ok()
    }
}

/// The number of the first refresh that can find a missing key. For a new key, that is `next`.
fn needed_refresh(missing: &mut Recent<u64, u64>, key: u64, next: u64) -> u64 {
    let Some((&needed, is_old)) = missing.get(&key) else {
        missing.insert(key, next, 1);
        return next;
    };
    if is_old {
        // Tokens still have the key id, so its entry must not be dropped.
        missing.insert(key, needed, 1);
    }
    needed
}

impl Default for Refreshes {
    fn default() -> Self {
        let state = State { issuers: BTreeMap::new(), missing: Recent::new(MISSING_MAX) };
        Self { state: Mutex::new(state), wake: Notify::new(), clock: Clock::start() }
    }
}

impl Refreshes {
    /// Asks for a key that an issuer lacks. Returns whether a refresh may still find it: none has both
    /// begun and succeeded since a token first had this key id.
    pub(super) fn demand(&self, row: &IssuerRow, key_id: &str) -> bool {
        let key = quorate_jwt::hash(&[&row.created.to_be_bytes(), key_id.as_bytes()]);
        let mut state = lock(&self.state);
        let State { issuers, missing } = &mut *state;
        let schedule = issuers.entry(row.created).or_default();
        let needed = needed_refresh(missing, key, schedule.begun + 1);
        let is_pending = schedule.finished < needed;
        let is_in_flight = schedule.is_running && schedule.begun >= needed;
        if is_pending && !is_in_flight && !schedule.is_demanded {
            schedule.is_demanded = true;
            self.wake.notify_one();
        }
        // The caller's row may predate the keys that the last refresh has stored.
        let is_row_stale = row.revision < schedule.finished_revision;
        is_pending || is_row_stale
    }

    /// Asks for a refresh without waiting for it: an issuer may publish a key late, or reuse an id.
    pub(super) fn suggest(&self, row: &IssuerRow) {
        let mut state = lock(&self.state);
        let schedule = state.issuers.entry(row.created).or_default();
        schedule.is_demanded |= schedule.has_paused(REPEAT_PAUSE);
    }

    /// Runs the refreshes until it is dropped.
    pub(crate) async fn run(&self, node: &Handle, source: Arc<dyn KeySource>) {
        let mut changes = node.feed().watch_permissions();
        let mut running = JoinSet::new();
        loop {
            let Ok(rows) = node.view().issuer_rows() else {
                // The node repairs its state meanwhile, or raises an alarm.
                sleep(TICK).await;
                continue;
            };
            let failing = rows.iter().filter(|row| !row.issuer.refresh_error.is_empty());
            node.metrics().set_failing_issuers(failing.count());
            for issuer in self.begin_due(&rows, node.leader() == Some(node.directory().node_id)) {
                let node = node.clone();
                let source = Arc::clone(&source);
                running.spawn(async move { (issuer, refresh(&node, &*source, issuer).await) });
            }
            let is_retrying =
                lock(&self.state).issuers.values().any(|schedule| schedule.retry_pause().is_some());
            let tick = if is_retrying { RETRY_PAUSE_MIN } else { TICK };
            tokio::select! {
                Some(ended) = running.join_next() => {
                    let (issuer, finished) = ended.expect("a refresh does not panic");
                    self.end(issuer, finished);
                }
                _ = changes.changed() => {}
                () = self.wake.notified() => {}
                () = sleep(tick), if !rows.is_empty() => {}
            }
        }
    }

    fn begin_due(&self, rows: &[IssuerRow], is_leader: bool) -> Vec<u64> {
        let mut state = lock(&self.state);
        // A call may know an issuer that is newer than these rows.
        let newest = rows.iter().map(|row| row.created).max().unwrap_or_default();
        let exists =
            |created: u64| created > newest || rows.iter().any(|row| row.created == created);
        state.issuers.retain(|created, _| exists(*created));
        let mut due = Vec::new();
        let now = self.clock.now();
        for row in rows.iter().filter(|row| !row.issuer.keys_given) {
            let schedule = state.issuers.entry(row.created).or_default();
            if schedule.admit(row, is_leader, now) {
                schedule.is_running = true;
                schedule.is_demanded = false;
                schedule.begun += 1;
                schedule.revision = row.revision;
                due.push(row.created);
            }
        }
        due
    }

    fn end(&self, issuer: u64, finished: Option<u64>) {
        if let Some(schedule) = lock(&self.state).issuers.get_mut(&issuer) {
            schedule.is_running = false;
            schedule.ended = Some(Instant::now());
            if let Some(revision) = finished {
                schedule.finished = schedule.begun;
                schedule.finished_revision = revision;
            }
        }
    }
}

/// Fetches the keys of the issuer that this entry has created. Returns the issuer's revision if that
/// succeeds, and this node's state then has them.
async fn refresh(node: &Handle, source: &dyn KeySource, created: u64) -> Option<u64> {
    let deadline = || Some(Instant::now() + CLUSTER_TIMEOUT);
    let find = || node.view().issuer_rows().ok()?.into_iter().find(|row| row.created == created);
    node.read_barrier(deadline()).await.ok()?;
    let IssuerRow { issuer, revision, .. } = find()?;
    let name = issuer.name.clone();
    let fetched = source.fetch(&issuer).await;
    node.metrics().record_key_refresh(fetched.is_ok());
    let (keys, mut error) =
        fetched.map_or_else(|error| (Vec::new(), error.to_string()), |keys| (keys, String::new()));
    error.truncate(error.floor_char_boundary(REFRESH_ERROR_BYTES_MAX));
    if keys.is_empty() {
        tracing::warn!(issuer = name, error, "cannot fetch the keys of an issuer");
    } else if keys != issuer.keys || !issuer.refresh_error.is_empty() {
        tracing::info!(issuer = name, keys = keys.len(), "fetched the keys of an issuer");
    }
    let is_stored = |issuer: &Issuer| !keys.is_empty() && issuer.keys == keys;
    let has_no_other_keys = keys.is_empty() || is_stored(&issuer);
    if has_no_other_keys && issuer.refresh_error == error && !issuer.refreshing {
        return is_stored(&issuer).then_some(revision);
    }
    let report = ReportIssuerKeys { name, revision, keys: keys.clone(), error };
    node.propose(Op::ReportIssuerKeys(report), deadline()).await.ok()?;
    find().filter(|row| is_stored(&row.issuer)).map(|row| row.revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_failed_fetch_is_repeated_soon_and_then_rarely_and_only_a_success_settles_a_key_id() {
        let (refreshes, rows) = (Refreshes::default(), [IssuerRow::default()]);
        let mut fetched = Vec::new();
        for tenths in 0..600 {
            assert!(refreshes.demand(&rows[0], "new"));
            for issuer in refreshes.begin_due(&rows, false) {
                fetched.push(tenths);
                refreshes.end(issuer, None);
            }
            tokio::time::advance(Duration::from_millis(100)).await;
        }
        assert_eq!(fetched[..4], [0, 1, 3, 7]);
        assert!(fetched.len() <= 20, "{fetched:?}");
        tokio::time::advance(DEMAND_PERIOD).await;
        assert!(refreshes.demand(&rows[0], "new"));
        refreshes.end(refreshes.begin_due(&rows, false)[0], Some(0));
        assert!(!refreshes.demand(&rows[0], "new"));
    }
}
