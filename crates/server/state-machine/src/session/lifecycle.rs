//! Sessions, which show the cluster that a client is alive. What is bound to a session is released
//! when it ends (`ending.rs`).
//!
//! The state stores when a session was opened and that it ended. How much of its TTL is left is
//! kept only in the leader's memory; [`SessionEffect`] reports every start to it. Nothing here
//! reads a clock.

use bytes::Bytes;

use crate::{
    core::{
        CHECKED, Command, Error, Fields, Key, Keyspace, NO_STREAMS, Policy, Rate, Record, Require,
        Requirement, Retry, Rights, Table, View, WriteBuffer, done, duration,
        error::{grant_ended, session_not_found},
        invalid,
        limits::check_owner,
        miscounted,
        request_id::check_is_uuid,
        rows::{
            effect::SessionEffect,
            page::{page_size, page_start},
            tables::last_number,
            view::{SessionInfo, has_only},
            write_buffer,
        },
        tenant::{payers, rows::UserRow},
    },
    session::lease,
};
use quorate_proto::{
    auth::v1 as auth,
    command::v1::{CheckpointSessions, Done, Origin, Outcome, Refusal, outcome::Result as Answer},
    session::v1::{
        BoundInstance, DescribeResponse, ListRequest, ListResponse, OpenSessionRequest,
        OpenSessionResponse, Session, session::Purpose,
    },
};
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, SessionId, plant};

/// The TTL of a session that was opened for a queue position. The node that parks the call renews
/// it, so the position is removed if the node fails.
pub(crate) const WAITING_TTL: Duration = Duration::from_secs(10);

/// The longest TTL of a lease, as in etcd.
const LEASE_TTL_MAX: Duration = Duration::from_secs(9_000_000_000);

/// The largest number of objects of one kind that is counted for a session.
const COUNTED_MAX: usize = 10_000;

/// A page ends after the session at which it has counted this many objects.
const PAGE_COUNTED_MAX: u64 = 100_000;

/// The limits of each list in a description.
const LISTED_MAX: usize = 1_000;
const LISTED_BYTES_MAX: usize = 512 << 10;

/// A session whose user may write the resources of more namespaces is not confined.
const OTHER_NAMESPACES_MAX: usize = 16;

/// A session as it is stored.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SessionRow {
    /// The whole TTL, in milliseconds.
    #[prost(uint64, tag = "1")]
    pub(crate) ttl_ms: u64,
    /// The remaining TTL when it was last recorded, in milliseconds.
    #[prost(uint64, tag = "2")]
    pub(crate) remaining_ms: u64,
    /// Grows each time the TTL is restarted through the log; an expiry must carry it.
    #[prost(uint64, tag = "3")]
    pub(crate) epoch: u64,
    /// A label for people.
    #[prost(string, tag = "4")]
    pub(crate) owner: String,
    /// The purpose for which the session was opened.
    #[prost(enumeration = "Kind", tag = "5")]
    pub(crate) kind: i32,
    /// The user that opened the session; 0 without one.
    #[prost(uint64, tag = "6")]
    pub(crate) user: u64,
    /// The namespace whose quota the session counts against; empty without one.
    #[prost(string, tag = "7")]
    pub(crate) namespace: String,
    /// The session's lease id; 0 unless it is a lease.
    #[prost(int64, tag = "8")]
    pub(crate) lease_id: i64,
    /// Whether its transactions can commit in the resources of no namespace but its own and
    /// `other_namespaces`, because its user could write no more when it was opened.
    #[prost(bool, tag = "30")]
    pub(crate) is_confined: bool,
    #[prost(string, repeated, tag = "31")]
    pub(crate) other_namespaces: Vec<String>,
    /// `ISSUER:SUBJECT` if its user had a JWT, because a subject has no row.
    #[prost(string, tag = "20")]
    pub(crate) subject: String,
}

/// The purpose of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Kind {
    /// Never stored.
    Unspecified = 0,
    /// Opened by a client, for anything that it binds to it.
    Explicit = 1,
    /// For one position in a lock's queue. Nothing else can be bound to it.
    Waiting = 2,
    /// For one grant of a lock.
    Holding = 3,
    /// For one instance.
    Instance = 4,
    /// For keys, which name it by its lease id (`lease.rs`).
    Lease = 5,
}

impl SessionRow {
    /// Whether the session is for the registration of one of the cluster's own nodes.
    pub(crate) fn is_of_node(&self) -> bool {
        self.kind() == Kind::Instance && self.owner == quorate_proto::NODE_SERVICE
    }

