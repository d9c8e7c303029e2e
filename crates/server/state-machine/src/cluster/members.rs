//! The commands that change the roster. The commands only record what is wanted; the leader then
//! changes Raft's membership to match (decision 23). None needs space, so that a member with a full
//! disk can be replaced.

use crate::{
    cluster::{id_key, roster::Roster},
    core::{
        Command, Disk, Error, Keyspace, NO_STREAMS, Policy, Precheck, Record, Require, Requirement,
        Retry, WriteBuffer, done, invalid,
        limits::{check_address, too_many},
        rows::write_buffer,
    },
};
use quorate_proto::{
    cluster::v1::{
        AddMemberRequest, AddMemberResponse, Member, MemberState, PromoteMemberRequest,
        PromoteMemberResponse, RemoveMemberRequest, RemoveMemberResponse, ReplaceMemberRequest,
        ReplaceMemberResponse, SetPriorityRequest, SetPriorityResponse,
    },
    command::v1::{
        Done, Origin, Outcome, Reason, Refusal, RetireMembers, outcome::Result as Answer,
    },
    raft::v1::{JoinRequest, JoinResponse},
    refusal,
};
use quorate_types::{Incarnation, NodeId, plant};

/// The maximum number of members, whatever their state.
const MEMBERS_MAX: usize = 32;
/// The maximum number of voters to which a cluster grows.
const VOTERS_MAX: usize = 9;

/// Changes the roster, and responds with the member whose id `edit` returns.
fn change<R: Into<Outcome>>(
    buffer: &mut WriteBuffer<'_>,
    edit: impl FnOnce(&mut Roster) -> Result<u64, Refusal>,
    respond: impl FnOnce(Member, &Roster) -> R,
) -> Result<Option<Outcome>, Error> {
    let mut roster = Roster::of(buffer)?;
    let voters_before = roster.wanted_voters();
    let node_id = edit(&mut roster)?;
    if roster.wanted_voters() > VOTERS_MAX.max(voters_before) {
        let message =
            format!("a cluster has at most {VOTERS_MAX} voters: remove one, or add a learner");
        return Err(conflict(node_id, message).into());
    }
    roster.derive_states();
    roster.save(buffer);
    let removed = Member { node_id, state: MemberState::Removed.into(), ..Member::default() };
    done(respond(roster.get(NodeId::new(node_id)).cloned().unwrap_or(removed), &roster))
}

fn conflict(node_id: u64, message: String) -> Refusal {
    refusal(Reason::MembershipConflict, message).with("node_id", node_id)
}

fn exists(node_id: u64, message: String) -> Refusal {
    refusal(Reason::MemberExists, message).with("node_id", node_id)
}

impl Roster {
    /// The number of voters after all changes that were requested.
    fn wanted_voters(&self) -> usize {
        let stays = |member: &&Member| self.successor(NodeId::new(member.node_id)).is_none();
        self.staying().filter(|member| !member.learner).filter(stays).count()
    }

    fn find(&mut self, node_id: u64) -> Result<&mut Member, Refusal> {
        let node = NodeId::new(node_id);
        let is = if self.is_removed(node) { "was removed" } else { "is not a member" };
        self.members.get_mut(&node).ok_or_else(|| {
            let message = format!("node {node} {is}: see `quorate cluster members`");
            refusal(Reason::MemberNotFound, message).with("node_id", node)
        })
    }

    fn find_staying(&mut self, node_id: u64) -> Result<&mut Member, Refusal> {
        let member = self.find(node_id)?;
        if member.state() == MemberState::Leaving {
            let message =
                format!("node {node_id} is being removed: let a node with an empty directory join");
            return Err(conflict(node_id, message));
        }
        Ok(member)
    }

    /// The refusal of a second node for a member's id or address.
    fn taken(&self, member: &Member, what: &str) -> Refusal {
        let id = member.node_id;
        let next = match (member.state(), self.successor(NodeId::new(id))) {
            (_, Some(new)) => format!("its successor has the id {}", new.node_id),
            (MemberState::Reserved, _) => {
                format!("start it with `quorate node --id {id} --join ADDRESS`")
            }
            (MemberState::Leaving, _) => "it is being removed, so choose another id".to_owned(),
            _ => format!("if it has lost its disk, run `quorate cluster replace {id}` first"),
        };
        exists(id, format!("{what} belongs to member {id}: {next}"))
    }

    /// Only a member and its successor may share an address.
    fn check_address_is_free(&self, member: &Member) -> Result<(), Refusal> {
        let others = self
            .staying()
            .filter(|other| ![member.node_id, member.replaces].contains(&other.node_id));
        match others.filter(|other| other.peer_address == member.peer_address).last() {
            Some(other) => Err(self.taken(other, &format!("the address {}", other.peer_address))),
            None => Ok(()),
        }
    }

