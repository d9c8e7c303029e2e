//! The rows of shard sets. Nothing here decides who owns a shard.
//!
//! A set, its members and its shards are adjacent rows of the revisioned keyspace, in this order,
//! which is what watchers see. A shard has no row until it first changes. The timers and counters of
//! a set, and the index of sets by service, are internal rows outside the history.

use prost::Message;

use crate::core::{
    Error, Fields, Key, Keyspace, Table, WriteBuffer, decode, miscounted,
    rows::{keyspace, write_buffer},
    text,
};
use quorate_proto::{
    command::v1::Reason,
    discovery::v1::Health,
    refusal,
    shard::v1::{LoadFailure, Member, SetStatus, Shard, ShardSet, member, shard::State},
};
use quorate_store::{Reader, StoreError};
use quorate_types::{KeyRange, SessionId, plant};

/// The reserve for a shard without the name of its set, in bytes.
const SHARD_RESERVE_BYTES: u64 = 192;

/// The kinds of a set's rows. A key is the set's name, a zero byte, this byte, and an id or a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Set = 1,
    Member = 2,
    Shard = 3,
}

impl Part {
    pub(super) fn key(self, set: &str, rest: &[u8]) -> Vec<u8> {
        [set.as_bytes(), &[0, self as u8], rest].concat()
    }

    /// The kind of a row, and the rest of its key.
    pub(super) fn of(key: &[u8]) -> Option<(Self, &[u8])> {
        let (byte, rest) = key.splitn(2, |byte| *byte == 0).nth(1)?.split_first()?;
        let part =
            [Self::Set, Self::Member, Self::Shard].into_iter().find(|part| *part as u8 == *byte);
        Some((part?, rest))
    }

    fn load<M: Message + Default>(
        self,
        reader: &dyn Reader,
        set: &str,
        rest: &[u8],
    ) -> Result<Option<M>, StoreError> {
        let row = keyspace::row(reader, Keyspace::Shards, &self.key(set, rest))?;
        row.map(|row| decode(row.value)).transpose()
    }

    fn load_all<M: Message + Default>(
        self,
        reader: &dyn Reader,
        set: &str,
    ) -> Result<Vec<M>, StoreError> {
        let range = KeyRange::prefix(&self.key(set, &[]));
        keyspace::rows(reader, Keyspace::Shards, &range).map(|row| decode(row?.value)).collect()
    }

    pub(super) fn write(
        self,
        buffer: &mut WriteBuffer<'_>,
        set: &str,
        rest: &[u8],
        value: Vec<u8>,
    ) -> Result<(), StoreError> {
        let key = self.key(set, rest);
        buffer.write_row(Keyspace::Shards, &key, value.into(), SessionId::ZERO).map(drop)
    }
}

/// The rows of one shard set in [`crate::Keyspace::Shards`].
#[must_use]
pub fn shard_rows(set: &str) -> KeyRange {
    KeyRange::prefix(&[set.as_bytes(), &[0]].concat())
}

/// The settings of a set, or the refusal if it does not exist.
pub(crate) fn load_set(reader: &dyn Reader, name: &str) -> Result<ShardSet, Error> {
    find_set(reader, name)?.ok_or_else(|| {
        let message = format!("shard set {name:?} does not exist");
        refusal(Reason::ShardSetNotFound, message).with("shard_set", name).into()
    })
}

/// Like [`load_set`], but `None` if there is no such set.
pub(crate) fn find_set(reader: &dyn Reader, name: &str) -> Result<Option<ShardSet>, StoreError> {
    // A zero byte would lead to the rows of another set.
    if name.contains('\0') { Ok(None) } else { Part::Set.load(reader, name, &[]) }
}

