//! The phases of a group, and what each request does in them.

use core::{mem, ops::RangeInclusive};
use std::collections::BTreeMap;

use bytes::Bytes;

use super::{
    interface::{GroupResponse, Identity, Input, Join, Joined, Ready, Rejection},
    member::{ENTRY_BYTES, Member},
};
use quorate_proto::kafka::v1::{Group, SaveGroupRequest};
use quorate_types::{Duration, Instant, Rng};

/// The assignors of a member.
const PROTOCOLS_MAX: usize = 16;
/// The stored bytes of a group's members with their metadata; their assignments may have as many
/// again. By default, Kafka stores this much for both together.
const GROUP_BYTES_MAX: usize = 1 << 20;
const SESSION_TIMEOUTS: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(1_800);
/// How long an empty group waits after each new member for another one, so that members that start
/// together need one rebalance.
const INITIAL_REBALANCE_DELAY: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The group waits for joins until the deadline, and in a group that was empty until
    /// `not_before`.
    Joining { deadline: Instant, not_before: Option<Instant> },
    /// The group waits for the assignments.
    Assigning { deadline: Instant },
    /// All members have their assignments, or there are none.
    Stable,
}

/// The coordinator of one group.
#[derive(Debug)]
pub struct Coordinator {
    /// The generation, without its members.
    head: Group,
    revision: u64,
    phase: Phase,
    members: BTreeMap<String, Member>,
    /// The ids that were given out and not used yet, with their expiry.
    offered: BTreeMap<String, Instant>,
    growth_max: usize,
    rng: Rng,
    ready: Ready,
}

impl Coordinator {
    /// Continues a stored group. A new one has only its name, and the revision 0. No other
    /// coordinator may have had this seed, which determines the member ids.
    #[must_use]
    pub fn new(mut stored: Group, revision: u64, now: Instant, seed: u64) -> Self {
        let members = mem::take(&mut stored.members).into_iter();
        let restore = |member| Member::restored(member, &stored.protocol, now);
        let members =
            members.map(restore).map(|member| (member.stored.member_id.clone(), member)).collect();
        let mut group = Self {
            head: stored,
            revision,
            phase: Phase::Stable,
            members,
            offered: BTreeMap::new(),
            growth_max: usize::MAX,
            rng: Rng::new(seed),
            ready: Ready::default(),
        };
        if !group.head.assigned && !group.members.is_empty() {
            group.phase = Phase::Assigning { deadline: group.rebalance_deadline(now) };
        }
        group
    }

    /// Takes a request, which gets exactly one response under its ticket, now or in a later step.
    /// The save of the step before must have been [reported](Coordinator::saved).
    pub fn step(&mut self, now: Instant, ticket: u64, input: Input) -> Ready {
        let response = match input {
            Input::Join(join) => self.join(now, ticket, join),
            Input::Sync { identity, generation, protocol, assignments } => self
                .renew(now, &identity, generation)
                .and_then(|()| self.check_protocol(protocol))
                .and_then(|()| self.sync(now, ticket, &identity.member_id, assignments)),
            Input::Heartbeat { identity, generation } => {
                self.renew(now, &identity, generation).map(|()| Some(GroupResponse::Alive))
            }
            Input::Leave(members) => {
                let left = members.iter().map(|identity| self.leave(now, identity).err());
                Ok(Some(GroupResponse::Left(left.collect())))
            }
            Input::Tick => {
                self.expire(now);
                Ok(None)
            }
        };
        let response =
            response.unwrap_or_else(|rejection| Some(GroupResponse::Rejected(rejection)));
        self.ready.answers.extend(response.map(|response| (ticket, response)));
        self.end_joining(now);
        mem::take(&mut self.ready)
    }

    /// Reports the revision that a save has returned.
    pub const fn saved(&mut self, revision: u64) {
        self.revision = revision;
    }

