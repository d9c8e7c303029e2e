//! The assigner: a pure function from members and shards to the next grants and moves.
//!
//! Each member's share is its exact weighted share, rounded up or down. Owners keep their shards,
//! and only a surplus moves. A moving shard counts for its next owner, so the result for a partly
//! executed plan is the rest of that plan. It takes O((shards + members) log(shards + members)).

use std::{cmp::Reverse, collections::BTreeSet};

use quorate_types::plant;

/// A member's priority for receiving shards. Only the members with the best role that occurs
/// receive any.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Active,
    Standby,
    Critical,
    Draining,
    /// Absent or in maintenance: the member never receives a shard.
    Excluded,
}

/// A member. Shards refer to it by its index.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) role: Role,
    /// The member is absent or critical, but keeps its shards for now.
    pub(super) is_in_grace: bool,
    /// The member was active before that grace.
    pub(super) had_share: bool,
    /// The member's weight; at least 1.
    pub(super) weight: u32,
    pub(super) zone: &'a str,
    /// How many moves to the member may begin only for the sake of the balance.
    pub(super) intake: usize,
}

/// Where a shard is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Placement {
    /// The shard waits for `next`. It cannot be granted during a lock delay.
    Unowned { next: Option<usize>, is_delayed: bool },
    /// `is_replaced` if an earlier session of the member holds it.
    Owned { owner: usize, is_replaced: bool },
    /// The shard is being handed over.
    Moving { next: usize },
    /// The shard is outside the balance, because it or its owner has failed loads.
    Fixed,
}

/// A shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    pub(super) place: Placement,
    pub(super) pin: Option<usize>,
    /// Some load of the shard has failed, so other shards move first.
    pub(super) has_failed: bool,
}

/// What to do next, as pairs of a shard and a member.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// The grants of shards without an owner.
    pub(super) grants: Vec<(usize, usize)>,
    /// The moves, which begin after all grants.
    pub(super) moves: Vec<(usize, usize)>,
}

/// Decides the next steps, so that at most `moves_max` shards are moving.
pub(super) fn assign(members: &[Candidate<'_>], slots: &[Slot], moves_max: usize) -> Plan {
    let mut balance = Balance::new(members, slots);
    let grants = balance.grants(slots);
    let moving = slots.iter().filter(|slot| matches!(slot.place, Placement::Moving { .. })).count();
    let limit = moves_max.saturating_sub(moving);
    plant!(ShardMovesNotLimited => let limit = usize::MAX);
    let moves =
        if balance.best_role == Role::Active { balance.moves(slots, limit) } else { Vec::new() };
    Plan { grants, moves }
}

/// How far each member is from its share.
struct Balance<'a> {
    members: &'a [Candidate<'a>],
    /// The role of the members that receive shards.
    best_role: Role,
    /// The shards of each member beyond its share; negative if it has too few.
    excess: Vec<i64>,
    /// The members that receive shards, by excess: once in their zone, and once without a zone.
    recipients: BTreeSet<(Option<&'a str>, i64, usize)>,
}

