//! The rules S1 to S8, on the changes of one entry at a time.
//!
//! All times are log time, so a rule about time is checked only where the log proves its premise.
//! Each violation prints the members and the shards.

use std::collections::{BTreeMap, BTreeSet};

use super::table::{Seat, Slot, Table, describe_shard, holder, span};
use crate::{counts::Counts, invariants::Broken};
use quorate_proto::{
    command::v1::command::Op,
    discovery::v1::{Health, Instance},
    kv::v1::HeldLock,
    shard::v1::{
        Grant, Member, Shard, ShardSet,
        member::State::{self, Absent, Active, Critical, Draining, Standby},
        shard::{Load, State as Step},
        shard_event::Change,
    },
};
use quorate_shard::lock_name;
use quorate_types::{Duration, LogTime};

/// The set of the workload, and its service.
pub(crate) const SHARD_SET: &str = "cache";
pub(crate) const SHARD_SERVICE: &str = "caches";

/// An entry this long after the last change has run the pass that was due.
const CALM: Duration = Duration::from_millis(20);

/// The set according to the log.
#[derive(Debug, Default)]
pub(crate) struct Model {
    pub(super) table: Table,
    pub(super) instances: BTreeMap<String, Instance>,
    /// The session and the token of each held lock.
    pub(super) locks: BTreeMap<String, (u64, u64)>,
    /// The sessions that have ended, and whether they have expired.
    pub(super) ended: BTreeMap<u64, bool>,
    /// When the set, a lock or an instance has last changed.
    pub(super) changed: LogTime,
    /// The grants that were broken, by shard and token. Their owners need not know that.
    broken: BTreeSet<(u32, u64)>,
    /// When the load of each session and shard has last failed.
    pub(super) failed: BTreeMap<(u64, u32), LogTime>,
    pub(crate) counts: Counts,
}

const fn is_moving(step: Step) -> bool {
    matches!(step, Step::Preparing | Step::Releasing)
}

fn grant_of(shard: &Shard) -> Grant {
    Grant { shard: shard.number, fencing_token: shard.fencing_token }
}

impl Model {
    pub(crate) fn require(
        &self,
        holds: bool,
        rule: &str,
        fault: impl FnOnce() -> String,
    ) -> Result<(), Broken> {
        if holds { Ok(()) } else { Err(Broken::new(rule, format!("{}; {}", fault(), self.table))) }
    }

    pub(crate) const fn exists(&self) -> bool {
        self.table.set.shard_count > 0
    }

    /// Whether all shards are where they belong, and nothing moves.
    pub(crate) fn is_settled(&self) -> bool {
        self.table.is_steady() && self.table.is_balanced()
    }

    /// Each shard with the token of its grant; 0 unless its owner should serve it.
    pub(crate) fn grants(&self) -> impl Iterator<Item = (u32, u64)> {
        self.table.shards.iter().map(|Slot { row, .. }| {
            let is_served =
                row.state() != Step::Releasing && self.is_in_force(row, row.fencing_token);
            (row.number, if is_served { row.fencing_token } else { 0 })
        })
    }

    fn is_in_force(&self, shard: &Shard, token: u64) -> bool {
        let is_held = shard.session_id != 0 && !self.ended.contains_key(&shard.session_id);
        is_held && shard.fencing_token == token
    }

    /// Checks that a member serves a call only while its grant lasts, unless that was broken. So no
    /// two members serve a shard at once (rule S1).
    pub(crate) fn check_served(&mut self, id: &str, shard: u32, token: u64) -> Result<(), Broken> {
        if self.broken.contains(&(shard, token)) {
            self.counts.count("shard calls served after a break");
            return Ok(());
        }
        let is_in_force = self.is_in_force(&self.table.shards[shard as usize].row, token);
        self.require(is_in_force, "shard-served-once", || {
            format!(
                "{id} serves shard {shard} with token {token}, whose grant or session has ended"
            )
        })
    }

