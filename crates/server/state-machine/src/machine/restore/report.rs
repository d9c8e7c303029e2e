//! The report of a restore: what it holds back, how much is beyond its age, and who can log in again.

use std::collections::BTreeSet;

use crate::{
    cluster::restores::RestoreRow,
    core::{
        Key, Table, TimerKind, View, decode, duration,
        rows::{head, write_buffer::timers::Timer},
        tenant::rows::UserRow,
        text,
    },
    event, kafka, transaction,
};
use quorate_proto::cluster::v1::{Overdue, OverdueStream, RestoreReport, RestoredUser};
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, LogTime};

impl View {
    /// The report of the restore that has founded this state, at a time of day; `None` if there was none.
    /// It reads at most 100,000 timers and as many other rows, besides the users.
    pub fn restore_report(&self, time: LogTime) -> Result<Option<RestoreReport>, StoreError> {
        let reader = self.reader().as_ref();
        let Some(row) = RestoreRow::load(reader)? else { return Ok(None) };
        let (head, counters) = head::load(reader)?;
        let now = time.after(head.time_offset).max(head.time);
        let source = row.ancestors.last().cloned().unwrap_or_default();
        let span = |millis| Some(duration::to_wire(Duration::from_millis(millis)));
        let mut report = RestoreReport {
            digest: row.digest,
            source_cluster_id: source.cluster_id,
            backup_time: Some(LogTime::from_millis(source.time_ms).to_timestamp()),
            position: source.position,
            start_time: row.start_ms.map(|start| LogTime::from_millis(start).to_timestamp()),
            longest_ttl: span(row.longest_ttl_ms),
            lock_wait: span(row.lock_wait_ms),
            lock_wait_left: counters.holds.lock_wait().map(duration::to_wire),
            overdue: counters.holds.retention.then(|| overdue(reader, now)).transpose()?,
            ..RestoreReport::default()
        };
        add_users(reader, &mut report, row.auth_id, now)?;
        Ok(Some(report))
    }
}

/// Adds the users and tokens up to an id. Later ones have leapt beyond it.
fn add_users(
    reader: &dyn Reader,
    report: &mut RestoreReport,
    last_id: u64,
    now: LogTime,
) -> Result<(), StoreError> {
    let range = Key::of(Table::User).prefix();
    for row in reader.scan(&range.start, range.end.as_deref()) {
        let user: UserRow = decode(row?.1)?;
        if user.id > last_id {
            continue;
        }
        let tokens = user.credentials.iter().filter(|credential| {
            credential.secret.is_some() && credential.id <= last_id && credential.is_valid(now)
        });
        let token_ids = Vec::from_iter(tokens.map(|token| token.id));
        report.user_count += 1;
        report.token_count += token_ids.len() as u64;
        report.users.push(RestoredUser { name: user.name, token_ids });
    }
    report.users.sort_by(|one, other| one.name.cmp(&other.name));
    // The list is cut to bound the response. The counts include all users.
    report.users.truncate(1_000);
    Ok(())
}

/// Counts what the timers of age that are due at this time would delete.
fn overdue(reader: &dyn Reader, now: LogTime) -> Result<Overdue, StoreError> {
    let mut overdue = Overdue::default();
    let mut timers = BTreeSet::new();
    let reads_max = 100_000;
    let mut rows_left = reads_max;
    for table in [Table::HeldTimer, Table::Timer] {
        let end = Key::of(table).u64(now.as_millis().saturating_add(1));
        for row in reader.scan(&Key::of(table), Some(&end)) {
            if timers.len() == reads_max {
                overdue.incomplete = true;
                break;
            }
            let Timer { kind, key, .. } = Timer::parse(&row?.0)?;
            if TimerKind::from_byte(kind).is_some_and(TimerKind::deletes_by_age) {
                timers.insert((kind, key));
            }
        }
    }
    for (kind, key) in timers {
        match TimerKind::from_byte(kind) {
            Some(TimerKind::EventAge) => {
                let stream = text(&key)?;
                let (events, bytes) = event::overdue::overdue(reader, &stream, now)?;
                overdue.events += events;
                overdue.event_bytes += bytes;
                overdue.streams.extend((events > 0).then_some(OverdueStream { stream, events }));
            }
            Some(TimerKind::KeyCompaction) => overdue.compacted_streams += 1,
            Some(TimerKind::KafkaGroup) => {
                overdue.kafka_groups += u64::from(kafka::is_overdue(reader, &text(&key)?, now)?);
            }
            Some(TimerKind::KafkaProducers) => {
                let count = kafka::overdue_producers(reader, &text(&key)?, now, rows_left)?;
                overdue.kafka_producers += count as u64;
                rows_left -= count;
            }
            Some(TimerKind::DecisionAge) => {
                let count = transaction::overdue_decisions(reader, &text(&key)?, now, rows_left)?;
                overdue.decisions += count as u64;
                rows_left -= count;
            }
            // The others delete replaced versions of keys, and what is left of dropped decisions.
            _ => {}
        }
    }
    overdue.incomplete |= rows_left == 0;
    overdue.stream_count = overdue.streams.len() as u64;
    overdue.streams.sort_by_key(|stream| core::cmp::Reverse(stream.events));
    // Only the streams that would lose the most events are listed.
    overdue.streams.truncate(100);
    Ok(overdue)
}
