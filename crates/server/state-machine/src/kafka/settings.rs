//! Carries out the settings of a topic that need the log: the limits that a new topic starts with, the
//! limits of a batch, and `LogAppendTime` (decision 69).
//!
//! The front end validates the settings. A value that is no number counts as unset here.

use std::collections::BTreeMap;

use crate::{
    core::{
        Error, Names, RequiredAccess, WriteBuffer, duration, invalid,
        rows::block::{body_bytes, millis},
    },
    event::{append::append_batch, limits::LimitsRow, span::span_at, stream::StreamRow},
    kafka::{
        defaults::Defaults,
        rows::{Partition, denial, load_stream, load_topic},
    },
};
use quorate_proto::{
    RECORD_TYPE,
    auth::v1::{Access, Kind},
    command::v1::Reason,
    event::v1::{Event, StreamLimits},
    kafka::v1::{CreateTopicRequest, ProduceRequest},
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime, plant};

/// So many records at a time are copied to remove their timestamps.
const STAMPED_RECORDS: usize = 4_096;

/// The limits to set in a partition of a new topic. If it follows none yet, it copies the cluster's
/// retention, which is then added to the topic's `configs`.
pub(super) fn first_limits(
    buffer: &WriteBuffer<'_>,
    request: &CreateTopicRequest,
    stream: &str,
    configs: &mut BTreeMap<String, String>,
) -> Result<Option<StreamLimits>, Error> {
    let row = load_stream(buffer, stream)?;
    let old = LimitsRow::of(buffer, stream, &row)?;
    let mut limits = request.limits.unwrap_or_default();
    if old == LimitsRow::default() {
        let defaults = Defaults::load(buffer)?;
        let policy = request.configs.get("cleanup.policy");
        let deletes = policy.map_or(!limits.compact(), |policy| policy.contains("delete"));
        let mut copy = |name: &str| {
            // Kafka's -1 is unlimited, and does not parse. Its 0 becomes 1, because 0 is unlimited
            // here.
            let value: u64 = defaults.get(name).parse().ok()?;
            configs.insert(name.to_owned(), value.to_string());
            deletes.then_some(value.max(1))
        };
        let age = copy("log.retention.ms").map(|ms| duration::to_wire(Duration::from_millis(ms)));
        limits.max_age = limits.max_age.or(age);
        limits.max_bytes = limits.max_bytes.or(copy("log.retention.bytes"));
    }
    if !request.as_writer {
        return Ok(Some(limits));
    }
    let new = old.changed(Some(limits));
    if new == old {
        return Ok(None);
    }
    // Someone with `admin` has set the old limits. The stream has no events, so lower ones delete none.
    let rights = buffer.rights.as_ref().filter(|rights| rights.is_restricted());
    let admin = RequiredAccess::new(Access::Admin, Kind::Stream, Names::exact(stream));
    if let Some(rights) = rights.filter(|rights| !rights.allows(&admin))
        && (row.is_limited() || new.keeps_more_than(old))
    {
        let mut denied = denial(rights, Access::Admin, &request.name);
        denied.message += "; a writer can only lower the limits of the topic's prefix";
        return Err(denied.into());
    }
    if row.is_limited() {
        return Ok(Some(limits));
    }
    // A stream follows its own limits or those of its prefix, never both. So one that is to have
    // none needs a limit that keeps all events.
    Ok(new.to_wire().or(Some(StreamLimits { max_count: Some(u64::MAX), ..Default::default() })))
}

/// Checks a batch against the limits of its topic, or else of the cluster.
pub(super) fn check_batch(
    buffer: &WriteBuffer<'_>,
    request: &ProduceRequest,
    partition: &Partition,
) -> Result<(), Error> {
    if request.sent_bytes == 0 {
        return Ok(());
    }
    let limits = BatchLimits {
        cluster: Defaults::load(buffer)?,
        topic: load_topic(buffer, &request.topic)?.configs,
    };
    check_sizes(request, &limits)?;
    if !partition.has_append_time {
        check_timestamps(request, &limits, buffer.time_of_day())?;
    }
    Ok(())
}

