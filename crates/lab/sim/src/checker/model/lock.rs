//! The model of a lock with fencing tokens and a TTL.
//!
//! A holder's TTL can expire at any time after its minimum: from then on, the lock may be free or
//! granted again. An acquire with an unknown outcome may hold the lock with an unknown token, and
//! the cluster may revoke that grant at any time.

use std::collections::BTreeSet;

use crate::{
    checker::{
        model::{Entry, Model, Names, expiry_min, known},
        ops::{End, Op},
    },
    history::{Answer, Call, Held},
};

/// One lock.
#[derive(Debug, Default)]
pub(crate) struct Lock {
    owners: Names,
    /// The tokens in the responses to acquires.
    answered: BTreeSet<u64>,
}

/// The state of a lock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LockState {
    /// The largest token so far.
    floor: u64,
    holder: Option<Holder>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Holder {
    /// `None` if no client has received it.
    token: Option<u64>,
    owner: u32,
    session: Option<u64>,
    /// From this time on it may have expired, in nanoseconds.
    free_from: u64,
}

/// An operation on a lock. Times are nanoseconds: that of the call, after which it took effect,
/// and that of the return, before which it did.
#[derive(Debug)]
pub(crate) enum LockOp {
    Acquire {
        owner: u32,
        session: Option<u64>,
        token: Option<u64>,
        free_from: u64,
        until: u64,
    },
    /// An acquire that was refused because its session had expired. An earlier attempt of the same
    /// call may have been granted.
    ExpiredAcquire {
        owner: u32,
        token: u64,
        until: u64,
    },
    Renew {
        token: u64,
        called: u64,
        ttl_ms: u64,
    },
    RenewSession {
        session: u64,
        called: u64,
        ttl_ms: u64,
    },
    Release {
        token: u64,
    },
    CloseSession {
        session: u64,
    },
    Describe {
        holder: Option<(u32, u64)>,
        until: u64,
    },
    /// An operation that only succeeds while the token holds the lock.
    Held {
        token: u64,
    },
}

impl Lock {
    fn op(&mut self, op: &Op<'_>, ops: &[&Op<'_>]) -> Option<LockOp> {
        Some(match (op.call, known(op)) {
            _ if is_refused(op) => return None,
            (Call::Acquire { owner, ttl_ms, session, .. }, answer) => {
                let owner = self.owners.number(owner);
                let (token, session_held) = match answer {
                    Some(Answer::Acquired { fencing_token, session }) => {
                        (Some(*fencing_token), Some(*session))
                    }
                    _ => (None, *session),
                };
                self.answered.extend(token);
                // An existing session may be about to expire, and a grant that no client received
                // is revoked.
                let free_from = match (token, session) {
                    (Some(_), None) => expiry_min(op.call_time, *ttl_ms),
                    _ => 0,
                };
                let until = op.return_time;
                LockOp::Acquire { owner, session: session_held, token, free_from, until }
            }
            (Call::RenewLock { fencing_token, .. }, Some(_)) => {
                let ttl_ms = ttl_of_token(*fencing_token, ops);
                LockOp::Renew { token: *fencing_token, called: op.call_time, ttl_ms }
            }
            (Call::RenewSession { session }, Some(_)) => {
                let ttl_ms = ttl_of_session(*session, ops);
                LockOp::RenewSession { session: *session, called: op.call_time, ttl_ms }
            }
            (Call::Release { fencing_token, .. }, _) => LockOp::Release { token: *fencing_token },
            (Call::CloseSession { session }, _) => LockOp::CloseSession { session: *session },
            (Call::Describe { .. }, Some(Answer::Described { holder, .. })) => {
                let holder = holder
                    .as_ref()
                    .map(|held| (self.owners.number(&held.owner), held.fencing_token));
                LockOp::Describe { holder, until: op.return_time }
            }
            (Call::Put { require_lock: Some((_, token)), .. }, _) => LockOp::Held { token: *token },
            _ => return None,
        })
    }
}

