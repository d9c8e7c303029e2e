//! One member: the real core, and a driver with a disk that carries out its `Ready`.
//!
//! Each member has its own clock, which only its timeouts and heartbeats advance. What a member does
//! depends only on its state and the stimulus, so the search computes that once for each pair.

use std::{
    collections::{BTreeSet, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
};

use crate::{
    bounds::{Configuration, Event},
    checks::{Log, View, Violation, ensure},
    disk::{Disk, Snapshot},
};
use quorate_raft::{
    Append, Config, Entry, HardMark, Held, Input, LogMark, Message, Raft, ReadOutcome, Ready,
    Restored, RoleKind, Status, Ticket,
};
use quorate_types::{Duration, Instant, LogIndex, LogTime, NodeId, Term};

/// Longer than every timer of the core, except that for repeating a snapshot.
const TIMEOUT: Duration = Duration::from_secs(100);
/// Two heartbeat intervals, after which a leader also repeats its probes.
const HEARTBEAT: Duration = Duration::from_millis(100);

#[derive(Debug, Hash)]
pub(crate) struct Packet {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) content: Content,
}

#[derive(Debug, Hash)]
pub(crate) enum Content {
    Message(Message),
    /// A forwarded read, with the follower's term.
    Read(Ticket, Term),
    Snapshot(Term, Snapshot),
    SnapshotInstalled(LogIndex),
}

/// What the state machine has yet to do.
#[derive(Clone, Debug, Hash)]
enum Job {
    Apply(Vec<Entry>),
    Install,
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Member {
    id: NodeId,
    pub(crate) raft: Raft,
    now: Instant,
    pub(crate) disk: Disk,
    pub(crate) writes: VecDeque<Append>,
    held: Vec<Held>,
    durable: (HardMark, LogMark),
    jobs: VecDeque<Job>,
    has_lost_end: bool,
}

impl Member {
    pub(crate) fn new(id: NodeId, bounds: &Configuration) -> Self {
        Self::start(id, Disk { membership: bounds.membership(), ..Disk::default() }, false, bounds)
    }

    fn start(id: NodeId, mut disk: Disk, restarted: bool, bounds: &Configuration) -> Self {
        disk.recover();
        let restored = Restored {
            hard: disk.hard,
            purged_index: disk.start.index,
            purged_term: disk.start.term,
            entries: disk.entries.clone(),
            applied: disk.applied.index,
            membership: disk.membership.clone(),
            restarted,
            ..Restored::default()
        };
        // Without a shortest timeout, a follower votes although its leader is alive, as if its clock
        // had jumped. That is the worst case for safety, and it needs no step of its own.
        let config = Config {
            election_timeout_min: Duration::ZERO,
            append_entries_max: bounds.append_entries,
            ..Config::new(id)
        };
        let mut raft = Raft::new(config, restored, Instant::ZERO);
        raft.reseed(0);
        let (now, writes, held, durable, jobs) = Default::default();
        Self { id, raft, now, disk, writes, held, durable, jobs, has_lost_end: false }
    }

    pub(crate) fn view(&self) -> View {
        let Status { term, role, commit, membership, first, .. } = self.raft.status();
        View {
            id: self.id,
            term,
            leads: role == RoleKind::Leader,
            commit,
            membership,
            log: Log { start: first.previous(), entries: self.raft.entries().cloned().collect() },
            synced: Log { start: self.disk.start.index, entries: self.disk.entries.clone() },
            applied: self.disk.state.clone(),
            has_lost_end: self.has_lost_end,
        }
    }
}

/// A member's reaction to one stimulus. It has several steps if the member syncs or applies at once.
#[derive(Debug)]
pub(crate) struct Turn<'a> {
    bounds: &'a Configuration,
    pub(crate) member: Member,
    pub(crate) sent: Vec<Packet>,
    /// The member after each step.
    pub(crate) views: Vec<View>,
    /// The goals of configurations that it has reached.
    pub(crate) reached: BTreeSet<String>,
    pub(crate) violation: Option<Violation>,
}

/// Whether the stimulus was possible.
type Handled = Result<bool, Violation>;