    fn insert(&mut self, mut member: Member) -> Result<u64, Refusal> {
        let node = if member.node_id == 0 { self.unused_id() } else { NodeId::new(member.node_id) };
        member.node_id = node.value();
        if let Some(other) = self.get(node) {
            return Err(self.taken(other, "the id"));
        }
        if self.is_removed(node) {
            let message =
                format!("node {node} was removed, and an id is never used again: omit the id");
            return Err(exists(node.value(), message));
        }
        self.check_address_is_free(&member)?;
        if self.members.len() >= MEMBERS_MAX {
            let message = format!("a cluster has at most {MEMBERS_MAX} members: remove one first");
            return Err(conflict(node.value(), message));
        }
        self.members.insert(node, member);
        Ok(node.value())
    }

    fn remove(&mut self, node_id: u64) -> Result<u64, Refusal> {
        if self.is_removed(NodeId::new(node_id)) {
            return Ok(node_id);
        }
        self.find(node_id)?.set_state(MemberState::Leaving);
        if !self.members().any(|member| member.state() == MemberState::Voter) {
            let message = format!("no voter would remain without node {node_id}: add one first");
            return Err(conflict(node_id, message));
        }
        Ok(node_id)
    }

    fn replace(&mut self, request: &ReplaceMemberRequest) -> Result<u64, Refusal> {
        let old = self.find_staying(request.node_id)?.clone();
        let address =
            if request.peer_address.is_empty() { &old.peer_address } else { &request.peer_address };
        if let Some(new) = self.successor(NodeId::new(old.node_id)) {
            let old = old.node_id;
            let id = new.node_id;
            if new.peer_address == *address && [0, id].contains(&request.new_node_id) {
                return Ok(id);
            }
            let message = format!("node {id} already replaces node {old}: remove node {id} first");
            return Err(conflict(old, message));
        }
        if address.is_empty() {
            return Err(invalid(format!(
                "node {} never ran, so `peer_address` is required",
                old.node_id
            )));
        }
        // A member without a vote passes only its pending promotion to its successor.
        let votes = old.state() == MemberState::Voter;
        let voters = self.members().filter(|member| member.state() == MemberState::Voter).count();
        if votes && voters <= 2 && *address == old.peer_address {
            let message = format!(
                "the quorum needs node {} until its successor has caught up: keep it running, and \
                 give the successor another peer address",
                old.node_id
            );
            return Err(conflict(old.node_id, message));
        }
        if !votes {
            self.remove(old.node_id)?;
        }
        self.insert(Member {
            node_id: request.new_node_id,
            peer_address: address.clone(),
            learner: old.learner,
            priority: old.priority,
            replaces: if votes { old.node_id } else { old.replaces },
            ..Member::default()
        })
    }

    /// Admits a node: as the member that already has its disk, else as the reserved member with its
    /// id or address, else as a new one. A `node_id` of 0 leaves the choice to the cluster.
    fn join(&mut self, request: &JoinRequest) -> Result<u64, Refusal> {
        let disk = Incarnation::parse(&request.incarnation);
        let repeated =
            self.members().find(|member| Incarnation::parse(&member.incarnation) == disk);
        let is_target = |member: &&Member| match request.node_id {
            0 => member.peer_address == request.peer_address,
            id => member.node_id == id,
        };
        let is_open = |member: &&Member| {
            plant!(NewDiskKeepsId => return true);
            member.state() == MemberState::Reserved
        };
        let known = repeated.or_else(|| self.members().filter(is_open).find(is_target)).cloned();
        let is_new = known.is_none();
        let member = Member {
            incarnation: request.incarnation.clone(),
            peer_address: request.peer_address.clone(),
            client_address: request.client_address.clone(),
            ..known.unwrap_or_else(|| Member { node_id: request.node_id, ..Member::default() })
        };
        if is_new {
            // The reserved address may be another name of the same host.
            let reserved = self.members().find(|member| member.state() == MemberState::Reserved);
            if request.node_id == 0
                && let Some(Member { node_id, peer_address, .. }) = reserved
            {
                self.check_address_is_free(&member)?;
                let message = format!(
                    "the id {node_id} is reserved for {peer_address}: start with --id {node_id} if that \
                     is this node, otherwise with --id {}",
                    self.unused_id()
                );
                return Err(conflict(*node_id, message));
            }
            return self.insert(member);
        }
        let id = member.node_id;
        if ![0, id].contains(&request.node_id) {
            return Err(exists(id, format!("this disk has joined as node {id}: omit the id")));
        }
        self.check_address_is_free(&member)?;
        *self.find_staying(id)? = member;
        Ok(id)
    }
}

fn check_peer_address(address: &str) -> Result<(), Refusal> {
    check_address("peer_address", address)?;
    let is_plain = address.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:[]%".contains(c));
    if !is_plain || address.starts_with("0.0.0.0:") || address.starts_with("[::]:") {
        return Err(invalid(format!("`peer_address` is \"{address}\"; it must name one host")));
    }
    Ok(())
}

fn check_id(node_id: u64) -> Result<(), Refusal> {
    if node_id == 0 { Err(invalid("`node_id` must not be 0")) } else { Ok(()) }
}

