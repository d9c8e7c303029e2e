//! A process that is a member: it keeps its session and its instance, and runs the callbacks and the
//! calls that the library's state machine allows.
//!
//! It keeps its own record of what the application holds, and checks the machine against it.

use core::{mem, ops::Range};
use std::collections::BTreeMap;

use super::environment::{Answer, Defects, Environment, Purpose, Request};
use crate::invariants::{Broken, SHARD_SERVICE, SHARD_SET, ShardModel};
use quorate_proto::{
    command::v1::{Reason, command::Op},
    discovery::v1::{
        Health, InstanceState, RegisterRequest, SetInstanceHealthRequest, SetInstanceStateRequest,
    },
    kv::v1::{HeldLock, PutRequest},
    session::v1::{CloseSessionRequest, OpenSessionRequest},
    shard::v1::{FailedLoad, JoinRequest, ReportRequest, member::State},
};
use quorate_shard::{Admission, Assignment, Callback, Machine, lock_name};
use quorate_types::{Duration, Instant, Revision, SessionId};

/// How long it waits for a response.
const CALL_LIMIT: Duration = Duration::from_millis(2_500);
/// The interval of renewals, and the pause after a refusal.
const PAUSE: Duration = Duration::from_millis(250);
/// How long the assignment may omit it before it joins again.
const ABSENCE_MAX: Duration = Duration::from_millis(500);
/// One in this many calls lasts for a while, and ends with a write.
const CALLS_PER_WRITE: u64 = 150;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::world) enum Order {
    #[default]
    Stay,
    /// Hand over all shards, and then end.
    Leave,
    /// Flush all shards, and end.
    Suspend,
    Ended,
}

#[derive(Debug, Default)]
pub(in crate::world) struct Member {
    /// The number of the process.
    pub(in crate::world) number: u64,
    pub(in crate::world) id: String,
    pub(super) weight: u32,
    pub(super) zone: &'static str,
    pub(in crate::world) order: Order,
    pub(super) reports_loads: bool,
    /// A bit for each shard that it cannot load.
    pub(super) unloadable: u32,
    /// A later process has its id.
    pub(super) is_replaced: bool,
    pub(in crate::world) frozen_until: Instant,
    /// When it is critical or in maintenance.
    pub(super) trouble: Option<(Health, Range<Instant>)>,
    /// The node that it watches, and how far.
    pub(in crate::world) watch: Option<(usize, Revision)>,
    pub(in crate::world) assignment: Assignment,
    pub(in crate::world) inbox: Vec<(Purpose, Answer)>,
    /// The token of each shard that the application has loaded.
    pub(in crate::world) loaded: BTreeMap<u32, u64>,
    machine: Machine,
    lease: Duration,
    valid_until: Instant,
    /// When it has last joined, or seen itself as present.
    present_at: Instant,
    /// The earliest times of the next renewal, report, and other request.
    renew_at: Instant,
    report_at: Instant,
    request_at: Instant,
    /// The running callbacks and calls of each shard, with their ends.
    callbacks: BTreeMap<u32, (Callback, Instant)>,
    calls: BTreeMap<u32, (u64, Instant)>,
    /// The last report that has released each shard.
    releases: BTreeMap<u32, ReportRequest>,
}

fn write(shard: u32, fencing_token: u64) -> Op {
    let require_lock = Some(HeldLock { name: lock_name(SHARD_SET, shard), fencing_token });
    let key = format!("shard-data/{shard}").into();
    Op::Put(PutRequest { key, require_lock, ..PutRequest::default() })
}

impl Member {
    pub(in crate::world) fn new(number: u64, id: &str, weight: u32, zone: &'static str) -> Self {
        Self { number, id: id.to_owned(), weight, zone, ..Self::default() }
    }

    /// Offers a call to each shard. After a freeze, this precedes all news from the cluster.
    pub(in crate::world) fn serve(
        &mut self,
        environment: &mut Environment,
        model: &mut ShardModel,
    ) -> Result<(), Broken> {
        let now = environment.now;
        if !self.loaded.is_empty() && self.machine.session().is_some() && self.valid_until <= now {
            model.counts.count("shard members past their deadline");
        }
        for shard in 0..self.assignment.shards().len() as u32 {
            let Admission::Serve(token) = self.machine.enter(now, shard) else { continue };
            let token = token.value();
            let is_loaded = self.loaded.get(&shard) == Some(&token);
            model.require(
                is_loaded && !self.callbacks.contains_key(&shard),
                "shard-callbacks",
                || {
                    format!(
                        "{} serves shard {shard} with token {token}, which is not loaded",
                        self.id
                    )
                },
            )?;
            model.check_served(&self.id, shard, token)?;
            if !self.calls.contains_key(&shard) && environment.fails(CALLS_PER_WRITE) {
                self.calls.insert(shard, (token, environment.soon(40)));
            } else {
                self.machine.exit(shard);
            }
        }
        for (shard, (token, _)) in self.calls.extract_if(.., |_, (_, end)| *end <= now) {
            self.machine.exit(shard);
            environment.command(write(shard, token), None);
        }
        Ok(())
    }

