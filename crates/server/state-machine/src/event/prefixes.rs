//! Sets and lists the rules that limit all streams with a prefix.
//!
//! A rule holds for each append and each check of age from its entry on (`limits.rs`). Idle streams
//! are trimmed by a pass over the names with the prefix: the command begins it, and a timer continues
//! it, a bounded part in each entry.

use bytes::Bytes;

use crate::{
    core::{
        Command, Disk, Error, Fields, Key, Mention, Names, Policy, Precheck, QuotaCheck, Rate,
        Record, Require, Requirement, Retry, Table, TimerKind, View, WriteBuffer, decode, done,
        invalid,
        limits::{check_text, too_many},
        tenant::share::check_share,
        text,
    },
    event::{
        limits::{LimitsRow, check_change, limits_detail, only_removes, rule_key},
        retention::apply_prefix_rule,
        stream::{StreamRow, stream_key},
        sweep::is_spent,
    },
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::{Origin, Outcome, Refusal, outcome::Result as Answer},
    event::v1::{
        ListPrefixLimitsRequest, ListPrefixLimitsResponse, PrefixLimits, SetPrefixLimitsRequest,
        SetPrefixLimitsResponse,
    },
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime, plant};

/// The maximum number of rules of a cluster.
const RULES_MAX: usize = 1_000;
/// The longest prefix, in bytes. It bounds the search for the rule of a stream.
const PREFIX_BYTES_MAX: usize = 128;
/// How many streams one step of a pass visits.
const STREAMS_PER_STEP: usize = 128;
/// The work of a visit, in the unit of [`WriteBuffer::removal_work`].
const STREAM_WORK: u64 = 32;
/// The pause between two steps, in log time.
const STEP_INTERVAL: Duration = Duration::from_millis(10);

/// The row with the key of the next stream of a pass. It exists as long as the pass has a timer.
fn pass_key(prefix: &str) -> Key {
    Key::of(Table::PrefixPass).raw(prefix.as_bytes())
}

impl Command for SetPrefixLimitsRequest {
    fn policy(&self) -> Policy<'_> {
        fn names_stream(answer: &Answer, name: &str) -> bool {
            let Answer::SetPrefixLimits(response) = answer else { return false };
            response.rule.as_ref().is_some_and(|rule| rule.prefix == name)
        }
        Policy {
            subject: self.prefix.as_bytes(),
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::UsesReserve,
            rate: if self.limits.is_some_and(only_removes) { Rate::Freeing } else { Rate::Counted },
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[Mention::AuditPrefix("SetPrefixLimits"), Mention::Outcome(names_stream)],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::over(Access::Admin, Kind::Stream, Names::prefix(&self.prefix)));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("SetPrefixLimits", &self.prefix, limits_detail(self.limits))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_text("prefix", &self.prefix, 0, PREFIX_BYTES_MAX)?;
        if self.prefix.starts_with('$') {
            return Err(invalid("`prefix` starts with `$`; limit a reserved stream by its name"));
        }
        check_change(self.limits)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let prefix = &self.prefix;
        let key = rule_key(self.prefix.as_bytes());
        let before = buffer.load::<LimitsRow>(&key)?;
        let limits = before.unwrap_or_default().changed(self.limits);
        limits.check(prefix)?;
        if limits == LimitsRow::default() {
            buffer.delete(key);
            buffer.counters.prefix_rules -= u64::from(before.is_some());
        } else {
            if before.is_none() {
                check_space(buffer, prefix)?;
                buffer.counters.prefix_rules += 1;
            }
            buffer.save(key, &limits);
        }
        // A removal needs a pass too: the rule for a shorter prefix may be stricter.
        let mut applying = buffer.get(&pass_key(prefix))?.is_some();
        let has_changed = limits != before.unwrap_or_default();
        plant!(PrefixSparesIdleStreams => let has_changed = false);
        if has_changed {
            let first = stream_key(prefix).bytes();
            if applying {
                buffer.put(pass_key(prefix), first);
            } else {
                applying = step(buffer, prefix, &first, STREAMS_PER_STEP)?;
            }
        }
        let rule = PrefixLimits { prefix: prefix.clone(), limits: limits.to_wire(), applying };
        done(SetPrefixLimitsResponse { rule: Some(rule) })
    }
}

