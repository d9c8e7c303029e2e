//! Writes keys and appends events in one unit of work: both or neither.

use crate::{
    core::{
        Command, Disk, Error, Mention, Policy, Precheck, PutKeys, QuotaCheck, Rate, Record,
        Require, Requires, Retry, WriteBuffer, budget::Budget, done, invalid,
    },
    event::{self, append::append_names},
    kv::{
        audit::range_deletions,
        txn::{disk_of, txn},
    },
};
use quorate_proto::{
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    event::v1::{AppendRequest, AppendResponse},
    kv::v1::TxnRequest,
    refusal,
    transaction::v1::{WriteRequest, WriteResponse},
};

impl Command for WriteRequest {
    fn policy(&self) -> Policy<'_> {
        fn names_stream(answer: &Answer, name: &str) -> bool {
            let Answer::Write(response) = answer else { return false };
            response.events.as_ref().is_some_and(|events| append_names(events, name))
        }
        let disk = match self.events {
            Some(_) => Disk::AddsEvents,
            None => self.keys.as_deref().map_or(Disk::Unrestricted, disk_of),
        };
        let adds = matches!(disk, Disk::AddsEvents | Disk::NeedsSpace);
        Policy {
            subject: self.events.as_ref().map_or(&[], |events| events.stream.as_bytes()),
            retry: Retry::ByClient(&self.request_id),
            disk,
            rate: if adds { Rate::Counted } else { Rate::Freeing },
            quota: if adds { QuotaCheck::Enforced } else { QuotaCheck::Exempt },
            precheck: self
                .keys
                .as_deref()
                .map_or(Precheck::None, |keys| Precheck::NewKeys(PutKeys::Txn(keys))),
            streams: &[Mention::Outcome(names_stream)],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        let Self { keys, events, request_id: _ } = self;
        keys.iter().for_each(|keys| keys.requires(require));
        events.iter().for_each(|events| events.requires(require));
    }

    fn audit(&self, _: &WriteBuffer<'_>, answer: &Answer) -> Vec<Record> {
        match (&self.keys, answer) {
            (Some(txn), Answer::Write(WriteResponse { keys: Some(response), .. })) => {
                range_deletions(txn, response)
            }
            _ => Vec::new(),
        }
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
    if keys.is_some_and(|txn| !txn.request_id.is_empty())
        || events.is_some_and(|append| !append.request_id.is_empty())
    {
        return Err(invalid("`request_id` must be empty in `keys` and in `events`"));
    }
    keys.map_or(Ok(()), Command::check)?;
    events.map_or(Ok(()), Command::check)
}

/// Executes checked keys and events. After a refusal, the caller must undo the unit of work.
pub(super) fn write(
    buffer: &mut WriteBuffer<'_>,
    keys: Option<&TxnRequest>,
    events: Option<&AppendRequest>,
) -> Result<WriteResponse, Error> {
    let mut response = WriteResponse { succeeded: true, keys: None, events: None };
    if let Some(keys) = keys {
        let done = txn(buffer, keys)?;
        // The keys had the large budget of a write. It is checked now, because the events get an
        // entry's ordinary one.
        buffer.budget.check(0)?;
        buffer.budget = Budget::new(buffer.config.limits);
        response.succeeded = done.succeeded;
        response.keys = Some(done);
    }
    if let Some(events) = events
        && response.succeeded
    {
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
    let id = &request.events[0].id;
    let stream = &first.stream;
    let message = format!(
        "event {id} is in stream \"{stream}\" already, so nothing was written: give each new event a \
         new id"
    );
    refusal(Reason::EventIdExists, message)
        .with("stream", stream)
        .with("event_id", id)
        .with("version", first.first_version)
}
