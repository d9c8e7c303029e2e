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

/// An entry this long after the last change has run the assigner's pending pass.
const CALM: Duration = Duration::from_millis(20);

/// The holder of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LockOwner {
    pub(super) session_id: u64,
    pub(super) fencing_token: u64,
}

impl LockOwner {
    /// The holder that the row of a shard names; `None` if the shard is not granted.
    fn of(shard: &Shard) -> Option<Self> {
        if shard.session_id == 0 {
            return None;
        }
        Some(Self { session_id: shard.session_id, fencing_token: shard.fencing_token })
    }
}

/// The shard set according to the log.
#[derive(Debug, Default)]
pub(crate) struct Model {
    pub(super) table: Table,
    pub(super) instances: BTreeMap<String, Instance>,
    /// The owner of each held lock, by the lock's name.
    pub(super) locks: BTreeMap<String, LockOwner>,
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
    /// Reports `rule` as broken unless the condition holds, with the fault and the whole table.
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

    /// Whether `token` is that of the shard's current grant, and the owner's session has not ended.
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
        let event = if is_done { "shard writes accepted" } else { "shard writes fenced off" };
        self.counts.count(event);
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
                // New settings may restart a grace that has ended, so the shares are unknown.
                for seat in table.members.values_mut() {
                    seat.had_share = None;
                }
                table.set = set;
            }
            Change::Deleted(_) => {
                for slot in &mut table.shards {
                    slot.row = untouched(slot.row.number);
                }
                table.set = ShardSet::default();
            }
            Change::RemovedMember(id) => {
                table.members.remove(&id);
            }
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
        let seat = match self.table.members.get(&id) {
            Some(seat) if old == row.state() => Seat { row, ..*seat },
            _ => {
                // The rows do not show whether a critical member has kept its share.
                let had_share = if old == Critical { None } else { Some(old == Active) };
                Seat { row, since: now, had_share, was_draining: old == Draining }
            }
        };
        self.table.members.insert(id, seat);
    }

    fn shard_changed(&mut self, new: Shard, op: Option<&Op>) -> Result<(), Broken> {
        let index = new.number as usize;
        let old = self.table.shards[index].clone();
        let what = format!("shard {} became {}", describe_shard(&old.row), describe_shard(&new));

        let is_same_grant =
            old.row.session_id == new.session_id && old.row.fencing_token == new.fencing_token;
        if !is_same_grant {
            if old.row.session_id != 0 {
                self.end_grant(&old, op, &what)?;
            }
            if new.session_id != 0 {
                self.begin_grant(&new, &what)?;
            }
        }
        self.check_step(&old, &new, op, &what)?;

        let mut moves_before = None;
        if self.is_reassigned(&old.row, &new) {
            self.check_giver(&old.row, &new, &what)?;
            if self.has_choice(&old.row, &new) {
                moves_before = self.table.moves_needed();
            }
        }

        if old.row.state() != new.state() {
            self.table.shards[index].since = self.table.now;
        }
        self.table.shards[index].row = new;

        match moves_before {
            Some(moves_before) => self.check_progress(moves_before, &what),
            None => Ok(()),
        }
    }

    /// Whether a change gives a shard to another member, and no pin or failed load forces that.
    fn is_reassigned(&self, old: &Shard, new: &Shard) -> bool {
        !is_moving(old.state())
            && holder(old) != holder(new)
            && !self.table.is_pinned(new)
            && old.failure.is_none()
    }

    /// Checks that a decision has reduced the number of moves to a balance (rule S6).
    fn check_progress(&mut self, moves_before: u64, what: &str) -> Result<(), Broken> {
        self.counts.count("shard decisions that were needed");
        // If the rows no longer determine the shares, they prove no violation.
        let is_closer = self.table.moves_needed().is_none_or(|moves| moves < moves_before);
        self.require(is_closer, "shard-moves-needed", || {
            format!("{what}, which is not one of the {moves_before} moves to the nearest balance")
        })
    }

    /// Checks that a grant ends for a reason in the log (rule S3).
    fn end_grant(&mut self, old: &Slot, op: Option<&Op>, what: &str) -> Result<(), Broken> {
        let Shard { number, session_id, fencing_token, .. } = old.row;
        let is_released = reports_release(op, &old.row);
        let is_broken = breaks_grant(op, &old.row);
        let is_overdue = old.row.state() == Step::Releasing && self.table.is_overdue(old);
        let is_expired = self.ended.get(&session_id) == Some(&true);
        let is_closed = self.ended.get(&session_id) == Some(&false);

        let reason = if is_released {
            "shards released"
        } else if is_broken {
            "shards broken by an operator"
        } else if is_expired {
            "shards of expired sessions"
        } else if is_closed {
            "shards of closed sessions"
        } else {
            "shards broken by a time-out"
        };
        self.counts.count(reason);

        if !is_released && (is_broken || is_overdue) {
            self.broken.insert((number, fencing_token));
        }
        // An owner that has neither released the shard nor closed its session may still serve it.
        if !is_released && !is_closed {
            self.table.shards[number as usize].delayed_until = self.table.now.after(old.lock_delay);
        }
        let has_reason = is_released || is_broken || is_overdue || is_expired || is_closed;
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
            (Step::Owned, Step::Preparing) => self.check_move_limit(new, what),
            (Step::Preparing, Step::Releasing) => {
                let is_ready = reports_ready(op, new);
                let event = if is_ready { "shards prepared" } else { "shards prepared late" };
                self.counts.count(event);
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

    /// Checks that a new move stays within `moves_max`. Moves after a failed load do not count.
    fn check_move_limit(&mut self, new: &Shard, what: &str) -> Result<(), Broken> {
        let rows = self.table.shards.iter().map(|slot| &slot.row);
        let moving = rows.filter(|row| is_moving(row.state()) && row.failure.is_none()).count();
        let limit = self.table.set.moves_max as usize;
        self.counts.add_events("shard moves at the limit", u64::from(moving + 1 == limit));
        self.counts.add_events("shard moves to a pin", u64::from(new.pin == new.next));
        self.require(moving < limit, "shard-moves-max", || {
            format!("{what} beside {moving} other moves")
        })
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
        let is_any_in_grace = table.members.keys().any(|id| table.is_in_grace(id));
        new.state() != Step::Unowned && (is_optional || !is_any_in_grace)
    }

    /// Checks the state after an entry (rules S1 and S5).
    pub(super) fn check_entry(&mut self) -> Result<(), Broken> {
        if self.changed == self.table.now {
            self.check_locks()?;
        }
        if !self.is_quiescent() {
            return Ok(());
        }
        self.check_members()?;
        if self.is_kept_by_failing_fleet() {
            self.counts.count("shards kept by a failing fleet");
        }
        if !self.table.is_steady() {
            return Ok(());
        }
        self.counts.count("shard balances checked");
        self.require(self.table.is_balanced(), "shard-balance", || {
            "no shard moves, but not all are where they belong".to_owned()
        })
    }

    /// Checks that the row and the lock of each shard name the same owner (rule S1).
    fn check_locks(&self) -> Result<(), Broken> {
        for Slot { row, .. } in &self.table.shards {
            let lock_owner = self.locks.get(&lock_name(SHARD_SET, row.number)).copied();
            let row_owner = LockOwner::of(row);
            let is_unowned = row.state() == Step::Unowned;
            let is_consistent = lock_owner == row_owner && row_owner.is_none() == is_unowned;
            self.require(is_consistent, "shard-one-owner", || {
                let lock = lock_owner.map(|owner| (owner.session_id, owner.fencing_token));
                format!("the lock of shard {} has (session, token) {lock:?}", row.number)
            })?;
        }
        Ok(())
    }

    /// Whether the assigner must have reacted to every change so far.
    fn is_quiescent(&self) -> bool {
        if self.table.now < self.changed.after(CALM) {
            return false;
        }
        // Later entries may still release the instances and the locks of an ended session.
        let instance_sessions = self.instances.values().map(|instance| instance.session_id);
        let lock_sessions = self.locks.values().map(|owner| owner.session_id);
        !instance_sessions.chain(lock_sessions).any(|session| self.ended.contains_key(&session))
    }

    /// Whether a critical member keeps a shard past its grace, because most members are critical.
    fn is_kept_by_failing_fleet(&self) -> bool {
        let table = &self.table;
        let is_past_grace = |slot: &Slot| {
            table.state(&slot.row.owner) == Critical && !table.is_in_grace(&slot.row.owner)
        };
        table.is_failing() && table.count(Active) > 0 && table.shards.iter().any(is_past_grace)
    }

    /// Checks the states of the members, on which the other rules rely, against their instances.
    fn check_members(&self) -> Result<(), Broken> {
        let has_active = self
            .table
            .members
            .values()
            .any(|seat| self.own_state(&seat.row) == Active && seat.row.failure.is_none());
        for Seat { row, .. } in self.table.members.values() {
            let state = match self.own_state(row) {
                // Standby members take over if no member is active and free of failed loads.
                Standby if !has_active => Active,
                state => state,
            };
            let weight = self.instance_of(row).map_or(row.weight, |instance| instance.weight);
            self.require(row.state() == state && row.weight == weight, "shard-members", || {
                let expected = (state, weight);
                format!("the state and the weight of {} should be {expected:?}", row.instance_id)
            })?;
        }
        Ok(())
    }

    /// The instance of a member, if the member's session has registered it.
    fn instance_of(&self, member: &Member) -> Option<&Instance> {
        let instance = self.instances.get(&member.instance_id)?;
        if instance.session_id == member.session_id { Some(instance) } else { None }
    }

    /// The state that follows from a member's instance alone, regardless of the other members.
    fn own_state(&self, member: &Member) -> State {
        let Some(instance) = self.instance_of(member) else { return Absent };
        let zones = &self.table.set.zones;
        match instance.health() {
            Health::Critical => Critical,
            Health::Draining | Health::Maintenance => Draining,
            _ if zones.is_empty() || zones.contains(&instance.zone) => Active,
            _ => Standby,
        }
    }
}

/// Whether the command is the owner's report that it has released the shard.
fn reports_release(op: Option<&Op>, shard: &Shard) -> bool {
    let Some(Op::ReportShards(report)) = op else { return false };
    report.session_id == shard.session_id && report.released.contains(&grant_of(shard))
}

/// Whether the command is the next owner's report that it is ready for the shard.
fn reports_ready(op: Option<&Op>, shard: &Shard) -> bool {
    let Some(Op::ReportShards(report)) = op else { return false };
    report.session_id == shard.next_session_id && report.ready.contains(&grant_of(shard))
}

/// Whether the command breaks the lock of the shard's grant. Token 0 matches any grant.
fn breaks_grant(op: Option<&Op>, shard: &Shard) -> bool {
    let Some(Op::BreakLock(request)) = op else { return false };
    let matches_token = request.fencing_token == 0 || request.fencing_token == shard.fencing_token;
    request.name == lock_name(SHARD_SET, shard.number) && matches_token
}

/// The row of a shard that has no owner and no history.
fn untouched(number: u32) -> Shard {
    Shard { number, state: Step::Unowned.into(), ..Shard::default() }
}