impl Lock {
    /// Grants that no client received but that were observed. If an acquire was tried several
    /// times, it may be granted, revoked because its caller had abandoned that attempt, and
    /// granted again. It may also be refused in the end, if the grant's session has expired.
    fn taken_back(&mut self, ops: &[&Op<'_>]) -> Vec<Entry<LockOp>> {
        let mut seen = BTreeSet::new();
        let mut entries = Vec::new();
        for op in ops {
            let Some(held) = holder_seen(op) else { continue };
            let token = held.fencing_token;
            if self.answered.contains(&token) || !seen.insert(token) {
                continue;
            }
            let owner = self.owners.number(&held.owner);
            let asked = ops.iter().filter(|asked| {
                matches!(asked.call, Call::Acquire { owner, .. } if *owner == held.owner)
                    && asked.called < op.returned
            });
            let (refused, others): (Vec<&&Op<'_>>, _) = asked.partition(|asked| is_refused(asked));
            // Only the last acquire can still be open.
            if let Some(asked) = others.into_iter().max_by_key(|asked| asked.called) {
                let op = unanswered_grant(owner, None, u64::MAX);
                entries.push(Entry {
                    id: asked.id,
                    op,
                    called: asked.called,
                    returned: usize::MAX,
                });
            }
            for asked in refused {
                if !ops.iter().any(|later| asked.before(later) && token_held(later) == Some(token))
                {
                    let until = asked.return_time;
                    entries.push(Entry::new(asked, LockOp::ExpiredAcquire { owner, token, until }));
                }
            }
        }
        entries
    }
}

/// A grant that no client received. The cluster may revoke it at any time.
const fn unanswered_grant(owner: u32, token: Option<u64>, until: u64) -> LockOp {
    LockOp::Acquire { owner, session: None, token, free_from: 0, until }
}

/// The token that held the lock, as a successful operation shows.
fn token_held(op: &Op<'_>) -> Option<u64> {
    known(op)?;
    match op.call {
        Call::RenewLock { fencing_token, .. } | Call::Release { fencing_token, .. } => {
            Some(*fencing_token)
        }
        Call::Put { require_lock: Some((_, token)), .. } => Some(*token),
        _ => holder_seen(op).map(|held| held.fencing_token),
    }
}

const fn is_refused(op: &Op<'_>) -> bool {
    matches!(op.end, End::Refused { .. })
}

/// The holder in the answer to a describe.
const fn holder_seen<'a>(op: &Op<'a>) -> Option<&'a Held> {
    match known(op) {
        Some(Answer::Described { holder, .. }) => holder.as_ref(),
        _ => None,
    }
}

/// The TTL of a grant; 0 if unknown.
fn ttl_of_token(token: u64, ops: &[&Op<'_>]) -> u64 {
    let ttl = |op: &&Op<'_>| match (op.call, known(op)) {
        (Call::Acquire { ttl_ms, session, .. }, Some(Answer::Acquired { fencing_token, .. }))
            if *fencing_token == token =>
        {
            Some(session.map_or(*ttl_ms, |session| ttl_of_session(session, ops)))
        }
        _ => None,
    };
    ops.iter().find_map(ttl).unwrap_or(0)
}

/// The TTL of a session that a client opened or that belongs to a grant; 0 if unknown.
fn ttl_of_session(session: u64, ops: &[&Op<'_>]) -> u64 {
    let ttl = |op: &&Op<'_>| match (op.call, known(op)) {
        (Call::OpenSession { ttl_ms }, Some(Answer::Opened { session: opened, .. }))
            if *opened == session =>
        {
            Some(*ttl_ms)
        }
        (
            Call::Acquire { ttl_ms, session: None, .. },
            Some(Answer::Acquired { session: own, .. }),
        ) if *own == session => Some(*ttl_ms),
        _ => None,
    };
    ops.iter().find_map(ttl).unwrap_or(0)
}