    /// The whole TTL.
    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }
}

pub(crate) fn key(session: SessionId) -> Key {
    Key::of(Table::Session).u64(session.value())
}

fn requested_ttl(request: &OpenSessionRequest) -> Result<Duration, Refusal> {
    let max = if request.lease_id == 0 { duration::TTL_MAX } else { LEASE_TTL_MAX };
    duration::read_ttl_up_to(request.ttl.as_ref(), max)
}

impl Command for OpenSessionRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            rate: Rate::CountedWithLocks,
            ..Policy::adding(&[], Retry::ByNode(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::AnyWrite);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_is_uuid(&self.request_id)?;
        requested_ttl(self)?;
        check_owner(&self.owner)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let ttl = requested_ttl(self).expect(CHECKED);
        let lease_id = self.lease_id;
        if lease_id != 0 && lease::find(buffer, buffer.rights.as_deref(), lease_id)?.is_some() {
            return Err(lease::exists(lease_id).into());
        }
        let kind = if lease_id == 0 { Kind::Explicit } else { Kind::Lease };
        let session = start_with(buffer, kind, lease_id, ttl, &self.owner);
        done(OpenSessionResponse {
            session_id: session.value(),
            ttl: Some(duration::to_wire(ttl)),
            revision: buffer.head.kv_revision().value(),
        })
    }

    fn confirm(
        &self,
        buffer: &mut WriteBuffer<'_>,
        _: &Origin,
        response: &Outcome,
    ) -> Result<(), Error> {
        let Some(Answer::OpenSession(opened)) = &response.result else { return Ok(()) };
        let session = SessionId::new(opened.session_id);
        if restart(buffer, session)? {
            return Ok(());
        }
        let what = format!("opened session {session}");
        Err(grant_ended(&what).with("session_id", session).into())
    }
}

/// Records the remaining part of long TTLs, so that a new leader does not restart them in full. The
/// epoch grows, so an expiry that was decided before the checkpoint is void.
impl Command for CheckpointSessions {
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
        for left in &self.sessions {
            let session = SessionId::new(left.session_id);
            if let Some(mut row) = load(buffer, session)? {
                row.remaining_ms = left.remaining_ms.min(row.ttl_ms);
                save_started(buffer, session, row);
            }
        }
        done(Done {})
    }
}

/// Opens the session of this entry. Its id is the entry's number, so an entry opens at most one.
pub(crate) fn start(
    buffer: &mut WriteBuffer<'_>,
    kind: Kind,
    ttl: Duration,
    owner: &str,
) -> SessionId {
    start_with(buffer, kind, 0, ttl, owner)
}

fn start_with(
    buffer: &mut WriteBuffer<'_>,
    kind: Kind,
    lease_id: i64,
    ttl: Duration,
    owner: &str,
) -> SessionId {
    let session = SessionId::new(buffer.entry_number());
    let ttl_ms = duration::millis(ttl);
    let home = buffer.rights.as_ref().and_then(|rights| rights.home());
    let subject = buffer.rights.as_ref().and_then(|rights| rights.subject.as_ref());
    let others = (buffer.rights.as_ref())
        .filter(|rights| rights.is_restricted())
        .and_then(|rights| rights.other_resource_namespaces(buffer.share_owner()))
        .filter(|others| others.len() <= OTHER_NAMESPACES_MAX);
    let row = SessionRow {
        ttl_ms,
        remaining_ms: ttl_ms,
        epoch: 0,
        owner: owner.to_owned(),
        kind: kind.into(),
        user: buffer.requester().user,
        subject: subject.map(|subject| subject.name.clone()).unwrap_or_default(),
        namespace: home.map(|home| home.name.clone()).unwrap_or_default(),
        is_confined: others.is_some(),
        other_namespaces: others.unwrap_or_default(),
        lease_id,
    };
    if lease_id != 0 {
        buffer.put(lease::key(lease_id, row.user), lease::value(session));
    }
    if row.user != 0 {
        buffer.put(user_sessions(row.user).u64(session.value()), Bytes::new());
    }
    buffer.account_session(&row.namespace, 1);
    save_started(buffer, session, row);
    session
}

