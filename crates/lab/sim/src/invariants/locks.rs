//! Checks locks of all modes and elections at every change, from what watchers and clients see.
//!
//! The id of a session that an acquire opened is the number of its entry. So these ids show the
//! order of the requests, independently of the queue. The locks of shards have no requests;
//! `shards/rules.rs` checks them.

use std::collections::{BTreeMap, BTreeSet};

use crate::invariants::{Broken, Shards, recorded::command_of};
use quorate_proto::{
    command::v1::{command::Op, outcome},
    lock::v1::{Holder, Lock, LockEvent, lock_event::Kind},
};
use quorate_raft::Entry;
use quorate_state_machine::{Applied, Head, Keyspace, SessionEffect, View, lock_event};
use quorate_types::{Duration, LogTime, SessionId};

/// The locks according to the changes in the log.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    /// The state after the last checked entry.
    through: Head,
    locks: BTreeMap<String, Seen>,
    sessions: Sessions,
}

#[derive(Debug, Default)]
struct Sessions {
    /// Opened by clients: their ids say nothing about the order of requests.
    opened: BTreeSet<u64>,
    /// Closed by a client, or expired. Their locks may be released later.
    ended: BTreeSet<u64>,
}

/// One lock.
#[derive(Debug, Default)]
struct Seen {
    holders: Vec<Holder>,
    /// Former holders, each with the earliest end of its lock delay.
    delayed: Vec<(Holder, LogTime)>,
    largest_token: u64,
    /// The session of the latest request that was granted.
    last_served: u64,
    /// The session of a first waiter that fits beside the holders, and since when.
    admissible: Option<(u64, LogTime)>,
}

/// Entries that are checked together.
struct Run<'a> {
    ops: Vec<Op>,
    from: LogTime,
    until: LogTime,
    sessions: &'a Sessions,
}

impl Locks {
    /// Checks the locks after those entries of a run that no node has applied before.
    pub(crate) fn changed(
        &mut self,
        entries: &[Entry],
        applied: &Applied,
        view: &View,
    ) -> Result<(), Broken> {
        let Self { through, locks, sessions } = self;
        if applied.head.index <= through.index {
            return Ok(());
        }
        let before = core::mem::replace(through, applied.head.clone());
        sessions.opened.extend(applied.outcomes.iter().filter_map(|(_, outcome)| {
            match &outcome.result {
                Some(outcome::Result::OpenSession(opened)) => Some(opened.session_id),
                _ => None,
            }
        }));
        let entries = &entries[entries.partition_point(|entry| entry.index <= before.index)..];
        let ops: Vec<_> = entries.iter().filter_map(|entry| command_of(entry).op).collect();
        for op in &ops {
            let named: Vec<u64> = match op {
                Op::CloseSession(op) => vec![op.session_id],
                Op::ExpireSessions(op) => op.sessions.iter().map(|one| one.session_id).collect(),
                _ => continue,
            };
            let closed = |id| SessionEffect::Closed { session: SessionId::new(id) };
            sessions
                .ended
                .extend(named.into_iter().filter(|&id| applied.sessions.contains(&closed(id))));
        }
        let run = Run { ops, from: entries[0].time, until: through.time, sessions };
        for (name, seen) in locks.iter_mut() {
            seen.delayed.retain(|(holder, end)| {
                *end > run.until && !run.breaks(name, holder, true) && !run.cancels(name)
            });
        }
        let mut touched = BTreeSet::new();
        for change in &applied.changes {
            if change.keyspace == Keyspace::Locks
                && !Shards::covers(change)
                && change.kv.mod_revision > before.revision.value()
            {
                let event = lock_event(change);
                let name = event.lock.as_ref().expect("an event has its lock").name.clone();
                locks.entry(name.clone()).or_default().change(event, &run)?;
                touched.insert(name);
            }
        }
        for (name, seen) in locks {
            if touched.contains(name) || seen.holders.iter().any(|holder| !is_exclusive(holder)) {
                let lock = view.lock(name).expect("memory is readable").lock.unwrap_or_default();
                seen.check_queue(&lock, &run)?;
            }
        }
        Ok(())
    }
}

impl Run<'_> {
    fn releases(&self, name: &str, holder: &Holder) -> bool {
        self.ops.iter().any(|op| match op {
            Op::Release(op) => op.name == name && op.fencing_token == holder.fencing_token,
            _ => false,
        })
    }

    fn cancels(&self, name: &str) -> bool {
        self.ops.iter().any(|op| matches!(op, Op::CancelAcquire(op) if op.name == name))
    }

    fn breaks(&self, name: &str, holder: &Holder, skip_delay: bool) -> bool {
        self.ops.iter().any(|op| match op {
            Op::BreakLock(op) if op.skip_delay == skip_delay => {
                op.name == name && [0, holder.fencing_token].contains(&op.fencing_token)
            }
            _ => false,
        })
    }
}

