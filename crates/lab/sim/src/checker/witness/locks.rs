//! Checks locks: tokens increase, there is one holder at each revision, and only its token is
//! accepted.
//!
//! A hold ends with a release, with its session, or when its TTL has expired, which clients cannot
//! see in the log. So from the time on at which the TTL may have expired, its end is never a
//! violation. A grant with an unknown outcome may be revoked immediately.

use core::ops::Bound::{Excluded, Unbounded};
use std::collections::{BTreeMap, btree_map::Range};

use super::guard::{keep_largest, largest_before};
use crate::{
    checker::{
        ops::{End, Op},
        witness::{
            context::{Checker, Counter, stamp},
            sessions::{Sessions, says_gone},
        },
    },
    history::{Answer, Call, Held},
};

/// A grant.
#[derive(Clone, Copy, Debug)]
struct Grant<'a> {
    op: usize,
    owner: &'a str,
    session: Option<u64>,
    /// The line and the time by which it was known.
    line: usize,
    time: u64,
}

/// The observations of a lock.
#[derive(Debug, Default)]
struct Lock<'a> {
    grants: BTreeMap<u64, Grant<'a>>,
    /// All acquires.
    acquires: Vec<usize>,
    /// Acquires with unknown outcomes that were not observed.
    open: Vec<usize>,
    /// Releases that were or may have been executed, by token.
    releases: BTreeMap<u64, Vec<usize>>,
    renewals: Vec<usize>,
    describes: Vec<usize>,
    /// Writes that require the lock.
    required: Vec<usize>,
    /// Refusals according to which a token does not hold it.
    lost: Vec<(usize, u64)>,
}

impl<'a> Lock<'a> {
    fn grants_after(&self, token: u64) -> Range<'_, u64, Grant<'a>> {
        self.grants.range((Excluded(token), Unbounded))
    }
}

/// Checks the locks.
pub(super) fn check_all(checker: &mut Checker<'_>, sessions: &Sessions) {
    check_growth(checker);
    count_overlaps(checker);
    let locks = collect(checker);
    let reached = reached_at_writes(checker);
    for (name, lock) in locks {
        let mut lock_checker = LockChecker { checker, sessions, name, lock };
        lock_checker.place_described();
        lock_checker.check_grants();
        lock_checker.check_releases();
        lock_checker.check_held(&reached);
        lock_checker.check_renewals();
        lock_checker.check_lost();
    }
}

/// For each write of keys, a coordination revision that was reached before it took effect: one that
/// it or an earlier write required as a token, or that was known at the call of one of them.
fn reached_at_writes(checker: &Checker<'_>) -> BTreeMap<usize, u64> {
    let keys =
        checker.ops.iter().enumerate().filter(|(_, op)| Counter::of(op.call) == Counter::Keys);
    let mut writes: Vec<_> = keys
        .filter_map(|(at, op)| Some((stamp(op).filter(|stamp| stamp.writes)?.revision, at)))
        .collect();
    writes.sort_unstable();
    let mut reached = BTreeMap::new();
    let mut revision = 0;
    for (_, at) in writes {
        revision = checker.coordination_floors[at].max(revision);
        if let Call::Put { require_lock: Some((_, token)), .. } = checker.ops[at].call {
            revision = revision.max(*token);
        }
        reached.insert(at, revision);
    }
    reached
}

/// Checks that later grants have larger tokens, and that each token is granted once.
fn check_growth(checker: &mut Checker<'_>) {
    // By lock: the tokens by the lines of their returns, with the largest one up to each line.
    let mut returned: BTreeMap<&str, Vec<(usize, u64, usize)>> = BTreeMap::new();
    let mut granted: BTreeMap<(&str, u64), usize> = BTreeMap::new();
    let mut twice = Vec::new();
    for (at, op) in checker.ops.iter().enumerate() {
        let Some((lock, token)) = grant(op) else { continue };
        returned.entry(lock).or_default().push((op.returned, token, at));
        if let Some(before) = granted.insert((lock, token), at) {
            twice.push((at, before, token));
        }
    }
    for tokens in returned.values_mut() {
        keep_largest(tokens);
    }
    for (at, before, token) in twice {
        let why = format!("token {token} was granted by {}", checker.ops[before].describe());
        checker.find("lock-token-unique", at, why, vec![format!("a token above {token}")]);
    }
    for at in 0..checker.ops.len() {
        let op = checker.ops[at];
        let Some((lock, token)) = grant(&op) else { continue };
        let Some((largest, by)) = largest_before(&returned, lock, op.called) else {
            continue;
        };
        if token < largest {
            let why =
                format!("token {largest} was granted before, by {}", checker.ops[by].describe());
            checker.find("lock-token-grows", at, why, vec![format!("a token above {largest}")]);
        }
    }
}

