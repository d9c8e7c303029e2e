//! Maps the settings of a topic to the limits of its streams, and back.
//!
//! The limits are authoritative, because the native API changes them too. A topic stores only what
//! they cannot express: sizes of segments, and a retention that its `cleanup.policy` suspends.

use std::collections::BTreeMap;

use crate::errors::{Code, Failure};
use quorate_api::kafka::TopicInfo;
use quorate_proto::event::v1::StreamLimits;

const POLICY: &str = "cleanup.policy";
const TOMBSTONE_AGE: &str = "delete.retention.ms";
const COMPRESSION: &str = "compression.type";
const BATCH_BYTES: &str = "max.message.bytes";
const REPLICAS: &str = "min.insync.replicas";
const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";
const TIMESTAMP_TYPE: &str = "message.timestamp.type";
const LAG: &str = "min.compaction.lag.ms";
const BYTES: &str = "retention.bytes";
const AGE: &str = "retention.ms";

/// All settings with their defaults. Kafka Streams sets those of segments, which only make a broker's
/// retention more exact; here it is exact anyway. Likewise, each batch is synced anyway.
const DEFAULTS: [(&str, &str); 14] = [
    (POLICY, "delete"),
    (COMPRESSION, "uncompressed"),
    (TOMBSTONE_AGE, "86400000"),
    ("flush.messages", "1"),
    ("flush.ms", "0"),
    (BATCH_BYTES, "4259840"),
    (TIMESTAMP_TYPE, "CreateTime"),
    (LAG, "600000"),
    (REPLICAS, "1"),
    (BYTES, "-1"),
    (AGE, "-1"),
    ("segment.bytes", "1073741824"),
    ("segment.ms", "604800000"),
    (UNCLEAN_ELECTION, "false"),
];

/// The `max_count` that exempts a stream from the limits of its prefix, as `--keep-all` does.
const KEEP_ALL: u64 = u64::MAX;

/// The operations of IncrementalAlterConfigs.
pub(super) const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// A setting's name, an operation, and its value.
pub(crate) type Edit<'a> = (&'a str, i8, Option<&'a str>);

/// What a command needs to change a topic: limits, and settings to store.
pub(super) type Change = (StreamLimits, BTreeMap<String, String>);

/// The settings of a topic that are not defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings(BTreeMap<String, String>);

fn invalid(message: String) -> Failure {
    Failure::new(Code::INVALID_CONFIG, message)
}

