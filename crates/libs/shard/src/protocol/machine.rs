//! A member's decisions: which callback runs next, what it reports, and which calls it serves.
//!
//! It is level-triggered: it compares the newest assignment with what the application holds, so a
//! missed change costs nothing. A shard has one callback at a time, and none while a call runs. No
//! shard is served at or after the member's own deadline for its session.
//!
//! After each input, the driver starts the callbacks of [`Machine::poll`] and sends
//! [`Machine::report`] and [`Machine::report_loads`]. It also polls at [`Machine::next_deadline`].

use quorate_proto::shard::v1::{
    Grant, Shard,
    shard::{Load, State},
};
use quorate_resilience::backoff;
use quorate_types::{Duration, FencingToken, Instant, LogTime, SessionId, plant};

use super::assignment::Assignment;

/// The most steps in one report.
const STEPS_MAX: usize = 256;

/// The pause after a failed callback. It doubles with each failure, up to the maximum.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// A failure that the assignment does not show is reported again after this many attempts.
const ATTEMPTS_PER_REPORT: u32 = 12;

/// What the application must do with a shard. [`Machine::completed`] takes the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callback {
    /// Warm up, while another member still serves it.
    Prepare,
    /// Load it under this grant.
    Acquire(FencingToken),
    /// Flush it under this grant, and drop it.
    Release(FencingToken),
    /// Drop it without flushing.
    Discard,
}

/// The decision on a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Serve it under this grant, and then call [`Machine::exit`].
    Serve(FencingToken),
    /// The shard is about to be served here: ask again after a change, or refuse.
    Wait,
    /// Refuse it.
    Refuse,
}

/// The steps or the results of loads for a `ReportRequest`; never both.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The reporting session.
    pub session: SessionId,
    /// The shards that the member is ready to take.
    pub ready: Vec<Grant>,
    /// The shards that it has released.
    pub released: Vec<Grant>,
    /// The shards that it has loaded.
    pub loaded: Vec<Grant>,
    /// The shards that it could not load so far.
    pub failed: Vec<Grant>,
    steps: Vec<(u32, Role)>,
    results: Vec<(u32, LoadResult)>,
}

/// The result of a load, which differs from what the assignment shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LoadResult {
    token: FencingToken,
    shown: Load,
    outcome: LoadOutcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoadOutcome {
    Loaded,
    /// `round` grows every [`ATTEMPTS_PER_REPORT`] failures, which makes the report due again.
    Failed {
        round: u32,
    },
}

/// The member's part in a shard, according to the assignment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Role {
    #[default]
    None,
    /// It must warm up. The time distinguishes a move from an earlier one that was cancelled.
    Prepare {
        owner: FencingToken,
        since: LogTime,
    },
    /// It gets the shard next.
    Await,
    Serve(FencingToken),
    Release(FencingToken),
}

/// What the application holds of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Held {
    #[default]
    Nothing,
    /// Whatever `prepare` or a failed `acquire` has left.
    Warm,
    Loaded(FencingToken),
}

#[derive(Clone, Debug, Default)]
struct Slot {
    role: Role,
    held: Held,
    running: Option<Callback>,
    /// The calls that are being served.
    calls: u32,
    /// The role for which the cluster has confirmed a report.
    reported: Role,
    /// The load according to the assignment, and the last result that the cluster has answered.
    shown: Load,
    reported_result: Option<LoadResult>,
    /// The newest grant that must not be served again, whatever an older snapshot shows.
    ended: FencingToken,
    /// The failures in this role, and the end of the pause after the last one.
    failures: u32,
    retry_at: Option<Instant>,
}

impl Slot {
    fn assign(&mut self, mut role: Role) {
        // An older snapshot must not make the member serve a grant that it has given up.
        if let Role::Serve(token) = role
            && (token <= self.ended || self.role == Role::Release(token))
        {
            role = Role::Release(token);
        }
        if role == self.role {
            return;
        }
        if let Role::Serve(token) | Role::Release(token) = self.role {
            self.ended = self.ended.max(token);
        }
        self.role = role;
        self.failures = 0;
        self.retry_at = None;
    }

    /// The role to act on: a member that stops releases what it has, and takes nothing.
    const fn goal(&self, stopping: bool) -> Role {
        match self.role {
            role if !stopping => role,
            Role::Serve(token) | Role::Release(token) => Role::Release(token),
            _ => Role::None,
        }
    }

    fn due_result(&self) -> Option<LoadResult> {
        let Role::Serve(token) = self.role else { return None };
        let outcome = match (self.held == Held::Loaded(token), self.shown) {
            (_, Load::Loaded) | (false, Load::Failed) => return None,
            (true, _) => LoadOutcome::Loaded,
            (false, _) if self.failures == 0 => return None,
            (false, _) => LoadOutcome::Failed { round: (self.failures - 1) / ATTEMPTS_PER_REPORT },
        };
        let result = Some(LoadResult { token, shown: self.shown, outcome });
        if result == self.reported_result { None } else { result }
    }

