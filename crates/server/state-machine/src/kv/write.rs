//! The commands on keys: put and delete. Transactions contain the same operations (`txn.rs`).

use bytes::Bytes;
use prost::Message as _;

use crate::{
    core::{
        Command, Disk, Error, Keyspace, NO_STREAMS, Names, Policy, Precheck, PutKeys, Record,
        Require, Requirement, Requires, Retry, WriteBuffer,
        access::requirement::{require_holder, require_session},
        done,
        error::session_not_found,
        invalid,
        limits::{LOCK_NAME_BYTES_MAX, check_put, check_range},
        rows::{
            keyspace::{self, Binding, Current},
            pending::Pending,
            read,
        },
        settings::PlantedPanic,
        tenant::share::admits_deletion,
    },
    kv::{audit::range_deletion, large},
    lock,
    session::{self, lease},
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    kv::v1::{
        DeleteRangeRequest, DeleteRangeResponse, HeldLock, KeyValue, PutRequest, PutResponse,
    },
    refusal,
};
use quorate_types::{KeyRange, SessionId, plant};

impl Command for PutRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            precheck: Precheck::NewKeys(PutKeys::One(&self.key)),
            ..Policy::adding(&self.key, Retry::ByNode(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        // A lease id leads only to a lease of the caller.
        let Self {
            key,
            value: _,
            session_id,
            prev_kv,
            require_lock,
            request_id: _,
            lease_id: _,
            keep_value,
            keep_session,
        } = self;
        require(Requirement::write(Kind::Key, key));
        if *prev_kv || *keep_value || *keep_session {
            require(Requirement::read(Kind::Key, key));
        }
        require_lock.iter().for_each(|lock| lock.requires(require));
        require_session(*session_id, require);
    }

    fn may_audit(&self) -> bool {
        false
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_put(&self.key, &self.value)?;
        if self.keep_value && !self.value.is_empty() {
            return Err(invalid("`value` must be empty with `keep_value`"));
        }
        let bindings = [self.session_id != 0, self.lease_id != 0, self.keep_session];
        if bindings.into_iter().filter(|is_set| *is_set).count() > 1 {
            return Err(invalid("set only one of `session_id`, `lease_id` and `keep_session`"));
        }
        check_held_lock(self.require_lock.as_ref())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        done(put(buffer, self)?)
    }
}

/// Writes a key, for a command or an operation of a transaction.
pub(crate) fn put(
    buffer: &mut WriteBuffer<'_>,
    request: &PutRequest,
) -> Result<PutResponse, Error> {
    check_lock(buffer, request.require_lock.as_ref())?;
    let mut binding = requested_binding(buffer, request)?;
    let current = current_if_needed(buffer, request)?;
    if request.keep_session
        && let Some(current) = current
    {
        binding = current.binding();
    }

    let returns_previous = request.prev_kv && !buffer.budget.is_outline();
    let previous = match current {
        Some(current) if returns_previous || request.keep_value => {
            Some(keyspace::load(buffer, current.id)?)
        }
        _ => None,
    };
    let read_bytes = previous.as_ref().map_or(0, |previous| previous.value.len());
    buffer.budget.add_result(if returns_previous { read_bytes } else { 0 })?;
    if !buffer.budget.spend(1, read_bytes) {
        // The machine refuses a command that has exceeded its budget, and discards this response.
        return Ok(PutResponse::default());
    }

    let value = new_value(request, previous.as_ref());
    let revision = buffer.write_bound(Keyspace::User, &request.key, value, binding)?.value();
    trigger_planted_panic(buffer, &request.key);
    lease::check_size(buffer, binding)?;
    Ok(PutResponse { revision, prev_kv: if returns_previous { previous } else { None } })
}

