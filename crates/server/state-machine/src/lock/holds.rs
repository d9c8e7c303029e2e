//! The rows of a lock's grants, and the ways to find them.
//!
//! The row of an exclusive grant has the lock's name. Other rows add a zero byte and the token, so
//! a lock's grants are adjacent and ordered by age. Nothing here decides who holds a lock.

use super::{
    mode::{Mode, Sharing},
    queue::{self, Caller},
};
use crate::{
    core::{Fields, Key, Table, TimerKind, WriteBuffer, rows::write_buffer},
    session,
};
use quorate_proto::command::v1::Origin;
use quorate_store::{Reader, StoreError};
use quorate_types::{KeyRange, LogTime, SessionId};

/// The maximum number of calls that a hold records. If there were more, no cancel ends it.
pub(super) const RECEIVERS_MAX: usize = 8;

/// A grant of a lock.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Hold {
    /// The session that holds the grant.
    #[prost(uint64, tag = "1")]
    pub(crate) session_id: u64,
    /// Whether the session was opened only for this grant and ends with it.
    #[prost(bool, tag = "2")]
    pub(crate) own_session: bool,
    /// The token of the grant.
    #[prost(uint64, tag = "3")]
    pub(crate) fencing_token: u64,
    /// The holder's label.
    #[prost(string, tag = "4")]
    pub(crate) owner: String,
    /// The first call that received the grant.
    #[prost(message, required, tag = "5")]
    pub(crate) caller: Caller,
    /// Retries that received the grant later.
    #[prost(message, repeated, tag = "6")]
    pub(crate) later_receivers: Vec<Origin>,
    /// The grant's [`Mode`].
    #[prost(uint32, tag = "7")]
    pub(crate) mode: u32,
    /// The grant's lock delay, in milliseconds.
    #[prost(uint64, tag = "8")]
    pub(crate) delay_ms: u64,
    /// When the grant's lock delay ends, in milliseconds of log time; 0 before it begins.
    #[prost(uint64, tag = "9")]
    pub(crate) delay_end_ms: u64,
}

impl Hold {
    pub(super) fn session(&self) -> SessionId {
        SessionId::new(self.session_id)
    }

    pub(super) const fn mode(&self) -> Mode {
        Mode::decode(self.mode)
    }

    /// When the grant's lock delay ends, if that has begun.
    pub(super) fn delay_end(&self) -> Option<LogTime> {
        (self.delay_end_ms > 0).then(|| LogTime::from_millis(self.delay_end_ms))
    }

    /// The name of the grant's row.
    pub(super) fn row(&self, name: &str) -> Vec<u8> {
        match self.mode() {
            Mode::Exclusive => name.into(),
            _ => shared_row(name, self.fencing_token),
        }
    }

    pub(super) fn receivers(&self) -> impl Iterator<Item = &Origin> {
        self.caller.attachment.iter().chain(&self.later_receivers)
    }

    /// Records another call that receives the grant. Returns whether the hold changed.
    pub(super) fn add_receiver(&mut self, call: &Origin) -> bool {
        let new = self.receivers().count() < RECEIVERS_MAX
            && self.receivers().all(|receiver| receiver != call);
        if new {
            self.later_receivers.push(*call);
        }
        new
    }

    /// Records that a call never took the grant.
    pub(super) fn remove_receiver(&mut self, call: &Origin) -> ReceiverRemoval {
        if self.receivers().count() >= RECEIVERS_MAX
            || self.receivers().all(|receiver| receiver != call)
        {
            return ReceiverRemoval::Nothing;
        }
        self.later_receivers.retain(|receiver| receiver != call);
        self.caller.attachment.take_if(|receiver| receiver == call);
        if self.receivers().next().is_none() { ReceiverRemoval::Last } else { ReceiverRemoval::One }
    }
}

/// The effect on a hold if a call never took the grant.
pub(super) enum ReceiverRemoval {
    /// The call did not receive the grant, or there were too many calls to record.
    Nothing,
    /// Another call received the grant and may have taken it.
    One,
    /// No call took the grant.
    Last,
}

/// The row of a grant that is not exclusive.
fn shared_row(name: &str, fencing_token: u64) -> Vec<u8> {
    [name.as_bytes(), &[0], &fencing_token.to_be_bytes()].concat()
}

/// The lock that a row belongs to, and the token unless the grant is exclusive.
pub(super) fn split_row(row: &[u8]) -> Result<(String, Option<u64>), StoreError> {
    let mut parts = row.splitn(2, |&byte| byte == 0);
    let name = write_buffer::text(parts.next().unwrap_or_default())?;
    Ok((name, parts.next().map(|token| Fields::of_value(token).u64()).transpose()?))
}

/// The rows of one lock's grants in [`crate::Keyspace::Locks`].
#[must_use]
pub fn lock_rows(name: &str) -> KeyRange {
    KeyRange { start: name.to_owned().into(), end: Some([name.as_bytes(), &[1]].concat().into()) }
}

pub(super) fn key(row: &[u8]) -> Key {
    Key::of(Table::Lock).raw(row)
}

fn request_key(name: &str, caller: &queue::Caller) -> Option<Key> {
    let request = queue::request_key(caller)?;
    Some(Key::of(Table::HoldRequest).name(name.as_bytes()).raw(&request))
}

fn session_key(name: &str, session: SessionId) -> Key {
    Key::of(Table::HoldSession).u64(session.value()).raw(name.as_bytes())
}