    /// Checks the outcome of a write that requires a lock, after its entry (rule S2).
    pub(super) fn check_write(&mut self, lock: &HeldLock, is_done: bool) -> Result<(), Broken> {
        let mut rows = self.table.shards.iter().map(|slot| &slot.row);
        let Some(row) = rows.find(|row| lock_name(SHARD_SET, row.number) == lock.name) else {
            return Ok(());
        };
        let is_in_force = self.is_in_force(row, lock.fencing_token);
        self.counts.count(if is_done {
            "shard writes accepted"
        } else {
            "shard writes fenced off"
        });
        self.require(is_done == is_in_force, "shard-fenced", || {
            format!("a write with {lock:?} is {}", if is_done { "accepted" } else { "refused" })
        })
    }

    /// Checks a change. `op` is the command of its entry, unless that was refused.
    pub(super) fn apply(&mut self, change: Change, op: Option<&Op>) -> Result<(), Broken> {
        let table = &mut self.table;
        match change {
            Change::Set(set) => {
                for number in table.shards.len() as u32..set.shard_count {
                    table.shards.push(Slot { row: untouched(number), ..Slot::default() });
                }
                // A grace that has ended may begin again.
                table.members.values_mut().for_each(|seat| seat.had_share = None);
                table.set = set;
            }
            Change::Deleted(_) => {
                table.shards.iter_mut().for_each(|slot| slot.row = untouched(slot.row.number));
                table.set = ShardSet::default();
            }
            Change::RemovedMember(id) => drop(table.members.remove(&id)),
            Change::Member(row) => self.member_changed(row),
            Change::Shard(row) => return self.shard_changed(row, op),
        }
        Ok(())
    }

    fn member_changed(&mut self, row: Member) {
        let id = row.instance_id.clone();
        let old = self.table.state(&id);
        let now = self.table.now;
        if old == Absent && row.state() == Active && self.table.is_in_grace(&id) {
            self.counts.count("shard members back within the grace");
        }
        let (since, had_share, was_draining) = match self.table.members.get(&id) {
            Some(seat) if old == row.state() => (seat.since, seat.had_share, seat.was_draining),
            _ => (now, (old != Critical).then_some(old == Active), old == Draining),
        };
        self.table.members.insert(id, Seat { row, since, had_share, was_draining });
    }

    fn shard_changed(&mut self, new: Shard, op: Option<&Op>) -> Result<(), Broken> {
        let at = new.number as usize;
        let old = self.table.shards[at].clone();
        let what = format!("shard {} became {}", describe_shard(&old.row), describe_shard(&new));
        if (old.row.session_id, old.row.fencing_token) != (new.session_id, new.fencing_token) {
            if old.row.session_id != 0 {
                self.end_grant(&old, op, &what)?;
            }
            if new.session_id != 0 {
                self.begin_grant(&new, &what)?;
            }
        }
        self.check_step(&old, &new, op, &what)?;
        let is_reassigned = !is_moving(old.row.state())
            && holder(&old.row) != holder(&new)
            && !self.table.is_pinned(&new)
            && old.row.failure.is_none();
        let mut needed = None;
        if is_reassigned {
            self.check_giver(&old.row, &new, &what)?;
            if self.has_choice(&old.row, &new) {
                needed = self.table.moves_needed();
            }
        }
        if old.row.state() != new.state() {
            self.table.shards[at].since = self.table.now;
        }
        self.table.shards[at].row = new;
        let Some(needed) = needed else { return Ok(()) };
        self.counts.count("shard decisions that were needed");
        self.require(self.table.moves_needed() < Some(needed), "shard-moves-needed", || {
            format!("{what}, which is not one of the {needed} moves to the nearest balance")
        })
    }

