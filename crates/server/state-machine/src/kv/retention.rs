//! How much history of keys is kept, and the command that skips revisions.
//!
//! A limit by size counts the newer half of the history. Whenever that is full, the older half is
//! compacted, so no size is stored for each revision.
//!
//! `kv/compaction.rs` applies a limit by count. A limit by age uses two kinds of timers: a tenth of
//! the age after a write, one records the newest revision, and the whole age later, another
//! compacts it. So about ten are set at a time, and none in an idle cluster.

use core::ops::RangeInclusive;

use crate::core::{
    CHECKED, Command, Error, Fields, NO_STREAMS, Policy, Record, Require, Requirement, Retry,
    TimerKind, View, WriteBuffer,
    access::requirement::cluster as cluster_names,
    done, duration, invalid,
    rows::{
        effect::Keyspace,
        head::{self, Counters, NewerHistory, Retained},
    },
    settings::MachineConfig,
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{Origin, Outcome, Refusal, outcome::Result as Answer},
    kv::v1::{
        GetRetentionResponse, Retention, SetRetentionRequest, SetRetentionResponse,
        SkipRevisionsRequest, SkipRevisionsResponse, retention::Limit,
    },
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime, Revision, plant};

/// The ages that can be set, in milliseconds: 1 s to 10 years.
const AGES_MS: RangeInclusive<u64> = 1_000..=3_653 * 86_400_000;

/// The smallest size that can be set, in bytes.
const BYTES_MIN: u64 = 1 << 20;

/// What a change counts beside its key and its value, in bytes.
const CHANGE_BYTES: usize = 64;

/// The highest revision to skip to. Clients of etcd have signed revisions.
const SKIPPED_MAX: u64 = 1 << 62;

/// The limits of the history by count, age and size; 0 is none. At most one is set.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RetentionLimits {
    pub(super) revisions: u64,
    age_ms: u64,
    pub(super) bytes: u64,
}

fn limits(request: &SetRetentionRequest) -> Result<RetentionLimits, Refusal> {
    let none = RetentionLimits::default();
    match request.retention.ok_or_else(|| invalid("`retention` is missing"))?.limit {
        None => Ok(none),
        Some(Limit::Revisions(0)) => Err(invalid("`revisions` is 0; it must be at least 1")),
        Some(Limit::Revisions(revisions)) => Ok(RetentionLimits { revisions, ..none }),
        Some(Limit::Age(age)) => match duration::millis(duration::read(&age, "age")?) {
            age_ms if AGES_MS.contains(&age_ms) => Ok(RetentionLimits { age_ms, ..none }),
            _ => Err(invalid(format!("`age` is {age}; it must be from 1 s to 10 years"))),
        },
        Some(Limit::Bytes(bytes @ BYTES_MIN..)) => Ok(RetentionLimits { bytes, ..none }),
        Some(Limit::Bytes(bytes)) => {
            Err(invalid(format!("`bytes` is {bytes}; it must be at least 1 MiB")))
        }
    }
}

/// The limits that a command has set, or else the default.
pub(super) fn current(counters: &Counters, config: &MachineConfig) -> RetentionLimits {
    let none = RetentionLimits::default();
    match (counters.retained, config.retained_key_bytes) {
        (Some(Retained { revisions, age_ms, bytes, .. }), _) => {
            RetentionLimits { revisions, age_ms, bytes }
        }
        (None, 0) => RetentionLimits { revisions: config.retained_revisions, ..none },
        (None, bytes) => RetentionLimits { bytes, ..none },
    }
}

/// Runs after each entry: counts its changes, and compacts the older half of a history that has
/// reached `limit` bytes. 0 is no limit.
pub(super) fn compact_by_size(buffer: &mut WriteBuffer<'_>, limit: u64) {
    if limit == 0 {
        return;
    }
    let changes = buffer.changes_of_entry().iter();
    let of_keys = changes.filter(|change| change.keyspace == Keyspace::User);
    let added: usize =
        of_keys.map(|change| change.kv.key.len() + change.kv.value.len() + CHANGE_BYTES).sum();
    let newer = &mut buffer.counters.newer_history;
    newer.bytes += added as u64;
    if newer.bytes >= limit / 2 {
        let kv = &mut buffer.head.kv;
        kv.compact_revision = kv.compact_revision.max(Revision::new(newer.after));
        *newer = NewerHistory { after: kv.revision.value(), bytes: 0 };
    }
}