/// The keys that lead to a grant that is not exclusive.
fn index_keys(name: &str, hold: &Hold) -> impl Iterator<Item = Key> {
    request_key(name, &hold.caller).into_iter().chain([session_key(name, hold.session())])
}

pub(super) fn load(reader: &dyn Reader, row: &[u8]) -> Result<Option<Hold>, StoreError> {
    write_buffer::load(reader, &key(row))
}

/// The exclusive grant of a lock.
pub(super) fn exclusive(reader: &dyn Reader, name: &str) -> Result<Option<Hold>, StoreError> {
    Ok(load(reader, name.as_bytes())?.filter(|hold| hold.mode() == Mode::Exclusive))
}

/// All grants of a lock, oldest first.
pub(super) fn all<'a>(
    reader: &'a dyn Reader,
    name: &str,
) -> Result<impl Iterator<Item = Result<Hold, StoreError>> + use<'a>, StoreError> {
    let Sharing { oldest, grants, .. } = Sharing::load(reader, name)?;
    // A zero byte follows the name in the row of each shared grant, so all are before this key.
    let end = key(name.as_bytes()).u8(1);
    let rows = (grants > 0).then(|| reader.scan(&key(&shared_row(name, oldest)), Some(&end)));
    let shared =
        rows.into_iter().flatten().take(grants as usize).map(|row| write_buffer::decode(row?.1));
    Ok(exclusive(reader, name)?.map(Ok).into_iter().chain(shared))
}

/// The grant with a token.
pub(super) fn find(
    reader: &dyn Reader,
    name: &str,
    fencing_token: u64,
) -> Result<Option<Hold>, StoreError> {
    match exclusive(reader, name)? {
        Some(hold) => Ok(Some(hold).filter(|hold| hold.fencing_token == fencing_token)),
        None => load(reader, &shared_row(name, fencing_token)),
    }
}

/// The grant to a request, among those that are not exclusive.
pub(super) fn find_by_request(
    reader: &dyn Reader,
    name: &str,
    caller: &queue::Caller,
) -> Result<Option<Hold>, StoreError> {
    let Some(key) = request_key(name, caller) else { return Ok(None) };
    reader.get(&key)?.map_or(Ok(None), |row| load(reader, &row))
}

/// The grant that is bound to a session.
pub(super) fn find_by_session(
    reader: &dyn Reader,
    name: &str,
    session: SessionId,
) -> Result<Option<Hold>, StoreError> {
    let hold = match reader.get(&session_key(name, session))? {
        Some(row) => load(reader, &row)?,
        None => exclusive(reader, name)?,
    };
    Ok(hold.filter(|hold| hold.session() == session && hold.delay_end().is_none()))
}

/// The grant, unless its token is void: its session has ended, or its lock delay has begun.
pub(super) fn if_valid(
    buffer: &WriteBuffer<'_>,
    hold: Option<Hold>,
) -> Result<Option<Hold>, StoreError> {
    let Some(hold) = hold.filter(|hold| hold.delay_end().is_none()) else { return Ok(None) };
    Ok(session::load(buffer, hold.session())?.map(|_| hold))
}

/// Whether a lock is held with this token: the condition of fenced writes (rule L4).
pub(crate) fn is_held(
    buffer: &WriteBuffer<'_>,
    name: &str,
    fencing_token: u64,
) -> Result<bool, StoreError> {
    Ok(if_valid(buffer, find(buffer, name, fencing_token)?)?.is_some())
}

/// Whether an exclusive lock is held or in its lock delay.
pub(crate) fn is_taken(buffer: &WriteBuffer<'_>, name: &str) -> Result<bool, StoreError> {
    Ok(buffer.get(&key(name.as_bytes()))?.is_some())
}

/// The session that holds a lock with this token.
pub(crate) fn holder(
    reader: &dyn Reader,
    name: &str,
    fencing_token: u64,
) -> Result<Option<SessionId>, StoreError> {
    let hold = find(reader, name, fencing_token)?;
    Ok(hold.filter(|hold| hold.delay_end().is_none()).map(|hold| hold.session()))
}

/// Stores a grant that has changed.
pub(super) fn save(buffer: &mut WriteBuffer<'_>, name: &str, hold: &Hold) {
    buffer.save(key(&hold.row(name)), hold);
}

/// Stores a new grant.
pub(super) fn insert(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    hold: &Hold,
) -> Result<(), StoreError> {
    save(buffer, name, hold);
    if hold.mode() == Mode::Exclusive {
        return Ok(());
    }
    for key in index_keys(name, hold) {
        buffer.put(key, hold.row(name));
    }
    Sharing::count(buffer, name, hold.mode(), |sharing| {
        if sharing.grants == 0 {
            sharing.oldest = hold.fencing_token;
        }
        sharing.grants += 1;
    })
}

/// Deletes the internal rows of a grant.
pub(super) fn remove(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    hold: &Hold,
) -> Result<(), StoreError> {
    let row = hold.row(name);
    buffer.delete(key(&row));
    if let Some(end) = hold.delay_end() {
        buffer.clear_timer(end, TimerKind::LockDelay, &row);
    }
    if hold.mode() == Mode::Exclusive {
        return Ok(());
    }
    for key in index_keys(name, hold) {
        // The request or session may have a new grant since this one's token became void.
        if buffer.get(&key)?.is_some_and(|known| known == row) {
            buffer.delete(key);
        }
    }
    let oldest = all(buffer, name)?.next().transpose()?.map_or(0, |hold| hold.fencing_token);
    Sharing::count(buffer, name, hold.mode(), |sharing| {
        sharing.grants -= 1;
        sharing.oldest = oldest;
    })
}
