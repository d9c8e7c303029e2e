//! Compares rows with what is declared about them: those that a command uses with its requirements,
//! and those of a namespace with its usage.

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

/// What is bound to a session, or what it waits for; `None` if there is no such session.
fn bound(view: &View, session: u64) -> Option<Vec<(Kind, Vec<u8>)>> {
    let found =
        catch_refusal(view.session_description(SessionId::new(session))).expect(READABLE).ok()?;
    let locks = found.locks.into_iter().chain(found.waits).map(|name| (Kind::Lock, name.into()));
    let services = found.instances.into_iter().map(|held| (Kind::Service, held.service.into()));
    let keys = found.keys.into_iter().map(|key| (Kind::Key, key.into()));
    Some(locks.chain(services).chain(keys).collect())
}

/// The first use that the requirements of a command do not cover, in the state before it.
pub(super) fn uncovered(
    op: &Op,
    used: Vec<(Object, RowAccess)>,
    view: &View,
) -> Option<(Object, RowAccess)> {
    let mut wanted = Vec::new();
    let mut sessions = Vec::new();
    let mut is_managed = false;
    op.requires(&mut |requirement| match requirement {
        Requirement::Grant(grant) => wanted.push(grant),
        Requirement::Session(session) => sessions.push(session),
        Requirement::AnyMode | Requirement::Node => is_managed = true,
        _ => {}
    });
    // The administrator of a resource aborts the transactions of other users' sessions.
    if let Op::AbortTransaction(_) = op {
        sessions.extend(transaction(op).map(|id| id.session.value()));
    }
    // A session takes with it what its user has bound to it.
    if let Op::CloseSession(close) = op {
        // The trace has no caller, so its lease may be any user's.
        sessions
            .extend(view.lease(close.lease_id).expect(READABLE).map(|lease| lease.session.value()));
        for (kind, name) in sessions.iter().filter_map(|&id| bound(view, id)).flatten() {
            wanted.push(RequiredAccess::new(Access::Admin, kind, Names::Exact(name.into())));
        }
    }
    let compaction = Names::exact(cluster_names::COMPACTION);
    let is_global = |grant: &RequiredAccess<'_>| {
        *grant == RequiredAccess::ADMINISTRATOR
            || grant.kind == Kind::Cluster && grant.names == compaction
    };
    if wanted.iter().any(is_global) || matches!(op, Op::InitAuth(_) | Op::RecoverAdmin(_)) {
        return None;
    }
    let covers = |kind, name: &[u8], how| {
        wanted.iter().filter(|grant| grant.kind == kind && grant.names.contains(name)).any(
            |grant| match how {
                RowAccess::Get | RowAccess::Scan => true,
                RowAccess::Value => grant.access != Access::Write,
                RowAccess::Write => grant.access != Access::Read,
            },
        )
    };
    // Filters and groups pass over other streams. The shadow checks the events that they deliver.
    let filters = |grant: &RequiredAccess<'_>| {
        grant.kind == Kind::Group || grant.kind == Kind::Stream && !grant.names.is_exact()
    };
    // A removal of events is counted in the groups that read them.
    let removes =
        |grant: &RequiredAccess<'_>| grant.kind == Kind::Stream && grant.access != Access::Read;
    let is_covered = |(object, how): &(Object, RowAccess)| match object {
        Object::Named(kind, name) if covers(*kind, name, *how) => true,
        Object::Named(Kind::Stream, _) => *how != RowAccess::Write && wanted.iter().any(filters),
        Object::Named(Kind::Group, _) => wanted.iter().any(removes),
        Object::Named(..) => false,
        // A lock or an instance changes the sessions of its holders and waiters.
        Object::Session(id) => {
            let is_changed = |(kind, name): &(Kind, Vec<u8>)| {
                *kind != Kind::Key && covers(*kind, name, RowAccess::Write)
            };
            sessions.contains(id) || bound(view, *id).is_none_or(|all| all.iter().any(is_changed))
        }
        Object::Cluster => is_managed || *how != RowAccess::Write,
    };
    used.into_iter().find(|used| !is_covered(used))
}

/// The usage of a namespace, from the values that readers get.
pub(super) fn recount(view: &View, namespace: &str, objects: &Objects) -> Usage {
    let prefix = format!("{namespace}/");
    let sizes = |keyspace, prefix: &str| -> Vec<usize> {
        let filter = ChangeFilter::new(keyspace, KeyRange::prefix(prefix.as_bytes()));
        let list = view.rows(&filter, prefix.as_bytes(), Revision::new(u64::MAX), usize::MAX);
        list.expect(READABLE).rows.iter().map(|row| row.kv.key.len() + row.kv.value.len()).collect()
    };
    let mut all = sizes(Keyspace::User, &prefix);
    let keys = all.len() as u64;
    all.extend(sizes(Keyspace::Locks, &prefix));
    all.extend(sizes(Keyspace::Locks, &format!("election/{prefix}")));
    all.extend(sizes(Keyspace::Instances, &prefix));
    let held = view.maintenance(&ListMaintenanceRequest::default()).expect(READABLE).entries;
    let held = held.into_iter().filter(|row| row.service.starts_with(&prefix));
    all.extend(held.map(|row| Maintenance { registered: false, ..row }.encoded_len()));
    let request = ListStreamsRequest { prefix: prefix.clone(), ..Default::default() };
    let mut event_bytes = 0;
    for stream in view.streams(&request).expect("it is valid").streams {
        let events = view.events(&stream.name, 0, usize::MAX, usize::MAX).expect(READABLE);
        all.push(stream.name.len());
        event_bytes += events.iter().map(|event| event.encoded_len() as u64).sum::<u64>();
    }
    let request = ListRequest { prefix, ..ListRequest::default() };
    for document in view.documents(&request).expect(READABLE).documents {
        for kept in catch_refusal(view.document_history(&document.name))
            .expect(READABLE)
            .unwrap_or_default()
        {
            let version = catch_refusal(view.document(&kept.name, kept.version)).expect(READABLE);
            all.push(version.expect("its history lists it").encoded_len());
        }
    }
    let sessions =
        objects.sessions.values().filter(|session| session.namespace.as_deref() == Some(namespace));
    let bytes = all.iter().sum::<usize>() as u64 + event_bytes;
    Usage { bytes, keys, sessions: sessions.count() as u64, overhead_bytes: 0, event_bytes }
}
