//! Reads the events of one source as rows, and derives its watermark from the log.

use std::{collections::BTreeSet, sync::Arc};

use quorate_dataflow::{Change, Time, Weigh};

use super::partitions::PartitionWatermarks;
use super::stage::{Out, Stop};
use crate::decode::{
    ChangeDecoder, Changes, Decoder, Event, binary_encoding, unavailable, unchanged_column,
};
use crate::expr::EvalError;
use crate::source::Source;
use crate::value::{Row, Value};

pub(super) struct Scan {
    pub(super) source: Arc<Source>,
    used: Vec<bool>,
    decoder: Decoder,
    /// Replaces `decoder` if the source has a format.
    changes: Option<ChangeDecoder>,
    /// Whether a reader takes its rows without `Step::Upsert`, as a temporal join does.
    pub(super) is_read_directly: bool,
    pub(super) partitions: PartitionWatermarks,
    /// The greatest watermark that an event has given.
    pub(super) event_watermark: Time,
    /// The log time of the source's last event, or else of the first event of the query.
    pub(super) quiet_since: Time,
}

/// Why an event gives no row.
pub(super) enum Unread {
    /// The event does not fit, for this reason.
    Invalid(String),
    /// A limit of the query, which must not decide which events are skipped.
    Stopped(Stop),
}

/// Columns, and single fields of ROW columns.
pub(super) type Reads = BTreeSet<(usize, Option<usize>)>;

impl Scan {
    pub(super) fn new(source: Arc<Source>) -> Self {
        let time = source.watermark.map(|rule| rule.column);
        let mut used: Vec<_> = (0..source.fields.len()).map(|field| Some(field) == time).collect();
        // Computed columns can fail, and all queries must skip the same events.
        source
            .computed
            .iter()
            .for_each(|expr| expr.read_fields(&mut |field, _| used[field] = true));
        let decoder = Decoder::new(&source.fields, &used);
        let changes = ChangeDecoder::new(&source, &used);
        Self {
            decoder,
            changes,
            source,
            used,
            is_read_directly: false,
            partitions: PartitionWatermarks::default(),
            event_watermark: Time::MIN,
            quiet_since: 0,
        }
    }

    /// Adds the columns of another reader, so that an event is decoded once for all.
    pub(super) fn also_read(&mut self, used: &[bool]) {
        self.used.iter_mut().zip(used).for_each(|(mine, theirs)| *mine |= theirs);
        self.decoder = Decoder::new(&self.source.fields, &self.used);
        self.changes = ChangeDecoder::new(&self.source, &self.used);
    }

    /// Builds only those fields of ROW columns that are read.
    pub(super) fn narrow(&mut self, mut reads: Reads) {
        for expr in &self.source.computed {
            expr.read_fields(&mut |column, field| reads.extend([(column, field)]));
        }
        for column in (0..self.used.len()).filter(|&column| !reads.contains(&(column, None))) {
            self.decoder.narrow(column, |field| reads.contains(&(column, Some(field))));
        }
    }

    pub(super) fn read(
        &mut self,
        event: &Event<'_>,
        log_time: Time,
        out: &mut Out,
    ) -> Result<Changes, Unread> {
        let width = self.source.fields.len() + self.source.computed.len();
        // Decoding counts no steps, but can take milliseconds.
        out.report().map_err(Unread::Stopped)?;
        let invalid = |why: String| {
            Unread::Invalid(match binary_encoding(event.data) {
                Some(encoding) => format!("{encoding} ({why})"),
                None => why,
            })
        };
        let Some(decoder) = &self.changes else {
            let mut row = Vec::with_capacity(width);
            self.decoder.decode(event, &mut row).map_err(|error| invalid(error.message))?;
            self.complete(event, &mut row, log_time, out)?;
            return Ok([Some(Change::insert(row)), None]);
        };
        let mut changes = decoder.decode(event).map_err(invalid)?;
        // A new row comes last, and gives its time to the deletion before it.
        for Change { kind, row } in changes.iter_mut().rev().flatten() {
            if kind.adds() {
                self.check_unchanged(row)?;
                self.complete(event, row, log_time, out)?;
                continue;
            }
            row.resize(width, Value::Null);
            let Some(rule) = self.source.watermark else { continue };
            // A deletion without a time of its own follows all versions so far.
            match row[rule.column] {
                Value::Int(time) => self.observe(event, time.saturating_sub(rule.delay), log_time),
                _ => row[rule.column] = Value::Int(self.event_watermark.saturating_add(rule.delay)),
            }
        }
        Ok(changes)
    }