fn grant<'a>(op: &Op<'a>) -> Option<(&'a str, u64)> {
    match (op.call, op.end) {
        (Call::Acquire { lock, .. }, End::Ok(Answer::Acquired { fencing_token, .. })) => {
            Some((lock, *fencing_token))
        }
        _ => None,
    }
}

/// Counts the pairs of clients that believed to hold the same lock at the same time: from the
/// response to the acquire until the call of the release, or until the client learned about the
/// loss.
fn count_overlaps(checker: &mut Checker<'_>) {
    let mut events: Vec<(usize, &str, u64, bool)> = Vec::new();
    for op in &checker.ops {
        if let Some((lock, token)) = grant(op) {
            events.push((op.returned, lock, token, true));
        }
        match op.call {
            Call::Release { lock, fencing_token } => {
                events.push((op.called, lock, *fencing_token, false));
            }
            Call::RenewLock { lock, fencing_token, .. } if says_gone(op) => {
                events.push((op.returned, lock, *fencing_token, false));
            }
            _ => {}
        }
    }
    events.sort_unstable();
    let mut holders: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let mut overlaps = 0;
    for (_, lock, token, begins) in events {
        let holders = holders.entry(lock).or_default();
        if begins {
            overlaps += holders.len() as u64;
            // For holders that never release, the last few are enough.
            if holders.len() > 8 {
                holders.remove(0);
            }
            holders.push(token);
        } else {
            holders.retain(|held| *held != token);
        }
    }
    checker.counts.overlaps = overlaps;
}

fn collect<'a>(checker: &Checker<'a>) -> BTreeMap<&'a str, Lock<'a>> {
    let mut locks: BTreeMap<&'a str, Lock<'a>> = BTreeMap::new();
    for (at, op) in checker.ops.iter().enumerate() {
        let refused = matches!(op.end, End::Refused { .. });
        match op.call {
            Call::Acquire { lock, owner, session: given, .. } => {
                let lock = locks.entry(lock).or_default();
                lock.acquires.push(at);
                if let End::Ok(Answer::Acquired { fencing_token, session }) = op.end {
                    let session = given.unwrap_or(*session);
                    let grant = Grant {
                        op: at,
                        owner,
                        session: Some(session),
                        line: op.returned,
                        time: op.return_time,
                    };
                    lock.grants.entry(*fencing_token).or_insert(grant);
                } else if op.is_unknown() {
                    lock.open.push(at);
                }
            }
            Call::Release { lock, fencing_token } => {
                let lock = locks.entry(lock).or_default();
                if !refused {
                    lock.releases.entry(*fencing_token).or_default().push(at);
                } else if says_gone(op) {
                    lock.lost.push((at, *fencing_token));
                }
            }
            Call::RenewLock { lock, fencing_token, .. } => {
                let lock = locks.entry(lock).or_default();
                if matches!(op.end, End::Ok(_)) {
                    lock.renewals.push(at);
                } else if says_gone(op) {
                    lock.lost.push((at, *fencing_token));
                }
            }
            Call::Put { require_lock: Some((lock, token)), .. } => {
                let lock = locks.entry(lock).or_default();
                if matches!(op.end, End::Ok(_)) {
                    lock.required.push(at);
                } else if says_gone(op) {
                    lock.lost.push((at, *token));
                }
            }
            Call::Describe { lock } if matches!(op.end, End::Ok(_)) => {
                locks.entry(lock).or_default().describes.push(at);
            }
            _ => {}
        }
    }
    locks
}

struct LockChecker<'j, 'a> {
    checker: &'j mut Checker<'a>,
    sessions: &'j Sessions,
    name: &'a str,
    lock: Lock<'a>,
}