impl Command for SetRetentionRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::control(&[], Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(Kind::Cluster, cluster_names::COMPACTION));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        match self.retention.unwrap_or_default().limit {
            Some(Limit::Revisions(count)) => {
                vec![Record::new("SetRetention", "", format_args!("{count} revisions"))]
            }
            Some(Limit::Age(age)) => vec![Record::new("SetRetention", "", age)],
            Some(Limit::Bytes(bytes)) => {
                vec![Record::new("SetRetention", "", format_args!("{bytes} bytes"))]
            }
            None => vec![Record::new("SetRetention", "", "manual")],
        }
    }

    fn check(&self) -> Result<(), Refusal> {
        limits(self).map(drop)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let new @ RetentionLimits { revisions, age_ms, bytes } = limits(self).expect(CHECKED);
        let before = buffer.counters.retained;
        // A tool that sets the same age repeatedly must not delay the compactions.
        if before.is_none() || current(&buffer.counters, buffer.config) != new {
            if let Some(retained) = before.filter(|retained| retained.due_ms != 0) {
                buffer.clear_timer(
                    LogTime::from_millis(retained.due_ms),
                    TimerKind::KeyRetention,
                    &[],
                );
            }
            let set_by = buffer.entry_number();
            let scheduled = buffer.head.kv.compact_revision.value();
            buffer.counters.retained =
                Some(Retained { set_by, revisions, age_ms, scheduled, due_ms: 0, bytes });
        }
        done(SetRetentionResponse { revision: buffer.head.kv_revision().value() })
    }
}

impl Command for SkipRevisionsRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::control(&[], Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::ADMINISTRATOR);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("SkipRevisions", self.revision, "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        match self.revision {
            1..=SKIPPED_MAX => Ok(()),
            revision => {
                Err(invalid(format!("`revision` is {revision}; it must be from 1 to 2^62")))
            }
        }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let kv = &mut buffer.head.kv;
        let revision = Revision::new(self.revision);
        if revision > kv.revision {
            kv.revision = revision;
            plant!(SkipKeepsHistory => let revision = kv.compact_revision);
            kv.compact_revision = revision;
            buffer.applied.leapt = true;
        }
        done(SkipRevisionsResponse { revision: buffer.head.kv_revision().value() })
    }
}

/// Runs after each entry: a timer ensures that new revisions are scheduled for compaction.
pub(crate) fn schedule_compaction(buffer: &mut WriteBuffer<'_>) {
    if let Some(retained) = &mut buffer.counters.retained
        && retained.age_ms > 0
        && retained.due_ms == 0
        && retained.scheduled < buffer.head.kv.revision.value()
    {
        let due = buffer.now.after(Duration::from_millis(retained.age_ms / 10));
        retained.due_ms = due.as_millis();
        buffer.set_timer(due, TimerKind::KeyRetention, &[]);
    }
}

/// Handles a timer. The timer of a compaction has the setting's entry and the revision in its key.
pub(crate) fn on_timer(
    buffer: &mut WriteBuffer<'_>,
    key: &[u8],
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::KeyRetention, key);
    let Some(retained) = &mut buffer.counters.retained else { return Ok(()) };
    let kv = &mut buffer.head.kv;
    // The timer without a key records the newest revision, and schedules its compaction.
    if key.is_empty() {
        retained.scheduled = kv.revision.value();
        retained.due_ms = 0;
        let key = [retained.set_by, retained.scheduled].map(u64::to_be_bytes).concat();
        let due = buffer.now.after(Duration::from_millis(retained.age_ms));
        buffer.set_timer(due, TimerKind::KeyRetention, &key);
        return Ok(());
    }
    let mut fields = Fields::of_value(key);
    // The timers of a replaced setting still fire, and must compact nothing.
    if fields.u64()? == retained.set_by {
        kv.compact_revision = kv.compact_revision.max(Revision::new(fields.u64()?));
        plant!(RetentionTooShort => kv.compact_revision = kv.revision);
    }
    Ok(())
}

impl View {
    /// `kv.v1.KvService/GetRetention`.
    pub fn retention(&self) -> Result<GetRetentionResponse, StoreError> {
        let (head, counters) = head::load(self.reader().as_ref())?;
        let limit = match current(&counters, &MachineConfig::default()) {
            RetentionLimits { bytes: bytes @ 1.., .. } => Some(Limit::Bytes(bytes)),
            RetentionLimits { revisions: count @ 1.., .. } => Some(Limit::Revisions(count)),
            RetentionLimits { age_ms: age_ms @ 1.., .. } => {
                Some(Limit::Age(duration::to_wire(Duration::from_millis(age_ms))))
            }
            _ => None,
        };
        Ok(GetRetentionResponse {
            retention: Some(Retention { limit }),
            revision: head.kv.revision.value(),
            compact_revision: head.kv.compact_revision.value(),
        })
    }
}

#[cfg(test)]
mod tests;