/// Resolves the lease or session that a put names. Refuses one that the caller cannot use.
fn requested_binding(buffer: &WriteBuffer<'_>, request: &PutRequest) -> Result<Binding, Error> {
    let lease_id = request.lease_id;
    if lease_id != 0 {
        let session = lease::named(buffer, lease_id)?.ok_or_else(|| lease::not_found(lease_id))?;
        return Ok(Binding { session, lease_id });
    }
    let session = SessionId::new(request.session_id);
    if !session.is_zero() && session::load_own(buffer, session)?.is_none() {
        return Err(session_not_found(session).into());
    }
    Ok(Binding { session, lease_id: 0 })
}

/// Looks up the key's newest version, if the put returns it or keeps a part of it.
fn current_if_needed(
    buffer: &WriteBuffer<'_>,
    request: &PutRequest,
) -> Result<Option<Current>, Error> {
    let must_exist = request.keep_value || request.keep_session;
    if !must_exist && !request.prev_kv {
        return Ok(None);
    }
    let current = read::existing(buffer, &buffer.head, &request.key)?;
    if must_exist && current.is_none() {
        let message = "the key does not exist, so it has no value or session to keep";
        return Err(refusal(Reason::KeyNotFound, message).into());
    }
    Ok(current)
}

/// The value that a put writes: its own, or with `keep_value` that of the previous version.
fn new_value(request: &PutRequest, previous: Option<&KeyValue>) -> Bytes {
    let kept = if request.keep_value { previous } else { None };
    plant!(KeptValueLost => let kept = None);
    match kept {
        // A kept value is copied, or the feed would keep the store's block with it.
        Some(previous) => Bytes::copy_from_slice(&previous.value),
        None => request.value.clone(),
    }
}

/// Panics if a test has planted a panic in the put of this key.
fn trigger_planted_panic(buffer: &WriteBuffer<'_>, key: &[u8]) {
    if let Some(PlantedPanic::Put(fatal)) = &buffer.config.planted_panic {
        assert!(key != fatal.as_bytes(), "{} in the put of {fatal}", PlantedPanic::MESSAGE);
    }
}

impl Command for DeleteRangeRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            disk: if self.range_end.is_empty() { Disk::Unrestricted } else { Disk::AuditedRemoval },
            ..Policy::freeing(&self.key, Retry::ByNode(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        // The response counts the keys.
        let Self { key, range_end, prev_kv: _, require_lock, request_id: _ } = self;
        require(Requirement::over(Access::Write, Kind::Key, Names::keys(key, range_end)));
        require(Requirement::over(Access::Read, Kind::Key, Names::keys(key, range_end)));
        require_lock.iter().for_each(|lock| lock.requires(require));
    }

    fn may_audit(&self) -> bool {
        !self.range_end.is_empty()
    }

    fn audit(&self, _: &WriteBuffer<'_>, answer: &Answer) -> Vec<Record> {
        let Answer::DeleteRange(response) = answer else { return Vec::new() };
        Vec::from_iter(range_deletion(self, response))
    }

    fn check(&self) -> Result<(), Refusal> {
        check_range("range", &self.key, &self.range_end)?;
        check_held_lock(self.require_lock.as_ref())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        large::allow(buffer);
        buffer.budget.allow_outline(buffer.config.outline_above);
        done(delete_range(buffer, self)?)
    }
}