impl<'a> LockChecker<'_, 'a> {
    /// Finds the acquires with unknown outcomes whose token was observed.
    fn place_described(&mut self) {
        for at in self.lock.describes.clone() {
            let op = self.checker.ops[at];
            let End::Ok(Answer::Described { holder: Some(held), .. }) = op.end else { continue };
            let Held { owner, fencing_token: token } = held;
            if self.lock.grants.contains_key(token) {
                continue;
            }
            let fits = |open: &usize| {
                let acquire = &self.checker.ops[*open];
                let own = matches!(acquire.call, Call::Acquire { owner: own, .. } if own == owner);
                own && acquire.called < op.returned && self.checker.floors[*open].revision < *token
            };
            let Some(place) = self.lock.open.iter().position(fits) else {
                if let Some(grant) = self.taken_back(owner, &op) {
                    self.lock.grants.insert(*token, grant);
                    continue;
                }
                let why = format!("no owner {owner:?} can have been granted token {token}");
                self.checker.find("lock-token-phantom", at, why, Vec::new());
                continue;
            };
            let open = self.lock.open.remove(place);
            self.checker.note_placed(open);
            let Call::Acquire { owner, session, .. } = self.checker.ops[open].call else {
                continue;
            };
            let grant = Grant {
                op: open,
                owner,
                session: *session,
                line: op.returned,
                time: op.return_time,
            };
            self.lock.grants.insert(*token, grant);
        }
    }

    /// A grant that no client received but that was observed. If an acquire was tried several
    /// times, it may be granted, revoked because its caller had abandoned that attempt, and
    /// granted again.
    fn taken_back(&self, owner: &str, seen: &Op<'a>) -> Option<Grant<'a>> {
        let asked = self.lock.acquires.iter().find_map(|at| {
            let op = &self.checker.ops[*at];
            match op.call {
                Call::Acquire { owner: own, .. } if own == owner && op.called < seen.returned => {
                    Some((*at, own))
                }
                _ => None,
            }
        });
        let (op, owner) = asked?;
        let line = seen.returned;
        let time = seen.return_time;
        Some(Grant { op, owner, session: None, line, time })
    }

    /// Whether a hold may have ended: at or below a revision if it is given, known at a line and a
    /// time.
    fn may_have_ended(&self, token: u64, revision: Option<u64>, line: usize, time: u64) -> bool {
        let Some(grant) = self.lock.grants.get(&token) else { return true };
        let grant_op = &self.checker.ops[grant.op];
        let ops = &self.checker.ops;
        let released = |release: &usize| {
            let release = &ops[*release];
            let in_time = match (stamp(release), revision) {
                (Some(stamp), Some(revision)) => stamp.revision <= revision,
                _ => true,
            };
            release.called < line && in_time
        };
        let closed = |close: &usize| ops[*close].called < line;
        let releases = self.lock.releases.get(&token);
        let Some(session) = grant.session else { return true };
        if grant_op.is_unknown() {
            return true;
        }
        releases.is_some_and(|releases| releases.iter().any(released))
            || self.sessions.closes(session).iter().any(closed)
            || self.sessions.expiry_min(session, time).is_none_or(|expiry| expiry <= time)
    }

    /// Checks that a grant follows the end of the previous one.
    fn check_grants(&mut self) {
        let grants: Vec<(u64, Grant<'a>)> =
            self.lock.grants.iter().map(|(token, grant)| (*token, *grant)).collect();
        for pair in grants.windows(2) {
            let [(before, held), (token, grant)] = pair else { continue };
            if self.may_have_ended(*before, Some(*token), grant.line, grant.time) {
                continue;
            }
            let why = format!(
                "lock {} was held with token {before}, by {}, and its TTL cannot have expired",
                self.name,
                self.checker.ops[held.op].describe()
            );
            let legal = vec!["a refusal".into(), "to wait".into()];
            self.checker.find("lock-exclusive", grant.op, why, legal);
        }
    }

    /// The grant with a token, if the token is known.
    fn check_known(&mut self, at: usize, token: u64) -> bool {
        if self.lock.grants.contains_key(&token) {
            return true;
        }
        let op = self.checker.ops[at];
        let open = self.lock.open.iter().any(|open| {
            self.checker.ops[*open].called < op.returned
                && self.checker.floors[*open].revision < token
        });
        if !open {
            let why = format!("token {token} of lock {} was never granted", self.name);
            self.checker.find("lock-token-phantom", at, why, vec!["a refusal".into()]);
        }
        false
    }

    fn check_releases(&mut self) {
        for (token, releases) in self.lock.releases.clone() {
            let mut done = None;
            for at in releases {
                let op = self.checker.ops[at];
                if !matches!(op.end, End::Ok(_)) || !self.check_known(at, token) {
                    continue;
                }
                if let Some(first) = done.replace(at) {
                    let why =
                        format!("it had been released: {}", self.checker.ops[first].describe());
                    self.checker.find("lock-release", at, why, vec!["a refusal".into()]);
                    continue;
                }
                let Some(stamp) = stamp(&op) else { continue };
                let later = self.lock.grants_after(token).next().map(|(t, g)| (*t, g.op));
                if stamp.revision <= token {
                    let why = format!("revision {} is not after the grant", stamp.revision);
                    self.checker.find("lock-release", at, why, Vec::new());
                } else if let Some((later, by)) = later.filter(|(t, _)| *t < stamp.revision) {
                    let by = self.checker.ops[by].describe();
                    let why = format!("token {later} had been granted, by {by}");
                    self.checker.find("lock-release", at, why, vec!["a refusal".into()]);
                }
            }
        }
    }

    /// Checks that descriptions, and writes that require the lock, are correct at their revision.
    fn check_held(&mut self, reached: &BTreeMap<usize, u64>) {
        for at in self.lock.describes.clone() {
            let op = self.checker.ops[at];
            let End::Ok(Answer::Described { holder, revision: Some(revision) }) = op.end else {
                continue;
            };
            match holder {
                Some(held) => {
                    let grant = self.lock.grants.get(&held.fencing_token);
                    let owner = grant.map(|grant| grant.owner);
                    if owner.is_some_and(|owner| owner != held.owner) {
                        let by = self.checker.ops[grant.expect("it has an owner").op].describe();
                        let why = format!("token {} was granted by {by}", held.fencing_token);
                        self.checker.find("lock-holder", at, why, Vec::new());
                    } else if owner.is_some() {
                        self.check_holds(at, held.fencing_token, *revision, "lock-holder");
                    }
                }
                None => {
                    let last = self.lock.grants.range(..=*revision).next_back();
                    let Some((token, grant)) = last.map(|(token, grant)| (*token, *grant)) else {
                        continue;
                    };
                    if !self.may_have_ended(token, Some(*revision), op.returned, op.return_time) {
                        let why = format!(
                            "it was held with token {token}, by {}, and its time cannot have run \
                             out",
                            self.checker.ops[grant.op].describe()
                        );
                        let legal = vec![format!("held by {:?} with token {token}", grant.owner)];
                        self.checker.find("lock-holder", at, why, legal);
                    }
                }
            }
        }
        for at in self.lock.required.clone() {
            let op = self.checker.ops[at];
            let Call::Put { require_lock: Some((_, token)), .. } = op.call else { continue };
            if let Some(revision) = reached.get(&at)
                && self.check_known(at, *token)
            {
                self.check_holds(at, *token, *revision, "lock-required");
                let grant = self.checker.ops[self.lock.grants[token].op];
                if op.before(&grant) {
                    let why = format!("token {token} was granted later, by {}", grant.describe());
                    self.checker.find("lock-required", at, why, Vec::new());
                }
            }
        }
    }

    /// Checks that a token holds the lock at a revision.
    fn check_holds(&mut self, at: usize, token: u64, revision: u64, rule: &'static str) {
        let why = if token > revision {
            Some(format!("token {token} was granted after revision {revision}"))
        } else if let Some((later, grant)) =
            self.lock.grants_after(token).next().filter(|(later, _)| **later <= revision)
        {
            let by = self.checker.ops[grant.op].describe();
            Some(format!("at revision {revision} token {later} held it, by {by}"))
        } else {
            let released = |release: &&usize| {
                stamp(&self.checker.ops[**release]).is_some_and(|s| s.revision <= revision)
            };
            let release = self.lock.releases.get(&token).and_then(|all| all.iter().find(released));
            release.map(|release| {
                format!("it had been released by {}", self.checker.ops[*release].describe())
            })
        };
        if let Some(why) = why {
            self.checker.find(rule, at, why, Vec::new());
        }
    }

    /// Checks that a renewed lock was held at some moment of the call.
    fn check_renewals(&mut self) {
        for at in self.lock.renewals.clone() {
            let op = self.checker.ops[at];
            let Call::RenewLock { fencing_token: token, .. } = op.call else { continue };
            if !self.check_known(at, *token) {
                continue;
            }
            let later = self
                .lock
                .grants_after(*token)
                .find_map(|(_, grant)| (grant.line < op.called).then_some(grant.op));
            let released = self.lock.releases.get(token).into_iter().flatten().find(|release| {
                let release = &self.checker.ops[**release];
                matches!(release.end, End::Ok(_)) && release.before(&op)
            });
            if let Some(by) = later.or(released.copied()) {
                let why =
                    format!("it no longer held the lock: {}", self.checker.ops[by].describe());
                self.checker.find("lock-renewal", at, why, vec!["a refusal".into()]);
            }
        }
    }

    /// Checks that a hold had ended, or may have, if a client was refused for that reason.
    fn check_lost(&mut self) {
        for (at, token) in self.lock.lost.clone() {
            let op = self.checker.ops[at];
            let Some(grant) = self.lock.grants.get(&token) else { continue };
            let granted = &self.checker.ops[grant.op];
            if !granted.before(&op) || self.may_have_ended(token, None, op.returned, op.return_time)
            {
                continue;
            }
            let why = format!(
                "token {token} held lock {}, by {}, and its TTL cannot have expired",
                self.name,
                granted.describe()
            );
            self.checker.find("lock-lost", at, why, vec!["done".into()]);
        }
    }
}