/// Deletes the row of a session; `false` if there is none.
pub(crate) fn remove(buffer: &mut WriteBuffer<'_>, session: SessionId) -> Result<bool, StoreError> {
    let Some(row) = load(buffer, session)? else { return Ok(false) };
    buffer.delete(key(session));
    plant!(LeaseIdSurvives => let row = SessionRow { lease_id: 0, ..row });
    if row.lease_id != 0 {
        buffer.delete(lease::key(row.lease_id, row.user));
    }
    if row.user != 0 {
        buffer.delete(user_sessions(row.user).u64(session.value()));
    }
    buffer.account_session(&row.namespace, -1);
    // The outcomes of the session's requests count for its namespace until they are deleted.
    payers::record(buffer, Table::Sequence, session.value(), Some(&row.namespace));
    Ok(true)
}

fn user_sessions(user: u64) -> Key {
    Key::of(Table::UserSession).u64(user)
}

/// Turns a waiter's session into a holder's, which lasts for `remaining` from this entry unless it is renewed.
pub(crate) fn start_holding(
    buffer: &mut WriteBuffer<'_>,
    session: SessionId,
    ttl: Duration,
    remaining: Duration,
) -> Result<(), StoreError> {
    let mut row = load(buffer, session)?.expect("a waiter leaves its line when its session ends");
    row.ttl_ms = duration::millis(ttl);
    row.remaining_ms = duration::millis(remaining);
    row.kind = Kind::Holding.into();
    save_started(buffer, session, row);
    Ok(())
}

/// Restarts a session's whole TTL with this entry. `false` if the session does not exist.
pub(crate) fn restart(
    buffer: &mut WriteBuffer<'_>,
    session: SessionId,
) -> Result<bool, StoreError> {
    let Some(mut row) = load(buffer, session)? else { return Ok(false) };
    row.remaining_ms = row.ttl_ms;
    save_started(buffer, session, row);
    Ok(true)
}

/// Stores a session whose TTL starts with this entry, and reports that to the leader.
pub(crate) fn save_started(buffer: &mut WriteBuffer<'_>, session: SessionId, mut row: SessionRow) {
    row.epoch += 1;
    buffer.save(key(session), &row);
    buffer.applied.sessions.push(SessionEffect::Started {
        session,
        ttl: Duration::from_millis(row.remaining_ms),
        full_ttl: row.ttl(),
        epoch: row.epoch,
    });
}

/// A session of any kind.
pub(crate) fn load(
    buffer: &WriteBuffer<'_>,
    session: SessionId,
) -> Result<Option<SessionRow>, StoreError> {
    buffer.load(&key(session))
}

/// A session that locks, instances and keys may be bound to. Sessions of waiters are excluded,
/// because the end of a wait must not release anything else. So are sessions of nodes: renewing a
/// lock bound to one would keep a dead node registered. So are leases.
fn load_bindable(
    buffer: &WriteBuffer<'_>,
    session: SessionId,
) -> Result<Option<SessionRow>, StoreError> {
    let is_reserved = |row: &SessionRow| matches!(row.kind(), Kind::Waiting | Kind::Lease);
    Ok(load(buffer, session)?.filter(|row| !is_reserved(row) && !row.is_of_node()))
}

/// Like [`load_bindable`], for a session that a request names. Another user's session counts as
/// missing.
pub(crate) fn load_own(
    buffer: &WriteBuffer<'_>,
    session: SessionId,
) -> Result<Option<SessionRow>, StoreError> {
    Ok(load_bindable(buffer, session)?.filter(|row| !is_hidden(row, buffer.rights.as_deref())))
}

/// Whether a session does not exist for a client, because it is a node's or another user's.
pub(crate) fn is_hidden(row: &SessionRow, caller: Option<&Rights>) -> bool {
    let is_foreign = caller.is_some_and(|rights| rights.is_restricted() && !rights.owns(row.user));
    plant!(ForeignSessionUsable => let is_foreign = false);
    row.is_of_node() || is_foreign
}

/// The user of a session; `None` if there is no such session.
pub(crate) fn user_of(reader: &dyn Reader, session: SessionId) -> Result<Option<u64>, StoreError> {
    Ok(write_buffer::load::<SessionRow>(reader, &key(session))?.map(|row| row.user))
}

/// Whether a session exists that something may be bound to.
pub(crate) fn exists(buffer: &WriteBuffer<'_>, session: SessionId) -> Result<bool, StoreError> {
    Ok(load_bindable(buffer, session)?.is_some())
}