/// Refuses edits that ask for more copies of a record than a majority of the voters makes.
pub(super) fn check_replicas(edits: &[Edit<'_>], majority: usize) -> Result<(), Failure> {
    let values = edits.iter().filter(|(name, operation, _)| (*name, *operation) == (REPLICAS, SET));
    match values.filter_map(|(_, _, value)| (*value)?.trim().parse::<usize>().ok()).max() {
        Some(count) if count > majority => Err(invalid(format!(
            "{REPLICAS} cannot be {count}: use at most {majority}, a majority of the voters"
        ))),
        _ => Ok(()),
    }
}

impl Settings {
    pub(super) fn of(info: &TopicInfo) -> Self {
        let (limits, mut all) = (info.limits, info.topic.configs.clone());
        let deletes = all.remove(POLICY).is_some() || limits.max_age.is_some();
        if limits.compact() {
            all.insert(POLICY.into(), if deletes { "compact,delete" } else { "compact" }.into());
        }
        if deletes || !limits.compact() {
            all.retain(|name, _| name != AGE && name != BYTES);
        }
        let millis = |span: Option<prost_types::Duration>| {
            span.map(|span| i128::from(span.seconds) * 1_000 + i128::from(span.nanos / 1_000_000))
        };
        for (name, value) in [
            (AGE, millis(limits.max_age)),
            (BYTES, limits.max_bytes.map(i128::from)),
            (LAG, millis(limits.compaction_lag)),
            (TOMBSTONE_AGE, millis(limits.tombstone_age)),
        ] {
            all.extend(value.map(|value| (name.to_owned(), value.to_string())));
        }
        Self(all)
    }

    /// Each setting with its value, and whether that is the default.
    pub(super) fn all(&self) -> impl Iterator<Item = (&str, &str, bool)> {
        DEFAULTS.into_iter().map(|(name, default)| {
            self.get(name).map_or((name, default, true), |value| (name, value, false))
        })
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The change that makes these edits to a topic. A stream follows its own limits or those of its
    /// prefix, never both. So the topic copies what it inherits, and keeps all if it is set to no limit.
    pub(super) fn alter(info: &TopicInfo, edits: &[Edit<'_>]) -> Result<Change, Failure> {
        let old = Self::of(info);
        let (changed, stored) = old.change(edits)?;
        if changed == StreamLimits::default() {
            return Ok((changed, stored));
        }
        let (all, _) = old.edited(edits)?.split();
        let is_set = edits.iter().any(|(_, operation, _)| *operation != DELETE);
        let keeps_all = is_set && all == Self::default().split().0;
        let count = info.limits.max_count.filter(|count| *count != KEEP_ALL);
        let count = count.or(keeps_all.then_some(KEEP_ALL));
        let mut limits = if info.is_inherited { all } else { changed };
        if info.is_inherited || count != info.limits.max_count {
            limits.max_count = Some(count.unwrap_or(0));
        }
        Ok((limits, stored))
    }

    fn edited(&self, edits: &[Edit<'_>]) -> Result<Self, Failure> {
        let mut next = self.clone();
        edits.iter().try_for_each(|edit| next.edit(*edit))?;
        Ok(next)
    }

    /// The change that makes these edits, whatever the limits of a prefix are.
    pub(super) fn change(&self, edits: &[Edit<'_>]) -> Result<Change, Failure> {
        let ((old, was_stored), (new, mut stored)) = (self.split(), self.edited(edits)?.split());
        if new.compact() && new.max_bytes() > 0 {
            return Err(invalid(format!("a compacted topic can have no {BYTES}: use {AGE}")));
        }
        let limits = StreamLimits {
            max_age: new.max_age.filter(|_| new.max_age != old.max_age),
            max_count: None,
            max_bytes: new.max_bytes.filter(|_| new.max_bytes != old.max_bytes),
            compact: new.compact.filter(|_| new.compact != old.compact),
            compaction_lag: new.compaction_lag.filter(|_| new.compaction_lag != old.compaction_lag),
            tombstone_age: new.tombstone_age.filter(|_| new.tombstone_age != old.tombstone_age),
        };
        for name in was_stored.into_keys() {
            stored.entry(name).or_default();
        }
        Ok((limits, stored))
    }

    fn edit(&mut self, (name, operation, value): Edit<'_>) -> Result<(), Failure> {
        let Some((_, default)) = DEFAULTS.into_iter().find(|(known, _)| *known == name) else {
            let known = DEFAULTS.map(|(name, _)| name).join(", ");
            return Err(invalid(format!("{name:.80} is not supported: use only {known}")));
        };
        let text = value.unwrap_or_default().trim();
        let wrong = |hint| invalid(format!("{name} cannot be {text:.80?}: use {hint}"));
        let value = match (name, operation) {
            (_, DELETE) => None,
            (POLICY, SET | APPEND | SUBTRACT) => {
                let policy = policy(self.get(POLICY).unwrap_or("delete"), operation, text);
                let policy = policy.ok_or_else(|| wrong("compact, delete, or both"))?;
                (policy != "delete").then(|| policy.to_owned())
            }
            (COMPRESSION | BATCH_BYTES | TIMESTAMP_TYPE | UNCLEAN_ELECTION, SET) => {
                if text != default {
                    return Err(wrong(default));
                }
                None
            }
            (AGE | BYTES, SET) if text == "-1" => None,
            (_, SET) => {
                let number = text.parse::<i64>().ok().filter(|number| *number >= 0);
                // In limits, 0 means none.
                Some(number.ok_or_else(|| wrong("a number from 0"))?.max(1).to_string())
            }
            _ => return Err(invalid(format!("{name} is not a list: set or delete it"))),
        };
        self.0.remove(name);
        self.0.extend(value.map(|value| (name.to_owned(), value)));
        Ok(())
    }

    /// All limits, with 0 for none, and the settings that remain.
    fn split(&self) -> Change {
        let (policy, mut rest) = (self.get(POLICY), self.0.clone());
        let deletes = policy != Some("compact");
        if !deletes {
            rest.remove(POLICY);
        }
        let mut take = |name: &str, applies: bool| -> u64 {
            let value = if applies { rest.remove(name) } else { None };
            value.and_then(|value| value.parse().ok()).unwrap_or(0)
        };
        let span = |millis: u64| {
            let (seconds, nanos) = (millis / 1_000, (millis % 1_000) as i32 * 1_000_000);
            Some(prost_types::Duration { seconds: seconds.cast_signed(), nanos })
        };
        let limits = StreamLimits {
            max_age: span(take(AGE, deletes)),
            max_count: None,
            max_bytes: Some(take(BYTES, deletes)),
            compact: Some(policy.is_some()),
            compaction_lag: span(take(LAG, true)),
            tombstone_age: span(take(TOMBSTONE_AGE, true)),
        };
        (limits, rest)
    }
}

/// The `cleanup.policy` after an operation; `None` if it would be empty or unknown.
fn policy(old: &str, operation: i8, list: &str) -> Option<&'static str> {
    let (parts, items) = (["compact", "delete"], || list.split(',').map(str::trim));
    let has = |part: &str| match (operation, items().any(|item| item == part)) {
        (APPEND, is_named) => old.contains(part) || is_named,
        (SUBTRACT, is_named) => old.contains(part) && !is_named,
        (_, is_named) => is_named,
    };
    let policy = match parts.map(has) {
        [true, true] => "compact,delete",
        [true, false] => "compact",
        [false, true] => "delete",
        [false, false] => return None,
    };
    items().all(|item| parts.contains(&item)).then_some(policy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::kafka::v1::Topic;

    fn create(configs: &[(&str, &str)]) -> Result<Change, Failure> {
        let edits = configs.iter().map(|(name, value)| (*name, SET, Some(*value)));
        Settings::default().change(&Vec::from_iter(edits))
    }

    #[test]
    fn a_repartition_topic_of_kafka_streams_has_no_limits() {
        let configs = [
            (POLICY, "delete"),
            (AGE, "-1"),
            (TIMESTAMP_TYPE, "CreateTime"),
            ("segment.bytes", "9"),
        ];
        let (limits, stored) = create(&configs).unwrap();
        assert_eq!((limits, stored.len()), (StreamLimits::default(), 1));
    }

    #[test]
    fn retention_is_suspended_while_a_topic_is_only_compacted() {
        let (limits, configs) = create(&[(AGE, "1500"), (POLICY, "compact")]).unwrap();
        assert_eq!(limits, StreamLimits { compact: Some(true), ..StreamLimits::default() });
        let topic = Topic { configs, ..Topic::default() };
        let info = TopicInfo { topic, limits, is_inherited: false };
        let (limits, stored) = Settings::of(&info).change(&[(POLICY, DELETE, None)]).unwrap();
        let age = prost_types::Duration { seconds: 1, nanos: 500_000_000 };
        assert_eq!((limits.max_age, limits.compact, &*stored[AGE]), (Some(age), Some(false), ""));
    }

    #[test]
    fn what_holds_anyway_is_accepted() {
        let limit = quorate_api::COMMAND_BYTES_MAX.to_string();
        let configs = [(BATCH_BYTES, &*limit), (COMPRESSION, "uncompressed"), (REPLICAS, "2")];
        assert_eq!(create(&configs).unwrap().0, StreamLimits::default());
        let edits = [(REPLICAS, SET, Some("2"))];
        assert!(check_replicas(&edits, 2).is_ok() && check_replicas(&edits, 1).is_err());
    }

    #[test]
    fn what_cannot_be_honoured_is_refused_by_name() {
        for configs in [
            &[(TIMESTAMP_TYPE, "LogAppendTime")][..],
            &[(POLICY, "compact,archive")],
            &[(LAG, "-1")],
            &[(COMPRESSION, "producer")],
            &[(BATCH_BYTES, "1000")],
            &[(UNCLEAN_ELECTION, "true")],
            &[(BYTES, "1"), (POLICY, "delete, compact")],
        ] {
            assert!(create(configs).unwrap_err().message.contains(configs[0].0), "{configs:?}");
        }
    }
}
