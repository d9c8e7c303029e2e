//! The commands on keys: put and delete. Transactions contain the same operations (`txn.rs`).

use bytes::Bytes;

use crate::{
    core::{
        Command, Disk, Error, Keyspace, Names, Policy, Precheck, PutKeys, QuotaCheck, Rate, Record,
        Require, Requirement, Requires, Retry, WriteBuffer,
        access::requirement::{require_holder, require_session},
        done,
        error::session_not_found,
        invalid,
        limits::{LOCK_NAME_BYTES_MAX, check_key, check_range, check_value},
        rows::keyspace::{self, Binding, current_range},
        settings::PlantedPanic,
    },
    kv::audit::range_deletion,
    lock,
    session::{self, lease},
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    kv::v1::{DeleteRangeRequest, DeleteRangeResponse, HeldLock, PutRequest, PutResponse},
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{KeyRange, SessionId, plant};

impl Command for PutRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: &self.key,
            retry: Retry::ByNode(&self.request_id),
            disk: Disk::NeedsSpace,
            rate: Rate::Counted,
            quota: QuotaCheck::Enforced,
            precheck: Precheck::NewKeys(PutKeys::One(&self.key)),
            streams: &[],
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
        check_key("key", &self.key)?;
        check_value(&self.value)?;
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
    let PutRequest { key, lease_id, keep_value, keep_session, .. } = request;
    let mut binding = Binding { session: SessionId::new(request.session_id), lease_id: *lease_id };
    if *lease_id != 0 {
        let Some(session) = lease::find(buffer, buffer.rights.as_deref(), *lease_id)? else {
            return Err(lease::not_found(*lease_id).into());
        };
        binding.session = session;
    } else if !binding.session.is_zero() && session::load_own(buffer, binding.session)?.is_none() {
        return Err(session_not_found(binding.session).into());
    }
    if *keep_value || *keep_session {
        let Some(current) = keyspace::current(buffer, Keyspace::User, key)? else {
            let message = "the key does not exist, so it has no value or session to keep";
            return Err(refusal(Reason::KeyNotFound, message).into());
        };
        if *keep_session {
            binding = current.binding();
        }
    }
    let prev = if request.prev_kv || *keep_value { buffer.row(Keyspace::User, key)? } else { None };
    if !buffer.budget.spend(1, prev.as_ref().map_or(0, |prev| prev.value.len())) {
        return Ok(PutResponse::default());
    }
    let kept = prev.as_ref().filter(|_| *keep_value);
    plant!(KeptValueLost => let kept = None);
    // A kept value is copied, or the feed would keep the store's block with it.
    let value = kept.map_or_else(|| request.value.clone(), |kv| Bytes::copy_from_slice(&kv.value));
    let revision = buffer.write_bound(Keyspace::User, key, value, binding)?.value();
    if let Some(PlantedPanic::Put(fatal)) = &buffer.config.planted_panic {
        assert!(key != fatal.as_bytes(), "{} in the put of {fatal}", PlantedPanic::MESSAGE);
    }
    lease::check_size(buffer, binding)?;
    Ok(PutResponse { revision, prev_kv: prev.filter(|_| request.prev_kv) })
}

impl Command for DeleteRangeRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: &self.key,
            retry: Retry::ByNode(&self.request_id),
            disk: if self.range_end.is_empty() { Disk::Unrestricted } else { Disk::AuditedRemoval },
            rate: Rate::Freeing,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[],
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
        done(delete_range(buffer, self)?)
    }
}

/// Deletes keys, for a command or an operation of a transaction.
pub(crate) fn delete_range(
    buffer: &mut WriteBuffer<'_>,
    request: &DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Error> {
    check_lock(buffer, request.require_lock.as_ref())?;
    let keys = deletable(buffer, &KeyRange::from_wire(&request.key, &request.range_end))?;
    let mut response = DeleteRangeResponse { deleted: keys.len() as u64, ..Default::default() };
    for key in keys {
        if request.prev_kv
            && let Some(prev) = buffer.row(Keyspace::User, &key)?
        {
            if !buffer.budget.spend(0, prev.value.len()) {
                break;
            }
            response.prev_kvs.push(prev);
        }
        buffer.delete_row(Keyspace::User, &key)?;
    }
    response.revision = buffer.head.kv_revision().value();
    Ok(response)
}

/// The keys in a range, counted as read and deleted; none if that exceeds the budget.
fn deletable(buffer: &mut WriteBuffer<'_>, range: &KeyRange) -> Result<Vec<Bytes>, StoreError> {
    let (mut keys, mut budget) = (Vec::new(), buffer.budget);
    if !range.is_empty() {
        let rows = current_range(Keyspace::User, range);
        for row in buffer.scan(&rows.start, rows.end.as_deref()) {
            let key = row?.0.slice(2..);
            if !budget.spend(2, key.len()) {
                keys.clear();
                break;
            }
            keys.push(key);
        }
    }
    buffer.budget = budget;
    Ok(keys)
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
