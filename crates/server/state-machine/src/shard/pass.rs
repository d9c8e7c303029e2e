//! A pass over one set: it refreshes the members, acts on failed loads, ends overdue steps of moves,
//! and executes the assigner's plan.
//!
//! A pass reads all rows of its set, and changes a bounded number of shards. If more is left, it
//! requests another pass, which decides again.

use super::{
    assign::{Placement, Plan, Role, Slot, assign},
    loads::{self, Loads},
    members,
    rows::{self, Control, MemberRow, Part, ShardRow, find},
    schedule::{clear_pass, request_pass, set_deadline},
    settings::millis,
};
use crate::{
    core::{End, Keyspace, WriteBuffer, miscounted},
    lock,
};
use quorate_proto::{
    shard::v1::{ShardSet, member, shard::State},
    shard_lock,
};
use quorate_store::StoreError;
use quorate_types::plant;

/// The maximum number of shards that a pass grants, begins to move or stops waiting with. The steps
/// of moves that it ends are bounded by `moves_max` and the limit of moves after failed loads.
const CHANGES_PER_PASS: usize = 256;

/// Handles the timer of a pass.
pub(crate) fn run_pass(buffer: &mut WriteBuffer<'_>, name: &str) -> Result<(), StoreError> {
    clear_pass(buffer, name)?;
    let set = rows::find_set(buffer, name)?.ok_or_else(|| miscounted("shard sets"))?;
    let mut members = rows::members(buffer, name)?;
    if !members::refresh(buffer, &set, &mut members)? {
        return request_pass(buffer, name);
    }
    let control = Control::load(buffer, name)?;
    let mut pass = Pass {
        grace_ends: members.iter().map(|row| row.grace_end(&set, &control)).collect(),
        shards: rows::shards(buffer, &set)?,
        now_ms: buffer.now.as_millis(),
        set,
        members,
    };
    let mut changes_left = CHANGES_PER_PASS;
    // An exclusion can activate the members on standby, which the next pass does first.
    if pass.loads().review(buffer, &mut changes_left)? {
        return request_pass(buffer, name);
    }
    let broken = pass.end_steps(buffer)?;
    let (mut moves, move_at_ms) = pass.loads().move_failed(buffer, &mut changes_left)?;
    let intakes = pass.loads().intakes();
    let mut plan = pass.plan(buffer, &intakes)?;
    if buffer.counters.holds.holds_locks() {
        // A restore has left no shard with an owner, and the end of its wait requests a pass.
        plan.grants.clear();
    }
    moves += pass.execute(buffer, &plan, &mut changes_left)?;
    let has_ended_trials = pass.loads().end_idle_trials(buffer, &intakes)?;
    let load_deadline_ms = pass.loads().deadline().min(move_at_ms);
    let removed = pass.remove_members(buffer, &mut changes_left)?;

    // A broken lock has requested the next pass since the row was read.
    let mut control = Control::load(buffer, name)?;
    let unowned = pass.shards.iter().filter(|row| row.shard.state() == State::Unowned);
    control.unowned = unowned.count() as u64;
    control.loads = loads::status(&pass.members, &pass.shards);
    control.moves += moves;
    control.broken += broken;
    control.members = control.members.saturating_sub(removed);
    control.save(buffer, name);
    set_deadline(buffer, name, pass.deadline(load_deadline_ms))?;
    // A shard that has just returned to its member may be a surplus, which only the next plan moves.
    let continues = changes_left == 0 || !plan.grants.is_empty() || has_ended_trials;
    if continues { request_pass(buffer, name) } else { Ok(()) }
}

/// The rows of a set during a pass.
struct Pass {
    set: ShardSet,
    /// Ordered by id.
    members: Vec<MemberRow>,
    /// [`MemberRow::grace_end`] of each member.
    grace_ends: Vec<u64>,
    shards: Vec<ShardRow>,
    now_ms: u64,
}

