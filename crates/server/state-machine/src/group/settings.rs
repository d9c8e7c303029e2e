//! Creates and deletes consumer groups.
//!
//! A deletion removes the group at once, and its other rows a few at each entry.

use bytes::Bytes;
use prost::Message as _;
use prost_types::Timestamp;

use crate::{
    core::{
        Command, Error, Key, Mention, NO_STREAMS, Policy, Record, Require, Requirement, Requires,
        Retry, Table, TimerKind, WriteBuffer, done, duration, invalid,
        limits::{check_size, check_text, too_many},
        miscounted,
        rows::{tables::last_number, write_buffer},
        tenant::{payers, share::check_share},
    },
    event::{
        filter::{check_filters, require_events},
        start::{check_from, check_past, first_since},
        stream::{StreamBounds, StreamRow, check_start, check_stream, stream_key},
    },
};
use quorate_proto::{
    TTL_DEFAULT,
    auth::v1::Kind,
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    group::v1::{
        CreateRequest, CreateResponse, DeleteRequest, DeleteResponse, Group as Settings, Strategy,
    },
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime};

use super::{
    backlog::{last_place, request_round},
    removed::input_key,
    rows::{Group, GroupRow, group_key, not_found},
};

/// The maximum number of groups of a cluster.
const GROUPS_MAX: usize = 1_000;
/// The longest name of a group or consumer, in bytes.
pub(super) const NAME_BYTES_MAX: usize = 256;
/// The largest encoded size of a group's settings, in bytes: its row is written with each delivery.
const SETTINGS_BYTES_MAX: usize = 8 * 1024;
/// The largest size of the settings of all groups, in bytes: a sweep of events may read them all.
const ALL_SETTINGS_BYTES_MAX: usize = 1 << 20;
/// After how many deliveries an event is parked, if a group sets no limit.
const ATTEMPTS_DEFAULT: u32 = 10;
/// How many rows of deleted groups an entry removes.
const SWEPT_PER_ENTRY: usize = 64;
/// How many rows are removed by an entry that the timer for pending work created.
const SWEPT_PER_TIMER: usize = 1_024;

impl Command for CreateRequest {
    fn policy(&self) -> Policy<'_> {
        fn names_stream(answer: &Answer, name: &str) -> bool {
            let Answer::CreateGroup(response) = answer else { return false };
            response.group.as_ref().is_some_and(|group| group_names(group, name))
        }
        Policy::adding(&[], Retry::ByClient(&self.request_id), &[Mention::Outcome(names_stream)])
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        if let Some(group) = &self.group {
            require(Requirement::write(Kind::Group, &group.name));
            group.requires(require);
        }
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        let Some(group) = &self.group else { return Err(invalid("`group` is missing")) };
        check_text("group.name", &group.name, 1, NAME_BYTES_MAX)?;
        check_size("`group`", group.encoded_len(), SETTINGS_BYTES_MAX)?;
        if !group.stream.is_empty() {
            check_stream(&group.stream)?;
        }
        check_filters("group.filters", &group.filters)?;
        if Strategy::try_from(group.strategy).is_err() {
            return Err(invalid(format!("unknown `group.strategy` {}", group.strategy)));
        }
        check_from(self.from, self.from_end, self.from_time)?;
        effective(group).map(|_| ())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let mut settings = effective(self.group.as_ref().expect("it was checked"))?;
        if let Some(group) = Group::load(buffer, &settings.name)? {
            // A worker that creates its group at each start must survive an operator's update.
            let given = self.group.as_ref().expect("it was checked");
            let old = &group.row.settings;
            if given.ack_timeout.is_none() {
                settings.ack_timeout = old.ack_timeout;
            }
            if given.max_attempts == 0 {
                settings.max_attempts = old.max_attempts;
            }
            if *old == settings {
                return done(CreateResponse { group: Some(settings), created: false });
            }
            return Err(exists(old, &settings).into());
        }
        check_space(buffer, &settings)?;
        let through = start(buffer, &settings, self.from, self.from_end, self.from_time)? - 1;
        let id = buffer.entry_number();
        let row = GroupRow { id, settings, through, counted: through, ..GroupRow::default() };
        row.record_payer(buffer);
        buffer.save(group_key(&row.settings.name), &row);
        buffer.put(input_key(&row.settings), Bytes::new());
        buffer.counters.groups += 1;
        request_round(buffer);
        done(CreateResponse { group: Some(row.settings), created: true })
    }
}

/// Checks that the cluster and the group's namespace may have one more group with these settings.
fn check_space(buffer: &WriteBuffer<'_>, settings: &Settings) -> Result<(), Error> {
    if buffer.counters.groups >= GROUPS_MAX as u64 {
        return Err(too_many("the list of groups", GROUPS_MAX, GROUPS_MAX).into());
    }
    let mut sizes = vec![(settings.name.clone(), settings.encoded_len())];
    for row in buffer.scan_prefix(Key::of(Table::Group)) {
        let other = write_buffer::decode::<GroupRow>(row?.1)?.settings;
        sizes.push((other.name.clone(), other.encoded_len()));
    }
    let name = &settings.name;
    let sizes = sizes.iter().map(|(name, size)| (name.as_str(), *size));
    let bytes = sizes.clone().map(|(_, size)| size).sum();
    let counts = sizes.clone().map(|(name, _)| (name, 1));
    check_size("the list of groups", bytes, ALL_SETTINGS_BYTES_MAX)?;
    check_share(buffer, name, "groups", GROUPS_MAX, counts)?;
    check_share(buffer, name, "bytes of groups", ALL_SETTINGS_BYTES_MAX, sizes)?;
    Ok(())
}

