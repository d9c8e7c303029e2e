//! A shard set as its watchers see it, with the log time of each change, and how far it is from a
//! balance.

use core::fmt;
use std::collections::BTreeMap;

use quorate_proto::shard::v1::{
    Member, Shard, ShardSet,
    member::State::{self, Absent, Active, Critical, Standby},
    shard::{Load, State as Step},
};
use quorate_types::{Duration, LogTime};

/// A member, and since when it is in its state.
#[derive(Debug)]
pub(super) struct Seat {
    pub(super) row: Member,
    pub(super) since: LogTime,
    /// Whether it was active before that; `None` if the rows do not show whether it still has a share.
    pub(super) had_share: Option<bool>,
    pub(super) was_draining: bool,
}

/// A shard, and since when it is in its state.
#[derive(Clone, Debug, Default)]
pub(super) struct Slot {
    pub(super) row: Shard,
    pub(super) since: LogTime,
    /// Of its last grant, also if the set was deleted since.
    pub(super) token: u64,
    pub(super) lock_delay: Duration,
    pub(super) delayed_until: LogTime,
}

#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) now: LogTime,
    /// The default while the set does not exist.
    pub(super) set: ShardSet,
    pub(super) members: BTreeMap<String, Seat>,
    pub(super) shards: Vec<Slot>,
}

pub(super) fn span(wire: Option<prost_types::Duration>) -> Duration {
    Duration::try_from(wire.unwrap_or_default()).unwrap_or_default()
}

/// The member that a shard counts for: its owner, or the one that it moves to or waits for.
pub(super) fn holder(shard: &Shard) -> &str {
    if shard.state() == Step::Owned { &shard.owner } else { &shard.next }
}

pub(super) fn describe_member(row: &Member) -> String {
    let Member { instance_id, session_id, weight, zone, .. } = row;
    let trouble = match (&row.failure, row.excluded_until) {
        (None, _) => "",
        (Some(_), None) => ", on trial",
        (Some(_), Some(_)) => ", excluded",
    };
    let state = row.state();
    format!("{instance_id} {state:?} (session {session_id}, weight {weight}, zone {zone}{trouble})")
}

pub(super) fn describe_shard(shard: &Shard) -> String {
    let Shard { number, owner, session_id, fencing_token, next, pin, .. } = shard;
    let pin = if pin.is_empty() { String::new() } else { format!(", pin {pin}") };
    let load = match (shard.load(), &shard.failure) {
        (Load::Unspecified, None) => String::new(),
        (load, None) => format!(", {load:?}"),
        (load, Some(failure)) => format!(", {load:?} after {} failures", failure.count),
    };
    let grant = format!("session {session_id}, token {fencing_token}{pin}{load}");
    format!("{number} {:?} {owner}>{next} ({grant})", shard.state())
}

impl Table {
    /// Unspecified if there is no such member.
    pub(super) fn state(&self, id: &str) -> State {
        self.members.get(id).map_or(State::Unspecified, |member| member.row.state())
    }

    pub(super) fn count(&self, state: State) -> usize {
        self.members.values().filter(|member| member.row.state() == state).count()
    }

    /// Whether a member is absent or critical, and has been so for less than its grace.
    pub(super) fn is_in_grace(&self, id: &str) -> bool {
        let grace = match self.state(id) {
            Absent if self.members.get(id).is_some_and(|seat| seat.was_draining) => return false,
            Absent => self.set.restart_grace,
            Critical => self.set.critical_grace,
            _ => return false,
        };
        self.now < self.members[id].since.after(span(grace))
    }

    pub(super) fn is_excluded(&self, id: &str) -> bool {
        self.members.get(id).is_some_and(|member| member.row.excluded_until.is_some())
    }

    /// Whether failed loads keep shards or members out of the balance.
    fn has_failures(&self) -> bool {
        self.shards.iter().any(|slot| slot.row.failure.is_some())
            || self.members.values().any(|member| member.row.failure.is_some())
    }

    pub(super) fn is_failing(&self) -> bool {
        self.count(Critical) > self.count(Active) + self.count(Standby)
    }

    /// Whether a shard is pinned to a member that can take it.
    pub(super) fn is_pinned(&self, shard: &Shard) -> bool {
        matches!(self.state(&shard.pin), Active | Standby)
    }

    /// Whether a shard is held by the session with which its owner has joined last.
    pub(super) fn is_current(&self, shard: &Shard) -> bool {
        self.members
            .get(&shard.owner)
            .is_some_and(|member| member.row.session_id == shard.session_id)
    }

    /// Whether a step of a move has had its time.
    pub(super) fn is_overdue(&self, slot: &Slot) -> bool {
        slot.since.after(span(self.set.hand_over_timeout)) <= self.now
    }

    /// The fewest moves after which each member has its exact share, rounded up or down: enough to
    /// fill all members up to their floors, and to bring all down to their ceilings. `None` if the
    /// rows do not determine the shares.
    pub(super) fn moves_needed(&self) -> Option<u64> {
        if self.count(Active) == 0 || self.count(Critical) > 0 || self.has_failures() {
            return None;
        }
        let mut weights = Vec::new();
        for (id, seat) in &self.members {
            if seat.row.state() == Active || self.is_in_grace(id) && seat.had_share? {
                weights.push((id.as_str(), u64::from(seat.row.weight)));
            }
        }
        let waits_for_pin =
            |shard: &Shard| self.is_in_grace(&shard.pin) && holder(shard) == shard.pin;
        let rows = self.shards.iter().map(|slot| &slot.row);
        let holders: Vec<&str> = rows
            .filter(|shard| !self.is_pinned(shard) && !waits_for_pin(shard))
            .map(holder)
            .collect();
        let total = holders.len() as u64;
        let sum: u64 = weights.iter().map(|(_, weight)| weight).sum();
        let mut lacking = 0;
        let mut surplus = total;
        for (id, weight) in weights {
            let count = holders.iter().filter(|holder| **holder == id).count() as u64;
            lacking += (total * weight / sum).saturating_sub(count);
            surplus -= count.min((total * weight).div_ceil(sum));
        }
        Some(lacking.max(surplus))
    }

    /// Whether no shard moves, waits or loads, a member is active, and none is absent or critical.
    pub(super) fn is_steady(&self) -> bool {
        self.count(Active) > 0
            && self.count(Absent) + self.count(Critical) == 0
            && self.shards.iter().all(|slot| slot.row.state() == Step::Owned)
            && self.shards.iter().all(|slot| slot.row.load() != Load::Loading)
            && !self.has_failures()
    }

    /// Whether each shard of a steady set is where it belongs.
    pub(super) fn is_balanced(&self) -> bool {
        let fits = |shard: &Shard| {
            self.is_current(shard) && (!self.is_pinned(shard) || shard.pin == shard.owner)
        };
        self.moves_needed() == Some(0) && self.shards.iter().all(|slot| fits(&slot.row))
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let set = &self.set;
        write!(
            f,
            "moves_max {}, hand_over_timeout {:?}, restart_grace {:?}, critical_grace {:?}, zones {:?}",
            set.moves_max,
            span(set.hand_over_timeout),
            span(set.restart_grace),
            span(set.critical_grace),
            set.zones
        )?;
        for Seat { row, since, .. } in self.members.values() {
            write!(f, "\n  member {} for {:?}", describe_member(row), self.now.since(*since))?;
        }
        for Slot { row, since, .. } in &self.shards {
            write!(f, "\n  shard {} for {:?}", describe_shard(row), self.now.since(*since))?;
        }
        Ok(())
    }
}
