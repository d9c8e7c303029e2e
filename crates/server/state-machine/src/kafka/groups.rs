//! The stored generations of Kafka's groups, and the commits that they fence.
//!
//! A coordinator saves a group only over the revision that it knows, and a member commits only in the
//! stored generation. A group is deleted after seven days without members and commits.

use std::collections::{BTreeMap, btree_map::Entry};

use prost::Message;

use crate::{
    core::{
        CHECKED, Command, Disk, Error, NO_STREAMS, Policy, Precheck, QuotaCheck, Rate, Record,
        Require, Requirement, Retry, TimerKind, WriteBuffer, decode, done, invalid,
        limits::{TAG_BYTES_MAX, check_size, too_many},
        tenant::usage,
        timers::WORK_INTERVAL,
    },
    kafka::{
        offsets,
        rows::{check_group, check_topic, find_topic, group_key, partitions_requirement, store},
    },
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::{Done, Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    kafka::v1::{
        CommitOffsetsRequest, CommitOffsetsResponse, DeleteGroupRequest, DeleteOffsetsRequest,
        Group, Offset, SaveGroupRequest, SaveGroupResponse,
    },
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime, plant};

/// The largest encoded size of a group, in bytes.
pub const GROUP_BYTES_MAX: usize = 2 << 20;
/// Up to this size of a group or of its offsets, it can rebalance and commit beyond the quota.
const GROUP_BYTES_FREE: usize = 16 << 10;
/// The maximum number of offsets of one commit.
const OFFSETS_MAX: usize = 10_000;
/// The longest metadata of an offset, in bytes: Kafka's default for `offset.metadata.max.bytes`.
pub const METADATA_BYTES_MAX: usize = 4 << 10;
/// How long an idle, empty group is kept: Kafka's default for `offsets.retention.minutes`.
const KEPT_FOR: Duration = Duration::from_secs(7 * 86_400);

/// A group as it is stored.
#[derive(Clone, PartialEq, Message)]
pub(super) struct GroupRow {
    #[prost(message, required, tag = "1")]
    pub(super) group: Group,
    /// The number of the entry that created or saved the group.
    #[prost(uint64, tag = "2")]
    pub(super) revision: u64,
    /// When the group was saved, or committed to while it was empty, in milliseconds of log time.
    #[prost(uint64, tag = "3")]
    used_ms: u64,
    /// When the group's timer is due, in milliseconds of log time; 0 if none is set.
    #[prost(uint64, tag = "4")]
    due_ms: u64,
}

impl Command for SaveGroupRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: &[],
            retry: Retry::ByClient(&self.request_id),
            // Consumers must be able to continue, so that their records can be deleted.
            disk: Disk::UsesReserve,
            rate: Rate::CountedEarlier,
            quota: QuotaCheck::ChecksItself,
            precheck: Precheck::None,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        self.group.iter().for_each(|group| require(Requirement::write(Kind::Group, &group.name)));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        let group = self.group.as_ref().ok_or_else(|| invalid("`group` is missing"))?;
        check_group(&group.name)?;
        check_size("`protocol_type`", group.protocol_type.len(), TAG_BYTES_MAX)?;
        check_size("the group", group.encoded_len(), GROUP_BYTES_MAX)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let group = self.group.as_ref().expect(CHECKED);
        let old: GroupRow = buffer.load(&group_key(&group.name))?.unwrap_or_default();
        let is_stale =
            self.expected_revision != old.revision || group.generation < old.group.generation;
        plant!(GroupSaveNotFenced => let is_stale = false);
        if is_stale {
            let message = format!(
                "group {:?} has revision {} and generation {}: read it again",
                group.name, old.revision, old.group.generation
            );
            return Err(refusal(Reason::WrongGeneration, message).into());
        }
        let is_new = old.revision == 0;
        let revision = buffer.entry_number();
        save_used(buffer, GroupRow { group: group.clone(), revision, ..old })?;
        if is_new || group.encoded_len() > GROUP_BYTES_FREE {
            usage::enforce(buffer)?;
        }
        done(SaveGroupResponse { revision })
    }
}

impl Command for DeleteGroupRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            disk: Disk::AuditedRemoval,
            ..Policy::freeing(self.name.as_bytes(), Retry::ByNode(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::admin(Kind::Group, &self.name));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("DeleteKafkaGroup", &self.name, "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_group(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.name;
        let row: GroupRow = buffer.load(&group_key(name))?.ok_or_else(|| group_not_found(name))?;
        if !row.group.members.is_empty() {
            let message = format!("group {name:?} has members: stop them first");
            return Err(refusal(Reason::GroupNotEmpty, message).with("group", name).into());
        }
        buffer.clear_timer(
            LogTime::from_millis(row.due_ms),
            TimerKind::KafkaGroup,
            name.as_bytes(),
        );
        delete(buffer, name)?;
        done(Done {})
    }
}

