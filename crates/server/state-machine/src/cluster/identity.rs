//! The identity of the cluster: its id, which its first command sets, and its members with the
//! incarnations of their disks.
//!
//! A disk that was wiped returns with another incarnation and is rejected under its node's old id
//! (rule 20). Addresses are not part of the identity and may change.

use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    cluster::roster::{Roster, roster_key},
    core::{
        CHECKED, Command, Error, Key, Keyspace, Policy, Record, Require, Requirement, Table, View,
        WriteBuffer, done, invalid,
        level::FIRST_LEVEL,
        rows::{keyspace, write_buffer},
    },
};
use quorate_proto::{
    cluster::v1::SnapshotHeader,
    command::v1::{
        Done, FoundCluster, Origin, Outcome, RaiseStateFormat, Reason, Refusal, RegisterMember,
        TestCommand, outcome::Result as Answer,
    },
    refusal,
};
use quorate_store::{Reader, StoreError};
use quorate_types::{ClusterId, Incarnation, KeyRange, NodeId, Revision, SessionId};

pub(crate) fn id_key() -> Key {
    Key::of(Table::Cluster).raw(b"id")
}

fn restored_from_key() -> Key {
    Key::of(Table::Cluster).raw(b"restored_from")
}

/// Removes the identity from a restored state. The cluster that is founded on it gets its own id
/// and members. The source of the state stays on record.
pub(crate) fn disown(buffer: &mut WriteBuffer<'_>, restored_from: &str) -> Result<(), StoreError> {
    buffer.delete(id_key());
    buffer.salt = None;
    buffer.delete(roster_key());
    buffer.put(restored_from_key(), restored_from.as_bytes().to_vec());
    let range = KeyRange::prefix(&keyspace::current_key(Keyspace::Members, b""));
    let keys: Vec<_> = buffer
        .scan(&range.start, range.end.as_deref())
        .map(|row| row.map(|(key, _)| key.slice(range.start.len()..)))
        .collect::<Result<_, _>>()?;
    for key in keys {
        buffer.delete_row(Keyspace::Members, &key)?;
    }
    Ok(())
}

/// Founds the cluster. The first command wins; repeating it changes nothing.
impl Command for FoundCluster {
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
        if ClusterId::parse(&self.cluster_id).is_none() {
            return Err(invalid("`cluster_id` must be a UUID"));
        }
        // Members that have not been reached yet register their disks later.
        let registers = |member: &RegisterMember| !member.incarnation.is_empty();
        self.members.iter().try_for_each(|member| check_member(member, registers(member)))
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let id = ClusterId::parse(&self.cluster_id).expect(CHECKED);
        if let Some(known) = buffer.get(&id_key())? {
            let known = write_buffer::text(&known)?;
            if known == id.to_string() {
                return done(Done {});
            }
            let message = format!("this cluster is {known}; it cannot be founded again as {id}");
            return Err(refusal(Reason::WrongIdentity, message).with("cluster_id", known).into());
        }
        buffer.put(id_key(), id.to_string().into_bytes());
        buffer.salt = None;
        for member in &self.members {
            save(buffer, member)?;
        }
        // A cluster without keys has revision 1, because 0 means the newest to readers.
        buffer.head.kv.revision = buffer.head.kv.revision.max(Revision::new(1));
        raise_format(buffer, self.state_format);
        done(Done {})
    }
}

/// Raises the feature level. A node that does not support it has already stopped.
impl Command for RaiseStateFormat {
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
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        raise_format(buffer, self.state_format);
        done(Done {})
    }
}

/// Changes a row, so that the state of a node that skips it differs.
impl Command for TestCommand {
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
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        buffer.put_copy(Key::of(Table::Cluster).raw(b"test"), &buffer.index.value().to_be_bytes());
        done(Done {})
    }
}

