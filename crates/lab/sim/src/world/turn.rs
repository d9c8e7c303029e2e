//! Simulates the driver: it wakes up for events and timers, runs a turn of the replica, and
//! executes its jobs. The invariants are checked after each turn.

use crate::invariants::Broken;
use quorate_proto::raft::v1::{ForwardRequest, ForwardResponse, forward_response::answer};
use quorate_raft::{Append, RoleKind};
use quorate_replica::{
    calls::Reply,
    limits::{disk_space::Shortage, event_space::EventLimit},
    replica::{EVENTS_PER_TURN_MAX, Event, Jobs, WalJob},
};
use quorate_types::{Duration, Instant, NodeId, Term};

use super::{
    World, WorldEvent,
    actors::promises::renewals,
    links::Cargo,
    node::{ApplyJob, Boot, place},
};

/// The maximum sleep of a driver.
const SLEEP_MAX: Duration = Duration::from_millis(500);
/// A disk counts as stalled once a write has waited this long.
const DISK_STALL: Duration = Duration::from_secs(2);

/// The space for deletions of keys on a disk that is nearly full, in bytes: enough for three keys.
const DELETION_BYTES_MAX: u64 = 600;

impl World {
    /// Wakes a node's driver after a while, unless it wakes earlier.
    pub(super) fn wake(&mut self, node: usize, span: Duration) {
        let at = self.now.after(span);
        let Some(process) = self.nodes[node].process.as_deref_mut() else { return };
        if at >= process.wakes_at {
            return;
        }
        process.wakes_at = at;
        process.wake += 1;
        let boot = Boot { node, count: process.boot };
        let wake = process.wake;
        self.at(at, WorldEvent::Turn { boot, wake });
    }

    pub(super) fn turn(&mut self, boot: Boot, wake: u64) -> Result<(), Broken> {
        let node = boot.node;
        let now = self.now;
        let me = &mut self.nodes[node];
        let clock = me.clock;
        let paused = me.paused_until;
        let Some(process) = me.running(boot.count) else { return Ok(()) };
        if process.wake != wake {
            return Ok(());
        }
        process.wakes_at = quorate_types::Instant::FAR;
        if let Some(until) = paused {
            self.wake(node, until.since(now));
            return Ok(());
        }
        let shown = clock.monotonic(now);
        let wall = clock.wall(now);
        self.checks.times.clock_read(node, now, wall, self.speeds);
        let many = process.inbox.len().min(EVENTS_PER_TURN_MAX);
        let mut events: Vec<Event> = process.inbox.drain(..many).collect();
        if let Some(stalled) = process.disk.check(shown, DISK_STALL) {
            events.push(Event::DiskStalled(stalled));
        }
        process.collect_damage(&mut events);
        let promised = process.promised(&events);
        let mut jobs = Jobs::default();
        let renewed = renewals(shown, &events);
        let before = process.replica.status().clone();
        process.replica.handle(shown, wall, events, &mut jobs);
        promised.map_or(Ok(()), |promised| process.check_promised(promised))?;
        let after = process.replica.status();
        let leads = (before.role, before.term) == (RoleKind::Leader, after.term);
        let led_in = (leads && after.role == RoleKind::Leader).then_some(after.term);
        if (after.role, after.term) != (before.role, before.term) {
            let line = format!("n{}: is {:?} in {:?}", node + 1, after.role, after.term);
            if after.role == RoleKind::Leader {
                self.counts.count("leaders elected");
            }
            self.trace_line(|| line);
        }
        if let Some(diverged) = jobs.diverged {
            let message = format!("n{}: {diverged:?}", node + 1);
            return Err(Broken::new("committed-agrees", message));
        }
        self.check_turn(node, &jobs)?;
        self.check_levels(node, &jobs)?;
        self.check_stopped(node, &jobs)?;
        self.check_retained(node, &jobs.repair)?;
        if let Some(term) = led_in {
            self.promises.led(now, node, term, &renewed, &appends(&jobs))?;
        }
        self.carry_out(node, jobs);
        self.check_leaderless(node, shown)?;
        // A failed persist ends the process.
        let Some(process) = self.nodes[node].process.as_deref() else { return Ok(()) };
        let deadline = process.replica.next_deadline(shown);
        let more = !process.inbox.is_empty();
        let span = clock.reaches(deadline).since(now).min(SLEEP_MAX);
        self.wake(node, if more { Duration::ZERO } else { span });
        Ok(())
    }

    fn check_turn(&mut self, node: usize, jobs: &Jobs) -> Result<(), Broken> {
        let process = self.nodes[node].process.as_deref_mut().expect("it took a turn");
        process.replica.raft().check_invariants();
        let Some(process) = self.nodes[node].process.as_deref() else { return Ok(()) };
        let durable: Vec<_> = self.nodes.iter().map(|node| &node.durable).collect();
        let raft = process.replica.raft();
        let status = process.replica.status();
        let appends = appends(jobs);
        self.checks.appended(node, raft, &appends)?;
        if let Some(topics) = &mut self.checks.topics {
            appends
                .iter()
                .flat_map(|append| &append.entries)
                .for_each(|entry| topics.erasures.appended(entry));
        }
        let offset = process.machine.head().time_offset;
        let known = process.replica.cluster_time(self.nodes[node].clock.monotonic(self.now)).time;
        let known = (known != quorate_types::LogTime::ZERO).then(|| known.after(offset));
        self.checks.times.check_leap(node, self.now, known, raft, self.speeds)?;
        self.checks.times.proposed_at(self.now, raft, &appends, offset, self.speeds)?;
        let grown = self.checks.stepped(node, raft, status, &process.grown, &durable)?;
        self.nodes[node].process.as_deref_mut().expect("as above").grown = grown;
        Ok(())
    }