impl Command for CommitOffsetsRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.group.as_bytes(),
            retry: Retry::ByNode(&self.request_id),
            disk: Disk::UsesReserve,
            rate: Rate::Freeing,
            quota: QuotaCheck::ChecksItself,
            precheck: Precheck::None,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(Kind::Group, &self.group));
        for offset in &self.offsets {
            require(partitions_requirement(Access::Read, &offset.topic, Some(offset.partition), 0));
        }
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_group(&self.group)?;
        if self.offsets.len() > OFFSETS_MAX {
            return Err(too_many("`offsets`", self.offsets.len(), OFFSETS_MAX));
        }
        self.offsets.iter().try_for_each(|offset| {
            check_size("the offset's `metadata`", offset.metadata.len(), METADATA_BYTES_MAX)
        })
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let mut row: GroupRow = buffer.load(&group_key(&self.group))?.unwrap_or_default();
        let fenced = fence(self, &row.group);
        plant!(OffsetCommitNotFenced => let fenced = Ok(()));
        fenced?;
        let SortedOffsets { by_topic, unknown } = sort_offsets(buffer, &self.offsets)?;
        let is_new = row.revision == 0;
        let mut has_grown = false;
        for (topic, TopicOffsets { known, .. }) in &by_topic {
            if !known.is_empty() {
                has_grown |= offsets::commit(buffer, &self.group, topic, known)?;
            }
        }
        if row.group.members.is_empty() && unknown.len() < self.offsets.len() {
            if is_new {
                row.group.name = self.group.clone();
                row.revision = buffer.entry_number();
            }
            save_used(buffer, row)?;
        }
        if has_grown {
            offsets::check_group(buffer, &self.group)?;
            // A full namespace must still consume, so an existing small group may exceed the quota.
            if is_new || offsets::bytes_of(buffer, &self.group)? > GROUP_BYTES_FREE {
                usage::enforce(buffer)?;
            }
        }
        done(CommitOffsetsResponse { unknown })
    }
}

/// The offsets of a commit, sorted by their topics.
struct SortedOffsets<'a> {
    by_topic: BTreeMap<&'a str, TopicOffsets<'a>>,
    /// The indexes in the request of the offsets whose partition does not exist.
    unknown: Vec<u32>,
}

struct TopicOffsets<'a> {
    /// 0 if the topic does not exist.
    partition_count: usize,
    /// The offsets whose partition exists.
    known: Vec<&'a Offset>,
}

fn sort_offsets<'a>(
    buffer: &WriteBuffer<'_>,
    offsets: &'a [Offset],
) -> Result<SortedOffsets<'a>, StoreError> {
    let mut by_topic: BTreeMap<&str, TopicOffsets<'_>> = BTreeMap::new();
    let mut unknown = Vec::new();
    for (index, offset) in (0_u32..).zip(offsets) {
        let name = offset.topic.as_str();
        let topic = match by_topic.entry(name) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let partition_count = match find_topic(buffer, name)? {
                    Some(found) if check_topic(name).is_ok() => found.bases.len(),
                    _ => 0,
                };
                entry.insert(TopicOffsets { partition_count, known: Vec::new() })
            }
        };
        if (offset.partition as usize) < topic.partition_count {
            topic.known.push(offset);
        } else {
            unknown.push(index);
        }
    }
    Ok(SortedOffsets { by_topic, unknown })
}

impl Command for DeleteOffsetsRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            disk: Disk::AuditedRemoval,
            ..Policy::freeing(self.group.as_bytes(), Retry::ByNode(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::admin(Kind::Group, &self.group));
        for at in &self.partitions {
            require(partitions_requirement(Access::Read, &at.topic, Some(at.partition), 0));
        }
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        // The record names no topic, so that an erasure need not find the name here.
        let detail = format!("{} partitions", self.partitions.len());
        vec![Record::new("DeleteKafkaOffsets", &self.group, detail)]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_group(&self.group)?;
        if self.partitions.len() > OFFSETS_MAX {
            return Err(too_many("`partitions`", self.partitions.len(), OFFSETS_MAX));
        }
        self.partitions.iter().try_for_each(|at| check_topic(&at.topic))
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.group;
        let row: GroupRow = buffer.load(&group_key(name))?.ok_or_else(|| group_not_found(name))?;
        // An empty group subscribes to nothing, whatever its revision is.
        let is_stale = !row.group.members.is_empty() && row.revision != self.expected_revision;
        plant!(OffsetDeletionNotFenced => let is_stale = false);
        if is_stale {
            let message = format!("group {name:?} has other members now: read it again");
            return Err(refusal(Reason::WrongGeneration, message).with("group", name).into());
        }
        let mut by_topic: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
        for at in &self.partitions {
            by_topic.entry(&at.topic).or_default().push(at.partition);
        }
        for (topic, partitions) in by_topic {
            offsets::drop_partitions(buffer, name, topic, &partitions)?;
        }
        done(Done {})
    }
}

