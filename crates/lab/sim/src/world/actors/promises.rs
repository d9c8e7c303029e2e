//! Checks the guarantees for sessions: an opened or renewed session lives for its TTL, and the
//! cluster does not end it earlier (rules 24 and 29).
//!
//! Compares real times: that of the call or attempt whose response guaranteed the TTL, and that at
//! which an expiry was first applied. Only clocks that are too fast may shorten a TTL.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    history::{Answer, Call},
    invariants::{Broken, recorded::command_of},
    plan::Settings,
};
use quorate_proto::command::v1::command::Op;
use quorate_raft::{Append, Entry};
use quorate_replica::{
    calls::{Call as NodeCall, CallKind},
    replica::Event,
};
use quorate_state_machine::{Applied, SessionEffect};
use quorate_types::{Duration, Instant, LogIndex, Term};

/// How long ago a session may have been closed when a client gets a grant with it. A break or a
/// close may always overtake the response.
const ENDED_AGO_MAX: Duration = quorate_replica::calls::grant::CONFIRMATION_MAX;

/// The sessions known to clients, and those that have ended.
#[derive(Debug)]
pub(in crate::world) struct Promises {
    /// How much faster than real time the fastest clock runs, in parts per million.
    fastest_ppm: u64,
    /// The last checked entry.
    through: LogIndex,
    sessions: BTreeMap<u64, Promise>,
    /// The last epoch of each session.
    epochs: BTreeMap<u64, u64>,
    /// When an expiry ended a session.
    expired: BTreeMap<u64, Instant>,
    /// When a session ended in any way.
    ended: BTreeMap<u64, Instant>,
    /// Renewals in transit, by receiver, sender and call: the term of the last committed entry at
    /// their arrival.
    pub(in crate::world) asked: BTreeMap<(usize, usize, u64), Term>,
    /// The state of each session at a leader, by leader, term and session.
    led: BTreeMap<(usize, Term, u64), Led>,
}

/// What a leader knows about a session.
#[derive(Clone, Copy, Debug)]
enum Led {
    /// The arrival of its last renewal.
    Renewed(Instant),
    /// The leader has proposed the expiry of the session: later renewals are too late.
    Expiring,
}

#[derive(Clone, Copy, Debug)]
struct Promise {
    ttl: Duration,
    /// The TTL counts from this time or later.
    from: Instant,
}

impl Promises {
    pub(in crate::world) fn new(settings: &Settings) -> Self {
        let fastest = settings.drift_ppm.iter().copied().max().unwrap_or(0);
        Self {
            fastest_ppm: u64::try_from(fastest).unwrap_or(0),
            through: LogIndex::ZERO,
            sessions: BTreeMap::new(),
            epochs: BTreeMap::new(),
            expired: BTreeMap::new(),
            ended: BTreeMap::new(),
            asked: BTreeMap::new(),
            led: BTreeMap::new(),
        }
    }

    /// Checks that a response does not report a grant that has ended.
    pub(in crate::world) fn reported(
        &self,
        now: Instant,
        call: &Call,
        answer: &Answer,
    ) -> Result<(), Broken> {
        let (Answer::Opened { session, .. } | Answer::Acquired { session, .. }) = answer else {
            return Ok(());
        };
        // A session that the request names may have been about to expire.
        let is_given = matches!(call, Call::Acquire { session: Some(_), .. });
        let has_expired = !is_given && self.expired.contains_key(session);
        match self.ended.get(session) {
            Some(&at) if has_expired || now.since(at) > ENDED_AGO_MAX => {
                let message = format!("{answer:?} is reported at {now:?}; it ended at {at:?}");
                Err(Broken::new("grant-is-current", message))
            }
            _ => Ok(()),
        }
    }

    /// Records a response to a call, whose last attempt was sent at this time.
    pub(in crate::world) fn answered(
        &mut self,
        asked: Instant,
        call: &Call,
        answer: &Answer,
    ) -> Result<(), Broken> {
        let (session, from, ttl) = match (call, answer) {
            (Call::OpenSession { ttl_ms }, Answer::Opened { session, .. })
            | (Call::Acquire { ttl_ms, session: None, .. }, Answer::Acquired { session, .. }) => {
                // The response to a retry also guarantees the whole TTL.
                (*session, asked, Some(Duration::from_millis(*ttl_ms)))
            }
            (Call::RenewSession { session } | Call::RenewLock { session, .. }, Answer::Renewed) => {
                (*session, asked, None)
            }
            _ => return Ok(()),
        };
        let known = self.sessions.get(&session).copied();
        let Some(ttl) = ttl.or(known.map(|known| known.ttl)) else { return Ok(()) };
        let from = known.map_or(from, |known| known.from.max(from));
        self.sessions.insert(session, Promise { ttl, from });
        match self.expired.get(&session) {
            Some(&at) => self.check(session, at),
            None => Ok(()),
        }
    }

