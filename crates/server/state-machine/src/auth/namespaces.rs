//! The commands on namespaces. A namespace is a prefix of names, so no other table knows of it.

use std::collections::BTreeSet;

use crate::{
    auth::{
        admin::{
            already_exists, check_count, check_namespace, finish_change, not_found, quotas_detail,
            require_in_any_mode,
        },
        counting, roles,
    },
    core::{
        Command, Error, Fields, Key, NO_STREAMS, Policy, Record, Require, Requirement, Retry,
        Table, WriteBuffer, decode,
        rows::pending::Pending,
        tenant::{
            rows::{NamespaceRow, namespace_key, role_key},
            usage::save_namespace,
        },
        text,
    },
    event::notices,
};
use quorate_proto::{
    auth::v1::{
        Access, CreateNamespaceRequest, CreateNamespaceResponse, DeleteNamespaceRequest,
        DeleteNamespaceResponse, Grant, Kind, Quotas, UpdateNamespaceRequest,
        UpdateNamespaceResponse,
    },
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    refusal,
};
use quorate_types::{KeyRange, Revision};

/// The maximum number of namespaces of a cluster.
const NAMESPACES_MAX: usize = 1_000;

const DEFAULT_QUOTAS: Quotas = Quotas {
    bytes: Some(1 << 30),
    keys: Some(100_000),
    sessions: Some(1_000),
    writes_per_second: Some(2_000),
    non_event_bytes: None,
    non_event_writes_per_second: None,
};

fn merge(old: Quotas, new: Option<Quotas>) -> Quotas {
    let new = new.unwrap_or_default();
    Quotas {
        bytes: new.bytes.or(old.bytes),
        keys: new.keys.or(old.keys),
        sessions: new.sessions.or(old.sessions),
        writes_per_second: new.writes_per_second.or(old.writes_per_second),
        non_event_bytes: new.non_event_bytes.or(old.non_event_bytes),
        non_event_writes_per_second: new
            .non_event_writes_per_second
            .or(old.non_event_writes_per_second),
    }
}

fn find(buffer: &WriteBuffer<'_>, name: &str) -> Result<NamespaceRow, Error> {
    Ok(NamespaceRow::load(buffer, name.as_bytes())?.ok_or_else(|| not_found("namespace", name))?)
}