    /// Checks that a grant ends for a reason in the log (rule S3).
    fn end_grant(&mut self, old: &Slot, op: Option<&Op>, what: &str) -> Result<(), Broken> {
        let Shard { number, session_id, fencing_token, .. } = old.row;
        let is_released = matches!(op, Some(Op::ReportShards(report))
            if report.session_id == session_id && report.released.contains(&grant_of(&old.row)));
        let is_broken = matches!(op, Some(Op::BreakLock(request))
            if request.name == lock_name(SHARD_SET, number) && [0, fencing_token].contains(&request.fencing_token));
        let is_overdue = old.row.state() == Step::Releasing && self.table.is_overdue(old);
        let has_expired = self.ended.get(&session_id).copied();
        let reason = match has_expired {
            _ if is_released => "shards released",
            _ if is_broken => "shards broken by an operator",
            Some(true) => "shards of expired sessions",
            Some(false) => "shards of closed sessions",
            None => "shards broken by a time-out",
        };
        self.counts.count(reason);
        if !is_released && (is_broken || is_overdue) {
            self.broken.insert((number, fencing_token));
        }
        if !is_released && has_expired != Some(false) {
            self.table.shards[number as usize].delayed_until = self.table.now.after(old.lock_delay);
        }
        let has_reason = is_released || is_broken || is_overdue || has_expired.is_some();
        self.require(has_reason, "shard-hand-over", || {
            format!("{what} by {op:?}, without a release, a break, a time-out or the session's end")
        })
    }

    /// Checks that a grant has a larger token, and waits for the lock delay (rules S1 and L10).
    fn begin_grant(&mut self, new: &Shard, what: &str) -> Result<(), Broken> {
        let Slot { token, delayed_until, .. } = self.table.shards[new.number as usize];
        self.require(new.fencing_token > token, "shard-one-owner", || {
            format!("{what} after a grant with token {token}")
        })?;
        self.require(delayed_until <= self.table.now, "lock-delay", || {
            format!("{what} {:?} too early", delayed_until.since(self.table.now))
        })?;
        let slot = &mut self.table.shards[new.number as usize];
        slot.token = new.fencing_token;
        slot.lock_delay = span(self.table.set.lock_delay);
        Ok(())
    }

    /// Checks the steps of a move (rules S3, S4 and S7).
    fn check_step(
        &mut self,
        old: &Slot,
        new: &Shard,
        op: Option<&Op>,
        what: &str,
    ) -> Result<(), Broken> {
        match (old.row.state(), new.state()) {
            (Step::Owned, Step::Preparing) => {
                let counts =
                    |slot: &&Slot| is_moving(slot.row.state()) && slot.row.failure.is_none();
                let moving = self.table.shards.iter().filter(counts).count();
                let limit = self.table.set.moves_max as usize;
                self.counts.add_events("shard moves at the limit", u64::from(moving + 1 == limit));
                self.counts.add_events("shard moves to a pin", u64::from(new.pin == new.next));
                self.require(moving < limit, "shard-moves-max", || {
                    format!("{what} beside {moving} other moves")
                })
            }
            (Step::Preparing, Step::Releasing) => {
                let is_ready = matches!(op, Some(Op::ReportShards(report))
                    if report.session_id == new.next_session_id && report.ready.contains(&grant_of(new)));
                self.counts.count(if is_ready {
                    "shards prepared"
                } else {
                    "shards prepared late"
                });
                self.require(is_ready || self.table.is_overdue(old), "shard-hand-over", || {
                    format!("{what} before the next owner is ready")
                })
            }
            (Step::Owned, Step::Releasing) if old.row.load() == Load::Failed => Ok(()),
            (Step::Owned | Step::Unowned, Step::Releasing)
            | (Step::Releasing | Step::Unowned, Step::Preparing) => {
                self.require(false, "shard-hand-over", || format!("{what}, which is no step"))
            }
            (Step::Releasing, Step::Owned) => {
                let is_new = new.fencing_token != old.row.fencing_token;
                self.require(is_new, "shard-hand-over", || format!("{what}: a cancelled release"))
            }
            (Step::Preparing, Step::Owned) => {
                self.counts.count("shard moves cancelled");
                Ok(())
            }
            (Step::Owned, Step::Unowned) => {
                self.require(new.next == old.row.owner, "shard-grace", || {
                    format!("{what}, and does not wait for its owner")
                })
            }
            _ => Ok(()),
        }
    }