    fn due(&self, stopping: bool) -> Option<Callback> {
        if self.running.is_some() || self.calls > 0 {
            return None;
        }
        match (self.held, self.goal(stopping)) {
            (Held::Loaded(held), Role::Serve(token)) if held == token => None,
            (Held::Loaded(held), Role::Release(token)) if held == token => {
                Some(Callback::Release(token))
            }
            (Held::Loaded(_), _) | (Held::Warm, Role::None | Role::Release(_)) => {
                Some(Callback::Discard)
            }
            (_, Role::Serve(token)) => Some(Callback::Acquire(token)),
            (Held::Nothing, Role::Prepare { .. }) => Some(Callback::Prepare),
            _ => None,
        }
    }
}

/// One member of a set, through all its sessions.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    instance_id: String,
    session: Option<SessionId>,
    valid_until: Instant,
    stopping: bool,
    slots: Vec<Slot>,
    discarded: usize,
}

impl Machine {
    /// Begins a session that counts as open before `valid_until`. Call [`Machine::observe`] next.
    pub fn opened(&mut self, instance_id: &str, session: SessionId, valid_until: Instant) {
        self.lose();
        instance_id.clone_into(&mut self.instance_id);
        self.session = Some(session);
        self.valid_until = valid_until;
    }

    /// Sets the deadline for the session after a renewal.
    pub const fn renewed(&mut self, valid_until: Instant) {
        self.valid_until = valid_until;
    }

    /// Ends the session: nothing is served, and all shards are discarded.
    pub fn lose(&mut self) {
        if self.session.take().is_some() {
            self.slots.iter_mut().for_each(|slot| slot.assign(Role::None));
        }
    }

    /// The session; `None` once it is lost, which [`Machine::poll`] decides at the deadline.
    #[must_use]
    pub const fn session(&self) -> Option<SessionId> {
        self.session
    }

    /// Flushes all shards and takes no more. Close the session once [`Machine::is_idle`]. Only shards
    /// that were moving anyway are reported, so that the others wait for the member to return.
    pub fn stop(&mut self) {
        self.stopping = true;
        self.slots.iter_mut().for_each(|slot| slot.retry_at = None);
    }

    /// Takes the newest assignment.
    pub fn observe(&mut self, assignment: &Assignment) {
        let shards = assignment.shards();
        self.slots.resize_with(self.slots.len().max(shards.len()), Slot::default);
        for number in 0..self.slots.len() {
            let role = shards.get(number).map_or(Role::None, |shard| self.role_in(shard));
            self.slots[number].assign(role);
            self.slots[number].shown = shards.get(number).map_or(Load::Unspecified, Shard::load);
        }
    }

    fn role_in(&self, shard: &Shard) -> Role {
        let Some(session) = self.session.map(SessionId::value) else { return Role::None };
        let token = FencingToken::new(shard.fencing_token);
        let owns = shard.session_id == session;
        let is_next = shard.next_session_id == session;
        match shard.state() {
            State::Owned | State::Preparing if owns => Role::Serve(token),
            State::Releasing if owns => Role::Release(token),
            State::Preparing if is_next => {
                let since = shard.state_time.map_or(LogTime::ZERO, LogTime::from_timestamp);
                Role::Prepare { owner: token, since }
            }
            State::Releasing if is_next => Role::Await,
            State::Unowned if shard.next == self.instance_id => Role::Await,
            _ => Role::None,
        }
    }

    fn is_live(&self, now: Instant) -> bool {
        plant!(ShardServedPastDeadline => return true);
        now < self.valid_until
    }

    /// The callbacks to start now, with their shards.
    pub fn poll(&mut self, now: Instant) -> Vec<(u32, Callback)> {
        if !self.is_live(now) {
            self.lose();
        }
        let mut started = Vec::new();
        for (number, slot) in (0..).zip(&mut self.slots) {
            slot.retry_at = slot.retry_at.filter(|at| now < *at);
            if slot.retry_at.is_some() {
                continue;
            }
            let Some(callback) = slot.due(self.stopping) else { continue };
            if callback == Callback::Discard && matches!(slot.held, Held::Loaded(_)) {
                slot.held = Held::Warm;
                self.discarded += 1;
            }
            slot.running = Some(callback);
            started.push((number, callback));
        }
        started
    }