/// Checks that the cluster and the prefix's namespace may have one more rule.
fn check_space(buffer: &WriteBuffer<'_>, prefix: &str) -> Result<(), Error> {
    let rules = buffer.scan_prefix(rule_key(b"")).map(|row| text(Fields::of_key(&row?.0).rest()));
    let mut prefixes = rules.collect::<Result<Vec<_>, _>>()?;
    prefixes.push(prefix.to_owned());
    if prefixes.len() > RULES_MAX {
        return Err(too_many("the list of rules for prefixes", prefixes.len(), RULES_MAX).into());
    }
    let sizes = prefixes.iter().map(|prefix| (prefix.as_str(), 1));
    check_share(buffer, prefix, "rules for prefixes", RULES_MAX, sizes)
}

/// Visits streams with a prefix, from the row `start` on. Returns whether more are left; the timer is
/// set then.
fn step(
    buffer: &mut WriteBuffer<'_>,
    prefix: &str,
    start: &[u8],
    count_max: usize,
) -> Result<bool, StoreError> {
    let end = stream_key(prefix).prefix().end;
    let rows = buffer.scan(start, end.as_deref()).take(count_max + 1);
    let mut rows: Vec<(Bytes, Bytes)> = rows.collect::<Result<_, _>>()?;
    let next = if rows.len() > count_max { rows.pop() } else { None };
    for (key, row) in rows {
        let row: StreamRow = decode(row)?;
        if row.exists() && !row.is_limited() {
            apply_prefix_rule(buffer, &text(Fields::of_key(&key).rest())?, &row)?;
        }
    }
    let Some((next, _)) = next else {
        buffer.delete(pass_key(prefix));
        return Ok(false);
    };
    buffer.put_copy(pass_key(prefix), &next);
    buffer.set_timer(buffer.now.after(STEP_INTERVAL), TimerKind::PrefixPass, prefix.as_bytes());
    Ok(true)
}

/// Handles the timer of a pass.
pub(crate) fn continue_pass(
    buffer: &mut WriteBuffer<'_>,
    prefix: &str,
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::PrefixPass, prefix.as_bytes());
    let start = buffer.get(&pass_key(prefix))?.expect("a pass with a timer has a row");
    // All passes share the work of an entry, and each of them advances.
    let count_max = if is_spent(buffer) { 1 } else { STREAMS_PER_STEP };
    buffer.removal_work += STREAM_WORK * count_max as u64;
    step(buffer, prefix, &start, count_max).map(|_| ())
}

/// Whether a pass has the name of this stream in its row, because it continues there.
pub(crate) fn is_next(buffer: &WriteBuffer<'_>, stream: &str) -> Result<bool, StoreError> {
    let key = stream_key(stream);
    for row in buffer.scan_prefix(pass_key("")) {
        if row?.1 == *key {
            return Ok(true);
        }
    }
    Ok(false)
}

impl View {
    /// `event.v1.EventService/ListPrefixLimits`.
    pub fn prefix_limits(
        &self,
        request: &ListPrefixLimitsRequest,
    ) -> Result<ListPrefixLimitsResponse, StoreError> {
        let range = rule_key(request.prefix.as_bytes()).prefix();
        let mut rules = Vec::new();
        for row in self.scan_visible(Kind::Stream, rule_key(b""), range) {
            let (key, row) = row?;
            let prefix = text(Fields::of_key(&key).rest())?;
            let applying = self.reader().get(&pass_key(&prefix))?.is_some();
            rules.push(PrefixLimits {
                prefix,
                limits: decode::<LimitsRow>(row)?.to_wire(),
                applying,
            });
        }
        Ok(ListPrefixLimitsResponse { rules })
    }
}

#[cfg(test)]
mod tests;