impl Seen {
    fn change(&mut self, event: LockEvent, run: &Run<'_>) -> Result<(), Broken> {
        let kind = event.kind();
        let Lock { name, holder, .. } = event.lock.unwrap_or_default();
        let holder = holder.unwrap_or_default();
        let token = holder.fencing_token;
        let known = self.holders.iter().position(|other| other.fencing_token == token);
        if kind == Kind::Granted && known.is_some() {
            if holder.value == token.to_string() {
                return Ok(());
            }
            let message = format!("{name} is led by {token}, but {} proclaimed", holder.value);
            return Err(Broken::new("leader-proclaims", message));
        }
        let ended = match kind {
            Kind::Left => known,
            _ if is_exclusive(&holder) => self.holders.iter().position(is_exclusive),
            _ => None,
        };
        if let Some(ended) = ended {
            self.end(&name, ended, run)?;
        }
        if kind == Kind::Granted { self.grant(&name, holder, run) } else { Ok(()) }
    }

    /// Checks that a grant ends for a reason in the log (rules L3 and L5).
    fn end(&mut self, name: &str, index: usize, run: &Run<'_>) -> Result<(), Broken> {
        let holder = self.holders.remove(index);
        if run.releases(name, &holder) || run.cancels(name) || run.breaks(name, &holder, true) {
            return Ok(());
        }
        let Holder { fencing_token, session_id, .. } = holder;
        if !run.breaks(name, &holder, false) && !run.sessions.ended.contains(&session_id) {
            let message = format!(
                "{name} was taken from token {fencing_token}: neither released nor broken, nor did \
                 session {session_id} end"
            );
            return Err(Broken::new("lock-exclusive", message));
        }
        let delay = Duration::try_from(holder.lock_delay.unwrap_or_default()).unwrap_or_default();
        let end = run.from.after(delay);
        if end > run.until {
            self.delayed.push((holder, end));
        }
        Ok(())
    }

    /// Checks that a new holder fits beside the others and has its turn (rules L1, L2, L7 and L10).
    fn grant(&mut self, name: &str, holder: Holder, run: &Run<'_>) -> Result<(), Broken> {
        let Holder { fencing_token: token, session_id, shared, permits, .. } = holder;
        let broken = |rule, what: String| {
            Err(Broken::new(rule, format!("{name} was granted with token {token} {what}")))
        };
        if token <= self.largest_token {
            return broken("lock-token-grows", format!("after {}", self.largest_token));
        }
        self.largest_token = token;
        let mut others: Vec<_> = self.holders.iter().collect();
        if !fits(shared, permits, &others) {
            let rule = if permits > 0 { "lock-permits" } else { "lock-exclusive" };
            return broken(rule, format!("beside {others:?}"));
        }
        others.extend(self.delayed.iter().map(|(holder, _)| holder));
        if !fits(shared, permits, &others) {
            return broken("lock-delay", format!("during the delay of {:?}", self.delayed));
        }
        if !run.sessions.opened.contains(&session_id) {
            if session_id < self.last_served {
                return broken(
                    "lock-fifo",
                    format!("after the later request {}", self.last_served),
                );
            }
            self.last_served = session_id;
        }
        self.holders.push(holder);
        Ok(())
    }

    /// Checks that no waiter was overtaken, and that the first one does not wait needlessly.
    fn check_queue(&mut self, lock: &Lock, run: &Run<'_>) -> Result<(), Broken> {
        let Lock { name, waiters, .. } = lock;
        let requests = waiters.iter().map(|waiter| waiter.session_id);
        let requests = requests.filter(|session| !run.sessions.opened.contains(session));
        if !core::iter::once(self.last_served).chain(requests).is_sorted() {
            let message =
                format!("{name} went to request {}, and {waiters:?} wait", self.last_served);
            return Err(Broken::new("lock-fifo", message));
        }
        let holders: Vec<_> = self.holders.iter().collect();
        let before = self.admissible.take();
        let Some(first) = waiters.first() else { return Ok(()) };
        if !lock.delayed.is_empty() || !fits(first.shared, first.permits, &holders) {
            return Ok(());
        }
        // A free lock is granted at once. Others join the holders with the next later entry.
        let waited =
            before.is_some_and(|(session, at)| session == first.session_id && at < run.until);
        if holders.is_empty() || waited {
            let message =
                format!("{first:?} waits for {name}, although it fits beside {holders:?}");
            return Err(Broken::new("lock-line-moves", message));
        }
        self.admissible = Some((first.session_id, run.until));
        Ok(())
    }
}

const fn is_exclusive(holder: &Holder) -> bool {
    !holder.shared && holder.permits == 0
}

fn fits(shared: bool, permits: u32, others: &[&Holder]) -> bool {
    others.iter().all(|other| (other.shared, other.permits) == (shared, permits))
        && (shared || others.len() < permits.max(1) as usize)
}