/// The settings that limit the batches of a topic.
struct BatchLimits {
    cluster: Defaults,
    topic: BTreeMap<String, String>,
}

impl BatchLimits {
    /// The topic's setting, or else the cluster's; `i64::MAX` if neither is a number.
    fn get(&self, name: &str, cluster_name: &str) -> i64 {
        let own = self.topic.get(name).and_then(|value| value.parse().ok());
        own.or_else(|| self.cluster.get(cluster_name).parse().ok()).unwrap_or(i64::MAX)
    }
}

/// Checks the size of a batch as it was sent, and of its records after decompression.
fn check_sizes(request: &ProduceRequest, limits: &BatchLimits) -> Result<(), Error> {
    let topic = &request.topic;
    let bytes = request.sent_bytes;
    let bytes_max = limits.get("max.message.bytes", "message.max.bytes");
    plant!(BatchSizeNotChecked => let bytes_max = i64::MAX);
    if i64::from(bytes) > bytes_max {
        let message = format!(
            "the batch has {bytes} bytes, and topic {topic:?} allows {bytes_max}: send smaller \
             batches, or raise max.message.bytes"
        );
        return Err(refusal(Reason::TooLarge, message).with("limit", bytes_max).into());
    }
    // The cluster has no such setting.
    let record_max = limits.get("max.decompressed.message.bytes", "");
    let is_larger = |event: &Event| body_bytes(event) as i64 > record_max;
    if request.codec != 0 && record_max < i64::MAX && request.events.iter().any(is_larger) {
        return Err(invalid(format!(
            "a record has more than {record_max} bytes: raise max.decompressed.message.bytes of \
             topic {topic:?}"
        ))
        .into());
    }
    Ok(())
}

/// Checks how far the earliest and the latest timestamp of a batch are from the time of day.
fn check_timestamps(
    request: &ProduceRequest,
    limits: &BatchLimits,
    now: LogTime,
) -> Result<(), Error> {
    let topic = &request.topic;
    let times = request.events.iter().map(|event| millis(event.event_time, now));
    let now = now.as_millis().cast_signed();
    let (first, last) =
        times.fold((now, now), |(first, last), time| (time.min(first), time.max(last)));
    for (side, time) in [("before", first), ("after", last)] {
        let cluster_name = format!("log.message.timestamp.{side}.max.ms");
        let name = &cluster_name["log.".len()..];
        let max = limits.get(name, &cluster_name);
        let jump = if side == "after" { request.clock_jump_ms } else { 0 };
        let distance = time.abs_diff(now).saturating_sub(jump);
        if max < i64::MAX && distance > max.cast_unsigned() {
            let message = format!(
                "timestamp {time} is more than {max} ms {side} the cluster's time, {now}: correct \
                 it, or raise {name} of topic {topic:?}"
            );
            return Err(refusal(Reason::InvalidTimestamp, message).with("topic", topic).into());
        }
    }
    Ok(())
}

/// Appends the records of a batch. With `LogAppendTime` they lose their event times, so that their
/// timestamp is their record time.
pub(super) fn append(
    buffer: &mut WriteBuffer<'_>,
    partition: &Partition,
    events: &[Event],
) -> Result<StreamRow, StoreError> {
    if !partition.has_append_time {
        return append_batch(buffer, &partition.stream, events, RECORD_TYPE);
    }
    let mut row = StreamRow::default();
    for part in events.chunks(STAMPED_RECORDS) {
        let stamped = part.iter().map(|event| Event { event_time: None, ..event.clone() });
        row = append_batch(buffer, &partition.stream, &Vec::from_iter(stamped), RECORD_TYPE)?;
    }
    Ok(row)
}