    /// Takes the responses and the newest assignment, and does what follows from them.
    pub(in crate::world) fn act(
        &mut self,
        environment: &mut Environment,
        model: &ShardModel,
    ) -> Result<(), Broken> {
        for (purpose, answer) in mem::take(&mut self.inbox) {
            self.answered(purpose, answer, environment);
        }
        self.machine.observe(&self.assignment);
        self.run_callbacks(environment, model)?;
        self.report(environment, model)?;
        let now = environment.now;
        let session = self.machine.session();
        if let Some(session) = session
            && self.renew_at <= now
        {
            self.renew_at = now.after(PAUSE);
            let purpose = Purpose::Renew { sent: now, session };
            environment.send(Request::Renew(session), Some((self.number, purpose)));
        }
        let present = session.filter(|session| self.assignment.is_present(&self.id, *session));
        if present.is_some() {
            self.present_at = now;
        }
        if self.order == Order::Leave
            && present.is_none_or(|session| self.assignment.has_drained(session))
        {
            self.order = Order::Suspend;
        }
        if self.order == Order::Suspend {
            self.suspend(environment);
        } else if self.request_at <= now
            && let Some((op, purpose)) = self.next_request(environment)
        {
            self.request_at = now.after(CALL_LIMIT);
            environment.command(op, Some((self.number, purpose)));
        }
        Ok(())
    }

    fn suspend(&mut self, environment: &mut Environment) {
        self.machine.stop();
        if !self.machine.is_idle() {
            return;
        }
        self.order = Order::Ended;
        if let Some(session) = self.machine.session() {
            let close = CloseSessionRequest { session_id: session.value(), ..Default::default() };
            environment.command(Op::CloseSession(close), None);
        }
    }

    /// The request that brings its session and its instance closer to what it wants.
    fn next_request(&mut self, environment: &mut Environment) -> Option<(Op, Purpose)> {
        let now = environment.now;
        let session = self.machine.session();
        let is_absent = self.present_at.after(ABSENCE_MAX) <= now;
        if self.is_replaced && (is_absent || session.is_none()) {
            self.order = Order::Suspend;
            return None;
        }
        let Some(session) = session else { return Some(open(environment)) };
        let trouble = self
            .trouble
            .as_ref()
            .filter(|trouble| environment.has_faults && trouble.1.contains(&now));
        let (state, health) = match trouble.map(|trouble| trouble.0) {
            _ if self.order == Order::Leave => (InstanceState::Draining, Health::Passing),
            Some(Health::Maintenance) => (InstanceState::Maintenance, Health::Passing),
            health => (InstanceState::Serving, health.unwrap_or(Health::Passing)),
        };
        let service = SHARD_SERVICE.to_owned();
        let instance_id = self.id.clone();
        if is_absent {
            let register = RegisterRequest {
                service,
                instance_id,
                address: format!("{}:80", self.id),
                zone: self.zone.to_owned(),
                weight: self.weight,
                session_id: session.value(),
                health: health.into(),
                ..RegisterRequest::default()
            };
            return Some((Op::Register(register), Purpose::Register(session)));
        }
        let shown =
            self.assignment.member(&self.id).filter(|member| member.session_id == session.value());
        let shown = shown.map(|member| member.state()).filter(|state| *state != State::Absent)?;
        let op = if (shown == State::Draining) == (state == InstanceState::Serving) {
            let state = state.into();
            let request =
                SetInstanceStateRequest { service, instance_id, state, ..Default::default() };
            Op::SetInstanceState(request)
        } else if (shown == State::Critical) != (health == Health::Critical) {
            let health = health.into();
            let request =
                SetInstanceHealthRequest { service, instance_id, health, ..Default::default() };
            Op::SetInstanceHealth(request)
        } else {
            return None;
        };
        Some((op, Purpose::Update))
    }

    fn answered(&mut self, purpose: Purpose, answer: Answer, environment: &mut Environment) {
        let now = environment.now;
        let own = self.machine.session();
        match (purpose, answer) {
            (Purpose::Open { sent, lease }, Answer::Opened(session)) if own.is_none() => {
                self.lease = lease;
                self.valid_until = sent.after(lease);
                self.machine.opened(&self.id, session, self.valid_until);
                self.present_at = Instant::ZERO;
                self.request_at = now;
            }
            (Purpose::Renew { sent, session }, Answer::Done) if own == Some(session) => {
                self.valid_until = self.valid_until.max(sent.after(self.lease));
                self.machine.renewed(self.valid_until);
            }
            (Purpose::Renew { session, .. }, Answer::Refused(Reason::SessionNotFound))
                if own == Some(session) =>
            {
                self.machine.lose();
            }
            (Purpose::Renew { .. }, _) => {}
            (Purpose::Register(session), Answer::Done) if own == Some(session) => {
                self.request_at = now.after(CALL_LIMIT);
                environment.command(self.join(session), Some((self.number, Purpose::Join)));
            }
            (Purpose::Join, Answer::Done) => (self.present_at, self.request_at) = (now, now),
            (Purpose::Report(report), Answer::Done) => {
                self.machine.reported(&report);
                self.report_at = now;
            }
            (Purpose::Report(_), _) => self.report_at = now.after(PAUSE),
            _ => self.request_at = now.after(PAUSE),
        }
    }

