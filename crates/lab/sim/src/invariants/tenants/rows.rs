//! Checks rows against what is declared about them.
//!
//! The requirements of a command must cover each row that it uses, and the usage of a namespace must
//! equal a recount of its rows. This file only reads the state.

use prost::Message as _;

use super::model::{Objects, READABLE, transaction};
use quorate_proto::{
    auth::v1::{Access, Kind, Usage},
    command::v1::command::Op,
    config::v1::ListRequest,
    discovery::v1::{ListMaintenanceRequest, Maintenance},
    event::v1::ListStreamsRequest,
};
use quorate_state_machine::{
    ChangeFilter, Keyspace, Names, Object, RequiredAccess, Requirement, Requires as _, RowAccess,
    View, catch_refusal, cluster_names,
};
use quorate_types::{KeyRange, Revision, SessionId};

/// A lock, a service or a key that is bound to a session, or a lock that the session waits for.
struct Binding {
    kind: Kind,
    name: Vec<u8>,
}

/// The bindings of a session; `None` if there is no such session.
fn bindings(view: &View, session: u64) -> Option<Vec<Binding>> {
    let outcome = catch_refusal(view.session_description(SessionId::new(session)));
    let description = outcome.expect(READABLE).ok()?;
    let mut bindings = Vec::new();
    for lock in description.locks.into_iter().chain(description.waits) {
        bindings.push(Binding { kind: Kind::Lock, name: lock.into() });
    }
    for instance in description.instances {
        bindings.push(Binding { kind: Kind::Service, name: instance.service.into() });
    }
    for key in description.keys {
        bindings.push(Binding { kind: Kind::Key, name: key.into() });
    }
    Some(bindings)
}

/// The first use of a row that the requirements of a command do not cover. `view` is the state
/// before the command.
pub(super) fn uncovered(
    op: &Op,
    used: Vec<(Object, RowAccess)>,
    view: &View,
) -> Option<(Object, RowAccess)> {
    let coverage = Coverage::of(op, view);
    if coverage.is_global() || matches!(op, Op::InitAuth(_) | Op::RecoverAdmin(_)) {
        return None;
    }
    used.into_iter().find(|(object, access)| !coverage.covers(object, *access, view))
}

/// What a command may use, according to its requirements.
struct Coverage<'a> {
    grants: Vec<RequiredAccess<'a>>,
    sessions: Vec<u64>,
    /// Whether the command may change users, roles or members.
    may_write_cluster: bool,
}

impl<'a> Coverage<'a> {
    fn of(op: &'a Op, view: &View) -> Self {
        let mut grants = Vec::new();
        let mut sessions = Vec::new();
        let mut may_write_cluster = false;
        op.requires(&mut |requirement| match requirement {
            Requirement::Grant(grant) => grants.push(grant),
            Requirement::Session(session) => sessions.push(session),
            Requirement::AnyMode | Requirement::Node => may_write_cluster = true,
            _ => {}
        });

        // The administrator of a resource aborts the transactions of other users' sessions.
        if let Op::AbortTransaction(_) = op {
            sessions.extend(transaction(op).map(|id| id.session.value()));
        }

        if let Op::CloseSession(close) = op {
            // The trace has no caller, so the lease may be any user's.
            if let Some(lease) = view.lease(close.lease_id).expect(READABLE) {
                sessions.push(lease.session.value());
            }
            // Closing a session releases everything that its user has bound to it.
            for &session in &sessions {
                for Binding { kind, name } in bindings(view, session).unwrap_or_default() {
                    let names = Names::Exact(name.into());
                    grants.push(RequiredAccess::new(Access::Admin, kind, names));
                }
            }
        }
        Self { grants, sessions, may_write_cluster }
    }

    /// Whether the command may use any row, as those of an administrator and compactions do.
    fn is_global(&self) -> bool {
        let compaction = Names::exact(cluster_names::COMPACTION);
        self.grants.iter().any(|grant| {
            let is_compaction = grant.kind == Kind::Cluster && grant.names == compaction;
            *grant == RequiredAccess::ADMINISTRATOR || is_compaction
        })
    }

    fn covers(&self, object: &Object, access: RowAccess, view: &View) -> bool {
        let is_read = access != RowAccess::Write;
        match object {
            Object::Named(kind, name) if self.has_grant(*kind, name, access) => true,
            // A filter or a group reads past the events of other streams. The shadow checks the
            // events that it delivers.
            Object::Named(Kind::Stream, _) => is_read && self.filters_streams(),
            // A removal of events is counted in the groups that read them.
            Object::Named(Kind::Group, _) => self.may_remove_events(),
            Object::Named(..) => false,
            Object::Session(session) => self.covers_session(*session, view),
            Object::Cluster => is_read || self.may_write_cluster,
        }
    }

