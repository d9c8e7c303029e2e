//! Redacts an event, and starts an erasure. Neither needs disk space or a quota.

use super::{
    rows::{ErasureRow, erased_key, hash_of},
    share,
};
use crate::{
    core::{
        Command, Disk, Error, Mention, Policy, Precheck, QuotaCheck, Rate, Record, Require, Retry,
        WriteBuffer, done, invalid,
        rows::{block::StoredEvent, write_buffer::read_number},
        tenant::audit::{self, Use},
    },
    event::{
        limits::LimitsRow,
        notices, retention,
        span::span_at,
        stream::{
            StreamRow, check_stream, check_writable, erasure_running, load_stream,
            removal_requirement, save_stream, stream_key,
        },
        write::{Edit, rewrite},
    },
    group,
};
use quorate_proto::{
    AUDIT_STREAM,
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    event::v1::{
        EraseStreamRequest, EraseStreamResponse, Erasure, ErasureState, RedactEventRequest,
        RedactEventResponse,
    },
    refusal,
};
use quorate_types::{Position, plant};

/// Keeps the node from serving its copies of the events up to a position.
fn outdate_copies(buffer: &mut WriteBuffer<'_>, through: u64) {
    buffer.applied.erased_through = buffer.applied.erased_through.max(Position::new(through));
}

impl Command for RedactEventRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.stream.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::AuditedRemoval,
            rate: Rate::Freeing,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[Mention::AuditObject("RedactEvent")],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(removal_requirement(&self.stream));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("RedactEvent", &self.stream, format_args!("version {}", self.version))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_writable(&self.stream)?;
        if self.version == 0 { Err(invalid("`version` is 0; the first is 1")) } else { Ok(()) }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.stream;
        let version = self.version;
        let mut row = load_stream(buffer, name)?;
        if version <= row.trimmed || version > row.version {
            return Err(event_not_found(name, version).into());
        }
        let span = span_at(buffer, &row, version)?;
        let block = span.block(buffer)?;
        let position = span.position_of(version);
        let event = block.at(position).ok_or_else(|| event_not_found(name, version))?;
        if !event.is_redacted() {
            let edit = |event: &StoredEvent| {
                if event.version == version { Edit::Redact } else { Edit::Keep }
            };
            let stored = row.bytes_stored;
            rewrite(buffer, &mut row, &span, &block, edit)?;
            if row.bytes_stored >= stored {
                // This frees no bytes, so a limited stream can get such events without growing.
                audit::check(buffer, name, Use::Overdrawn)?;
            }
            save_stream(buffer, name, &row)?;
            notices::note(buffer, name, version, true)?;
            outdate_copies(buffer, position);
        }
        group::forget_reasons(buffer, name, position)?;
        done(RedactEventResponse { position })
    }
}

fn event_not_found(name: &str, version: u64) -> Refusal {
    let message = format!(
        "stream \"{name}\" retains no event with version {version}: read the stream to see its \
         versions"
    );
    refusal(Reason::EventNotFound, message).with("stream", name).with("version", version)
}

impl Command for EraseStreamRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.stream.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::AuditedRemoval,
            rate: Rate::Erasure,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[Mention::AuditObject("EraseStream")],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(removal_requirement(&self.stream));
    }

    fn audit(&self, buffer: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        buffer.intervention.iter().cloned().collect()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_stream(&self.stream)
    }

    /// Only its erasure frees the row of a deleted stream.
    fn frees(&self, buffer: &WriteBuffer<'_>) -> Result<Option<bool>, Error> {
        let stream = buffer.load::<StreamRow>(&stream_key(&self.stream))?;
        Ok(Some(stream.is_some_and(|stream| stream.deleted && stream.erasure == 0)))
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.stream;
        let stream_hash = hash_of(buffer, &self.stream)?;
        let stream = buffer.load::<StreamRow>(&stream_key(name))?;
        let last_id = buffer.get(&erased_key(&stream_hash))?;
        // A name can be erased again, after its remainders were removed.
        if stream.is_none() && last_id.is_none() {
            return Err(retention::not_found(name).into());
        }
        let mut stream = stream.unwrap_or_default();
        if stream.erasure != 0 {
            return Err(erasure_running(name, stream.erasure).into());
        }
        if !stream.deleted {
            // This erasure frees no name, and can be repeated indefinitely.
            audit::check(buffer, name, Use::Overdrawn)?;
        }
        let namespace = buffer.share_owner().to_owned();
        plant!(ErasuresWithoutShare => let namespace = String::new());
        let erases_name = !stream.exists() && name != AUDIT_STREAM;
        let summary = Erasure {
            stream_hash,
            state: ErasureState::Removing.into(),
            erases_name,
            start_time: Some(buffer.time_of_day().to_timestamp()),
            ..Erasure::default()
        };
        let mut row = ErasureRow {
            summary,
            user: buffer.requester().user,
            stream: name.clone(),
            trimmed: stream.trimmed,
            outcomes_until_ms: buffer.now.as_millis(),
            namespace,
            removed_bytes: stream.bytes_end.saturating_sub(stream.bytes()),
            ..ErasureRow::default()
        };
        let mut repeated = None;
        if let Some(id) = last_id {
            let last = buffer.load(&ErasureRow::key(read_number(&id)?))?;
            repeated = last.filter(|last| repeats(&row, last, &stream));
        }
        let id = share::admit(buffer, &row.namespace, repeated.as_ref())?;
        row.summary.erasure_id = id;
        if let Some(last) = repeated {
            row.is_unaudited = last.is_unaudited || !last.is_purging();
        } else {
            let object = if erases_name { &row.summary.stream_hash } else { name };
            let record = Record::new("EraseStream", object, format_args!("erasure {id}"));
            buffer.intervention = Some(record);
        }
        stream.erasure = id;
        stream.is_name_erased = erases_name;
        if erases_name {
            LimitsRow::default().assign(&mut stream);
        }
        buffer.put_copy(erased_key(&row.summary.stream_hash), &id.to_be_bytes());
        save_stream(buffer, name, &stream)?;
        buffer.save(ErasureRow::key(id), &row);
        outdate_copies(buffer, stream.last_position);
        done(EraseStreamResponse { erasure: Some(row.summary) })
    }
}

/// Whether an erasure only repeats the last one of its stream. It then takes that one's record, but
/// still runs: only its steps show what has the name by now, and its own entry has it too.
fn repeats(new: &ErasureRow, last: &ErasureRow, stream: &StreamRow) -> bool {
    let is_unchanged = if new.summary.erases_name {
        *stream == StreamRow::default()
    } else {
        (new.trimmed, new.removed_bytes) == (last.trimmed, last.removed_bytes)
    };
    is_unchanged
        && (new.user, &new.namespace) == (last.user, &last.namespace)
        && new.summary.erases_name == last.summary.erases_name
        && last.summary.remainders.is_empty()
}
