//! Maps the settings of a topic to the limits of its streams, and back (decision 69).
//!
//! A topic stores each setting that it was given. The limits override those that they express, because
//! the native API changes them too. The state machine carries out the other settings.

use std::collections::{BTreeMap, BTreeSet};

use super::catalog::{
    AGE, BYTES, LAG_MAX, LAG_MIN, POLICY, REMOTE, REPLICAS, SETTINGS, Setting, TOMBSTONE_AGE,
    invalid, items,
};
use crate::{
    codec::Writer,
    errors::{Code, Failure},
};
use quorate_api::kafka::TopicInfo;
use quorate_proto::event::v1::{StreamLimits, TopicDefault};

/// The `max_count` that exempts a stream from the limits of its prefix, as `--keep-all` does.
const KEEP_ALL: u64 = u64::MAX;

/// The lag of a stream that has none of its own, in milliseconds.
const LAG_DEFAULT_MS: i128 = 600_000;

/// The name under which [`Settings`] has the default of `min.insync.replicas`: a majority of the voters.
const MAJORITY: &str = "majority";

/// The operations of IncrementalAlterConfigs.
pub(super) const SET: i8 = 0;
pub(super) const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// The sources of values.
const SOURCE_TOPIC: i8 = 1;
pub(super) const SOURCE_CLUSTER: i8 = 3;
pub(super) const SOURCE_DEFAULT: i8 = 5;

/// A setting's name, an operation, and its value.
pub(crate) type Edit<'a> = (&'a str, i8, Option<&'a str>);

/// What a command needs to change a topic: limits, and settings to store.
pub(super) type Change = (StreamLimits, BTreeMap<String, String>);

/// A value of a setting: the name under which it is set, the value, and its source.
pub(super) type Value<'a> = (&'a str, &'a str, i8);

/// The settings that are set: those of the topic by their names, and those of the cluster by theirs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings(BTreeMap<String, String>);

fn span(millis: u64) -> Option<prost_types::Duration> {
    let seconds = millis / 1_000;
    let nanos = (millis % 1_000) as i32 * 1_000_000;
    Some(prost_types::Duration { seconds: seconds.cast_signed(), nanos })
}

/// A span in milliseconds; 0 for none.
fn millis(span: Option<prost_types::Duration>) -> u64 {
    let span = span.unwrap_or_default();
    span.seconds.cast_unsigned().saturating_mul(1_000).saturating_add(span.nanos as u64 / 1_000_000)
}