impl View {
    /// All sessions, in the order of their ids.
    pub fn sessions(&self) -> Result<Vec<SessionInfo>, StoreError> {
        let range = Key::of(Table::Session).prefix();
        self.reader()
            .scan(&range.start, range.end.as_deref())
            .map(|row| {
                let (key, value) = row?;
                let session = SessionId::new(Fields::of_key(&key).u64()?);
                Ok(info(session, &write_buffer::decode(value)?))
            })
            .collect()
    }

    /// Whether the viewer may renew a session: it is no node's and no other user's, and keeps nothing
    /// alive that the viewer may no longer write. `None` if there is no such session.
    pub fn may_renew(&self, session: SessionId) -> Result<Option<bool>, StoreError> {
        let row: Option<SessionRow> = write_buffer::load(self.reader().as_ref(), &key(session))?;
        let Some(row) = row else { return Ok(None) };
        let reader = self.reader().as_ref();
        let mut may = !is_hidden(&row, self.viewer())
            || lease::find_shared(reader, self.viewer(), row.lease_id)? == Some(session);
        if let Some(rights) = self.viewer().filter(|rights| rights.is_restricted()) {
            for (keyspace, kind) in [
                (Keyspace::Locks, auth::Kind::Lock),
                (Keyspace::Instances, auth::Kind::Service),
                (Keyspace::User, auth::Kind::Key),
            ] {
                let names = rights.set(auth::Access::Write, kind).expect("these are valid");
                may = may && has_only(reader, bound(session, keyspace), names)?;
            }
        }
        Ok(Some(may))
    }

    /// One session; `None` if it does not exist.
    pub fn session(&self, session: SessionId) -> Result<Option<SessionInfo>, StoreError> {
        let row = write_buffer::load(self.reader().as_ref(), &key(session))?;
        Ok(row.map(|row| info(session, &row)))
    }
}

fn info(session: SessionId, row: &SessionRow) -> SessionInfo {
    SessionInfo {
        session,
        ttl: row.ttl(),
        remaining: Duration::from_millis(row.remaining_ms),
        epoch: row.epoch,
    }
}

// What operators see of sessions. Each read is bounded, however much is bound to a session.
impl View {
    /// `session.v1.SessionService/List`. The page token is the last id of the previous page.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of a malformed page token.
    pub fn session_list(&self, request: &ListRequest) -> Result<ListResponse, Error> {
        let user = self
            .viewer()
            .filter(|rights| rights.is_restricted())
            .map(|rights| rights.actor().user_id);
        let table = user.map_or_else(|| Key::of(Table::Session), user_sessions);
        let mut range = table.clone().prefix();
        if !request.page_token.is_empty() {
            let Ok(last) = request.page_token.parse() else {
                return Err(invalid("`page_token` is not from an earlier response").into());
            };
            range.start = page_start(range.start, &table.u64(last));
        }
        let size = page_size(request.page_size);
        let mut response = ListResponse {
            revision: self.head()?.kv_revision().value(),
            ..ListResponse::default()
        };
        let mut counted = 0;
        for row in self.reader().scan(&range.start, range.end.as_deref()) {
            let id = SessionId::new(last_number(&row?.0)?);
            let row: Option<SessionRow> = write_buffer::load(self.reader().as_ref(), &key(id))?;
            let row = row.ok_or_else(|| miscounted("sessions"))?;
            if row.is_of_node() {
                continue;
            }
            if response.sessions.len() == size || counted >= PAGE_COUNTED_MAX {
                let last = response.sessions.last().map(|session| session.session_id.to_string());
                response.next_page_token = last.expect("a page has at least one session");
                break;
            }
            let session = self.read_session(id, &row)?;
            let Session { lock_count, instance_count, key_count, wait_count, .. } = session;
            counted += lock_count + instance_count + key_count + wait_count;
            response.sessions.push(session);
        }
        Ok(response)
    }