impl Pass {
    fn loads(&mut self) -> Loads<'_> {
        let Self { set, members, shards, now_ms, .. } = self;
        Loads { set, members, shards, now_ms: *now_ms }
    }

    /// Whether exclusions are in effect, which needs a member that can take the shards instead.
    fn can_exclude(&self) -> bool {
        let is_active = |row: &MemberRow| row.member.state() == member::State::Active;
        self.members.iter().any(|row| is_active(row) && !row.is_excluded())
    }

    /// Cancels moves that have become unnecessary, and ends steps that are overdue. Returns how
    /// many locks it broke.
    fn end_steps(&mut self, buffer: &mut WriteBuffer<'_>) -> Result<u64, StoreError> {
        let can_exclude = self.can_exclude();
        let set = &self.set;
        let members = &self.members;
        let mut broken = 0;
        for row in self.shards.iter_mut().filter(|row| row.is_moving()) {
            let is_overdue =
                row.since_ms.saturating_add(millis(set.hand_over_timeout)) <= self.now_ms;
            let shard = &mut row.shard;
            if shard.state() == State::Preparing {
                let member = |id: &str| find(members, id).map(|at| &members[at]);
                let pin = member(&shard.pin).filter(|pin| pin.is_healthy() && !pin.is_excluded());
                let is_wanted = member(&shard.next).is_some_and(|next| {
                    let is_active = next.member.state() == member::State::Active;
                    next.accepts(shard.next_session_id)
                        && !(can_exclude && next.is_excluded())
                        && pin.map_or(is_active, |_| shard.pin == shard.next)
                });
                if !is_wanted {
                    row.cancel_move(buffer, set)?;
                } else if is_overdue {
                    row.enter(buffer, &set.name, State::Releasing)?;
                }
            } else if is_overdue {
                plant!(ShardTimeoutWithoutBreak => shard.owner.clone_from(&shard.next));
                plant!(ShardTimeoutWithoutBreak => shard.session_id = shard.next_session_id);
                plant!(ShardTimeoutWithoutBreak => { row.cancel_move(buffer, set)?; continue });
                tracing::warn!(
                    set = ?set.name, shard = shard.number, owner = ?shard.owner,
                    fencing_token = shard.fencing_token, index = %buffer.index,
                    "shard not released in time"
                );
                row.end_grant(buffer, set, End::Expired)?;
                broken += 1;
            }
        }
        Ok(broken)
    }

    fn plan(&self, buffer: &WriteBuffer<'_>, intakes: &[usize]) -> Result<Plan, StoreError> {
        let members = &self.members;
        let can_exclude = self.can_exclude();
        let is_excluded = |row: &MemberRow| can_exclude && row.is_excluded() && row.is_healthy();
        let known = |id: &str| find(members, id).ok_or_else(|| miscounted("members of shard sets"));
        let mut slots = Vec::with_capacity(self.shards.len());
        for ShardRow { shard, failed_sessions, .. } in &self.shards {
            // After a failed load, a shard without an owner goes to the member that was chosen for it.
            let pin = if shard.failure.is_some() { &shard.next } else { &shard.pin };
            let pin = find(members, pin).filter(|pin| !members[*pin].is_excluded());
            let place = match shard.state() {
                State::Owned | State::Preparing | State::Releasing if shard.failure.is_some() => {
                    Placement::Fixed
                }
                State::Owned => {
                    let owner = known(&shard.owner)?;
                    let is_replaced = members[owner].member.session_id != shard.session_id;
                    let keeps = is_excluded(&members[owner])
                        && members[owner].member.state() == member::State::Active
                        && !is_replaced
                        && !pin.is_some_and(|pin| members[pin].is_healthy());
                    if keeps { Placement::Fixed } else { Placement::Owned { owner, is_replaced } }
                }
                State::Preparing | State::Releasing => {
                    Placement::Moving { next: known(&shard.next)? }
                }
                State::Unowned | State::Unspecified => Placement::Unowned {
                    next: find(members, &shard.next),
                    is_delayed: lock::is_taken(buffer, &shard_lock(&self.set.name, shard.number))?,
                },
            };
            slots.push(Slot { place, pin, has_failed: !failed_sessions.is_empty() });
        }
        let mut candidates = Vec::with_capacity(members.len());
        for (at, row) in members.iter().enumerate() {
            let mut candidate = row.candidate(self.grace_ends[at] > self.now_ms, intakes[at]);
            if is_excluded(row) {
                candidate.role = Role::Excluded;
            }
            candidates.push(candidate);
        }
        Ok(assign(&candidates, &slots, self.set.moves_max as usize))
    }

    /// Executes as much of a plan as is allowed. Returns how many moves it began.
    fn execute(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        plan: &Plan,
        changes_left: &mut usize,
    ) -> Result<u64, StoreError> {
        let mut moves = 0;
        for &(shard, member) in plan.grants.iter().chain(&plan.moves).take(*changes_left) {
            *changes_left -= 1;
            let row = &mut self.shards[shard];
            let member = &self.members[member].member;
            if row.shard.state() == State::Owned {
                row.shard.next = member.instance_id.clone();
                row.shard.next_session_id = member.session_id;
                row.enter(buffer, &self.set.name, State::Preparing)?;
                moves += 1;
            } else {
                row.grant(buffer, &self.set, member)?;
            }
        }
        Ok(moves)
    }

    /// Removes the members that are absent beyond their grace, once no shard names them. Returns
    /// their number.
    fn remove_members(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        changes_left: &mut usize,
    ) -> Result<u32, StoreError> {
        let is_gone = |at: usize| {
            self.members[at].member.state() == member::State::Absent
                && self.grace_ends[at] <= self.now_ms
        };
        let mut is_named = vec![false; self.members.len()];
        for row in &mut self.shards {
            let is_abandoned = row.shard.state() == State::Unowned
                && find(&self.members, &row.shard.next).is_some_and(is_gone);
            if is_abandoned && *changes_left > 0 {
                *changes_left -= 1;
                row.shard.next.clear();
                row.save(buffer, &self.set.name)?;
            }
            for id in [&row.shard.owner, &row.shard.next] {
                if let Some(at) = find(&self.members, id) {
                    is_named[at] = true;
                }
            }
        }
        let mut removed = 0;
        for (at, row) in self.members.iter().enumerate() {
            // An exclusion outlasts the process, which may be restarting in a loop.
            if is_gone(at) && !is_named[at] && !row.is_excluded() {
                let key = Part::Member.key(&self.set.name, row.member.instance_id.as_bytes());
                buffer.delete_row(Keyspace::Shards, &key)?;
                removed += 1;
            }
        }
        Ok(removed)
    }

    /// When the next grace or step ends, or loads need a pass; 0 if never.
    fn deadline(&self, load_deadline_ms: u64) -> u64 {
        let timeout = millis(self.set.hand_over_timeout);
        let moving = self.shards.iter().filter(|row| row.is_moving());
        let steps = moving.map(|row| row.since_ms.saturating_add(timeout));
        let ends = steps.chain(self.grace_ends.iter().copied()).chain([load_deadline_ms]);
        ends.filter(|end| *end > self.now_ms && *end < u64::MAX).min().unwrap_or(0)
    }
}