/// With `LogAppendTime`, when the batch at an offset was appended, unless it is trimmed.
pub(super) fn earlier_append_time(
    buffer: &WriteBuffer<'_>,
    partition: &Partition,
    row: &StreamRow,
    offset: u64,
) -> Result<Option<i64>, StoreError> {
    if !partition.has_append_time || !(partition.start..partition.end).contains(&offset) {
        return Ok(None);
    }
    let block = span_at(buffer, row, partition.base + offset + 1)?.block(buffer)?;
    Ok(Some(block.record_time().as_millis().cast_signed()))
}

#[cfg(test)]
mod tests {
    use crate::{event::limits::LimitsRow, testing::Harness};
    use quorate_proto::{
        auth::v1::{self as auth, Access, Grant, Kind},
        command::v1::{Reason, command::Op, outcome::Result as Answer},
        event::v1::{
            AppendRequest, Event, SetPrefixLimitsRequest, SetStreamLimitsRequest, StreamLimits,
        },
        kafka::v1::CreateTopicRequest,
    };

    fn bytes(max_bytes: u64) -> Option<StreamLimits> {
        Some(StreamLimits { max_bytes: Some(max_bytes), ..Default::default() })
    }

    #[test]
    fn a_later_compaction_keeps_more() {
        let rule = LimitsRow { compact: true, compaction_lag_ms: 5, ..LimitsRow::default() };
        assert!(LimitsRow { compaction_lag_ms: 0, ..rule }.keeps_more_than(rule));
        assert!(LimitsRow { tombstone_age_ms: u64::MAX, ..rule }.keeps_more_than(rule));
        assert!(!LimitsRow { compaction_lag_ms: 4, ..rule }.keeps_more_than(rule));
    }

    #[test]
    fn a_writer_limits_only_its_own_new_topic_and_raises_no_limit() {
        let mut h = Harness::new();
        crate::kafka::tests::enforce(&mut h);
        let (name, roles) = ("app".to_owned(), vec!["app".to_owned()]);
        let streams = ["new", "ruled", "limited", "old"];
        let grants = streams.map(|stream| Grant::exact(Access::Write, Kind::Stream, stream)).into();
        let rule = bytes(100).map(|limits| StreamLimits { max_count: Some(7), ..limits });
        let events = vec![Event { r#type: "A".into(), ..Event::default() }];
        let setup: [Op; 5] = [
            auth::CreateRoleRequest { name: name.clone(), grants, ..Default::default() }.into(),
            auth::CreateUserRequest { name, roles, ..Default::default() }.into(),
            SetPrefixLimitsRequest { prefix: "r".into(), limits: rule, ..Default::default() }
                .into(),
            SetStreamLimitsRequest { stream: "limited".into(), limits: rule, ..Default::default() }
                .into(),
            AppendRequest { stream: "old".into(), events, ..Default::default() }.into(),
        ];
        setup.into_iter().for_each(|op| drop(h.apply(op)));
        h.actor = Some(h.view().rights_of_user("app").unwrap().actor());
        let denied = Some(Reason::PermissionDenied);
        for (name, max_bytes, expected) in [
            ("foreign", 1, denied),
            ("limited", 1, denied),
            ("old", 1, Some(Reason::TopicExists)),
            ("ruled", 0, denied),
            ("ruled", 101, denied),
            ("ruled", 99, None),
            ("new", 1, None),
        ] {
            let request =
                CreateTopicRequest { partitions: 1, as_writer: true, ..Default::default() };
            let request =
                CreateTopicRequest { name: name.into(), limits: bytes(max_bytes), ..request };
            let refused = match h.outcome(request.into()).result {
                Some(Answer::Refusal(refusal)) => Some(refusal.reason()),
                _ => None,
            };
            assert_eq!(refused, expected, "{name} with {max_bytes}");
        }
        let limits = h.view().topics(&["ruled".into()]).unwrap().remove(0).unwrap().limits;
        assert_eq!((limits.max_bytes, limits.max_count), (Some(99), Some(7)));
    }
}
