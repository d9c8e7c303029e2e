//! Writes keys and appends events in one unit of work: both or neither.

use crate::{
    core::{
        command::{Command, Properties, done},
        error::{Error, invalid},
        rows::write_buffer::WriteBuffer,
    },
    event,
    kv::txn::txn,
};
use quorate_proto::{
    command::v1::{Origin, Outcome, Reason, Refusal, command::Op},
    event::v1::{AppendRequest, AppendResponse},
    kv::v1::TxnRequest,
    refusal,
    transaction::v1::{WriteRequest, WriteResponse},
};

impl Command for WriteRequest {
    fn properties(&self) -> Properties<'_> {
        let puts = self.keys.as_ref().is_some_and(|keys| keys.properties().needs_space);
        Properties {
            request_id: &self.request_id,
            needs_space: puts || self.events.is_some(),
            subject: self
                .events
                .as_ref()
                .map(|events| events.stream.as_bytes())
                .unwrap_or_default(),
        }
    }

    fn retried(&self) -> Op {
        Op::Write(Self { request_id: String::new(), ..self.clone() })
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.keys.is_none() && self.events.is_none() {
            return Err(invalid("set `keys`, `events` or both"));
        }
        check(self.keys.as_deref(), self.events.as_deref())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        done(write(buffer, self.keys.as_deref(), self.events.as_deref())?)
    }
}

/// Checks the keys and events of a write or commit.
pub(super) fn check(
    keys: Option<&TxnRequest>,
    events: Option<&AppendRequest>,
) -> Result<(), Refusal> {
    if keys.is_some_and(|keys| !keys.failure.is_empty()) {
        return Err(invalid("`keys.failure` must be empty: a failed comparison writes nothing"));
    }
    if keys.is_some_and(|it| !it.request_id.is_empty())
        || events.is_some_and(|it| !it.request_id.is_empty())
    {
        return Err(invalid("`request_id` must be empty in `keys` and in `events`"));
    }
    keys.map_or(Ok(()), Command::check)?;
    events.map_or(Ok(()), Command::check)
}

/// Carries out checked keys and events. After a refusal, the caller must undo the unit of work.
pub(super) fn write(
    buffer: &mut WriteBuffer<'_>,
    keys: Option<&TxnRequest>,
    events: Option<&AppendRequest>,
) -> Result<WriteResponse, Error> {
    let mut response = WriteResponse { succeeded: true, keys: None, events: None };
    if let Some(keys) = keys {
        let done = txn(buffer, keys)?;
        buffer.budget.check(0)?;
        (response.succeeded, response.keys) = (done.succeeded, Some(done));
    }
    if let Some(events) = events.filter(|_| response.succeeded) {
        let done = event::append(buffer, events)?;
        // An append would succeed without an effect, but the keys would be written a second time.
        if done.duplicate {
            return Err(appended_before(events, &done).into());
        }
        response.events = Some(done);
    }
    Ok(response)
}

fn appended_before(request: &AppendRequest, first: &AppendResponse) -> Refusal {
    let (id, stream) = (&request.events[0].id, &first.stream);
    let message = format!(
        "event {id} is in stream \"{stream}\" already, so nothing was written: give each new event a \
         new id"
    );
    refusal(Reason::EventIdExists, message)
        .with("stream", stream)
        .with("event_id", id)
        .with("version", first.first_version)
}