    /// Whether a required grant allows this access to the rows of a name.
    fn has_grant(&self, kind: Kind, name: &[u8], access: RowAccess) -> bool {
        self.grants.iter().any(|grant| {
            let allows_access = match access {
                RowAccess::Get | RowAccess::Scan => true,
                RowAccess::Value => grant.access != Access::Write,
                RowAccess::Write => grant.access != Access::Read,
            };
            grant.kind == kind && grant.names.contains(name) && allows_access
        })
    }

    /// Whether the command selects events with a consumer group or a filter of streams.
    fn filters_streams(&self) -> bool {
        self.grants.iter().any(|grant| match grant.kind {
            Kind::Group => true,
            Kind::Stream => !grant.names.is_exact(),
            _ => false,
        })
    }

    fn may_remove_events(&self) -> bool {
        self.grants.iter().any(|grant| grant.kind == Kind::Stream && grant.access != Access::Read)
    }

    fn covers_session(&self, session: u64, view: &View) -> bool {
        if self.sessions.contains(&session) {
            return true;
        }
        // A session that does not exist before the command belongs to no other user.
        let Some(bindings) = bindings(view, session) else { return true };
        // A write to a lock or an instance also changes the sessions of its holders and waiters.
        bindings.iter().any(|binding| {
            binding.kind != Kind::Key
                && self.has_grant(binding.kind, &binding.name, RowAccess::Write)
        })
    }
}

/// The usage of a namespace, recounted from the values that readers get.
pub(super) fn recount(view: &View, namespace: &str, objects: &Objects) -> Usage {
    let prefix = format!("{namespace}/");
    let keys = count_rows(view, Keyspace::User, &prefix);
    let locks = count_rows(view, Keyspace::Locks, &prefix);
    let elections = count_rows(view, Keyspace::Locks, &format!("election/{prefix}"));
    let instances = count_rows(view, Keyspace::Instances, &prefix);
    let maintenance_bytes = maintenance_bytes(view, &prefix);
    let streams = count_streams(view, &prefix);
    let document_bytes = document_bytes(view, &prefix);
    let sessions =
        objects.sessions.values().filter(|session| session.namespace.as_deref() == Some(namespace));

    let bytes = keys.bytes
        + locks.bytes
        + elections.bytes
        + instances.bytes
        + maintenance_bytes
        + streams.name_bytes
        + streams.event_bytes
        + document_bytes;
    Usage {
        bytes,
        keys: keys.rows,
        sessions: sessions.count() as u64,
        overhead_bytes: 0,
        event_bytes: streams.event_bytes,
    }
}

struct RowTotals {
    rows: u64,
    /// The size of the keys and the values.
    bytes: u64,
}

fn count_rows(view: &View, keyspace: Keyspace, prefix: &str) -> RowTotals {
    let filter = ChangeFilter::new(keyspace, KeyRange::prefix(prefix.as_bytes()));
    let list = view.rows(&filter, prefix.as_bytes(), Revision::new(u64::MAX), usize::MAX);
    let list = list.expect(READABLE);
    let bytes: usize = list.rows.iter().map(|row| row.kv.key.len() + row.kv.value.len()).sum();
    RowTotals { rows: list.rows.len() as u64, bytes: bytes as u64 }
}

fn maintenance_bytes(view: &View, prefix: &str) -> u64 {
    let entries = view.maintenance(&ListMaintenanceRequest::default()).expect(READABLE).entries;
    let mut bytes = 0;
    for entry in entries {
        if entry.service.starts_with(prefix) {
            // The read fills in `registered`, so that field does not count as usage.
            let stored = Maintenance { registered: false, ..entry };
            bytes += stored.encoded_len() as u64;
        }
    }
    bytes
}

#[derive(Default)]
struct StreamTotals {
    name_bytes: u64,
    event_bytes: u64,
}

fn count_streams(view: &View, prefix: &str) -> StreamTotals {
    let request = ListStreamsRequest { prefix: prefix.to_owned(), ..Default::default() };
    let mut totals = StreamTotals::default();
    for stream in view.streams(&request).expect("it is valid").streams {
        let events = view.events(&stream.name, 0, usize::MAX, usize::MAX).expect(READABLE);
        totals.name_bytes += stream.name.len() as u64;
        totals.event_bytes += events.iter().map(|event| event.encoded_len() as u64).sum::<u64>();
    }
    totals
}

/// The size of all retained versions of the documents with a prefix.
fn document_bytes(view: &View, prefix: &str) -> u64 {
    let request = ListRequest { prefix: prefix.to_owned(), ..ListRequest::default() };
    let mut bytes = 0;
    for document in view.documents(&request).expect(READABLE).documents {
        let history = catch_refusal(view.document_history(&document.name)).expect(READABLE);
        for summary in history.unwrap_or_default() {
            let outcome = catch_refusal(view.document(&summary.name, summary.version));
            let version = outcome.expect(READABLE).expect("its history lists it");
            bytes += version.encoded_len() as u64;
        }
    }
    bytes
}