    /// When [`Machine::poll`] is due without another input.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let retries = self.slots.iter().filter_map(|slot| slot.retry_at);
        retries.chain(self.session.map(|_| self.valid_until)).min()
    }

    /// Takes the result of a shard's callback. A failed `Acquire` or `Release` is repeated after a
    /// pause while the grant lasts; the other two cannot fail.
    ///
    /// # Panics
    /// If the shard has no running callback.
    pub fn completed(&mut self, now: Instant, shard: u32, succeeded: bool) {
        let slot = &mut self.slots[shard as usize];
        let callback = slot.running.take().expect("a callback was started");
        slot.held = match (callback, succeeded) {
            (Callback::Prepare, _) | (Callback::Acquire(_), false) => Held::Warm,
            (Callback::Acquire(token), true) | (Callback::Release(token), false) => {
                Held::Loaded(token)
            }
            (Callback::Release(_), true) | (Callback::Discard, _) => Held::Nothing,
        };
        if !succeeded && slot.due(self.stopping) == Some(callback) {
            let pause = backoff::doubled(PAUSE_FIRST, slot.failures, PAUSE_MAX);
            slot.failures = slot.failures.saturating_add(1);
            slot.retry_at = Some(now.after(pause));
        }
    }

    /// The steps that the cluster has not confirmed, at most 256. They stay due until
    /// [`Machine::reported`], so ask again after a failure.
    #[must_use]
    pub fn report(&self) -> Option<Report> {
        let mut report = Report { session: self.session?, ..Report::default() };
        for (shard, slot) in (0..).zip(&self.slots) {
            if slot.running.is_some() || slot.reported == slot.role {
                continue;
            }
            let (steps, token) = match (slot.held, slot.role) {
                (Held::Warm, Role::Prepare { owner, .. }) if !self.stopping => {
                    (&mut report.ready, owner)
                }
                (Held::Nothing, Role::Release(token)) => (&mut report.released, token),
                _ => continue,
            };
            steps.push(Grant { shard, fencing_token: token.value() });
            report.steps.push((shard, slot.role));
            if report.steps.len() == STEPS_MAX {
                break;
            }
        }
        (!report.steps.is_empty()).then_some(report)
    }

    /// The next report of load results. A failure does not give the grant away, so the attempts
    /// continue whether or not the cluster has learned of it (rule S9).
    #[must_use]
    pub fn report_loads(&self) -> Option<Report> {
        if self.stopping {
            return None;
        }
        let session = self.session?;
        let mut report = Report { session, ..Report::default() };
        let due =
            (0..).zip(&self.slots).filter_map(|(shard, slot)| Some((shard, slot.due_result()?)));
        for (shard, result) in due.take(STEPS_MAX) {
            let grants = match result.outcome {
                LoadOutcome::Loaded => &mut report.loaded,
                LoadOutcome::Failed { .. } => &mut report.failed,
            };
            grants.push(Grant { shard, fencing_token: result.token.value() });
            report.results.push((shard, result));
        }
        (!report.results.is_empty()).then_some(report)
    }

    /// Records that the cluster has answered a report.
    pub fn reported(&mut self, report: &Report) {
        for &(shard, result) in &report.results {
            self.slots[shard as usize].reported_result = Some(result);
        }
        for &(shard, role) in &report.steps {
            self.slots[shard as usize].reported = role;
        }
    }

    /// Decides on a call for a shard.
    pub fn enter(&mut self, now: Instant, shard: u32) -> Admission {
        if !self.is_live(now) {
            return Admission::Refuse;
        }
        let Some(slot) = self.slots.get_mut(shard as usize) else {
            return Admission::Refuse;
        };
        match slot.goal(self.stopping) {
            Role::Serve(token) if slot.held == Held::Loaded(token) => {
                slot.calls += 1;
                Admission::Serve(token)
            }
            Role::Serve(_) | Role::Prepare { .. } | Role::Await => Admission::Wait,
            Role::Release(_) | Role::None => Admission::Refuse,
        }
    }

    /// Ends a call that was served. Returns whether a callback has waited for that.
    ///
    /// # Panics
    /// If the shard has no call.
    pub fn exit(&mut self, shard: u32) -> bool {
        let slot = &mut self.slots[shard as usize];
        slot.calls = slot.calls.checked_sub(1).expect("a call has entered");
        slot.due(self.stopping).is_some()
    }

    /// The shards that the application has loaded and not yet dropped, with their tokens.
    pub fn loaded(&self) -> impl Iterator<Item = (u32, FencingToken)> {
        (0..).zip(&self.slots).filter_map(|(shard, slot)| match slot.held {
            Held::Loaded(token) => Some((shard, token)),
            Held::Nothing | Held::Warm => None,
        })
    }

    /// How many loaded shards were dropped without a flush.
    #[must_use]
    pub const fn discarded(&self) -> usize {
        self.discarded
    }

    /// Whether the application holds nothing, and no callback runs.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.slots.iter().all(|slot| slot.held == Held::Nothing && slot.running.is_none())
    }
}