/// The limits that settings express, by their names; 0 is none.
fn numbers(limits: StreamLimits) -> [(&'static str, u64); 4] {
    [
        (AGE, millis(limits.max_age)),
        (BYTES, limits.max_bytes()),
        (LAG_MIN, millis(limits.compaction_lag)),
        (TOMBSTONE_AGE, millis(limits.tombstone_age)),
    ]
}

/// The fields of `new` that differ from `old`.
fn difference(new: StreamLimits, old: StreamLimits) -> StreamLimits {
    let changed_span = |new, old| if millis(new) == millis(old) { None } else { new };
    StreamLimits {
        max_age: changed_span(new.max_age, old.max_age),
        max_count: None,
        max_bytes: if new.max_bytes() == old.max_bytes() { None } else { new.max_bytes },
        compact: if new.compact() == old.compact() { None } else { new.compact },
        compaction_lag: changed_span(new.compaction_lag, old.compaction_lag),
        tombstone_age: changed_span(new.tombstone_age, old.tombstone_age),
    }
}

impl Settings {
    /// The settings of a topic, as its limits are now.
    pub(super) fn of(info: &TopicInfo) -> Self {
        let stored = info.topic.configs.iter();
        let mut all =
            Self(stored.map(|(name, value)| (name.clone(), value.trim().into())).collect());
        let limits = info.limits;
        if limits.compact() && all.get(POLICY).is_none() {
            all.set(POLICY, "compact");
        }
        let deletes =
            all.has_policy("delete") || limits.max_age.is_some() || limits.max_bytes() > 0;
        if (all.has_policy("compact"), all.has_policy("delete")) != (limits.compact(), deletes) {
            let policies = [("compact", limits.compact()), ("delete", deletes)].into_iter();
            let policies = policies.filter_map(|(policy, applies)| applies.then_some(policy));
            all.set(POLICY, &Vec::from_iter(policies).join(","));
        }
        for (index, (name, actual)) in numbers(limits).into_iter().enumerate() {
            let differs = |all: &Self| numbers(all.limits())[index].1 != actual;
            // Make the settings yield the actual limit: by the default, or else by a value. A lag
            // that the stream lacks can then only come from `LAG_MAX`.
            if differs(&all) {
                all.0.remove(name);
            }
            if differs(&all) && (actual > 0 || name != LAG_MIN) {
                all.set(name, &if actual > 0 { actual.to_string() } else { "-1".to_owned() });
            } else if differs(&all) {
                all.0.remove(LAG_MAX);
            }
        }
        all
    }

    /// Like [`Self::of`], but the limits of the prefix are not the topic's own. A tool that declares topics
    /// would otherwise try to delete them again and again.
    pub(super) fn described(info: &TopicInfo) -> Self {
        let mut all = Self::of(info);
        if !info.is_inherited {
            return all;
        }
        for Setting { name, synonym, .. } in SETTINGS.iter() {
            if !info.topic.configs.contains_key(*name)
                && let Some(value) = all.0.remove(*name)
            {
                all.set(synonym, &value);
            }
        }
        all
    }

    /// Adds the cluster's settings, and its `majority`. An existing topic keeps the retention that it has
    /// copied.
    pub(super) fn with_cluster(
        mut self,
        cluster: &[TopicDefault],
        majority: usize,
        is_new: bool,
    ) -> Self {
        self.set(MAJORITY, &majority.to_string());
        for setting in cluster.iter().filter(|setting| setting.is_set) {
            if is_new || !setting.name.starts_with("log.retention.") {
                self.set(&setting.name, &setting.value);
            }
        }
        self
    }

    /// The values of a setting. The first one applies.
    pub(super) fn values(&self, setting: &Setting) -> impl Iterator<Item = Value<'_>> + use<'_> {
        let Setting { name, synonym, default, .. } = *setting;
        let default = if name == REPLICAS { self.get(MAJORITY).or(default) } else { default };
        let own = self.get(name).map(|value| (name, value, SOURCE_TOPIC));
        let cluster = if synonym == name { None } else { self.get(synonym) };
        let cluster = cluster.map(|value| (synonym, value, SOURCE_CLUSTER));
        own.into_iter().chain(cluster).chain(default.map(|value| (synonym, value, SOURCE_DEFAULT)))
    }

    /// Writes the settings as CreateTopics returns them.
    pub(super) fn write(&self, response: &mut Writer) {
        let all = SETTINGS
            .iter()
            .filter_map(|setting| Some((setting.name, self.values(setting).next()?)));
        response.array(Vec::from_iter(all), |response, (name, (_, value, source))| {
            response.string(name);
            response.string(value);
            // Read-only, the source, and sensitive.
            response.bool(false);
            response.i8(source);
            response.bool(false);
            response.tags();
        });
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn set(&mut self, name: &str, value: &str) {
        self.0.insert(name.to_owned(), value.to_owned());
    }

    fn number(&self, name: &str) -> Option<i128> {
        self.get(name)?.parse().ok()
    }

    fn has_policy(&self, policy: &str) -> bool {
        self.get(POLICY).unwrap_or("delete").contains(policy)
    }

    /// The limits that the settings express. A limit of 0 means none, so a setting of 0 becomes 1.
    fn limits(&self) -> StreamLimits {
        let limit = |number: Option<i128>| {
            number.and_then(|number| u64::try_from(number).ok()).map_or(0, |number| number.max(1))
        };
        let retention = |name: &str| {
            let number = self.number(name).or_else(|| self.number(&format!("log.{name}")));
            if self.has_policy("delete") { limit(number) } else { 0 }
        };
        // A round of compaction follows the lag within a quarter of it.
        let half = self.number(LAG_MAX).map(|max| max / 2).filter(|half| *half < LAG_DEFAULT_MS);
        StreamLimits {
            max_age: span(retention(AGE)),
            max_count: None,
            max_bytes: Some(retention(BYTES)),
            compact: Some(self.has_policy("compact")),
            compaction_lag: span(limit(self.number(LAG_MIN).or(half))),
            tombstone_age: span(limit(self.number(TOMBSTONE_AGE))),
        }
    }

    /// The settings as a topic stores them. An empty value would remove one, so it becomes a space.
    fn stored(&self) -> BTreeMap<String, String> {
        // The limits of the streams already express this policy.
        let all = self.0.iter().filter(|(name, value)| *name != POLICY || *value != "compact");
        all.map(|(name, value)| (name.clone(), format!("{value:1}"))).collect()
    }

    /// The limits and stored settings of a new topic. A limit of 0 overrides one that the topic
    /// would inherit from its prefix or the cluster.
    pub(super) fn creation(&self) -> Change {
        let all = self.limits();
        let mut limits = difference(all, StreamLimits::default());
        let is_given = |name| self.get(name).is_some() || !self.has_policy("delete");
        limits.max_age = if is_given(AGE) { all.max_age } else { None };
        limits.max_bytes = if is_given(BYTES) { all.max_bytes } else { None };
        limits.compact = if self.get(POLICY).is_some() { all.compact } else { None };
        limits.max_count = (all.compact() || !self.has_policy("delete")).then_some(0);
        (limits, self.stored())
    }

    /// The change that makes these edits to a topic. A stream follows its own limits or those of its
    /// prefix, never both. So the topic copies what it inherits, and keeps all if it is set to no limit.
    pub(super) fn alter(
        info: &TopicInfo,
        edits: &[Edit<'_>],
        majority: usize,
    ) -> Result<Change, Failure> {
        let old = Self::of(info);
        let new = old.edited(edits, majority)?;
        let mut stored = new.stored();
        for name in info.topic.configs.keys() {
            stored.entry(name.clone()).or_default();
        }
        // Only what differs is sent, so that changes of different settings do not undo each other.
        stored.retain(|name, value| info.topic.configs.get(name) != Some(value));
        let all = new.limits();
        let none = StreamLimits::default();
        let changed = difference(all, info.limits);
        if changed == none && (info.is_inherited || old.get(AGE) == new.get(AGE)) {
            return Ok((changed, stored));
        }
        let mut set = edits.iter().filter(|(_, operation, _)| *operation != DELETE);
        let is_set = set.any(|(name, ..)| [AGE, BYTES, POLICY].contains(name));
        let keeps_all = (is_set || new.get(AGE).is_some()) && difference(all, none) == none;
        let count = info.limits.max_count.filter(|count| *count != KEEP_ALL);
        let count = count.or(keeps_all.then_some(KEEP_ALL));
        let mut limits = if info.is_inherited { all } else { changed };
        if info.is_inherited || count != info.limits.max_count {
            limits.max_count = Some(count.unwrap_or(0));
        }
        Ok((limits, stored))
    }

    /// The settings after these edits. `majority` is the number of nodes that sync a record.
    pub(super) fn edited(&self, edits: &[Edit<'_>], majority: usize) -> Result<Self, Failure> {
        let mut next = self.clone();
        edits.iter().try_for_each(|edit| next.edit(*edit, majority))?;
        let is_edited = |names: &[&str]| edits.iter().any(|(name, ..)| names.contains(name));
        if let (Some(min), Some(max)) = (next.number(LAG_MIN), next.number(LAG_MAX))
            && min > max
            && is_edited(&[LAG_MIN, LAG_MAX])
        {
            return Err(invalid(format!("{LAG_MIN} is {min}: use at most {LAG_MAX}, {max}")));
        }
        Ok(next)
    }

    fn edit(&mut self, (name, operation, text): Edit<'_>, majority: usize) -> Result<(), Failure> {
        let setting = Setting::named(name);
        if operation == DELETE {
            // Any other name is that of no setting, or of the cluster's.
            if setting.is_ok() {
                self.0.remove(name);
            }
            return Ok(());
        }
        let setting = setting?;
        let text = text.ok_or_else(|| invalid(format!("{name} is null: give a value")))?;
        let old = self.get(name).or(setting.default).unwrap_or_default();
        let value = match operation {
            SET => setting.parse(text)?,
            APPEND | SUBTRACT if setting.kind.is_list() => {
                let given = BTreeSet::from_iter(items(text));
                let had = BTreeSet::from_iter(items(old));
                let kept = items(old).filter(|item| operation == APPEND || !given.contains(item));
                let added = items(text).filter(|item| operation == APPEND && !had.contains(item));
                setting.parse(&Vec::from_iter(kept.chain(added)).join(","))?
            }
            APPEND | SUBTRACT => {
                return Err(invalid(format!("{name} is not a list: set or delete it")));
            }
            _ => {
                let message = format!("{operation} is not an operation on {name}: use 0 to 3");
                return Err(Failure::new(Code::INVALID_REQUEST, message));
            }
        };
        if name == REPLICAS && value.parse().is_ok_and(|count: usize| count > majority) {
            let hint = format!("use at most {majority}, a majority of the voters");
            return Err(invalid(format!("{name} cannot be {value}: {hint}")));
        } else if name == REMOTE && value == "true" {
            return Err(invalid(format!("{name} cannot be true: there is no tiered storage")));
        }
        self.set(name, &value);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::kafka::v1::Topic;

    const MAJORITY: usize = 2;

    fn given(configs: &[(&str, &str)], majority: usize) -> Result<Settings, Failure> {
        let edits = configs.iter().map(|(name, value)| (*name, SET, Some(*value)));
        Settings::default().edited(&Vec::from_iter(edits), majority)
    }

    /// A topic that was created with these settings.
    fn topic(settings: &Settings) -> TopicInfo {
        let (limits, configs) = settings.creation();
        TopicInfo { topic: Topic { configs, ..Topic::default() }, limits, ..TopicInfo::default() }
    }

    #[test]
    fn each_default_is_accepted_and_reported_as_set() {
        let defaults = SETTINGS.iter().filter_map(|setting| Some((setting.name, setting.default?)));
        let defaults = Vec::from_iter(defaults);
        let settings = given(&defaults, MAJORITY).unwrap();
        let reported = Settings::of(&topic(&settings));
        for (name, default) in &defaults {
            let value = reported.values(Setting::named(name).unwrap()).next();
            assert_eq!(value, Some((*name, *default, SOURCE_TOPIC)));
        }
    }

    #[test]
    fn retention_is_suspended_while_a_topic_is_only_compacted() {
        let mut info = topic(&given(&[(AGE, "1500"), (POLICY, "compact")], MAJORITY).unwrap());
        // Zero also lifts the limits that the topic would inherit.
        let unlimited = StreamLimits {
            max_age: span(0),
            max_count: Some(0),
            max_bytes: Some(0),
            compact: Some(true),
            ..StreamLimits::default()
        };
        assert_eq!(info.limits, unlimited);
        // A stream reports a lifted limit as absent.
        info.limits = StreamLimits { compact: Some(true), ..StreamLimits::default() };
        let (limits, _) = Settings::alter(&info, &[(POLICY, DELETE, None)], MAJORITY).unwrap();
        assert_eq!((limits.max_age, limits.compact), (span(1_500), Some(false)));
    }

    #[test]
    fn the_lag_is_the_minimum_or_else_within_the_maximum() {
        let lag = |configs: &[_]| given(configs, MAJORITY).unwrap().limits().compaction_lag;
        assert_eq!(lag(&[(LAG_MAX, "4000")]), span(2_000));
        assert_eq!(lag(&[(LAG_MAX, "4000"), (LAG_MIN, "3000")]), span(3_000));
        assert_eq!(lag(&[(LAG_MAX, "86400000")]), span(0));
    }

    #[test]
    fn native_limits_override_the_stored_settings() {
        let mut info = topic(&given(&[(AGE, "1500"), (BYTES, "9")], MAJORITY).unwrap());
        info.topic.configs.insert("log.retention.ms".into(), "7".into());
        info.limits =
            StreamLimits { max_bytes: Some(5), compact: Some(true), ..Default::default() };
        let settings = Settings::of(&info);
        let values = [AGE, BYTES, POLICY].map(|name| settings.get(name).unwrap());
        assert_eq!(values, ["-1", "5", "compact,delete"]);
    }

    #[test]
    fn a_wrong_value_or_a_promise_that_cannot_be_kept_is_refused_by_name() {
        for configs in [
            &[("message.format.version", "3.0")][..],
            &[(POLICY, "compact,archive")],
            &[(LAG_MIN, "-1")],
            &[(LAG_MIN, "2"), (LAG_MAX, "1")],
            &[("compression.gzip.level", "0")],
            &[("min.cleanable.dirty.ratio", "1.5")],
            &[("leader.replication.throttled.replicas", "*,0:1")],
            &[(REPLICAS, "3")],
            &[(REMOTE, "TRUE")],
        ] {
            let message = given(configs, MAJORITY).unwrap_err().message;
            assert!(message.contains(configs[0].0), "{message}");
        }
    }
}