impl<'a> Turn<'a> {
    /// `None` if the stimulus is not possible in this state.
    pub(crate) fn take(
        bounds: &'a Configuration,
        member: Member,
        stimulus: impl FnOnce(&mut Self) -> Handled,
    ) -> Option<Self> {
        let (sent, views, reached) = Default::default();
        let id = member.id.value();
        let mut turn = Self { bounds, member, sent, views, reached, violation: None };
        let handled = catch_unwind(AssertUnwindSafe(|| {
            let is_possible = stimulus(&mut turn)?;
            while !bounds.slow_disks.contains(&id) && turn.sync()?
                || !bounds.slow_appliers.contains(&id) && turn.apply()?
            {}
            Ok(is_possible)
        }));
        let handled = handled.unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default();
            let text = text.split(": Raft {").next().unwrap_or_default();
            Err(Violation { rule: "no-panic", text: format!("n{id} fails an assertion: {text}") })
        });
        turn.violation = handled.clone().err();
        handled.unwrap_or(true).then_some(turn)
    }

    /// The ticket of a read is the highest index that is committed anywhere when the read begins.
    pub(crate) fn on_event(&mut self, event: Event, ticket: Ticket) -> Handled {
        let status = self.member.raft.status();
        let input = match event {
            Event::Sync => return self.sync(),
            Event::Apply => return self.apply(),
            Event::Crash | Event::PowerLoss | Event::LoseEnd => return Ok(self.restart(event)),
            Event::Timeout => self.after(TIMEOUT),
            Event::Read if status.role == RoleKind::Follower => {
                let Some(leader) = status.leader else { return Ok(false) };
                self.send(leader, Content::Read(ticket, status.term));
                return Ok(true);
            }
            _ if status.role != RoleKind::Leader => return Ok(false),
            Event::Heartbeat => self.after(HEARTBEAT),
            Event::Read => Input::Read { ticket },
            Event::Propose => {
                let commands = vec![(ticket, "x".into())];
                Input::Propose { time: LogTime::ZERO, expected_term: None, commands }
            }
            Event::Change(_) if !self.member.raft.may_change_members() => return Ok(false),
            Event::Change(voters) => {
                let voters = voters.iter().copied().map(NodeId::new).collect();
                Input::ChangeMembers { voters, learners: BTreeSet::new() }
            }
            Event::Transfer(to) => Input::Transfer { ticket, target: Some(NodeId::new(to)) },
            Event::Purge if status.applied < status.first => return Ok(false),
            Event::Purge => Input::Purge { through: status.applied },
        };
        self.step(input)
    }

    pub(crate) fn on_packet(&mut self, &Packet { from, ref content, .. }: &Packet) -> Handled {
        match *content {
            Content::Message(ref message) => {
                self.step(Input::Message { from, message: message.clone() })
            }
            Content::Read(ticket, term) => self.step(Input::ForwardedRead { ticket, from, term }),
            Content::SnapshotInstalled(index) => {
                self.step(Input::SnapshotSent { peer: from, installed: Some(index) })
            }
            Content::Snapshot(..) if self.member.disk.incoming.is_some() => Ok(false),
            Content::Snapshot(term, ref snapshot) => {
                let Snapshot { start, membership, .. } = snapshot.clone();
                let index = start.index;
                let last_term = start.term;
                let time = start.time;
                self.step(Input::SnapshotReceived {
                    from,
                    term,
                    index,
                    last_term,
                    time,
                    membership,
                })?;
                if matches!(self.member.jobs.front(), Some(Job::Install)) {
                    self.member.disk.incoming = Some(snapshot.clone());
                }
                self.send(from, Content::SnapshotInstalled(index));
                Ok(true)
            }
        }
    }

    fn after(&mut self, span: Duration) -> Input {
        self.member.now = self.member.now.after(span);
        Input::Tick
    }

    fn restart(&mut self, event: Event) -> bool {
        let Member { id, mut disk, has_lost_end, .. } = self.member.clone();
        self.reach(!self.member.writes.is_empty(), "unsynced write lost");
        if event != Event::Crash {
            let Disk { hard, entries, .. } = disk;
            disk = Disk { hard, entries, membership: self.bounds.membership(), ..Disk::default() };
        }
        let loses_end = event == Event::LoseEnd && disk.entries.pop().is_some();
        self.member = Member::start(id, disk, true, self.bounds);
        self.member.has_lost_end = has_lost_end || loses_end;
        self.views.push(self.member.view());
        true
    }

    fn sync(&mut self) -> Handled {
        let member = &mut self.member;
        let Some(write) = member.writes.pop_front() else { return Ok(false) };
        member.disk.write(&write);
        let hard = member.durable.0.max(write.hard_mark);
        let log = member.durable.1.max(write.log_mark);
        member.durable = (hard, log);
        let free = member.held.extract_if(.., |held| held.hard <= hard && held.log <= log);
        for held in Vec::from_iter(free) {
            self.send(held.to, Content::Message(held.message));
        }
        self.step(Input::Persisted { hard, log })
    }

    fn apply(&mut self) -> Handled {
        match self.member.jobs.pop_front() {
            Some(Job::Apply(entries)) => self.member.disk.apply(entries),
            Some(Job::Install) => self.member.disk.install(),
            None => return Ok(false),
        }
        self.step(Input::Applied { index: self.member.disk.applied.index })?;
        let Member { id, raft, disk, .. } = &self.member;
        ensure(raft.status().membership == disk.membership, "membership-as-applied", || {
            format!("{id:?} uses other members than its state has at {:?}", disk.applied.index)
        })?;
        Ok(true)
    }

    fn send(&mut self, to: NodeId, content: Content) {
        if self.bounds.has_heartbeats || !matches!(content, Content::Message(Message::Heartbeat(_)))
        {
            self.sent.push(Packet { from: self.member.id, to, content });
        }
    }

    fn reach(&mut self, is_reached: bool, goal: impl ToString) {
        self.reached.extend(is_reached.then(|| goal.to_string()));
    }

    fn step(&mut self, input: Input) -> Handled {
        let before = self.member.view();
        let peers = self.member.raft.peers();
        let mut ready = Ready::default();
        self.member.raft.step(self.member.now, input.clone(), &mut ready);
        self.member.raft.reseed(0);
        let after = self.member.view();
        check_step(&before, &input, &ready, &after)?;
        self.member.raft.check_invariants();
        let mut peers = peers.iter().zip(self.member.raft.peers());
        let is_lowered = peers.any(|(old, new)| old.id == new.id && new.matched < old.matched);
        self.reach(is_lowered, "matched index lowered");
        self.note_goals(&before, &input, &ready, &after);
        self.views.push(after);
        self.carry_out(ready);
        Ok(true)
    }

    fn note_goals(&mut self, before: &View, input: &Input, ready: &Ready, after: &View) {
        self.reach(after.leads && !before.leads, format_args!("leader of {:?}", after.term));
        let commits = after.leads && after.commit > before.commit;
        self.reach(commits, format_args!("commit of {:?}", after.commit));
        let is_joint = before.membership.is_joint();
        self.reach(is_joint && !after.membership.is_joint(), "change finished");
        self.reach(is_joint && after.leads && !before.leads, "joint election");
        self.reach(ready.appends.iter().any(|write| write.truncate_from.is_some()), "truncation");
        self.reach(ready.appends.iter().any(|write| write.reset_to.is_some()), "snapshot");
        if ready.reads.iter().any(|(_, outcome)| matches!(outcome, ReadOutcome::Ready { .. })) {
            let is_forwarded = matches!(input, Input::ForwardedRead { .. });
            self.reach(true, if is_forwarded { "read without a round" } else { "read" });
        }
        if let Input::Message { message: Message::VoteResponse(vote), .. } = input {
            let waits = self.member.raft.status().role == RoleKind::PreCandidate;
            self.reach(waits && vote.granted && vote.unverified, "restart distrusted");
        }
    }

    fn carry_out(&mut self, ready: Ready) {
        let member = &mut self.member;
        if ready.appends.iter().any(|write| write.reset_to.is_some()) {
            member.jobs = [Job::Install].into();
        }
        member.jobs.extend(ready.apply.map(|apply| Job::Apply(apply.entries)));
        member.writes.extend(ready.appends);
        member.held.extend(ready.held);
        if let Some(start) = ready.purged {
            member.disk.entries.retain(|entry| entry.index > start.index);
            member.disk.start = start;
        }
        for (to, message) in ready.messages {
            self.send(to, Content::Message(message));
        }
        for request in ready.snapshots {
            let Disk { applied, membership, state, .. } = self.member.disk.clone();
            let snapshot = Snapshot { start: applied, membership, state };
            self.send(request.to, Content::Snapshot(request.term, snapshot));
        }
    }
}

/// The properties of one step.
fn check_step(before: &View, input: &Input, ready: &Ready, after: &View) -> Result<(), Violation> {
    let id = after.id;
    let keeps_leading = before.leads && after.leads && before.term == after.term;
    let keeps_log = before.log.entries.iter().all(|entry| after.log.has(entry));
    ensure(!keeps_leading || keeps_log, "leader-append-only", || {
        format!("{id:?} removes an entry while it leads")
    })?;
    ensure(ready.diverged.is_none(), "state-machine-safety", || {
        format!("{id:?} has committed an entry that contradicts its leader")
    })?;
    let is_dropped = matches!(input, Input::Propose { .. }) && ready.proposals.is_empty();
    ensure(!is_dropped, "one-outcome", || format!("{id:?} drops a proposal without an outcome"))?;
    for (Ticket(committed), outcome) in &ready.reads {
        if let ReadOutcome::Ready { index } = outcome {
            ensure(index.value() >= *committed, "no-stale-read", || {
                format!(
                    "{id:?} answers a read at {index:?}, but i{committed} was committed before it began"
                )
            })?;
        }
    }
    Ok(())
}