/// The refusal to create a group that exists with other settings.
fn exists(old: &Settings, new: &Settings) -> Refusal {
    let Settings { name, stream, filters, strategy, ack_timeout, max_attempts } = old;
    let fixed = [
        (*stream != new.stream).then(|| "stream".to_owned()),
        (*filters != new.filters).then(|| "filters".to_owned()),
        (*strategy != new.strategy).then(|| "strategy".to_owned()),
    ];
    let changeable = [
        (*ack_timeout != new.ack_timeout)
            .then(|| format!("ack_timeout is {}", ack_timeout.unwrap_or_default())),
        (*max_attempts != new.max_attempts).then(|| format!("max_attempts is {max_attempts}")),
    ];
    let advice = if fixed.iter().all(Option::is_none) {
        "change them with `quorate events groups update`"
    } else {
        "`quorate events groups update` changes only ack_timeout and max_attempts, so delete the \
         group or choose another name"
    };
    let settings: Vec<String> = fixed.into_iter().chain(changeable).flatten().collect();
    let settings = settings.join(", ");
    let message =
        format!("consumer group \"{name}\" exists with other settings ({settings}): {advice}");
    refusal(Reason::GroupExists, message).with("group", name)
}

/// The first version or position of a group, for the `from`, `from_end` and `from_time` of a request.
pub(super) fn start(
    buffer: &WriteBuffer<'_>,
    settings: &Settings,
    from: u64,
    from_end: bool,
    from_time: Option<Timestamp>,
) -> Result<u64, Error> {
    let stream = &settings.stream;
    let head = buffer.head.position;
    if let Some(time) = from_time {
        check_past(time, buffer.time_of_day())?;
        return Ok(first_since(buffer, stream, head, time)?);
    }
    let last = last_place(buffer, settings, head)?;
    if from_end {
        return Ok(last + 1);
    }
    check_start(stream, from, last)?;
    let row = buffer.load::<StreamRow>(&stream_key(stream))?.unwrap_or_default();
    let bounds = StreamBounds { first: row.first_version()?, last, exists: row.exists() };
    Ok(bounds.start(stream, from)?)
}

/// The settings with their defaults.
fn effective(group: &Settings) -> Result<Settings, Refusal> {
    let strategy = match group.strategy() {
        Strategy::Unspecified => Strategy::RoundRobin,
        strategy => strategy,
    };
    let timeout = group.ack_timeout.as_ref().map_or(Ok(TTL_DEFAULT), read_timeout)?;
    let max_attempts = if group.max_attempts == 0 { ATTEMPTS_DEFAULT } else { group.max_attempts };
    Ok(Settings {
        strategy: strategy.into(),
        ack_timeout: Some(duration::to_wire(timeout)),
        max_attempts,
        ..group.clone()
    })
}

/// Decodes an `ack_timeout` within its bounds.
pub(super) fn read_timeout(timeout: &prost_types::Duration) -> Result<Duration, Refusal> {
    let timeout = duration::read(timeout, "ack_timeout")?;
    if !(duration::TTL_MIN..=duration::TTL_MAX).contains(&timeout) {
        return Err(invalid(format!("`ack_timeout` is {timeout:?}; it must be from 1 s to 24 h")));
    }
    Ok(timeout)
}

impl Command for DeleteRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::freeing(self.group.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::admin(Kind::Group, &self.group));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("DeleteGroup", &self.group, "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_text("group", &self.group, 1, NAME_BYTES_MAX)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let Some(Group { row }) = Group::load(buffer, &self.group)? else {
            return Err(not_found(&self.group).into());
        };
        if row.due_ms > 0 {
            buffer.clear_timer(
                LogTime::from_millis(row.due_ms),
                TimerKind::GroupDelivery,
                self.group.as_bytes(),
            );
        }
        buffer.delete(group_key(&self.group));
        buffer.delete(input_key(&row.settings));
        buffer.counters.groups -= 1;
        discard_rows(buffer, &row);
        done(DeleteResponse {})
    }
}

/// Leaves the rows of a group's events to the sweep.
pub(super) fn discard_rows(buffer: &mut WriteBuffer<'_>, row: &GroupRow) {
    buffer.put(Key::of(Table::GroupSweep).u64(row.id), Bytes::new());
    buffer.counters.deleted_groups += 1;
}

/// Whether rows of deleted groups are left.
pub(crate) const fn is_behind(buffer: &WriteBuffer<'_>) -> bool {
    buffer.counters.deleted_groups > 0
}

/// Removes some rows of deleted groups; runs after each entry.
pub(crate) fn sweep(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    if !is_behind(buffer) {
        return Ok(());
    }
    let count_max = if buffer.timed { SWEPT_PER_TIMER } else { SWEPT_PER_ENTRY };
    let group = buffer.scan_prefix(Key::of(Table::GroupSweep)).next();
    let (group, _) = group.ok_or_else(|| miscounted("deleted groups"))??;
    let id = last_number(&group)?;
    let rows = buffer.scan_prefix(Key::of(Table::GroupDetail).u64(id)).take(count_max);
    let rows = rows.collect::<Result<Vec<_>, _>>()?;
    for (key, _) in &rows {
        buffer.delete(key);
    }
    if rows.len() < count_max {
        buffer.delete(group);
        buffer.counters.deleted_groups -= 1;
        payers::forget(buffer, Table::GroupDetail, id)?;
    }
    Ok(())
}

impl Requires for Settings {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        require_events(&self.stream, &self.filters, require)
    }
}

/// Whether the settings of a group have the name.
pub(crate) fn group_names(group: &Settings, name: &str) -> bool {
    group.stream == name || group.filters.iter().any(|filter| filter.stream_prefix == name)
}
