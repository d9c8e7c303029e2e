//! What all changes of permissions share: the rules for names, refusals, and the new version.

use core::fmt::Display;
use std::collections::BTreeSet;

use crate::core::{
    Error, Key, Require, RequiredAccess, Requirement, WriteBuffer,
    access::names::NAMESPACE_BYTES_MAX,
    audit::list,
    invalid,
    limits::too_many,
    tenant::{rows::NamespaceRow, usage::quota_exceeded},
};
use quorate_proto::{
    auth::v1::{Grant, Namespace, Token},
    command::v1::{Outcome, Reason, Refusal, outcome::Result as Answer},
    refusal,
};

/// The longest name of a user or role, without its namespace, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// Returns the outcome of a change of permissions, and marks the rights read before it as outdated.
pub(super) fn finish_change(
    buffer: &mut WriteBuffer<'_>,
    response: impl Into<Outcome>,
) -> Result<Option<Outcome>, Error> {
    // Each new version makes all nodes read the rights of all their callers again.
    if buffer.has_changed()? {
        buffer.head.auth.version = buffer.entry_number();
    }
    Ok(Some(response.into()))
}

pub(super) fn check_issuer(name: &str) -> Result<(), Refusal> {
    check_label("issuer", name)
}

fn check_label(what: &str, name: &str) -> Result<(), Refusal> {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    if !(1..=NAMESPACE_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        return Err(invalid(format!(
            "{what} {name:?} must have 1 to 63 lower-case letters, digits and `-`"
        )));
    }
    Ok(())
}

pub(super) fn check_namespace(name: &str) -> Result<(), Refusal> {
    check_label("namespace", name)?;
    // Locks with these prefixes are authorized by the rest of their names.
    if ["election", "shard"].contains(&name) {
        return Err(invalid(format!("namespace {name:?} is reserved: choose another name")));
    }
    Ok(())
}

/// Checks the name of a user or role.
pub(super) fn check_name(what: &str, name: &str) -> Result<(), Refusal> {
    let own = match name.split_once('/') {
        Some((namespace, own)) => check_namespace(namespace).map(|()| own)?,
        None => name,
    };
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.@-".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&own.len()) && own.bytes().all(is_allowed) {
        return Ok(());
    }
    let quoted = &name[..name.floor_char_boundary(2 * NAME_BYTES_MAX)];
    Err(invalid(format!(
        "{what} {quoted:?} must have 1 to {NAME_BYTES_MAX} letters, digits and `_.@-`, after an \
         optional `NAMESPACE/`"
    )))
}

pub(super) fn check_count(what: &str, count: usize, limit: usize) -> Result<(), Refusal> {
    if count <= limit { Ok(()) } else { Err(too_many(what, count, limit)) }
}

/// Checks that the namespace of a new user or role exists, and has fewer than `limit` of them. `key`
/// makes the row of a name.
pub(super) fn admit_to_namespace(
    buffer: &WriteBuffer<'_>,
    name: &str,
    what: &str,
    limit: usize,
    key: fn(&str) -> Key,
) -> Result<(), Error> {
    let Some((namespace, _)) = name.split_once('/') else { return Ok(()) };
    if NamespaceRow::load(buffer, namespace.as_bytes())?.is_none() {
        return Err(not_found("namespace", namespace).into());
    }
    let prefix = key(&format!("{namespace}/"));
    // The namespace is full if it has a row number `limit`, so the scan ends there.
    let is_full = buffer.scan_prefix(prefix).nth(limit - 1).transpose()?.is_some();
    if !is_full {
        return Ok(());
    }
    let message = format!("namespace {namespace:?} has {limit} {what}, the limit: delete one");
    Err(quota_exceeded(namespace, what, limit as u64, message).into())
}

pub(super) fn not_found(what: &str, name: &str) -> Refusal {
    let message = format!("there is no {what} {name:?}: `quorate {what} list` shows the names");
    refusal(Reason::AuthObjectNotFound, message).with(what, name)
}

pub(super) fn already_exists(what: &str, name: &str) -> Refusal {
    let message = format!("{what} {name:?} exists: change it, or choose another name");
    refusal(Reason::AuthObjectExists, message).with(what, name)
}

pub(crate) fn require_grants<'a>(grants: &'a [Grant], require: Require<'_, 'a>) {
    grants.iter().for_each(|grant| require(Requirement::Grant(RequiredAccess::of(grant))));
}

/// A name in certificates is not in any namespace, so only an administrator binds it.
pub(crate) fn require_roles<'a>(
    roles: &'a [String],
    identities: &[String],
    require: Require<'_, 'a>,
) {
    roles.iter().for_each(|role| require(Requirement::Role(role)));
    if !identities.is_empty() {
        require(Requirement::ADMINISTRATOR);
    }
}

/// Changes of permissions are enforced in every mode; otherwise any caller could gain rights in the
/// mode `observe`.
pub(crate) fn require_in_any_mode<'a>(requirement: Requirement<'a>, require: Require<'_, 'a>) {
    require(Requirement::AnyMode);
    require(requirement);
}

/// The detail of an audit event: `-item` for each removal, then `+item` for each addition.
///
/// Repetitions are omitted. No quota refuses a removal, so its event must not be larger than what it
/// removes.
pub(crate) fn changes_detail<T: Display>(added: &[&Vec<T>], removed: &[&Vec<T>]) -> String {
    let removals = removed.iter().copied().flatten().map(|item| format!("-{item}"));
    let additions = added.iter().copied().flatten().map(|item| format!("+{item}"));
    let mut seen = BTreeSet::new();
    let mut changes = Vec::new();
    for change in removals.chain(additions) {
        let is_new = seen.insert(change.clone());
        if is_new {
            changes.push(change);
        }
    }
    list(changes.iter())
}

pub(crate) fn token_detail(response: &Answer) -> String {
    let Answer::CreateToken(created) = response else { return String::new() };
    let Token { token_id, expire_time, .. } = created.token.clone().unwrap_or_default();
    format!("token {token_id} until {}", expire_time.unwrap_or_default())
}

pub(crate) fn quotas_detail(response: &Answer) -> String {
    let namespace: Option<&Namespace> = match response {
        Answer::CreateNamespace(created) => created.namespace.as_ref(),
        Answer::UpdateNamespace(updated) => updated.namespace.as_ref(),
        _ => None,
    };
    let quotas = namespace.and_then(|namespace| namespace.quotas).unwrap_or_default();
    let bytes = quotas.bytes();
    let keys = quotas.keys();
    let sessions = quotas.sessions();
    let part = |part: Option<u64>| part.map(|part| format!(" (non-event: {part})"));
    format!(
        "{bytes} bytes{}, {keys} keys, {sessions} sessions, {} writes/s{}",
        part(quotas.non_event_bytes).unwrap_or_default(),
        quotas.writes_per_second(),
        part(quotas.non_event_writes_per_second).unwrap_or_default()
    )
}