    /// Only `Step::Upsert` knows the value of an unchanged column, so nothing may read it earlier.
    fn check_unchanged(&self, row: &[Value]) -> Result<(), Unread> {
        let Some(first) = row.iter().find_map(unchanged_column) else { return Ok(()) };
        let mut computed = None;
        for expr in &self.source.computed {
            expr.read_fields(&mut |field, _| {
                computed = computed.or(row.get(field).and_then(unchanged_column));
            });
        }
        if let Some(column) = computed {
            return Err(Unread::Invalid(unavailable(
                column,
                "which a computed column cannot read",
            )));
        } else if self.is_read_directly {
            let why = unavailable(first, "which a temporal join cannot read");
            return Err(Unread::Stopped(Stop::Unfit(EvalError(why.into()))));
        }
        Ok(())
    }

    fn observe(&mut self, event: &Event<'_>, watermark: Time, log_time: Time) {
        self.partitions.observe(event, watermark, log_time);
        self.event_watermark = self.event_watermark.max(watermark);
        self.quiet_since = log_time;
    }

    /// Adds the computed columns to a new row, and advances the watermark.
    #[inline]
    fn complete(
        &mut self,
        event: &Event<'_>,
        row: &mut Row,
        log_time: Time,
        out: &mut Out,
    ) -> Result<(), Unread> {
        let mut bytes = out.bytes;
        for expr in &self.source.computed {
            let value = out.eval(expr, row).map_err(|stop| match stop {
                Stop::Evaluation(error) => Unread::Invalid(format!("a computed column: {error}")),
                stop => Unread::Stopped(stop),
            })?;
            bytes += value.weight();
            if bytes > out.bytes_max {
                return Err(Unread::Stopped(Stop::Memory));
            }
            row.push(value);
        }
        if let Some(rule) = self.source.watermark {
            let Value::Int(time) = row[rule.column] else {
                return Err(Unread::Invalid(match self.source.fields.get(rule.column) {
                    Some(field) => {
                        format!("the time column `{}` is NULL or missing", field.column.name)
                    }
                    None => "the computed time column is NULL".to_owned(),
                }));
            };
            self.observe(event, time.saturating_sub(rule.delay), log_time);
        }
        Ok(())
    }

    /// The watermark that the events give. A new partition lowers it, but not that of the node.
    pub(super) fn watermark(&self, log_time: Time) -> Time {
        self.slowest_partition(log_time).map_or(self.event_watermark, |(watermark, _)| watermark)
    }

    /// The watermark and the stream of the partition that is furthest behind another, unless it is idle.
    pub(super) fn slowest_partition(&self, log_time: Time) -> Option<(Time, Arc<str>)> {
        let least = self.partitions.least(log_time, self.source.watermark?.idle_timeout);
        least.filter(|(watermark, _)| *watermark < self.event_watermark)
    }

    /// If the source is idle: its last watermark, continued by log time. Between two events this only
    /// grows, so it does not matter how often it is asked.
    pub(super) fn idle_watermark(&self, log_time: Time) -> Option<Time> {
        let watermark = self.event_watermark;
        let idle = log_time.saturating_sub(self.quiet_since);
        let continued =
            if watermark > Time::MIN { watermark.saturating_add(idle) } else { watermark };
        (idle >= self.source.watermark?.idle_timeout?).then_some(continued)
    }
}
