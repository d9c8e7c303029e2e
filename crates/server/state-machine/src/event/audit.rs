//! The audit log: changes of permissions, and administrative and destructive commands, become events
//! of the stream `$audit` in the entry that carries them out.
//!
//! The audit log begins with the first user, and then runs in every mode. A refused command has no
//! event, and neither has a retry or a command that changes nothing. An event never contains a value, a
//! document or a secret. That of a namespace's user counts against a share (`core/tenant/audit.rs`), and
//! never against a limit of count or bytes, by which it would push out other events.

use crate::{
    core::{Record, WriteBuffer, tenant},
    event,
};
use quorate_proto::{AUDIT_STREAM, event::v1::Event};
use quorate_store::StoreError;

/// The user of an event that a node has caused.
pub(crate) const NODE: &str = "node";

/// Appends an event, if the cluster has users.
pub(crate) fn append(buffer: &mut WriteBuffer<'_>, record: Record) -> Result<(), StoreError> {
    let home = buffer.share_owner().to_owned();
    append_for(buffer, record, &home)
}

/// Like [`append`], but charges the event to the namespace `home`, unless that is empty.
pub(crate) fn append_for(
    buffer: &mut WriteBuffer<'_>,
    record: Record,
    home: &str,
) -> Result<(), StoreError> {
    if buffer.head.auth.version == 0 {
        return Ok(());
    }
    let Record { action, object: name, detail } = record;
    let (user, credential) = match &buffer.rights {
        Some(rights) => (rights.user(), rights.actor().credential_id),
        None => (NODE, 0),
    };
    let [user, object, detail] = [user, &name, &detail].map(serde_json::Value::from);
    let time = buffer.time_of_day().to_timestamp();
    let address = match buffer.caller_address {
        Some(address) => format!(r#","address":"{address}""#),
        None => r#","address":"""#.to_owned(),
    };
    let subject = buffer.rights.as_ref().and_then(|rights| rights.subject.as_ref());
    let subject = subject.map(|subject| serde_json::Value::from(&*subject.name));
    let subject = subject.map(|name| format!(r#","subject":{name}"#)).unwrap_or_default();
    let namespace = if home.is_empty() { String::new() } else { namespace_field(home) };
    let data = format!(
        r#"{{"time":"{time}","user":{user},"credential_id":{credential}{address}{subject},"action":"{action}","object":{object},"detail":{detail}{namespace}}}"#
    );
    let event = Event {
        r#type: action.to_owned(),
        data: Some(data.into()),
        content_type: "application/json".to_owned(),
        ..Event::default()
    };
    let bytes = event::append_own(buffer, AUDIT_STREAM, &event, !home.is_empty())?;
    tenant::audit::charge(buffer, home, &name, bytes)
}

fn namespace_field(namespace: &str) -> String {
    format!(r#","namespace":"{namespace}""#)
}

/// Whether a user of a namespace has caused the event with this data. A quote within a value is
/// escaped, so no value can imitate a field.
pub(crate) fn is_of_namespace(data: &[u8], namespace: &str) -> bool {
    let data = String::from_utf8_lossy(data);
    // Events are never converted, and the oldest have neither an address nor a namespace.
    data.contains(&namespace_field(namespace))
        || (!data.contains(r#","address":"#) && data.contains(&format!(r#","user":"{namespace}/"#)))
}