/// A member with what a pass remembers of it.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MemberRow {
    #[prost(message, required, tag = "1")]
    pub(super) member: Member,
    /// When the member's state began, in milliseconds of log time.
    #[prost(uint64, tag = "2")]
    pub(super) since_ms: u64,
    /// The health of the member's instance; unspecified while it is absent.
    #[prost(enumeration = "Health", tag = "3")]
    pub(super) health: i32,
    /// The revision of the instance that this row reflects; 0 while it is absent.
    #[prost(uint64, tag = "4")]
    pub(super) revision: u64,
    /// Whether the member is active, or was so before the grace that it is in.
    #[prost(bool, tag = "5")]
    pub(super) has_share: bool,
    /// Whether the member was draining before its state. Then no shard waits for it to return.
    #[prost(bool, tag = "6")]
    pub(super) was_draining: bool,
    /// The member's last failed load, which is shown once another member has loaded such a shard.
    #[prost(message, optional, tag = "7")]
    pub(super) last_failure: Option<LoadFailure>,
    /// The member's recent exclusions, and how many of its sessions they have concerned.
    #[prost(uint32, tag = "8")]
    pub(super) exclusions: u32,
    #[prost(uint32, tag = "9")]
    pub(super) excluded_sessions: u32,
    /// The session of the last exclusion, and its start and end in milliseconds of log time.
    #[prost(uint64, tag = "10")]
    pub(super) excluded_session_id: u64,
    #[prost(uint64, tag = "11")]
    pub(super) excluded_ms: u64,
    #[prost(uint64, tag = "12")]
    pub(super) excluded_until_ms: u64,
    /// When `last_failure` began, in milliseconds of log time.
    #[prost(uint64, tag = "13")]
    pub(super) last_failure_ms: u64,
}

impl MemberRow {
    pub(super) fn load(
        reader: &dyn Reader,
        set: &str,
        id: &str,
    ) -> Result<Option<Self>, StoreError> {
        Part::Member.load(reader, set, id.as_bytes())
    }

    pub(super) fn save(&self, buffer: &mut WriteBuffer<'_>, set: &str) -> Result<(), StoreError> {
        Part::Member.write(buffer, set, self.member.instance_id.as_bytes(), self.encode_to_vec())
    }

    /// Whether a move to this session may be completed.
    pub(super) fn accepts(&self, session_id: u64) -> bool {
        self.member.session_id == session_id && self.is_healthy()
    }

    pub(super) fn is_healthy(&self) -> bool {
        matches!(self.member.state(), member::State::Active | member::State::Standby)
    }

    /// Whether the member gets no shards because of its loads.
    pub(super) fn is_excluded(&self) -> bool {
        plant!(ShardExclusionIgnored => return false);
        self.member.excluded_until.is_some()
    }

    /// The member's failure, unless it is leaving anyway.
    pub(super) fn open_failure(&self) -> Option<&LoadFailure> {
        let stays = !matches!(self.member.state(), member::State::Absent | member::State::Draining);
        if stays { self.member.failure.as_ref() } else { None }
    }
}

/// The index of a member among those of its set.
pub(super) fn find(members: &[MemberRow], id: &str) -> Option<usize> {
    members.binary_search_by(|row| row.member.instance_id.as_str().cmp(id)).ok()
}

/// The members of a set, ordered by id.
pub(super) fn members(reader: &dyn Reader, set: &str) -> Result<Vec<MemberRow>, StoreError> {
    Part::Member.load_all(reader, set)
}

/// A shard, and when its state began in milliseconds of log time.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ShardRow {
    #[prost(message, required, tag = "1")]
    pub(super) shard: Shard,
    #[prost(uint64, tag = "2")]
    pub(super) since_ms: u64,
    /// When its `load` has last changed, and when its `failure` began, in milliseconds of log time.
    #[prost(uint64, tag = "3")]
    pub(super) load_ms: u64,
    #[prost(uint64, tag = "4")]
    pub(super) failed_ms: u64,
    /// The last sessions that could not load it, the newest last. They outlast its `failure`.
    #[prost(uint64, repeated, tag = "5")]
    pub(super) failed_sessions: Vec<u64>,
    /// When the first of the loads began that have not succeeded since.
    #[prost(message, optional, tag = "6")]
    pub(super) loading_since: Option<prost_types::Timestamp>,
}

impl ShardRow {
    fn untouched(number: u32) -> Self {
        let shard = Shard { number, state: State::Unowned.into(), ..Shard::default() };
        Self { shard, ..Self::default() }
    }

    pub(super) fn load(reader: &dyn Reader, set: &str, number: u32) -> Result<Self, StoreError> {
        let row = Part::Shard.load(reader, set, &number.to_be_bytes())?;
        Ok(row.unwrap_or_else(|| Self::untouched(number)))
    }

    pub(super) fn save(&self, buffer: &mut WriteBuffer<'_>, set: &str) -> Result<(), StoreError> {
        Part::Shard.write(buffer, set, &self.shard.number.to_be_bytes(), self.encode_to_vec())
    }

