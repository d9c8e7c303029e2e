//! The audit log: changes of permissions, and administrative and destructive commands, become events
//! of the stream `$audit` in the entry that carries them out.
//!
//! The audit log begins with the first user, and then runs in every mode. A refused command has no
//! event, and neither has a retry. An event never contains a value, a document or a secret.

use crate::{
    core::{Record, WriteBuffer},
    event,
};
use quorate_proto::{AUDIT_STREAM, event::v1::Event};
use quorate_store::StoreError;

/// The user of an event that a node has caused.
pub(crate) const NODE: &str = "node";

/// Appends an event, if the cluster has users.
pub(crate) fn append(buffer: &mut WriteBuffer<'_>, record: Record) -> Result<(), StoreError> {
    if buffer.head.auth.version == 0 {
        return Ok(());
    }
    let Record { action, object, detail } = record;
    let (user, credential) = match &buffer.rights {
        Some(rights) => (rights.user(), rights.actor().credential_id),
        None => (NODE, 0),
    };
    let [user, object, detail] = [user, &object, &detail].map(serde_json::Value::from);
    let time = buffer.time_of_day().to_timestamp();
    let data = format!(
        r#"{{"time":"{time}","user":{user},"credential_id":{credential},"action":"{action}","object":{object},"detail":{detail}}}"#
    );
    let event = Event {
        r#type: action.to_owned(),
        data: Some(data.into()),
        content_type: "application/json".to_owned(),
        ..Event::default()
    };
    event::append_own(buffer, AUDIT_STREAM, &event)
}