impl Command for CreateNamespaceRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::adding(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::ADMINISTRATOR, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        vec![Record::new("CreateNamespace", &self.name, quotas_detail(response))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_namespace(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.name;
        if NamespaceRow::load(buffer, name.as_bytes())?.is_some() {
            return Err(already_exists("namespace", name).into());
        }
        let numbers = buffer.scan_prefix(namespace_key(b""));
        let numbers = numbers.map(|row| decode::<NamespaceRow>(row?.1).map(|row| row.number));
        let numbers: BTreeSet<u32> = numbers.collect::<Result<_, _>>()?;
        check_count("the list of namespaces", numbers.len() + 1, NAMESPACES_MAX)?;
        // The defaults of these two depend on what is set later, so `NamespaceRow::quotas` adds them.
        let defaults = Quotas { bytes: None, writes_per_second: None, ..DEFAULT_QUOTAS };
        let mut row = NamespaceRow {
            number: (1..).find(|number| !numbers.contains(number)).expect("they are few"),
            chosen: merge(defaults, self.quotas),
            ..NamespaceRow::default()
        };
        counting::start_counting(buffer, name, &mut row)?;
        buffer.save(namespace_key(name.as_bytes()), &row);
        buffer.counters.namespaces += 1;
        create_roles(buffer, name)?;
        finish_change(buffer, CreateNamespaceResponse { namespace: Some(row.describe(name)) })
    }
}

/// Creates the roles `reader`, `writer` and `admin` of a new namespace.
fn create_roles(buffer: &mut WriteBuffer<'_>, name: &str) -> Result<(), Error> {
    let prefix = format!("{name}/");
    for (role, accesses) in [
        ("reader", &[Access::Read][..]),
        ("writer", &[Access::Read, Access::Write]),
        ("admin", &[Access::Admin]),
    ] {
        let on = |kind| accesses.iter().map(move |access| (*access, kind));
        let grants: Vec<_> = (Kind::ALL.into_iter().flat_map(on))
            .filter(|&(access, kind)| kind != Kind::Cluster || access == Access::Admin)
            .map(|(access, kind)| Grant::on_prefix(access, kind, &prefix))
            .collect();
        roles::create(buffer, &format!("{prefix}{role}"), &grants)?;
    }
    Ok(())
}

impl Command for UpdateNamespaceRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::control(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::ADMINISTRATOR, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        vec![Record::new("UpdateNamespace", &self.name, quotas_detail(response))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_namespace(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let mut row = find(buffer, &self.name)?;
        row.chosen = merge(row.chosen, self.quotas);
        save_namespace(buffer, self.name.as_bytes(), &mut row);
        finish_change(buffer, UpdateNamespaceResponse { namespace: Some(row.describe(&self.name)) })
    }
}

impl Command for DeleteNamespaceRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::freeing(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::ADMINISTRATOR, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("DeleteNamespace", &self.name, "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_namespace(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.name;
        let prefix = format!("{}/", self.name);
        check_empty(buffer, name, &prefix)?;
        let names = buffer.scan_prefix(role_key(&prefix));
        let names = names.map(|row| text(Fields::of_key(&row?.0).rest()));
        for role in names.collect::<Result<Vec<_>, _>>()? {
            roles::delete(buffer, &role)?;
        }
        notices::drop_share(buffer, name)?;
        buffer.delete(namespace_key(name.as_bytes()));
        buffer.counters.namespaces -= 1;
        finish_change(buffer, DeleteNamespaceResponse {})
    }
}

/// Refuses the deletion of a namespace that has anything but roles. `prefix` is `NAME/`.
fn check_empty(buffer: &WriteBuffer<'_>, name: &str, prefix: &str) -> Result<(), Error> {
    let row = find(buffer, name)?;
    let keys = KeyRange::prefix(prefix.as_bytes());
    // The usage counts deleted keys until their rows are removed.
    if row.usage.keys > 0
        && Pending::load(buffer, &buffer.head)?.incomplete(&keys, Revision::ZERO).is_some()
    {
        let message = format!(
            "namespace {name:?} has keys, and a large deletion is still being carried out: try again"
        );
        return Err(refusal(Reason::Overloaded, message).with("namespace", name).into());
    }
    let has = |table| {
        let first = buffer.scan_prefix(Key::of(table).raw(prefix.as_bytes())).next();
        first.transpose().map(|row| row.is_some())
    };
    let left = [
        (row.usage.keys > 0, "keys: delete them first"),
        (has(Table::DocumentBytes)?, "documents: delete them first"),
        (has(Table::ShardSet)?, "shard sets: delete them first"),
        (has(Table::KafkaTopic)?, "topics: delete them first"),
        (has(Table::KafkaGroup)?, "groups of Kafka's clients: delete them first"),
        (
            row.usage.bytes > 0 || row.counted_to.is_some(),
            "streams, locks or instances: remove them first",
        ),
        (has(Table::PrefixRule)?, "limits for prefixes of streams: remove them first"),
        (has(Table::Group)?, "consumer groups: delete them first"),
        (has(Table::Resource)?, "resources: delete them first"),
        (has(Table::Definition)?, "sources, views or queries: drop them first"),
        (has(Table::UserName)?, "users: delete them first"),
        (row.usage.sessions > 0, "sessions: close them, or wait until they expire"),
    ];
    if let Some((_, what)) = left.into_iter().find(|(is_left, _)| *is_left) {
        let message = format!("namespace {name:?} has {what}");
        return Err(refusal(Reason::AuthObjectInUse, message).with("namespace", name).into());
    }
    Ok(())
}