    /// Begins a state, and stores the row.
    pub(super) fn enter(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        set: &str,
        state: State,
    ) -> Result<(), StoreError> {
        self.shard.set_state(state);
        self.shard.state_time = Some(buffer.time_of_day().to_timestamp());
        self.since_ms = buffer.now.as_millis();
        self.save(buffer, set)
    }

    pub(super) fn is_moving(&self) -> bool {
        matches!(self.shard.state(), State::Preparing | State::Releasing)
    }
}

/// All shards of a set, by number.
pub(super) fn shards(reader: &dyn Reader, set: &ShardSet) -> Result<Vec<ShardRow>, StoreError> {
    let mut all: Vec<_> = (0..set.shard_count).map(ShardRow::untouched).collect();
    for row in Part::Shard.load_all::<ShardRow>(reader, &set.name)? {
        let number = row.shard.number as usize;
        *all.get_mut(number).ok_or_else(|| miscounted("shards"))? = row;
    }
    Ok(all)
}

/// The timers and counters of a set. Times are milliseconds of log time.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Control {
    #[prost(uint32, tag = "1")]
    pub(super) shards: u32,
    #[prost(uint32, tag = "2")]
    pub(super) members: u32,
    /// When the next pass is due; 0 if none is.
    #[prost(uint64, tag = "3")]
    pub(super) pass_ms: u64,
    /// When the next grace or step of a move ends; 0 if none does.
    #[prost(uint64, tag = "4")]
    pub(super) deadline_ms: u64,
    /// Whether most members were critical at the last pass.
    #[prost(bool, tag = "5")]
    pub(super) is_failing: bool,
    /// When the last period with most members critical ended.
    #[prost(uint64, tag = "6")]
    pub(super) recovered_ms: u64,
    /// The shards without an owner after the last pass.
    #[prost(uint64, tag = "7")]
    pub(super) unowned: u64,
    /// The moves that were ever begun.
    #[prost(uint64, tag = "8")]
    pub(super) moves: u64,
    /// The moves that ended by breaking a lock.
    #[prost(uint64, tag = "9")]
    pub(super) broken: u64,
    /// What the last pass has found of loads; `None` if all have succeeded.
    #[prost(message, optional, tag = "10")]
    pub(super) loads: Option<SetStatus>,
}

impl Control {
    pub(super) fn key(set: &str) -> Key {
        Key::of(Table::ShardSet).raw(set.as_bytes())
    }

    /// The row of a set that exists.
    pub(super) fn load(reader: &dyn Reader, set: &str) -> Result<Self, StoreError> {
        write_buffer::load(reader, &Self::key(set))?.ok_or_else(|| miscounted("shard sets"))
    }

    pub(super) fn save(&self, buffer: &mut WriteBuffer<'_>, set: &str) {
        buffer.save(Self::key(set), self);
    }
}

/// What a set with this name and [`Control`] counts against a quota, beside the rows of its shards. No
/// quota refuses those, so this bounds how far they can exceed it.
pub(crate) fn reserved_bytes(name: &[u8], control: &[u8]) -> Result<u64, StoreError> {
    let shards = u64::from(decode::<Control>(control)?.shards);
    Ok((shards + 1) * (SHARD_RESERVE_BYTES + 2 * name.len() as u64))
}

/// The names of all sets.
pub(super) fn names(buffer: &WriteBuffer<'_>) -> Result<Vec<String>, StoreError> {
    buffer.scan_prefix(Control::key("")).map(|row| text(Fields::of_key(&row?.0).rest())).collect()
}

/// The sets of one service; there is no row without any.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ServiceSets {
    #[prost(string, repeated, tag = "1")]
    pub(super) names: Vec<String>,
}

impl ServiceSets {
    fn key(service: &[u8]) -> Key {
        Key::of(Table::ShardService).raw(service)
    }

    pub(super) fn load(reader: &dyn Reader, service: &[u8]) -> Result<Self, StoreError> {
        Ok(write_buffer::load(reader, &Self::key(service))?.unwrap_or_default())
    }

    pub(super) fn save(&self, buffer: &mut WriteBuffer<'_>, service: &[u8]) {
        if self.names.is_empty() {
            buffer.delete(Self::key(service));
        } else {
            buffer.save(Self::key(service), self);
        }
    }
}
