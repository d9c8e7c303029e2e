//! The steps that change the owner of a shard. Each changes the lock and the row together.

use super::{
    rows::{self, ShardRow},
    schedule::request_pass,
    settings::millis,
};
use crate::{
    core::{End, WriteBuffer, miscounted},
    lock,
};
use quorate_proto::{
    shard::v1::{
        Member, ShardSet,
        shard::{Load, State},
    },
    shard_lock,
};
use quorate_store::StoreError;
use quorate_types::SessionId;

impl ShardRow {
    /// Grants the shard to a member whose session is alive. A grant that is in force is replaced in
    /// the same change, so that watchers see no gap.
    pub(super) fn grant(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        set: &ShardSet,
        member: &Member,
    ) -> Result<(), StoreError> {
        let id = member.instance_id.clone();
        let session_id = member.session_id;
        let name = shard_lock(&set.name, self.shard.number);
        let session = SessionId::new(session_id);
        let token = lock::grant_to(buffer, &name, session, &id, millis(set.lock_delay))?;
        assert!(token > self.shard.fencing_token, "the token of \"{name}\" must grow");
        self.shard.owner = id;
        self.shard.session_id = session_id;
        self.shard.fencing_token = token;
        self.set_load(buffer, if member.reports_loads { Load::Loading } else { Load::Unspecified });
        // The member is the owner now, so this completes any move, and stores the row.
        self.cancel_move(buffer, set)
    }

    /// Ends a move, and leaves the shard with its present owner.
    pub(super) fn cancel_move(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        set: &ShardSet,
    ) -> Result<(), StoreError> {
        self.shard.next = String::new();
        self.shard.next_session_id = 0;
        self.enter(buffer, &set.name, State::Owned)
    }

    /// Ends the owner's grant: with its lock delay if it has expired, which the owner may not know.
    pub(super) fn end_grant(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        set: &ShardSet,
        why: End,
    ) -> Result<(), StoreError> {
        lock::release_ended(buffer, shard_lock(&set.name, self.shard.number).as_bytes(), why)?;
        // The end of the grant has changed the stored row (`schedule::grant_ended`).
        *self = Self::load(buffer, &set.name, self.shard.number)?;
        Ok(())
    }
}

/// Revokes all shards from their owners, for a restore: they may have moved since the backup, and
/// what their owners hold in memory is newer than the restored data.
pub(crate) fn revoke_all(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    for name in rows::names(buffer)? {
        let set = rows::find_set(buffer, &name)?.ok_or_else(|| miscounted("shard sets"))?;
        for mut row in rows::shards(buffer, &set)? {
            if row.shard.state() != State::Unowned {
                row.end_grant(buffer, &set, End::Expired)?;
            }
        }
        request_pass(buffer, &name)?;
    }
    Ok(())
}
