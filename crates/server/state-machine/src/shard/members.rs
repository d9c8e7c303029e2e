//! Derives the state of members from their instances, and their part in the assignment from that.

use super::{
    assign::{Candidate, Role},
    rows::{Control, MemberRow},
    settings::millis,
};
use crate::{
    core::{
        Keyspace, WriteBuffer,
        rows::keyspace::{self, Current},
    },
    discovery::{decode_instance, instance_key},
    session,
};
use quorate_proto::{
    discovery::v1::Health,
    shard::v1::{Member, ShardSet, member::State},
};
use quorate_store::StoreError;
use quorate_types::plant;

/// The most changed instances that a pass reads. Each can have many kilobytes of metadata.
const INSTANCES_PER_PASS: usize = 256;

/// The instance of a member that is present: it is bound to the member's session, which is alive.
pub(super) fn presence(
    buffer: &WriteBuffer<'_>,
    set: &ShardSet,
    member: &Member,
) -> Result<Option<Current>, StoreError> {
    let key = instance_key(&set.service, &member.instance_id);
    let current = keyspace::current(buffer, Keyspace::Instances, &key)?;
    let Some(current) = current.filter(|found| found.session.value() == member.session_id) else {
        return Ok(None);
    };
    Ok(session::exists(buffer, current.session)?.then_some(current))
}

impl MemberRow {
    /// Copies what has changed of the instance. Returns whether it had to read the instance.
    pub(super) fn observe(
        &mut self,
        buffer: &WriteBuffer<'_>,
        set: &ShardSet,
    ) -> Result<bool, StoreError> {
        let Some(Current { id, .. }) = presence(buffer, set, &self.member)? else {
            self.health = Health::Unspecified.into();
            self.revision = 0;
            return Ok(false);
        };
        if id.revision.value() == self.revision {
            return Ok(false);
        }
        let instance = decode_instance(keyspace::load(buffer, id)?.value)?;
        self.health = instance.health;
        self.revision = id.revision.value();
        self.member.address = instance.address;
        self.member.zone = instance.zone;
        self.member.weight = instance.weight;
        Ok(true)
    }

    /// The member's state while some member in a preferred zone is healthy.
    pub(super) fn own_state(&self, set: &ShardSet) -> State {
        match self.health() {
            Health::Unspecified => State::Absent,
            Health::Critical => State::Critical,
            Health::Draining | Health::Maintenance => State::Draining,
            _ if set.zones.is_empty() || set.zones.contains(&self.member.zone) => State::Active,
            Health::Passing | Health::Warning => State::Standby,
        }
    }

    /// Enters a state, unless the member is already in it.
    pub(super) fn enter(&mut self, buffer: &WriteBuffer<'_>, state: State) {
        if self.member.state() == state {
            return;
        }
        self.was_draining = self.member.state() == State::Draining;
        self.member.set_state(state);
        self.member.state_time = Some(buffer.time_of_day().to_timestamp());
        self.since_ms = buffer.now.as_millis();
        if !matches!(state, State::Absent | State::Critical) {
            self.has_share = state == State::Active;
        }
    }

    /// Until when the member keeps its shards although it is absent or critical, in milliseconds of
    /// log time; 0 in other states.
    pub(super) fn grace_end(&self, set: &ShardSet, control: &Control) -> u64 {
        plant!(ShardGraceIgnored if self.member.state() == State::Absent => return 0);
        match self.member.state() {
            State::Absent if self.was_draining => 0,
            State::Absent => self.since_ms.saturating_add(millis(set.restart_grace)),
            // If most probes fail, the fault is likely the prober's or that of a shared dependency.
            State::Critical if control.is_failing => u64::MAX,
            // Members recover one by one then, and the first must not take the shards of the last.
            State::Critical => {
                self.since_ms.max(control.recovered_ms).saturating_add(millis(set.critical_grace))
            }
            _ => 0,
        }
    }

    /// What the assigner knows of the member.
    pub(super) fn candidate(&self, is_in_grace: bool, intake: usize) -> Candidate<'_> {
        let role = match self.member.state() {
            State::Active => Role::Active,
            State::Standby => Role::Standby,
            State::Critical => Role::Critical,
            State::Draining if self.health() == Health::Draining => Role::Draining,
            State::Draining | State::Absent | State::Unspecified => Role::Excluded,
        };
        let Member { weight, zone, .. } = &self.member;
        Candidate { role, is_in_grace, had_share: self.has_share, weight: *weight, zone, intake }
    }
}

/// Brings the rows of all members up to date. Returns `false` if a later pass must continue.
pub(super) fn refresh(
    buffer: &mut WriteBuffer<'_>,
    set: &ShardSet,
    members: &mut [MemberRow],
) -> Result<bool, StoreError> {
    let stored = members.to_vec();
    let mut read = 0;
    for row in members.iter_mut() {
        if read < INSTANCES_PER_PASS {
            read += usize::from(row.observe(buffer, set)?);
        }
    }
    let count = |state| members.iter().filter(|row| row.own_state(set) == state).count();
    let is_failing = count(State::Critical) > count(State::Active) + count(State::Standby);
    plant!(ShardsFollowFailingFleet => let is_failing = false);
    let mut control = Control::load(buffer, &set.name)?;
    if control.is_failing != is_failing {
        control.is_failing = is_failing;
        control.recovered_ms = buffer.now.as_millis();
        control.save(buffer, &set.name);
    }
    let is_reliable =
        |row: &MemberRow| row.own_state(set) == State::Active && row.member.failure.is_none();
    let needs_standby = !members.iter().any(is_reliable);
    for (row, stored) in members.iter_mut().zip(stored) {
        let state = match row.own_state(set) {
            State::Standby if needs_standby => State::Active,
            state => state,
        };
        row.enter(buffer, state);
        if state != State::Active && row.grace_end(set, &control) <= buffer.now.as_millis() {
            row.has_share = false;
        }
        if *row != stored {
            row.save(buffer, &set.name)?;
        }
    }
    Ok(read < INSTANCES_PER_PASS)
}