pub(super) fn group_not_found(name: &str) -> Refusal {
    let message = format!("there is no group {name:?}: list the groups to see their names");
    refusal(Reason::GroupNotFound, message).with("group", name)
}

/// Checks that the committer still has its partitions.
fn fence(request: &CommitOffsetsRequest, group: &Group) -> Result<(), Refusal> {
    let name = &request.group;
    let stored = group.generation;
    let (reason, fault) = match request.generation {
        None if group.members.is_empty() => return Ok(()),
        None => (Reason::UnknownMember, "has members: stop them, or commit as one".to_owned()),
        Some(_) if !group.members.iter().any(|member| member.member_id == request.member_id) => {
            (Reason::UnknownMember, "does not have this member: join again".to_owned())
        }
        Some(own) if own != stored => {
            (Reason::WrongGeneration, format!("has generation {stored}, not {own}: join again"))
        }
        Some(_) if !group.assigned => {
            (Reason::Rebalancing, "is rebalancing: wait for the assignment".to_owned())
        }
        Some(_) => return Ok(()),
    };
    Err(refusal(reason, format!("group {name:?} {fault}")).with("group", name))
}

fn save_used(buffer: &mut WriteBuffer<'_>, row: GroupRow) -> Result<(), StoreError> {
    let row = GroupRow { used_ms: buffer.now.as_millis(), ..row };
    save(buffer, row)
}

/// Stores a group. If it is empty, it has a timer, which may be too early.
fn save(buffer: &mut WriteBuffer<'_>, mut row: GroupRow) -> Result<(), StoreError> {
    if row.group.members.is_empty() && row.due_ms == 0 {
        let due = LogTime::from_millis(row.used_ms).after(KEPT_FOR);
        let due = due.max(buffer.now.after(WORK_INTERVAL));
        buffer.set_timer(due, TimerKind::KafkaGroup, row.group.name.as_bytes());
        row.due_ms = due.as_millis();
    }
    store(buffer, &row.group.name, group_key(&row.group.name), Some(row.encode_to_vec()))
}

fn delete(buffer: &mut WriteBuffer<'_>, name: &str) -> Result<(), StoreError> {
    offsets::drop_of_group(buffer, name)?;
    store(buffer, name, group_key(name), None)
}

/// Removes the members of all groups at a restore. Their positions may be in the lost history, so they
/// must join again, and continue at the committed offsets of the backup.
pub(crate) fn dismiss_members(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    plant!(RestoreKeepsMembers => return Ok(()));
    let mut emptied = Vec::new();
    for row in buffer.scan_prefix(group_key("")) {
        let row: GroupRow = decode(row?.1)?;
        if !row.group.members.is_empty() {
            let Group { name, generation, protocol_type, .. } = row.group;
            let group =
                Group { name, generation, protocol_type, assigned: true, ..Group::default() };
            emptied.push(GroupRow { group, ..row });
        }
    }
    emptied.into_iter().try_for_each(|row| save_used(buffer, row))
}

impl GroupRow {
    fn has_expired(&self, now: LogTime) -> bool {
        self.group.members.is_empty() && LogTime::from_millis(self.used_ms).after(KEPT_FOR) <= now
    }
}

/// Whether its timer would delete a group at this time.
pub(crate) fn is_overdue(
    reader: &dyn quorate_store::Reader,
    name: &str,
    now: LogTime,
) -> Result<bool, StoreError> {
    let row = reader.get(&group_key(name))?.map(crate::core::decode::<GroupRow>).transpose()?;
    Ok(row.is_some_and(|row| row.has_expired(now)))
}

/// Handles the timer of a group that was empty.
pub(crate) fn expire_group(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::KafkaGroup, name.as_bytes());
    let Some(row) = buffer.load::<GroupRow>(&group_key(name))? else { return Ok(()) };
    if row.has_expired(buffer.now) {
        let bytes = offsets::bytes_of(buffer, name)? as u64;
        if buffer.release_budget.take_all(1, bytes) {
            return delete(buffer, name);
        }
    }
    save(buffer, GroupRow { due_ms: 0, ..row })
}