/// Registers a member's disk once; afterwards only its addresses may change.
impl Command for RegisterMember {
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
        check_member(self, true)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        if Roster::of(buffer)?.is_removed(NodeId::new(self.node_id)) {
            return done(Done {});
        }
        let known: Option<Self> = buffer
            .row(Keyspace::Members, &self.node_id.to_be_bytes())?
            .map(|row| write_buffer::decode(row.value))
            .transpose()?;
        if let Some(known) = known {
            if !known.incarnation.is_empty()
                && Incarnation::parse(&known.incarnation) != Incarnation::parse(&self.incarnation)
            {
                let message = format!(
                    "node {} is registered with disk {}, not {}: its data directory was wiped or \
                     replaced",
                    self.node_id, known.incarnation, self.incarnation
                );
                let refusal = refusal(Reason::WrongIdentity, message)
                    .with("node_id", self.node_id)
                    .with("incarnation", known.incarnation);
                return Err(refusal.into());
            }
            if known == *self {
                return done(Done {});
            }
        }
        save(buffer, self)?;
        done(Done {})
    }
}

fn check_member(member: &RegisterMember, has_incarnation: bool) -> Result<(), Refusal> {
    if member.node_id == 0 {
        return Err(invalid("`node_id` must not be 0"));
    }
    if has_incarnation && Incarnation::parse(&member.incarnation).is_none() {
        return Err(invalid("`incarnation` must be a UUID"));
    }
    Ok(())
}

fn save(buffer: &mut WriteBuffer<'_>, member: &RegisterMember) -> Result<(), StoreError> {
    buffer.applied.members_changed = true;
    let value = member.encode_to_vec().into();
    buffer.write_row(Keyspace::Members, &member.node_id.to_be_bytes(), value, SessionId::ZERO)?;
    Ok(())
}

/// The cluster's id; `None` before the founding.
pub(crate) fn id(reader: &dyn Reader) -> Result<Option<ClusterId>, StoreError> {
    let Some(id) = reader.get(&id_key())? else { return Ok(None) };
    Ok(ClusterId::parse(&write_buffer::text(&id)?))
}

/// A number that differs from cluster to cluster; 0 before the founding.
pub(crate) fn salt(buffer: &mut WriteBuffer<'_>) -> Result<u64, StoreError> {
    if let Some(salt) = buffer.salt {
        return Ok(salt);
    }
    let salt = buffer.get(&id_key())?.map_or(0, |id| xxh3_64(&id));
    buffer.salt = Some(salt);
    Ok(salt)
}

impl View {
    /// The cluster's id; `None` before the founding.
    pub fn cluster_id(&self) -> Result<Option<ClusterId>, StoreError> {
        id(self.reader().as_ref())
    }

    /// The header of a backup of this state; `None` before the first entry.
    pub fn backup_header(&self) -> Result<Option<SnapshotHeader>, StoreError> {
        let head = self.head()?;
        let cluster = self.cluster_id()?;
        Ok((!head.index.is_zero()).then(|| SnapshotHeader {
            cluster_id: cluster.map(|id| id.to_string()).unwrap_or_default(),
            applied_index: head.index.value(),
            term: head.term.value(),
            time: Some(head.time_of_day().to_timestamp()),
            revision: head.kv_revision().value(),
            position: head.position.value(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }))
    }

    /// The digest of the backup that the cluster was founded from; `None` if it was founded empty. After a
    /// space follow the settings of the restore that have shaped the state, as text.
    pub fn restored_from(&self) -> Result<Option<String>, StoreError> {
        self.reader()
            .get(&restored_from_key())?
            .map(|digest| write_buffer::text(&digest))
            .transpose()
    }

    /// The registered members, in the order of their ids.
    pub fn members(&self) -> Result<Vec<RegisterMember>, StoreError> {
        let rows =
            keyspace::rows(self.reader().as_ref(), Keyspace::Members, &KeyRange::prefix(b""));
        rows.map(|row| write_buffer::decode(row?.value)).collect()
    }
}

fn raise_format(buffer: &mut WriteBuffer<'_>, format: u32) {
    buffer.counters.format = buffer.counters.format.max(format).max(FIRST_LEVEL);
}

#[cfg(test)]
mod tests;