impl Lock {
    /// Whether the holder has, or may have, a token.
    fn has(&self, state: &LockState, token: u64) -> bool {
        state.holder.as_ref().is_some_and(|holder| match holder.token {
            Some(held) => held == token,
            None => token > state.floor && !self.answered.contains(&token),
        })
    }

    fn with_token(&self, state: &LockState, token: u64) -> Option<LockState> {
        if !self.has(state, token) {
            return None;
        }
        let mut state = state.clone();
        state.floor = state.floor.max(token);
        let holder = state.holder.as_mut().expect("it has the token");
        holder.token = Some(token);
        Some(state)
    }
}

impl Model for Lock {
    type State = LockState;
    type Op = LockOp;

    fn read(ops: &[&Op<'_>]) -> (Self, Vec<Entry<LockOp>>) {
        let mut model = Self::default();
        let mut entries: Vec<_> =
            ops.iter().filter_map(|op| Some(Entry::new(op, model.op(op, ops)?))).collect();
        entries.extend(model.taken_back(ops));
        entries.sort_by_key(|entry| entry.called);
        (model, entries)
    }

    fn start(&self) -> LockState {
        LockState { floor: 0, holder: None }
    }

    fn step(&self, state: &LockState, op: &LockOp, next: &mut Vec<LockState>) {
        let held = |session: u64| state.holder.as_ref().is_some_and(|h| h.session == Some(session));
        match *op {
            LockOp::Acquire { owner, session, token, free_from, until } => {
                let free = state.holder.as_ref().is_none_or(|holder| holder.free_from <= until);
                if free && token.is_none_or(|token| token > state.floor) {
                    let holder = Some(Holder { token, owner, session, free_from });
                    next.push(LockState { floor: state.floor.max(token.unwrap_or(0)), holder });
                }
            }
            LockOp::ExpiredAcquire { owner, token, until } => {
                next.push(state.clone());
                self.step(state, &unanswered_grant(owner, Some(token), until), next);
            }
            LockOp::Renew { token, called, ttl_ms } => {
                if let Some(mut after) = self.with_token(state, token) {
                    let holder = after.holder.as_mut().expect("it has the token");
                    if ttl_ms > 0 {
                        holder.free_from = holder.free_from.max(expiry_min(called, ttl_ms));
                    }
                    next.push(after);
                }
            }
            LockOp::RenewSession { session, called, ttl_ms } => {
                let mut after = state.clone();
                if let Some(holder) = &mut after.holder
                    && held(session)
                    && ttl_ms > 0
                {
                    holder.free_from = holder.free_from.max(expiry_min(called, ttl_ms));
                }
                next.push(after);
            }
            LockOp::Release { token } => {
                next.extend(
                    self.with_token(state, token).map(|state| LockState { holder: None, ..state }),
                );
            }
            LockOp::CloseSession { session } => {
                let mut after = state.clone();
                after.holder.take_if(|_| held(session));
                next.push(after);
            }
            LockOp::Describe { holder: None, until } => {
                if state.holder.as_ref().is_none_or(|holder| holder.free_from <= until) {
                    next.push(LockState { floor: state.floor, holder: None });
                }
            }
            LockOp::Describe { holder: Some((owner, token)), .. } => {
                let same = |state: &LockState| {
                    state.holder.as_ref().is_some_and(|holder| holder.owner == owner)
                };
                next.extend(self.with_token(state, token).filter(same));
            }
            LockOp::Held { token } => next.extend(self.with_token(state, token)),
        }
    }

    fn legal(&self, state: &LockState, op: &LockOp) -> String {
        let held = match &state.holder {
            None => "free".to_owned(),
            Some(Holder { token: None, owner, .. }) => {
                format!("held by {:?} with an unknown token", self.owners.text(*owner))
            }
            Some(Holder { token: Some(token), owner, .. }) => {
                format!("held by {:?} with token {token}", self.owners.text(*owner))
            }
        };
        match op {
            LockOp::Acquire { .. } if state.holder.is_none() => {
                format!("acquired with a token above {}", state.floor)
            }
            LockOp::Acquire { .. } => format!("a refusal, because it was {held}"),
            LockOp::Describe { .. } => held,
            LockOp::Renew { token, .. } | LockOp::Release { token } | LockOp::Held { token }
                if !self.has(state, *token) =>
            {
                format!("a refusal, because it was {held}")
            }
            _ => "done".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        checker::{Budget, Verdict, black_box},
        history::{Answer, Call, Held, Outcome, Recorder},
    };

    const EXPIRED: &str = "SESSION_NOT_FOUND";

    fn acquire(owner: &str, session: Option<u64>) -> Call {
        Call::Acquire { lock: "l".into(), owner: owner.into(), ttl_ms: 60_000, wait_ms: 0, session }
    }

    fn describe() -> Call {
        Call::Describe { lock: "l".into() }
    }

    fn release(fencing_token: u64) -> Call {
        Call::Release { lock: "l".into(), fencing_token }
    }

    fn granted(fencing_token: u64) -> Outcome {
        Outcome::Ok(Answer::Acquired { fencing_token, session: 1 })
    }

    fn held_by_a() -> Outcome {
        let holder = Some(Held { owner: "a".into(), fencing_token: 5 });
        Outcome::Ok(Answer::Described { holder, revision: None })
    }

    fn refused(reason: &str) -> Outcome {
        Outcome::Refused { reason: reason.into(), actual: None }
    }

    /// The verdict on calls of one client each, with the times of their call and return.
    fn verdict(calls: &[(u64, u64, Call, Outcome)]) -> Verdict {
        let mut recorder = Recorder::new("test");
        let mut ids = vec![0; calls.len()];
        for time in 0..10 {
            for (at, (called, returned, call, outcome)) in calls.iter().enumerate() {
                if *called == time {
                    ids[at] = recorder.call(time, at as u64, None, call.clone());
                } else if *returned == time {
                    recorder.returned(time, ids[at], outcome.clone());
                }
            }
        }
        black_box(&recorder.into_history(), &mut Budget::steps(1_000)).verdict
    }

    #[test]
    fn only_an_acquire_whose_session_expired_may_be_seen_as_the_holder() {
        for (reason, expected) in [(EXPIRED, Verdict::Legal), ("LOCK_HELD", Verdict::Illegal)] {
            let asked = (1, 4, acquire("a", Some(3)), refused(reason));
            assert_eq!(verdict(&[asked, (2, 3, describe(), held_by_a())]), expected, "{reason}");
        }
    }

    #[test]
    fn the_token_of_a_refused_acquire_holds_nothing_after_the_refusal() {
        for (call, outcome) in
            [(describe(), held_by_a()), (release(5), Outcome::Ok(Answer::Done { revision: None }))]
        {
            let asked = (1, 4, acquire("a", Some(3)), refused(EXPIRED));
            let calls = [asked, (2, 3, describe(), held_by_a()), (5, 6, call, outcome)];
            assert_eq!(verdict(&calls), Verdict::Illegal, "{calls:?}");
        }
    }

    #[test]
    fn a_refused_acquire_is_not_granted_after_the_refusal() {
        let calls = [
            (1, 2, acquire("b", None), granted(4)),
            (3, 5, acquire("a", Some(3)), refused(EXPIRED)),
            (4, 8, describe(), held_by_a()),
            (6, 7, release(4), Outcome::Ok(Answer::Done { revision: None })),
        ];
        assert_eq!(verdict(&calls), Verdict::Illegal);
    }

    #[test]
    fn a_later_refusal_hides_no_grant_that_was_taken_back() {
        let calls = [
            (1, 3, acquire("a", None), granted(7)),
            (2, 6, describe(), held_by_a()),
            (4, 5, acquire("a", Some(3)), refused(EXPIRED)),
        ];
        assert_eq!(verdict(&calls), Verdict::Legal);
    }
}