    fn carry_out(&mut self, node: usize, jobs: Jobs) {
        let shown = self.nodes[node].clock.monotonic(self.now);
        let process = self.nodes[node].process.as_deref_mut().expect("it took a turn");
        if !jobs.wal.is_empty() {
            process.disk.handed_over(shown);
            process.writes.push_back(jobs.wal);
        }
        process.jobs.extend(jobs.snapshots.into_iter().map(ApplyJob::Send));
        if !jobs.apply.is_empty() {
            process.jobs.push_back(ApplyJob::Apply(jobs.apply));
        }
        self.carry_repairs_out(node, jobs.repair);
        for (to, message) in jobs.messages {
            self.send(node, place(to), Cargo::Message(message));
        }
        for (to, request) in jobs.forwards {
            self.forward(node, place(to), request);
        }
        for (to, response) in jobs.answers {
            self.check_renewals(node, place(to), &response);
            self.send(node, place(to), Cargo::Answer(response));
        }
        for read in jobs.log_reads {
            self.read_log(node, read);
        }
        self.write_log(node);
        self.work(node);
        for (sequence, reply) in jobs.replies {
            self.replied(node, sequence, reply);
        }
        for (sequence, refusal, cancellation) in jobs.refused_waiters {
            if self.replied(node, sequence, Reply::Refused(refusal)) {
                self.give(node, Event::Abandoned { sequence, cancellation: Some(cancellation) });
            }
        }
        if jobs.persist_state {
            self.persist_state(node);
        }
        if let Some(job) = jobs.purge_state {
            self.purge_state(node, job);
        }
    }

    /// Checks a node's free disk space, every second as long as there is too little.
    pub(super) fn check_disk_space(&mut self, node: usize) {
        if let Some(until) = self.nodes[node].paused_until {
            return self.at(until, WorldEvent::DiskCheck { node });
        }
        let short = self.now < self.nodes[node].short_until;
        if self.plan.settings.event_limits {
            self.give(node, Event::EventLimit(short.then_some(EventLimit { needed: 2, spare: 0 })));
        }
        let shortage = (short && !self.plan.settings.event_limits).then(|| Shortage {
            node: NodeId::new(node as u64 + 1),
            free: 1,
            reusable: 0,
            needed: 2,
        });
        if self.plan.settings.deletion_limits {
            // Disks stay nearly full after a shortage, so that clients have keys to delete.
            let is_limited = self.nodes.iter().any(|node| node.short_until > Instant::ZERO);
            for node in 0..self.nodes.len() {
                self.give(node, Event::DeletionLimit(is_limited.then_some(DELETION_BYTES_MAX)));
            }
        }
        self.give(node, Event::Space(shortage));
        if self.plan.settings.stored_log_bytes.is_some() {
            self.give(node, Event::LogHeadroom(if short { i64::MIN } else { i64::MAX }));
        }
    }
}

impl World {
    /// Records renewals that arrive at a node that should be the leader.
    pub(super) fn renewals_arrived(&mut self, node: usize, from: usize, request: &ForwardRequest) {
        let (_, term) = self.checks.last_committed();
        for renew in &request.renewals {
            // A restarted process numbers its calls from the start again; the older number is the
            // weaker condition.
            self.promises.asked.entry((node, from, renew.sequence)).or_insert(term);
        }
    }

    /// Checks a node's responses to forwarded requests.
    pub(super) fn check_renewals(&mut self, node: usize, to: usize, response: &ForwardResponse) {
        for answer in &response.answers {
            let since = self.promises.asked.remove(&(node, to, answer.sequence));
            if let (Some(answer::Result::RenewedTtlMs(_)), Some(since)) = (&answer.result, since) {
                self.check_renewal(node, since);
            }
        }
    }

    /// Rule 29: a node that acknowledges a renewal was the leader after its arrival, so nothing
    /// was committed in a later term before that.
    pub(super) fn check_renewal(&mut self, node: usize, since: Term) {
        let process = self.nodes[node].process.as_deref();
        let term = process.map_or(since, |process| process.replica.status().term);
        if term < since {
            let message = format!(
                "n{} confirms a renewal of a session as the leader of {term:?}, although the later \
                 term {since:?} had begun",
                node + 1
            );
            self.found = Some(Broken::new("renewal-by-leader", message));
        }
    }
}

fn appends(jobs: &Jobs) -> Vec<&Append> {
    let appends = jobs.wal.iter().filter_map(|job| match job {
        WalJob::Append(append) => Some(append),
        WalJob::Purge(_) | WalJob::Wipe(_) => None,
    });
    appends.collect()
}