    fn join(&self, session: SessionId) -> Op {
        Op::JoinShards(JoinRequest {
            name: SHARD_SET.to_owned(),
            instance_id: self.id.clone(),
            session_id: session.value(),
            request_id: String::new(),
            reports_loads: self.reports_loads,
        })
    }

    /// Ends the callbacks whose time has come, and starts those that are due.
    fn run_callbacks(
        &mut self,
        environment: &mut Environment,
        model: &ShardModel,
    ) -> Result<(), Broken> {
        let now = environment.now;
        for (shard, (callback, _)) in self.callbacks.extract_if(.., |_, (_, end)| *end <= now) {
            let is_defective = match environment.defects {
                Defects::Poisoned(poisoned) if poisoned == shard => true,
                Defects::Mended if !environment.has_faults => false,
                _ => (self.unloadable >> shard) & 1 == 1,
            };
            let succeeded = match callback {
                Callback::Discard => true,
                Callback::Acquire(_) if is_defective => false,
                _ => !environment.fails(12),
            };
            match callback {
                Callback::Acquire(token) if succeeded => {
                    self.loaded.insert(shard, token.value());
                }
                Callback::Release(_) | Callback::Discard if succeeded => {
                    self.loaded.remove(&shard);
                }
                _ => {}
            }
            self.machine.completed(now, shard, succeeded);
        }
        for (shard, callback) in self.machine.poll(now) {
            let loaded = self.loaded.get(&shard).copied();
            let fits = match callback {
                Callback::Prepare | Callback::Acquire(_) => loaded.is_none(),
                Callback::Release(token) => loaded == Some(token.value()),
                Callback::Discard => true,
            };
            let is_busy = self.callbacks.contains_key(&shard) || self.calls.contains_key(&shard);
            model.require(fits && !is_busy, "shard-callbacks", || {
                let state = format!("loaded: {loaded:?}, busy: {is_busy}");
                format!("{} starts {callback:?} for shard {shard} ({state})", self.id)
            })?;
            self.callbacks.insert(shard, (callback, environment.soon(30)));
            match (callback, self.releases.get(&shard)) {
                (Callback::Release(token), _) => {
                    environment.command(write(shard, token.value()), None)
                }
                // The worst time for a copy of the report that has ended its previous grant.
                (Callback::Acquire(_), Some(old)) if environment.fails(2) => {
                    environment.command(Op::ReportShards(old.clone()), None);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Sends the steps that are due, and checks that what they release is flushed (rule S3).
    fn report(&mut self, environment: &mut Environment, model: &ShardModel) -> Result<(), Broken> {
        let loads = || self.reports_loads.then(|| self.machine.report_loads())?;
        let due = self.machine.report().or_else(loads);
        let Some(report) = due else { return Ok(()) };
        if environment.now < self.report_at {
            return Ok(());
        }
        let failed = report.failed.iter().map(|grant| FailedLoad {
            shard: grant.shard,
            fencing_token: grant.fencing_token,
            error: "simulated".to_owned(),
        });
        let request = ReportRequest {
            name: SHARD_SET.to_owned(),
            session_id: report.session.value(),
            ready: report.ready.clone(),
            released: report.released.clone(),
            request_id: String::new(),
            loaded: report.loaded.clone(),
            failed: failed.collect(),
        };
        for grant in &report.loaded {
            let is_loaded = self.loaded.get(&grant.shard) == Some(&grant.fencing_token);
            model.require(is_loaded, "shard-callbacks", || {
                format!("{} reports {grant:?} as loaded before it is", self.id)
            })?;
        }
        for shard in report.released.iter().map(|grant| grant.shard) {
            model.require(!self.loaded.contains_key(&shard), "shard-callbacks", || {
                format!("{} reports shard {shard} as released before it is flushed", self.id)
            })?;
            self.releases.insert(shard, request.clone());
        }
        self.report_at = environment.now.after(CALL_LIMIT);
        environment
            .command(Op::ReportShards(request), Some((self.number, Purpose::Report(report))));
        Ok(())
    }
}

/// Opens a session. The member's clock is as fast as that of any node, which rule S1 assumes.
fn open(environment: &mut Environment) -> (Op, Purpose) {
    // After the faults, a session must outlast the slowest disk.
    let ttl_ms =
        if environment.has_faults { environment.one_of(&[1_000, 1_500, 2_500]) } else { 8_000 };
    let lease =
        Duration::from_millis((ttl_ms - 5) * 1_000_000 / (1_000_000 + environment.fastest_ppm));
    let ttl = Duration::from_millis(ttl_ms).try_into().ok();
    let request = OpenSessionRequest { ttl, ..OpenSessionRequest::default() };
    (Op::OpenSession(request), Purpose::Open { sent: environment.now, lease })
}
