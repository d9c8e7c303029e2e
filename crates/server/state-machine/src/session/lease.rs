//! Leases: sessions as etcd has them, with an id that the client chooses (decision 38).
//!
//! Only keys are bound to a lease, and one revision deletes all of them (`ending.rs`). Each
//! user has ids of its own, so that a tenant can neither detect nor occupy those of another.

use bytes::Bytes;

use crate::core::{
    Error, Fields, Key, Keyspace, Rights, Table, WriteBuffer,
    rows::{
        keyspace::{Binding, LeaseSize},
        view::has_only,
    },
    settings::WRITE_LIMITS,
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::{Reason, Refusal},
    kv::v1::WriteLimits,
    refusal,
};
use quorate_store::{Reader, StoreError};
use quorate_types::SessionId;

/// The prefix of the rows of all users for an id.
fn rows(lease_id: i64) -> Key {
    Key::of(Table::Lease).u64(lease_id.cast_unsigned())
}

/// The row of a user's lease.
pub(crate) fn key(lease_id: i64, user: u64) -> Key {
    rows(lease_id).u64(user)
}

/// The value of a lease's row.
pub(crate) fn value(session: SessionId) -> Bytes {
    Bytes::copy_from_slice(&session.value().to_be_bytes())
}

/// The session of a caller's lease. A caller that is not restricted also finds those of others.
pub(crate) fn find(
    reader: &dyn Reader,
    caller: Option<&Rights>,
    lease_id: i64,
) -> Result<Option<SessionId>, StoreError> {
    let mut row = reader.get(&key(lease_id, caller.map_or(0, |rights| rights.actor().user_id)))?;
    if row.is_none() && !caller.is_some_and(Rights::is_restricted) {
        let range = rows(lease_id).prefix();
        let first = reader.scan(&range.start, range.end.as_deref()).next();
        row = first.transpose()?.map(|(_, value)| value);
    }
    row.map(|row| Fields::of_value(&row).u64().map(SessionId::new)).transpose()
}

/// As [`find`], or else a lease that the caller shares.
pub(crate) fn find_usable(
    reader: &dyn Reader,
    caller: Option<&Rights>,
    lease_id: i64,
) -> Result<Option<SessionId>, StoreError> {
    match find(reader, caller, lease_id)? {
        None => find_shared(reader, caller, lease_id),
        own => Ok(own),
    }
}

/// The lease that a command names.
pub(crate) fn named(
    buffer: &WriteBuffer<'_>,
    lease_id: i64,
) -> Result<Option<SessionId>, StoreError> {
    find_usable(buffer, buffer.rights.as_deref(), lease_id)
}

/// The lease that a caller without a credential has granted, if this caller may write all its keys and
/// belongs to no namespace. So clients keep their leases when permissions are turned on, as in etcd, and
/// tenants detect none.
pub(crate) fn find_shared(
    reader: &dyn Reader,
    caller: Option<&Rights>,
    lease_id: i64,
) -> Result<Option<SessionId>, StoreError> {
    let caller = caller.filter(|rights| rights.home().is_none());
    let Some(writable) = caller.and_then(|rights| rights.set(Access::Write, Kind::Key)) else {
        return Ok(None);
    };
    // The user 0 stands for callers without a credential.
    let Some(row) = reader.get(&key(lease_id, 0))? else { return Ok(None) };
    let session = SessionId::new(Fields::of_value(&row).u64()?);
    let keys = Key::of(Table::Bound).u64(session.value()).u8(Keyspace::User.byte());
    Ok(has_only(reader, keys, writable)?.then_some(session))
}

/// Refuses a put after which a lease has too many keys.
pub(crate) fn check_size(buffer: &WriteBuffer<'_>, binding: Binding) -> Result<(), Error> {
    let Binding { session, lease_id } = binding;
    if lease_id == 0 {
        return Ok(());
    }
    let WriteLimits { keys, bytes, .. } = buffer.counters.write_limits.unwrap_or(WRITE_LIMITS);
    let (what, limit) = match LeaseSize::of(buffer, session)? {
        size if size.keys > keys => ("keys", keys),
        size if size.bytes > bytes => ("bytes of keys", bytes),
        _ => return Ok(()),
    };
    let message =
        format!("lease {lease_id:x} would have more than {limit} {what}: use another one");
    Err(refusal(Reason::TooLarge, message).with("lease_id", lease_id).with("limit", limit).into())
}

/// The refusal for a lease that does not exist. Like etcd's tools, it shows the id in hexadecimal.
pub(crate) fn not_found(lease_id: i64) -> Refusal {
    let message = format!("lease {lease_id:x} has ended or never existed: open a new one");
    refusal(Reason::SessionNotFound, message).with("lease_id", lease_id)
}

/// The refusal for an id that is in use.
pub(crate) fn exists(lease_id: i64) -> Refusal {
    let message = format!("lease {lease_id:x} exists: choose another id");
    refusal(Reason::LeaseExists, message).with("lease_id", lease_id)
}

#[cfg(test)]
mod tests;