fn check_new_id(field: &str, node_id: u64) -> Result<(), Refusal> {
    match u32::try_from(node_id) {
        Ok(_) => Ok(()),
        Err(_) => Err(invalid(format!("`{field}` is {node_id}; it must be below 2^32"))),
    }
}

impl Command for AddMemberRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::control(&[], Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::ADMINISTRATOR);
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        vec![Record::new("AddMember", new_member(response), &self.peer_address)]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_new_id("node_id", self.node_id)?;
        check_peer_address(&self.peer_address)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let Self { node_id, peer_address, learner, priority, .. } = self.clone();
        let member = Member { node_id, peer_address, learner, priority, ..Member::default() };
        change(
            buffer,
            |roster| roster.insert(member),
            |added, _| AddMemberResponse { member: Some(added) },
        )
    }
}

impl Command for RemoveMemberRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            precheck: Precheck::Majority { without: self.node_id, successor: None },
            ..Policy::control(&[], Retry::ByClient(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::ADMINISTRATOR);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("RemoveMember", self.node_id, "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_id(self.node_id)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let remove = |roster: &mut Roster| roster.remove(self.node_id);
        change(buffer, remove, |removed, _| RemoveMemberResponse { member: Some(removed) })
    }
}

impl Command for ReplaceMemberRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            precheck: Precheck::Majority {
                without: self.node_id,
                successor: Some(&self.peer_address),
            },
            ..Policy::control(&[], Retry::ByClient(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::ADMINISTRATOR);
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        vec![Record::new(
            "ReplaceMember",
            self.node_id,
            format_args!("by node {}", new_member(response)),
        )]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_id(self.node_id)?;
        if !self.peer_address.is_empty() {
            check_peer_address(&self.peer_address)?;
        }
        check_new_id("new_node_id", self.new_node_id)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let replace = |roster: &mut Roster| roster.replace(self);
        change(buffer, replace, |new, _| ReplaceMemberResponse { member: Some(new) })
    }
}

impl Command for PromoteMemberRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::control(&[], Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::ADMINISTRATOR);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("PromoteMember", self.node_id, "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_id(self.node_id)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let promote = |roster: &mut Roster| {
            roster.find_staying(self.node_id)?.learner = false;
            Ok(self.node_id)
        };
        change(buffer, promote, |promoted, _| PromoteMemberResponse { member: Some(promoted) })
    }
}

impl Command for SetPriorityRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            disk: Disk::UsesReserve,
            ..Policy::control(&[], Retry::ByClient(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::ADMINISTRATOR);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("SetPriority", self.node_id, self.priority)]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_id(self.node_id)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let set = |roster: &mut Roster| {
            roster.find_staying(self.node_id)?.priority = self.priority;
            Ok(self.node_id)
        };
        change(buffer, set, |changed, _| SetPriorityResponse { member: Some(changed) })
    }
}

impl Command for JoinRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::housekeeping()
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::Node);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        if Incarnation::parse(&self.incarnation).is_none() {
            return Err(invalid("`incarnation` must be a UUID"));
        }
        check_new_id("node_id", self.node_id)?;
        check_peer_address(&self.peer_address)?;
        check_address("client_address", &self.client_address)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let Some(cluster_id) = buffer.get(&id_key())? else {
            return Err(
                refusal(Reason::NoQuorum, "the cluster is not founded yet: try again").into()
            );
        };
        let cluster_id = write_buffer::text(&cluster_id)?;
        let level = buffer.counters.format;
        let supported = self.feature_level;
        if supported < level {
            let message = format!(
                "the cluster has feature level {level}, and this program supports {supported}: \
                 join with a newer version"
            );
            return Err(conflict(self.node_id, message).into());
        }
        let respond = |Member { node_id, .. }, roster: &Roster| JoinResponse {
            cluster_id,
            node_id,
            members: roster.members().cloned().collect(),
        };
        change(buffer, |roster| roster.join(self), respond)
    }
}

impl Command for RetireMembers {
    fn policy(&self) -> Policy<'_> {
        Policy::housekeeping()
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::Node);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        match self.node_ids.len() {
            ..=MEMBERS_MAX => Ok(()),
            count => Err(too_many("members", count, MEMBERS_MAX)),
        }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let mut roster = Roster::of(buffer)?;
        for node in self.node_ids.iter().copied().map(NodeId::new) {
            if roster.may_retire(node) {
                roster.retire(node);
                buffer.delete_row(Keyspace::Members, &node.value().to_be_bytes())?;
            }
        }
        roster.save(buffer);
        buffer.observer.members_retired(buffer)?;
        done(Done {})
    }
}

pub(crate) fn new_member(response: &Answer) -> u64 {
    let member = match response {
        Answer::AddMember(added) => added.member.as_ref(),
        Answer::ReplaceMember(replaced) => replaced.member.as_ref(),
        _ => None,
    };
    member.map_or(0, |member| member.node_id)
}

#[cfg(test)]
mod tests;
