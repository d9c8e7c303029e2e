//! Checks sessions: numbers are unique, no session is used after its end, and none is lost before
//! its TTL.
//!
//! Other checks use it to find out how long a session certainly existed.

use std::collections::BTreeMap;

use crate::{
    checker::{
        model::expiry_min,
        ops::{End, Op},
        witness::context::Checker,
    },
    history::{Answer, Call},
};

/// The observations of a session.
#[derive(Debug, Default)]
struct Session {
    /// The operation that opened it.
    opener: Option<usize>,
    ttl_ms: Option<u64>,
    /// The call times of successful renewals, ascending; the opening is the first.
    renewals: Vec<u64>,
    /// The operations that closed it, or may have.
    closes: Vec<usize>,
}

/// The observations of all sessions.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    by_number: BTreeMap<u64, Session>,
}

impl Sessions {
    /// The earliest time at which a session may have expired, according to the calls before a
    /// time; `None` if unknown. In nanoseconds.
    pub(super) fn expiry_min(&self, session: u64, before: u64) -> Option<u64> {
        let session = self.by_number.get(&session)?;
        let renewals = session.renewals.partition_point(|called| *called < before);
        Some(expiry_min(*session.renewals.get(renewals.checked_sub(1)?)?, session.ttl_ms?))
    }

    /// The operations that closed a session, or may have.
    pub(super) fn closes(&self, session: u64) -> &[usize] {
        self.by_number.get(&session).map_or(&[], |session| &session.closes)
    }
}

/// Whether an operation was refused because a session or a hold had ended.
pub(super) fn says_gone(op: &Op<'_>) -> bool {
    let End::Refused { reason, .. } = op.end else { return false };
    matches!(reason, "SESSION_NOT_FOUND" | "WRONG_FENCING_TOKEN" | "LOCK_NOT_HELD")
}

/// Checks the sessions, and returns the observations.
pub(super) fn check_all(checker: &mut Checker<'_>) -> Sessions {
    let sessions = collect(checker);
    for at in 0..checker.ops.len() {
        let op = checker.ops[at];
        let Some(number) = used(&op) else { continue };
        let Some(session) = sessions.by_number.get(&number) else { continue };
        let closed_before = session.closes.iter().find(|close| {
            let close = &checker.ops[**close];
            matches!(close.end, End::Ok(_)) && close.before(&op)
        });
        if let (Some(close), End::Ok(_)) = (closed_before, op.end) {
            let why = format!("the session had ended: {}", checker.ops[*close].describe());
            checker.find("session-ended", at, why, vec!["a refusal".into()]);
        }
        if says_gone(&op) && is_alive(checker, &sessions, number, &op) {
            let why = format!("session {number} was open, and its TTL cannot have expired");
            checker.find("session-lost", at, why, vec!["done".into()]);
        }
    }
    sessions
}

/// Whether a session certainly existed until a refusal returned.
fn is_alive(checker: &Checker<'_>, sessions: &Sessions, number: u64, op: &Op<'_>) -> bool {
    let session = &sessions.by_number[&number];
    let opened = session.opener.is_some_and(|opener| checker.ops[opener].before(op));
    let closing = |close: &usize| {
        let close = &checker.ops[*close];
        close.id != op.id && close.called < op.returned && !matches!(close.end, End::Refused { .. })
    };
    let expiry = sessions.expiry_min(number, op.return_time);
    opened && !session.closes.iter().any(closing) && expiry.is_some_and(|at| at > op.return_time)
}

/// The existing session that a call refers to.
fn used(op: &Op<'_>) -> Option<u64> {
    match op.call {
        Call::RenewSession { session }
        | Call::Acquire { session: Some(session), .. }
        | Call::Bind { session, .. } => Some(*session),
        // Some systems allow closing a session twice; a refused close is checked.
        Call::CloseSession { session } if matches!(op.end, End::Refused { .. }) => Some(*session),
        _ => None,
    }
}

fn collect(checker: &mut Checker<'_>) -> Sessions {
    let mut sessions = Sessions::default();
    for at in 0..checker.ops.len() {
        let op = checker.ops[at];
        let (opened, ttl_ms) = match (op.call, op.end) {
            (Call::OpenSession { ttl_ms }, End::Ok(Answer::Opened { session, .. })) => {
                (Some(*session), *ttl_ms)
            }
            (
                Call::Acquire { session: None, ttl_ms, .. },
                End::Ok(Answer::Acquired { session, .. }),
            ) => (Some(*session), *ttl_ms),
            _ => (None, 0),
        };
        if let Some(number) = opened {
            let session = sessions.by_number.entry(number).or_default();
            session.renewals.push(op.call_time);
            if let Some(other) = session.opener.replace(at) {
                let why =
                    format!("session {number} was opened by {}", checker.ops[other].describe());
                checker.find("session-unique", at, why, Vec::new());
            }
            session.ttl_ms = Some(ttl_ms);
        }
        match (op.call, op.end) {
            (Call::RenewSession { session } | Call::RenewLock { session, .. }, End::Ok(_)) => {
                sessions.by_number.entry(*session).or_default().renewals.push(op.call_time);
            }
            (Call::CloseSession { session }, _) if !matches!(op.end, End::Refused { .. }) => {
                sessions.by_number.entry(*session).or_default().closes.push(at);
            }
            _ => {}
        }
    }
    sessions
}