impl<'a> Balance<'a> {
    fn new(members: &'a [Candidate<'a>], slots: &[Slot]) -> Self {
        let best_role = members.iter().map(|member| member.role).min().unwrap_or(Role::Excluded);
        let mut balance = Self {
            members,
            best_role,
            excess: vec![0; members.len()],
            recipients: BTreeSet::new(),
        };
        let mut total = 0;
        for slot in slots {
            if balance.pin(slot).is_none() && slot.place != Placement::Fixed {
                total += 1;
                if let Some(holder) = balance.holder(slot) {
                    balance.excess[holder] += 1;
                }
            }
        }
        balance.subtract_shares(total);
        for (at, member) in members.iter().enumerate() {
            if balance.is_recipient(at) {
                let excess = balance.excess[at];
                balance.recipients.extend([None, Some(member.zone)].map(|zone| (zone, excess, at)));
            }
        }
        balance
    }

    fn is_recipient(&self, member: usize) -> bool {
        self.best_role != Role::Excluded && self.members[member].role == self.best_role
    }

    /// The member that a shard counts for.
    fn holder(&self, slot: &Slot) -> Option<usize> {
        match slot.place {
            Placement::Unowned { next, .. } => {
                next.filter(|next| self.is_recipient(*next) || self.members[*next].is_in_grace)
            }
            Placement::Owned { owner: member, .. } | Placement::Moving { next: member } => {
                Some(member)
            }
            Placement::Fixed => None,
        }
    }

    /// The member of a pin that is in effect, which takes its shard out of the balance.
    fn pin(&self, slot: &Slot) -> Option<usize> {
        slot.pin.filter(|pin| {
            let Candidate { role, is_in_grace, .. } = self.members[*pin];
            role <= Role::Standby || is_in_grace && self.holder(slot) == Some(*pin)
        })
    }

    /// Turns the counts into excesses. Shares are rounded up first for members that have that many
    /// already, which saves a move each, and then by the largest remainder.
    fn subtract_shares(&mut self, total: i64) {
        let weight = |at: usize| {
            let member = &self.members[at];
            let has_share = self.is_recipient(at) || member.is_in_grace && member.had_share;
            plant!(ShardWeightsIgnored if has_share => return 1);
            if has_share { i64::from(member.weight) } else { 0 }
        };
        let weights: Vec<i64> = (0..self.members.len()).map(weight).collect();
        let sum = weights.iter().sum::<i64>().max(1);
        let mut left = total;
        let mut fractional = Vec::new();
        for (at, weight) in weights.into_iter().enumerate() {
            let floor = total * weight / sum;
            let remainder = total * weight % sum;
            self.excess[at] -= floor;
            left -= floor;
            if remainder > 0 {
                fractional.push((Reverse((self.excess[at] > 0, remainder)), at));
            }
        }
        fractional.sort_unstable();
        plant!(ShardOwnersForgotten => fractional.sort_unstable_by_key(|(_, at)| *at));
        for ((_, at), _) in fractional.into_iter().zip(0..left) {
            self.excess[at] -= 1;
        }
    }

    fn add(&mut self, member: usize, change: i64) {
        let excess = self.excess[member];
        self.excess[member] += change;
        for zone in [None, Some(self.members[member].zone)] {
            if self.recipients.remove(&(zone, excess, member)) {
                self.recipients.insert((zone, excess + change, member));
            }
        }
    }

    /// The recipient with the smallest excess in a zone, or in all.
    fn least_loaded(&self, zone: Option<&'a str>) -> Option<usize> {
        let first = self.recipients.range((zone, i64::MIN, 0)..).next();
        first.filter(|(of, ..)| *of == zone).map(|(.., member)| *member)
    }

    /// The least loaded recipient, if it has less than its share.
    fn most_underloaded(&self, zone: Option<&'a str>) -> Option<usize> {
        self.least_loaded(zone).filter(|member| self.excess[*member] < 0)
    }

    /// The recipient for a shard that must be assigned. It exceeds its share if only members in a
    /// grace lack shards.
    fn receiver(&self, donor: Option<usize>) -> Option<usize> {
        self.most_underloaded(donor.map(|donor| self.members[donor].zone))
            .or_else(|| self.least_loaded(None))
    }

    fn grants(&mut self, slots: &[Slot]) -> Vec<(usize, usize)> {
        let mut grants = Vec::new();
        for (shard, slot) in slots.iter().enumerate() {
            let Placement::Unowned { next, is_delayed: false } = slot.place else { continue };
            if let Some(member) = self.pin(slot).or_else(|| self.holder(slot)) {
                if self.members[member].role != Role::Excluded {
                    grants.push((shard, member));
                }
            } else if let Some(member) = self.receiver(next) {
                self.add(member, 1);
                grants.push((shard, member));
            }
        }
        grants
    }

    fn moves(&mut self, slots: &[Slot], limit: usize) -> Vec<(usize, usize)> {
        let mut forced = Vec::new();
        let mut optional = Vec::new();
        for (shard, slot) in slots.iter().enumerate() {
            let Placement::Owned { owner, is_replaced } = slot.place else { continue };
            let Candidate { role, is_in_grace, .. } = self.members[owner];
            match self.pin(slot) {
                Some(pin) if pin == owner && (is_in_grace || !is_replaced) => {}
                None if is_in_grace => {}
                None if role == Role::Active && !is_replaced => optional.push((shard, owner)),
                // Members that are leaving come first.
                pin => forced.push((role <= Role::Standby, shard, owner, pin)),
            }
        }
        forced.sort_unstable();
        let mut moves = Vec::new();
        for (_, shard, owner, pin) in forced.into_iter().take(limit) {
            if let Some(pin) = pin {
                moves.push((shard, pin));
            } else if self.is_recipient(owner)
                && (self.excess[owner] <= 0 || self.most_underloaded(None).is_none())
            {
                moves.push((shard, owner));
            } else if let Some(member) = self.receiver(Some(owner)) {
                self.add(owner, -1);
                self.add(member, 1);
                moves.push((shard, member));
            }
        }
        self.even_out(slots, optional, limit, &mut moves);
        moves
    }

    /// Adds moves of a surplus, out of the `optional` pairs of a shard and its owner.
    fn even_out(
        &mut self,
        slots: &[Slot],
        mut optional: Vec<(usize, usize)>,
        limit: usize,
        moves: &mut Vec<(usize, usize)>,
    ) {
        let mut intakes: Vec<_> = self.members.iter().map(|member| member.intake).collect();
        self.recipients.retain(|(.., member)| intakes[*member] > 0);
        optional.sort_by_key(|(shard, _)| slots[*shard].has_failed);
        // Moves within a zone come first. A shard stays in the list only if it has found no
        // recipient.
        for is_within_zone in [true, false] {
            optional.retain(|&(shard, owner)| {
                if moves.len() == limit || self.excess[owner] <= 0 {
                    return false;
                }
                let zone = is_within_zone.then_some(self.members[owner].zone);
                let Some(member) = self.most_underloaded(zone) else { return true };
                self.add(owner, -1);
                self.add(member, 1);
                moves.push((shard, member));
                intakes[member] -= 1;
                if intakes[member] == 0 {
                    self.recipients.retain(|(.., other)| *other != member);
                }
                false
            });
        }
    }
}

#[cfg(test)]
mod tests;