    /// `session.v1.SessionService/Describe`.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal if there is no such session.
    pub fn session_description(&self, session: SessionId) -> Result<DescribeResponse, Error> {
        let row: Option<SessionRow> = write_buffer::load(self.reader().as_ref(), &key(session))?;
        let Some(row) = row.filter(|row| !is_hidden(row, self.viewer())) else {
            return Err(session_not_found(session).into());
        };
        let text = |name: Bytes| write_buffer::text(&name);
        // The row of a shared grant has its token after the name.
        let lock =
            |row: Bytes| write_buffer::text(row.split(|&byte| byte == 0).next().unwrap_or(&row));
        let instance = |key: Bytes| {
            let key = write_buffer::text(&key)?;
            let (service, id) = key.split_once('\0').unwrap_or((&key, ""));
            Ok(BoundInstance { service: service.to_owned(), instance_id: id.to_owned() })
        };
        Ok(DescribeResponse {
            session: Some(self.read_session(session, &row)?),
            locks: self.names_below(bound(session, Keyspace::Locks), lock)?,
            instances: self.names_below(bound(session, Keyspace::Instances), instance)?,
            keys: listed(self.keys_of(session)?, Ok)?,
            waits: self.names_below(waits(session), text)?,
            time_left: None,
            revision: self.head()?.kv_revision().value(),
        })
    }

    fn read_session(&self, session: SessionId, row: &SessionRow) -> Result<Session, StoreError> {
        let purpose = match row.kind() {
            Kind::Unspecified => Purpose::Unspecified,
            Kind::Explicit => Purpose::Client,
            Kind::Waiting => Purpose::Wait,
            Kind::Holding => Purpose::Lock,
            Kind::Instance => Purpose::Instance,
            Kind::Lease => Purpose::Lease,
        };
        Ok(Session {
            session_id: session.value(),
            ttl: Some(duration::to_wire(row.ttl())),
            owner: row.owner.clone(),
            purpose: purpose.into(),
            lease_id: row.lease_id,
            user: UserRow::load(self.reader().as_ref(), row.user)?
                .map_or_else(|| row.subject.clone(), |user| user.name),
            lock_count: self.count_below(bound(session, Keyspace::Locks))?,
            instance_count: self.count_below(bound(session, Keyspace::Instances))?,
            key_count: self
                .keys_of(session)?
                .take(COUNTED_MAX)
                .map(|key| key.map(|_| 1))
                .sum::<Result<_, _>>()?,
            wait_count: self.count_below(waits(session))?,
        })
    }

    /// The number of rows below a key, up to [`COUNTED_MAX`].
    fn count_below(&self, prefix: Key) -> Result<u64, StoreError> {
        let range = prefix.prefix();
        let rows = self.reader().scan(&range.start, range.end.as_deref()).take(COUNTED_MAX);
        rows.map(|row| row.map(|_| 1)).sum()
    }

    /// The last fields of the rows below a key, as far as the limits permit.
    fn names_below<T>(
        &self,
        prefix: Key,
        read: impl Fn(Bytes) -> Result<T, StoreError>,
    ) -> Result<Vec<T>, StoreError> {
        let start = prefix.len();
        let range = prefix.prefix();
        let rows = self.reader().scan(&range.start, range.end.as_deref());
        listed(rows.map(|row| Ok(row?.0.slice(start..))), read)
    }

    fn keys_of(
        &self,
        session: SessionId,
    ) -> Result<impl Iterator<Item = Result<Bytes, StoreError>>, StoreError> {
        let table = bound(session, Keyspace::User);
        self.existing_below(
            &table,
            self.reader().scan(&table, table.clone().prefix().end.as_deref()),
        )
    }
}

fn listed<T>(
    all: impl Iterator<Item = Result<Bytes, StoreError>>,
    read: impl Fn(Bytes) -> Result<T, StoreError>,
) -> Result<Vec<T>, StoreError> {
    let mut names = Vec::new();
    let mut bytes = 0;
    for name in all.take(LISTED_MAX) {
        let name = name?;
        bytes += name.len();
        if bytes > LISTED_BYTES_MAX {
            break;
        }
        names.push(read(name)?);
    }
    Ok(names)
}

/// The rows of one part of the keyspace that are bound to a session.
pub(super) fn bound(session: SessionId, keyspace: Keyspace) -> Key {
    Key::of(Table::Bound).u64(session.value()).u8(keyspace.byte())
}

/// The locks that a session waits for.
fn waits(session: SessionId) -> Key {
    Key::of(Table::SessionDetail).u64(session.value())
}

/// Whether the caller is an administrator, and the session is that of another user.
pub(crate) fn is_intervention(
    buffer: &WriteBuffer<'_>,
    session: SessionId,
) -> Result<bool, StoreError> {
    let Some(rights) = buffer.rights.as_ref().filter(|rights| rights.is_administrator()) else {
        return Ok(false);
    };
    Ok(user_of(buffer, session)?.is_some_and(|user| user != rights.actor().user_id))
}

#[cfg(test)]
mod tests;