/// Deletes keys, for a command or an operation of a transaction.
pub(crate) fn delete_range(
    buffer: &mut WriteBuffer<'_>,
    request: &DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Error> {
    check_lock(buffer, request.require_lock.as_ref())?;
    let range = KeyRange::from_wire(&request.key, &request.range_end);
    let Deletable { keys, count, bytes } = deletable(buffer, &range, request.prev_kv)?;
    // The entry deletes the keys itself if they are few enough. Otherwise later entries do.
    let budget_after = buffer.budget.after_direct(count, bytes);
    let is_direct = budget_after.is_some();
    if let Some(budget) = budget_after {
        buffer.budget = budget;
    }
    let mut response = DeleteRangeResponse { deleted: count, ..Default::default() };
    for key in keys {
        if request.prev_kv
            && !buffer.budget.is_outline()
            && let Some(prev) = buffer.row(Keyspace::User, &key)?
        {
            if !buffer.budget.spend(0, prev.value.len()) {
                break;
            }
            buffer.budget.add_result(size_of_val(&prev) + prev.encoded_len())?;
            response.prev_kvs.push(prev);
        }
        if is_direct {
            buffer.delete_row(Keyspace::User, &key)?;
        }
    }
    if !is_direct {
        defer_deletion(buffer, &range, count, bytes)?;
    }
    response.revision = buffer.head.kv_revision().value();
    Ok(response)
}

/// Hides the `count` keys of a range now, and leaves their rows to later entries (`large.rs`).
fn defer_deletion(
    buffer: &mut WriteBuffer<'_>,
    range: &KeyRange,
    count: u64,
    key_bytes: u64,
) -> Result<(), Error> {
    if !admits_deletion(buffer, &Pending::load(buffer, &buffer.head)?, &range.start)? {
        let message = "many large deletions are still being carried out: try again";
        return Err(refusal(Reason::Overloaded, message).into());
    }
    buffer.budget.spend_pending(1);
    buffer.counters.deletion_bytes += keyspace::deletions_bytes(count, key_bytes);
    let count = u32::try_from(count).expect("the limits of writes are lower");
    buffer.delete_logically(range, SessionId::ZERO, count);
    Ok(())
}

/// The keys in a range.
#[derive(Default)]
struct Deletable {
    /// The list is complete only if the entry deletes the keys itself, or returns them.
    keys: Vec<Bytes>,
    count: u64,
    bytes: u64,
}

/// Counts the keys in a range against the budget; none if they exceed it.
fn deletable(
    buffer: &mut WriteBuffer<'_>,
    range: &KeyRange,
    is_returned: bool,
) -> Result<Deletable, Error> {
    let mut found = Deletable::default();
    let mut budget = buffer.budget;
    for row in read::existing_in(buffer, &buffer.head, range)? {
        let key = row?.map(|(key, _)| key);
        if !budget.spend(1, key.as_ref().map_or(0, Bytes::len)) {
            found = Deletable::default();
            break;
        }
        let Some(key) = key else { continue };
        found.count += 1;
        found.bytes += key.len() as u64;
        if is_returned {
            budget.expect_result(found.bytes as usize + found.keys.len() * size_of::<Bytes>())?;
        }
        let is_listed = is_returned && !budget.is_outline();
        if is_listed || budget.after_direct(found.count, found.bytes).is_some() {
            found.keys.push(key);
        }
    }
    buffer.budget = budget;
    Ok(found)
}

/// Checks the name and token of a lock that a request requires.
pub(crate) fn check_held_lock(lock: Option<&HeldLock>) -> Result<(), Refusal> {
    match lock {
        Some(lock) if lock.name.is_empty() || lock.name.len() > LOCK_NAME_BYTES_MAX => {
            Err(invalid(format!("a lock's name must have 1 to {LOCK_NAME_BYTES_MAX} bytes")))
        }
        Some(lock) if lock.fencing_token == 0 => Err(invalid("a fencing token is never 0")),
        _ => Ok(()),
    }
}

/// Checks that a lock is held with its token, if the request requires one.
pub(crate) fn check_lock(
    buffer: &WriteBuffer<'_>,
    required: Option<&HeldLock>,
) -> Result<(), Error> {
    let Some(HeldLock { name, fencing_token }) = required else { return Ok(()) };
    if lock::is_held(buffer, name, *fencing_token)? {
        return Ok(());
    }
    let message = format!(
        "lock {name:?} is not held with fencing token {fencing_token}: acquire it again before writing"
    );
    let refusal = refusal(Reason::WrongFencingToken, message)
        .with("lock", name)
        .with("fencing_token", fencing_token);
    Err(refusal.into())
}

impl Requires for HeldLock {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        let Self { name, fencing_token } = self;
        require_holder(name, *fencing_token, require)
    }
}
