//! The shard of a key, and a set with its members and shards as a watch delivers them.

use std::collections::BTreeMap;

use quorate_proto::shard::v1::{
    Member, Shard, ShardEvent, ShardSet, member, shard, shard_event::Change,
};
use quorate_types::SessionId;

/// The metadata key of a refusal by a member that does not serve the shard. Its value is the newest
/// token of the shard that the member knows. It promises that the call had no effect.
pub const NOT_OWNER: &str = "quorate-not-owner";

/// The most shards of a set.
const SHARDS_MAX: u32 = 4_096;

/// The shard of a key: its XXH3 hash of 64 bits with seed 0, modulo the number of shards.
///
/// ```
/// assert_eq!(quorate_shard::shard_of("", 1_024), 194);
/// ```
///
/// # Panics
/// If `shard_count` is 0.
#[must_use]
pub fn shard_of(key: impl AsRef<[u8]>, shard_count: u32) -> u32 {
    (xxhash_rust::xxh3::xxh3_64(key.as_ref()) % u64::from(shard_count)) as u32
}

/// The name of a shard's lock: `shard/SET/N`.
#[must_use]
pub fn lock_name(set: &str, shard: u32) -> String {
    format!("shard/{set}/{shard}")
}

/// A set with its members and shards. The default is that of a set that does not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    set: Option<ShardSet>,
    members: BTreeMap<String, Member>,
    shards: Vec<Shard>,
}

impl Assignment {
    /// Applies an event of a watch. Apply a snapshot to a new assignment, and use that only when
    /// the snapshot is complete.
    pub fn apply(&mut self, event: ShardEvent) {
        match event.change {
            Some(Change::Set(set)) => {
                let state = shard::State::Unowned.into();
                let new = self.shards.len() as u32..set.shard_count.min(SHARDS_MAX);
                self.shards.extend(new.map(|number| Shard { number, state, ..Shard::default() }));
                self.set = Some(set);
            }
            Some(Change::Member(member)) => {
                self.members.insert(member.instance_id.clone(), member);
            }
            Some(Change::Shard(shard)) => {
                if let Some(known) = self.shards.get_mut(shard.number as usize) {
                    *known = shard;
                }
            }
            Some(Change::RemovedMember(id)) => {
                self.members.remove(&id);
            }
            Some(Change::Deleted(_)) => *self = Self::default(),
            // A kind of change from a later version.
            None => {}
        }
    }

    /// The set's settings; `None` if it does not exist.
    #[must_use]
    pub const fn set(&self) -> Option<&ShardSet> {
        self.set.as_ref()
    }

    /// The members, ordered by instance id.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// The member with this instance id.
    #[must_use]
    pub fn member(&self, instance_id: &str) -> Option<&Member> {
        self.members.get(instance_id)
    }

    /// All shards; the index is the number.
    #[must_use]
    pub fn shards(&self) -> &[Shard] {
        &self.shards
    }

    /// The shard of a key with this hash; `None` if the set does not exist.
    #[must_use]
    pub fn locate(&self, hash: u64) -> Option<&Shard> {
        self.shards.get(hash.checked_rem(self.shards.len() as u64)? as usize)
    }

    /// Whether the cluster counts the instance as present with this session.
    #[must_use]
    pub fn is_present(&self, instance_id: &str, session: SessionId) -> bool {
        self.member(instance_id).is_some_and(|member| {
            member.session_id == session.value() && member.state() != member::State::Absent
        })
    }

    /// Whether a member that has set its instance to draining has nothing to wait for: it gets no
    /// more shards, and it owns none or no other member can take them.
    #[must_use]
    pub fn has_drained(&self, session: SessionId) -> bool {
        let takes = |member: &&Member| {
            matches!(member.state(), member::State::Active | member::State::Standby)
        };
        let has =
            |shard: &Shard| [shard.session_id, shard.next_session_id].contains(&session.value());
        let takers: Vec<_> = self.members().filter(takes).map(|member| member.session_id).collect();
        !takers.contains(&session.value()) && (takers.is_empty() || !self.shards.iter().any(has))
    }
}