    /// Checks that a shard may be taken from the member that it counts for (rules S7 and S8).
    fn check_giver(&mut self, old: &Shard, new: &Shard, what: &str) -> Result<(), Broken> {
        let giver = holder(old);
        let is_in_grace = self.table.is_in_grace(giver);
        match self.table.state(giver) {
            Absent => {
                self.counts.count("shards taken after the restart grace");
                self.require(!is_in_grace, "shard-grace", || {
                    format!("{what} within the grace of {giver}")
                })
            }
            Active if self.table.is_excluded(giver) => Ok(()),
            Active => self.require(new.state() == Step::Preparing, "shard-grace", || {
                format!("{what}, although {giver} is back")
            }),
            Critical => {
                self.counts.count("shards taken after the critical grace");
                self.require(!is_in_grace && !self.table.is_failing(), "shard-critical", || {
                    format!("{what}, although {giver} is in its grace or most members are critical")
                })
            }
            Draining | Standby | State::Unspecified => Ok(()),
        }
    }

    /// Whether a decision must lead towards a balance (rule S6). A shard that has to go somewhere may
    /// exceed a share while the members that lack shards are absent.
    fn has_choice(&self, old: &Shard, new: &Shard) -> bool {
        let table = &self.table;
        let is_optional = table.state(&old.owner) == Active && table.is_current(old);
        new.state() != Step::Unowned
            && (is_optional || !table.members.keys().any(|id| table.is_in_grace(id)))
    }

    /// Checks the state after an entry (rules S1 and S5).
    pub(super) fn check_entry(&mut self) -> Result<(), Broken> {
        let table = &self.table;
        if self.changed == table.now {
            for Slot { row, .. } in &table.shards {
                let lock = self.locks.get(&lock_name(SHARD_SET, row.number)).copied();
                let named = (row.session_id != 0).then_some((row.session_id, row.fencing_token));
                let is_whole = named.is_none() == (row.state() == Step::Unowned);
                self.require(lock == named && is_whole, "shard-one-owner", || {
                    format!("the lock of shard {} has (session, token) {lock:?}", row.number)
                })?;
            }
        }
        // What is bound to an ended session may be released by later entries.
        let bound = self.instances.values().map(|instance| instance.session_id);
        let mut bound = bound.chain(self.locks.values().map(|(session, _)| *session));
        if table.now < self.changed.after(CALM)
            || bound.any(|session| self.ended.contains_key(&session))
        {
            return Ok(());
        }
        self.check_members()?;
        let is_spared = |slot: &Slot| {
            table.state(&slot.row.owner) == Critical && !table.is_in_grace(&slot.row.owner)
        };
        if table.is_failing() && table.count(Active) > 0 && table.shards.iter().any(is_spared) {
            self.counts.count("shards kept by a failing fleet");
        }
        if !table.is_steady() {
            return Ok(());
        }
        self.counts.count("shard balances checked");
        self.require(table.is_balanced(), "shard-balance", || {
            "no shard moves, but not all are where they belong".to_owned()
        })
    }

    /// Checks the states of the members, on which the other rules rely, against their instances.
    fn check_members(&self) -> Result<(), Broken> {
        let zones = &self.table.set.zones;
        let own_state = |member: &Member| {
            let instance = self.instances.get(&member.instance_id);
            match instance.filter(|instance| instance.session_id == member.session_id) {
                None => (Absent, member.weight),
                Some(found) => match found.health() {
                    Health::Critical => (Critical, found.weight),
                    Health::Draining | Health::Maintenance => (Draining, found.weight),
                    _ if zones.is_empty() || zones.contains(&found.zone) => (Active, found.weight),
                    _ => (Standby, found.weight),
                },
            }
        };
        let is_reliable =
            |seat: &Seat| own_state(&seat.row).0 == Active && seat.row.failure.is_none();
        let has_active = self.table.members.values().any(is_reliable);
        for Seat { row, .. } in self.table.members.values() {
            let expected = match own_state(row) {
                (Standby, weight) if !has_active => (Active, weight),
                own => own,
            };
            self.require((row.state(), row.weight) == expected, "shard-members", || {
                format!("the state and the weight of {} should be {expected:?}", row.instance_id)
            })?;
        }
        Ok(())
    }
}

fn untouched(number: u32) -> Shard {
    Shard { number, state: Step::Unowned.into(), ..Shard::default() }
}