    /// Checks applied entries for expiries, if no node has applied them before.
    pub(in crate::world) fn applied(
        &mut self,
        now: Instant,
        entries: &[Entry],
        applied: &Applied,
    ) -> Result<(), Broken> {
        if applied.head.index <= self.through {
            return Ok(());
        }
        let mut closed = BTreeSet::new();
        for effect in &applied.sessions {
            match *effect {
                SessionEffect::Started { session, epoch, .. } => {
                    self.epochs.insert(session.value(), epoch);
                }
                SessionEffect::Closed { session } => {
                    closed.insert(session.value());
                    self.ended.entry(session.value()).or_insert(now);
                }
            }
        }
        let before = core::mem::replace(&mut self.through, applied.head.index);
        if closed.is_empty() {
            return Ok(());
        }
        let new = entries.iter().filter(|entry| entry.index > before);
        let ops: Vec<Op> = new.filter_map(|entry| command_of(entry).op).collect();
        // The effects do not say which entry ended a session. A call may have done so before an
        // expiry, or after one with an outdated epoch.
        let has_closing_call = ops.iter().any(may_close_a_session);
        for op in ops.iter().take_while(|op| !may_close_a_session(op)) {
            let Op::ExpireSessions(expire) = op else { continue };
            for named in expire.sessions.iter().filter(|named| closed.contains(&named.session_id)) {
                let session = named.session_id;
                let is_outdated = self.epochs.get(&session).is_some_and(|&last| last > named.epoch);
                if is_outdated && has_closing_call {
                    continue;
                }
                self.expired.entry(session).or_insert(now);
                self.check(session, now)?;
            }
        }
        Ok(())
    }

    /// Checks a turn of a leader: a session has its whole TTL from the arrival of a renewal on,
    /// even if the renewal was not answered.
    pub(in crate::world) fn led(
        &mut self,
        now: Instant,
        node: usize,
        term: Term,
        renewed: &[u64],
        appends: &[&Append],
    ) -> Result<(), Broken> {
        for &session in renewed {
            let led = self.led.entry((node, term, session)).or_insert(Led::Renewed(now));
            if let Led::Renewed(at) = led {
                *at = now;
            }
        }
        for entry in appends.iter().flat_map(|append| &append.entries) {
            let Some(Op::ExpireSessions(expire)) = command_of(entry).op else {
                continue;
            };
            for session in expire.sessions.iter().map(|session| session.session_id) {
                let before = self.led.insert((node, term, session), Led::Expiring);
                let (Some(Led::Renewed(at)), Some(promise)) = (before, self.sessions.get(&session))
                else {
                    continue;
                };
                if now.after(Duration::from_millis(1)) < at.after(self.least(promise.ttl)) {
                    let message = format!(
                        "n{} ends session {session} of {:?} at {now:?}, though a renewal reached \
                         it at {at:?}",
                        node + 1,
                        promise.ttl
                    );
                    return Err(Broken::new("renewed-in-time", message));
                }
            }
        }
        Ok(())
    }

    /// The minimum real time after which a TTL may expire.
    fn least(&self, ttl: Duration) -> Duration {
        let nanos = ttl.as_nanos() * 1_000_000;
        let least = nanos / u128::from(1_000_000 + self.fastest_ppm);
        Duration::from_nanos(u64::try_from(least).unwrap_or(u64::MAX))
    }

    fn check(&self, session: u64, expired: Instant) -> Result<(), Broken> {
        let Some(&Promise { ttl, from }) = self.sessions.get(&session) else { return Ok(()) };
        let least = self.least(ttl);
        if expired.after(Duration::from_millis(1)) >= from.after(least) {
            return Ok(());
        }
        let message = format!(
            "session {session} of {ttl:?} was promised to live from {from:?} on, and expired at \
             {expired:?}"
        );
        Err(Broken::new("session-lives", message))
    }
}

const fn may_close_a_session(op: &Op) -> bool {
    matches!(op, Op::Release(_) | Op::CloseSession(_) | Op::CancelAcquire(_))
}

/// The sessions that events renew at `now`. A call with an expired deadline has no effect.
pub(in crate::world) fn renewals(now: Instant, events: &[Event]) -> Vec<u64> {
    let sessions = events.iter().flat_map(|event| match event {
        Event::Call(NodeCall { kind: CallKind::Renew { session }, deadline, .. }) => {
            if *deadline > now { vec![session.value()] } else { Vec::new() }
        }
        Event::Forwarded { request, .. } => {
            request.renewals.iter().map(|renewal| renewal.session_id).collect()
        }
        _ => Vec::new(),
    });
    sessions.collect()
}
