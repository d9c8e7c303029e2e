//! Reads of shard sets from a view, and their changes as watchers receive them.

use prost::Message as _;

use super::rows::{self, Control, MemberRow, Part, ShardRow};
use crate::core::{
    Error, Fields, View, decode, miscounted,
    rows::{
        effect::{Change, ChangeKind},
        page::{page_size, page_start},
    },
    text,
};
use quorate_proto::{
    auth::v1::Kind,
    shard::v1::{
        DescribeRequest, DescribeResponse, ListRequest, ListResponse, LoadFailure, SetStatus,
        Shard, ShardEvent, ShardSet, member, shard::State, shard_event::Change as Changed,
    },
};
use quorate_store::StoreError;
use quorate_types::LogTime;

/// The size after which a description ends, in bytes. The description fits into the 4 MiB that gRPC
/// clients accept by default.
const DESCRIPTION_BYTES_MAX: usize = 3 << 20;

/// What metrics show of a shard set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardCounts {
    /// The set's name.
    pub name: String,
    /// The shards that had no owner after the last pass.
    pub unowned: u64,
    /// The moves that were ever begun.
    pub moves: u64,
    /// The moves that ended by breaking the owner's lock.
    pub broken: u64,
}

/// What a set lacks, be it only for the moment of a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardOutage {
    /// The set.
    pub set: ShardSet,
    /// Whether some member is neither absent nor draining.
    pub has_members: bool,
    /// The shards that no member serves, each with the time of day at which that began. A shard that
    /// never had an owner has none.
    pub unserved: Vec<(Shard, Option<LogTime>)>,
    /// The failures of the members that could not load what others could.
    pub failures: Vec<LoadFailure>,
}

impl View {
    /// The settings of a shard set.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal if there is no such set.
    pub fn shard_set(&self, name: &str) -> Result<ShardSet, Error> {
        rows::load_set(self.reader().as_ref(), name)
    }

    /// `shard.v1.ShardService/Describe`.
    ///
    /// # Errors
    /// As [`View::shard_set`].
    pub fn describe_shards(&self, request: &DescribeRequest) -> Result<DescribeResponse, Error> {
        let reader = self.reader().as_ref();
        let set = self.shard_set(&request.name)?;
        let shards = rows::shards(reader, &set)?.into_iter().skip(request.first_shard as usize);
        let mut response = DescribeResponse {
            members: rows::members(reader, &set.name)?.into_iter().map(|row| row.member).collect(),
            set: Some(set),
            shards: Vec::new(),
            revision: self.head()?.revision.value(),
        };
        let mut bytes = response.encoded_len();
        for ShardRow { shard, .. } in shards {
            if bytes >= DESCRIPTION_BYTES_MAX {
                break;
            }
            bytes += shard.encoded_len();
            response.shards.push(shard);
        }
        Ok(response)
    }

    /// `shard.v1.ShardService/List`.
    pub fn shard_sets(&self, request: &ListRequest) -> Result<ListResponse, StoreError> {
        let mut range = Control::key(&request.prefix).prefix();
        range.start = page_start(range.start, &Control::key(&request.page_token));
        let mut page = ListResponse::default();
        if range.is_empty() {
            return Ok(page);
        }
        for row in self.scan_visible(Kind::Shards, Control::key(""), range) {
            if page.sets.len() == page_size(request.page_size) {
                let last = page.sets.last().map(|set| set.name.clone());
                page.next_page_token = last.unwrap_or_default();
                break;
            }
            let (key, value) = row?;
            let name = text(Fields::of_key(&key).rest())?;
            let Control { members, unowned, loads, .. } = decode(value)?;
            page.statuses.push(SetStatus {
                member_count: members,
                unowned_count: unowned as u32,
                ..loads.unwrap_or_default()
            });
            page.sets.push(
                rows::find_set(self.reader().as_ref(), &name)?
                    .ok_or_else(|| miscounted("shard sets"))?,
            );
        }
        Ok(page)
    }

    /// The first set from the name `from` on that is not at rest. It reads one row of each set
    /// before that, and all rows of that set.
    pub fn shard_outage(&self, from: &str) -> Result<Option<ShardOutage>, StoreError> {
        let reader = self.reader().as_ref();
        let mut range = Control::key("").prefix();
        range.start = Control::key(from).prefix().start;
        for row in self.scan_visible(Kind::Shards, Control::key(""), range) {
            let (key, value) = row?;
            let Control { unowned, deadline_ms, loads, .. } = decode(value)?;
            if unowned == 0 && deadline_ms == 0 && loads.is_none() {
                continue;
            }
            let name = text(Fields::of_key(&key).rest())?;
            let set = rows::find_set(reader, &name)?.ok_or_else(|| miscounted("shard sets"))?;
            let members = rows::members(reader, &name)?;
            let mut shards = rows::shards(reader, &set)?;
            shards.retain(|row| !row.is_loaded() || row.shard.state() == State::Releasing);
            let unserved = shards.into_iter().map(|row| {
                let since = row.loading_since.or(row.shard.state_time);
                (row.shard, since.map(LogTime::from_timestamp))
            });
            let stays =
                |row: &MemberRow| row.is_healthy() || row.member.state() == member::State::Critical;
            return Ok(Some(ShardOutage {
                set,
                has_members: members.iter().any(stays),
                unserved: unserved.collect(),
                failures: members.iter().filter_map(MemberRow::open_failure).cloned().collect(),
            }));
        }
        Ok(None)
    }

    /// The counts of the shard sets that the viewer may read.
    pub fn shard_counts(&self) -> Result<Vec<ShardCounts>, StoreError> {
        let rows = self.scan_visible(Kind::Shards, Control::key(""), Control::key("").prefix());
        rows.map(|row| {
            let (key, value) = row?;
            let Control { unowned, moves, broken, .. } = decode(value)?;
            Ok(ShardCounts { name: text(Fields::of_key(&key).rest())?, unowned, moves, broken })
        })
        .collect()
    }
}

/// A change of [`Keyspace::Shards`](crate::Keyspace::Shards) as watchers receive it. The deletion of
/// a shard has no event, because that of its set follows in the same revision.
#[must_use]
pub fn shard_event(change: &Change) -> Option<ShardEvent> {
    // The state machine wrote this row, so it can be decoded.
    let value = change.kv.value.clone();
    let change = match (Part::of(&change.kv.key)?, change.kind) {
        ((Part::Set, _), ChangeKind::Put) => Changed::Set(decode(value).ok()?),
        ((Part::Set, _), ChangeKind::Delete) => Changed::Deleted(true),
        ((Part::Member, _), ChangeKind::Put) => {
            Changed::Member(decode::<MemberRow>(value).ok()?.member)
        }
        ((Part::Member, id), ChangeKind::Delete) => Changed::RemovedMember(text(id).ok()?),
        ((Part::Shard, _), ChangeKind::Put) => {
            Changed::Shard(decode::<ShardRow>(value).ok()?.shard)
        }
        ((Part::Shard, _), ChangeKind::Delete) => return None,
    };
    Some(ShardEvent { change: Some(change) })
}