    /// When the coordinator needs a tick. `None` if the group has no members; it can then be
    /// dropped.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        let phase = match self.phase {
            Phase::Joining { deadline, not_before } => Some(not_before.unwrap_or(deadline)),
            Phase::Assigning { deadline } => Some(deadline),
            Phase::Stable => None,
        };
        let silent = self.members.values().filter(|member| member.waiting.is_none());
        silent.map(|member| member.expires).chain(self.offered.values().copied()).chain(phase).min()
    }

    /// Whether the group waits for joins.
    #[must_use]
    pub const fn is_rebalancing(&self) -> bool {
        matches!(self.phase, Phase::Joining { .. })
    }

    /// The generation with the current members.
    #[must_use]
    pub fn group(&self) -> Group {
        let members = self.members.values().map(|member| member.stored.clone()).collect();
        Group { members, assigned: self.phase == Phase::Stable, ..self.head.clone() }
    }

    /// Roughly the memory of its members.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.members_bytes(Member::bytes) + self.assigned_bytes()
    }

    /// Refuses later requests that add more than this to [`Coordinator::bytes`].
    pub const fn limit_growth(&mut self, bytes: usize) {
        self.growth_max = bytes;
    }

    fn members_bytes(&self, size: fn(&Member) -> usize) -> usize {
        self.members.values().map(size).sum::<usize>() + self.offered.len() * ENTRY_BYTES
    }

    fn assigned_bytes(&self) -> usize {
        self.members.values().map(|member| member.stored.assignment.len()).sum()
    }

    fn join(
        &mut self,
        now: Instant,
        ticket: u64,
        join: Join,
    ) -> Result<Option<GroupResponse>, Rejection> {
        let Identity { member_id, instance_id } = &join.identity;
        let is_offered = instance_id.is_none() && self.offered.contains_key(member_id);
        let former = if member_id.is_empty() || is_offered {
            self.holder(&join.identity).cloned()
        } else {
            self.check_member(&join.identity)?;
            Some(member_id.clone())
        };
        self.check_join(&join, former.as_ref())?;
        let is_new_id = member_id.is_empty();
        let offers = is_new_id && join.asks_for_id && instance_id.is_none();
        let id = if is_new_id { self.generate_member_id(&join) } else { member_id.clone() };
        let kind = join.protocol_type.clone();
        let can_skip_assignment = join.can_skip_assignment;
        let mut member = Member::new(id.clone(), join, now);
        self.check_size(&member, former.as_ref())?;
        if offers {
            self.offered.insert(id.clone(), member.expires);
            return Err(Rejection::MemberIdRequired(id));
        }
        self.offered.remove(&id);
        let was_empty = self.members.is_empty();
        let is_same_kind = mem::replace(&mut self.head.protocol_type, kind.clone()) == kind;
        let mut continues = false;
        let leader = self.head.leader.clone();
        if let Some(former) = former.and_then(|former| self.members.remove(&former)) {
            continues = is_same_kind && self.is_unchanged(&former, &member, is_new_id);
            let ended = if is_new_id { Rejection::FencedInstance } else { Rejection::Rebalancing };
            self.ready
                .answers
                .extend(former.waiting.map(|ticket| (ticket, GroupResponse::Rejected(ended))));
            if leader == former.stored.member_id {
                self.head.leader.clone_from(&id);
            }
            member.stored.instance_id = former.stored.instance_id;
            member.stored.metadata = former.stored.metadata;
            member.stored.assignment = former.stored.assignment;
        }
        self.members.insert(id.clone(), member);
        if continues {
            let mut joined = self.joined(id);
            if is_new_id {
                joined.skips_assignment = can_skip_assignment && joined.leader == joined.member_id;
                if !joined.skips_assignment {
                    // The response names the former leader, so that a restarted one does not assign.
                    joined.leader = leader;
                    joined.members = Vec::new();
                }
                self.save();
            }
            return Ok(Some(GroupResponse::Joined(joined)));
        }
        self.rebalance(now);
        if let Phase::Joining { deadline, not_before } = &mut self.phase
            && (was_empty || not_before.is_some())
        {
            *not_before = Some(now.after(INITIAL_REBALANCE_DELAY).min(*deadline));
        }
        self.members.get_mut(&id).expect("it was inserted above").waiting = Some(ticket);
        Ok(None)
    }

    /// Whether the generation can continue although this member joins again.
    fn is_unchanged(&self, former: &Member, member: &Member, has_restarted: bool) -> bool {
        let is_same = former.protocols == member.protocols;
        match self.phase {
            // A restarted member's metadata always differs, since it has forgotten what it owned.
            Phase::Stable if has_restarted => member.metadata(&self.head.protocol).is_some(),
            // The leader joins to get a rebalance, such as for a new topic.
            Phase::Stable => is_same && former.stored.member_id != self.head.leader,
            Phase::Assigning { .. } => is_same && !has_restarted,
            Phase::Joining { .. } => false,
        }
    }

    /// Ensures that all members share an assignor.
    fn check_join(&self, join: &Join, former: Option<&String>) -> Result<(), Rejection> {
        if !SESSION_TIMEOUTS.contains(&join.session_timeout) {
            return Err(Rejection::InvalidSessionTimeout);
        }
        let others = || self.members.iter().filter(move |(id, _)| Some(*id) != former);
        let is_shared = |name: &str| others().all(|(_, other)| other.metadata(name).is_some());
        let fits = !join.protocol_type.is_empty()
            && (join.protocol_type == self.head.protocol_type || others().next().is_none())
            && join.protocols.len() <= PROTOCOLS_MAX
            && join.protocols.iter().any(|(name, _)| is_shared(name));
        if fits { Ok(()) } else { Err(Rejection::InconsistentProtocol) }
    }

    fn check_size(&self, member: &Member, former: Option<&String>) -> Result<(), Rejection> {
        let growth = |size: fn(&Member) -> usize| {
            size(member).saturating_sub(former.map_or(0, |id| size(&self.members[id])))
        };
        let storable = GROUP_BYTES_MAX.saturating_sub(self.members_bytes(Member::stored_bytes));
        let fits =
            growth(Member::bytes) <= self.growth_max && growth(Member::stored_bytes) <= storable;
        if fits { Ok(()) } else { Err(Rejection::GroupFull) }
    }

    fn generate_member_id(&mut self, join: &Join) -> String {
        // Assignors sort by id, so its start keeps their results alike across restarts.
        let name = join.identity.instance_id.as_ref().unwrap_or(&join.client_id);
        format!("{name:.160}-{:016x}", self.rng.next_u64())
    }

    /// The id of the member with this instance id.
    fn holder(&self, identity: &Identity) -> Option<&String> {
        let instance = identity.instance_id.as_ref()?;
        let mut members = self.members.iter();
        members
            .find(|(_, member)| member.stored.instance_id.as_ref() == Some(instance))
            .map(|(id, _)| id)
    }

    fn check_member(&self, identity: &Identity) -> Result<(), Rejection> {
        match self.holder(identity) {
            Some(id) if *id == identity.member_id => Ok(()),
            Some(_) => Err(Rejection::FencedInstance),
            None if identity.instance_id.is_none()
                && self.members.contains_key(&identity.member_id) =>
            {
                Ok(())
            }
            None => Err(Rejection::UnknownMember),
        }
    }

    /// Renews the session of a member of the current generation, and reports a rebalance.
    fn renew(&mut self, now: Instant, who: &Identity, generation: u32) -> Result<(), Rejection> {
        self.check_member(who)?;
        if generation != self.head.generation {
            return Err(Rejection::IllegalGeneration);
        }
        self.members.get_mut(&who.member_id).expect("it was checked above").renew(now);
        if self.is_rebalancing() { Err(Rejection::Rebalancing) } else { Ok(()) }
    }

    fn check_protocol(&self, stated: Option<(String, String)>) -> Result<(), Rejection> {
        let Group { protocol_type, protocol, .. } = &self.head;
        let fits = stated.is_none_or(|(kind, name)| (&kind, &name) == (protocol_type, protocol));
        if fits { Ok(()) } else { Err(Rejection::InconsistentProtocol) }
    }

    fn sync(
        &mut self,
        now: Instant,
        ticket: u64,
        id: &str,
        assignments: Vec<(String, Bytes)>,
    ) -> Result<Option<GroupResponse>, Rejection> {
        let member = self.members.get_mut(id).expect("its session was renewed");
        if self.phase == Phase::Stable {
            return Ok(Some(GroupResponse::Synced(member.stored.assignment.clone())));
        }
        let is_leader = id == self.head.leader;
        let bytes: usize = assignments.iter().map(|(_, assignment)| assignment.len()).sum();
        if is_leader && bytes > self.growth_max.min(GROUP_BYTES_MAX) {
            return Err(Rejection::GroupFull);
        }
        let earlier = member.waiting.replace(ticket);
        self.ready.answers.extend(
            earlier.map(|ticket| (ticket, GroupResponse::Rejected(Rejection::Rebalancing))),
        );
        if is_leader {
            let mut assignments = BTreeMap::from_iter(assignments);
            for (id, member) in &mut self.members {
                member.stored.assignment = assignments.remove(id).unwrap_or_default();
            }
            self.phase = Phase::Stable;
            self.save();
            self.respond_to_all(now, |group, id| {
                GroupResponse::Synced(group.members[&id].stored.assignment.clone())
            });
        }
        Ok(None)
    }

    fn leave(&mut self, now: Instant, identity: &Identity) -> Result<(), Rejection> {
        if self.offered.remove(&identity.member_id).is_some() {
            return Ok(());
        }
        let id = if identity.member_id.is_empty() {
            self.holder(identity).ok_or(Rejection::UnknownMember)?.clone()
        } else {
            self.check_member(identity)?;
            identity.member_id.clone()
        };
        let waiting = self.members.remove(&id).and_then(|member| member.waiting);
        let unknown = GroupResponse::Rejected(Rejection::UnknownMember);
        self.ready.answers.extend(waiting.map(|ticket| (ticket, unknown)));
        self.rebalance(now);
        Ok(())
    }

    fn expire(&mut self, now: Instant) {
        self.offered.retain(|_, expires| *expires > now);
        let is_late = matches!(self.phase, Phase::Assigning { deadline } if deadline <= now);
        let before = self.members.len();
        self.members
            .retain(|_, member| member.waiting.is_some() || (member.expires > now && !is_late));
        if self.members.len() < before {
            self.rebalance(now);
        }
    }

    fn rebalance_deadline(&self, now: Instant) -> Instant {
        let longest = self.members.values().map(|member| member.stored.rebalance_timeout_ms).max();
        now.after(Duration::from_millis(longest.unwrap_or(0).into()).max(INITIAL_REBALANCE_DELAY))
    }

    fn rebalance(&mut self, now: Instant) {
        if !self.is_rebalancing() {
            self.respond_to_all(now, |_, _| GroupResponse::Rejected(Rejection::Rebalancing));
            self.phase =
                Phase::Joining { deadline: self.rebalance_deadline(now), not_before: None };
        }
    }

    /// Starts the next generation if all members have joined, or the time for that is over.
    fn end_joining(&mut self, now: Instant) {
        let Phase::Joining { deadline, not_before } = self.phase else { return };
        if not_before.is_some_and(|at| at > now) && !self.members.is_empty() {
            return;
        }
        if deadline <= now {
            // A static member keeps its partitions until its session expires.
            self.members.retain(|_, member| {
                member.waiting.is_some() || member.stored.instance_id.is_some()
            });
        } else if self.members.values().any(|member| member.waiting.is_none()) {
            self.phase = Phase::Joining { deadline, not_before: None };
            return;
        }
        let deadline = self.rebalance_deadline(now);
        let joined = || self.members.iter().filter(|(_, member)| member.waiting.is_some());
        let leader = joined().find(|(id, _)| **id == self.head.leader).or_else(|| joined().next());
        let leader = leader.map(|(id, _)| id.clone());
        if leader.is_none() && !self.members.is_empty() {
            self.phase = Phase::Joining { deadline, not_before: None };
            return;
        }
        self.phase = if leader.is_some() { Phase::Assigning { deadline } } else { Phase::Stable };
        self.head.generation += 1;
        self.head.leader = leader.unwrap_or_default();
        self.head.protocol = self.elect_protocol();
        for member in self.members.values_mut() {
            let metadata = member.metadata(&self.head.protocol).cloned();
            member.stored.metadata = metadata.expect("all members have the elected assignor");
            member.stored.assignment = Bytes::new();
        }
        self.save();
        self.respond_to_all(now, |group, id| GroupResponse::Joined(group.joined(id)));
    }

    /// The assignor that most members prefer among those that all have. The leader breaks a tie.
    fn elect_protocol(&self) -> String {
        let Some(leader) = self.members.get(&self.head.leader) else { return String::new() };
        let shared: Vec<&String> = (leader.protocols.iter().map(|(name, _)| name))
            .filter(|name| self.members.values().all(|member| member.metadata(name).is_some()))
            .collect();
        let votes: Vec<&String> = (self.members.values())
            .filter_map(|member| member.protocols.iter().find(|(name, _)| shared.contains(&name)))
            .map(|(name, _)| name)
            .collect();
        let count = |name: &&String| votes.iter().filter(|vote| *vote == name).count();
        shared.iter().copied().rev().max_by_key(count).expect("each join keeps one shared").clone()
    }

    fn joined(&self, member_id: String) -> Joined {
        let members = self.members.values().map(|Member { stored, .. }| {
            let member_id = stored.member_id.clone();
            let instance_id = stored.instance_id.clone();
            (Identity { member_id, instance_id }, stored.metadata.clone())
        });
        Joined {
            generation: self.head.generation,
            protocol: self.head.protocol.clone(),
            leader: self.head.leader.clone(),
            skips_assignment: false,
            members: if member_id == self.head.leader { members.collect() } else { Vec::new() },
            member_id,
        }
    }

    /// Answers each waiting request, by the id of its member.
    fn respond_to_all(&mut self, now: Instant, response: fn(&Self, String) -> GroupResponse) {
        let mut waiting = Vec::new();
        for (id, member) in &mut self.members {
            if let Some(ticket) = member.waiting.take() {
                member.renew(now);
                waiting.push((ticket, id.clone()));
            }
        }
        for (ticket, id) in waiting {
            let response = response(self, id);
            self.ready.answers.push((ticket, response));
        }
    }

    fn save(&mut self) {
        self.ready.save = Some(SaveGroupRequest {
            group: Some(self.group()),
            expected_revision: self.revision,
            request_id: String::new(),
        });
    }
}
