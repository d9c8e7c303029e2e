//! The cluster's settings for topics, under the names that Kafka's brokers use (decision 69).
//!
//! A new topic copies the retention, so no change here deletes a record. The limits of batches apply
//! to each topic that has none of its own. The front end creates topics as the other settings say.

use std::collections::BTreeMap;

use crate::{
    core::{
        Command, Error, Key, NO_STREAMS, Policy, Record, Require, Requirement, Retry, Table, View,
        WriteBuffer, audit::list, done, invalid, limits::check_metadata, rows::write_buffer::load,
    },
    kafka::rows::PARTITIONS_MAX,
};
use quorate_proto::{
    command::v1::{Origin, Outcome, Refusal, outcome::Result as Answer},
    event::v1::{
        GetTopicDefaultsResponse, SetTopicDefaultsRequest, SetTopicDefaultsResponse, TopicDefault,
    },
};
use quorate_store::{Reader, StoreError};

/// A setting's name, its default, and the bounds of a number. Without bounds it is a switch.
type Setting = (&'static str, &'static str, Option<(i64, i64)>);

const SETTINGS: [Setting; 7] = [
    ("auto.create.topics.enable", "true", None),
    ("log.message.timestamp.after.max.ms", "3600000", Some((0, i64::MAX))),
    ("log.message.timestamp.before.max.ms", "9223372036854775807", Some((0, i64::MAX))),
    ("log.retention.bytes", "-1", Some((-1, i64::MAX))),
    ("log.retention.ms", "-1", Some((-1, i64::MAX))),
    ("message.max.bytes", "1048588", Some((0, i32::MAX as i64))),
    ("num.partitions", "1", Some((1, PARTITIONS_MAX as i64))),
];

/// The settings that an administrator has set.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Defaults {
    #[prost(btree_map = "string, string", tag = "1")]
    set: BTreeMap<String, String>,
}

impl Defaults {
    pub(super) fn load(reader: &dyn Reader) -> Result<Self, StoreError> {
        Ok(load(reader, &Key::of(Table::KafkaDefaults))?.unwrap_or_default())
    }

    /// The value of a setting; empty if there is no such setting.
    pub(super) fn get(&self, name: &str) -> &str {
        let default = || SETTINGS.iter().find(|setting| setting.0 == name).map(|setting| setting.1);
        self.set.get(name).map(String::as_str).or_else(default).unwrap_or_default()
    }

    fn to_wire(&self) -> Vec<TopicDefault> {
        let describe = |(name, ..): Setting| TopicDefault {
            name: name.to_owned(),
            value: self.get(name).to_owned(),
            is_set: self.set.contains_key(name),
        };
        SETTINGS.map(describe).into()
    }
}

/// A value in its usual spelling; `None` restores the default.
fn parse(name: &str, value: &str) -> Result<Option<String>, Refusal> {
    let Some((_, _, bounds)) = SETTINGS.into_iter().find(|setting| setting.0 == name) else {
        let known = SETTINGS.map(|setting| setting.0).join(", ");
        return Err(invalid(format!("the cluster has no setting {name:.80}: use {known}")));
    };
    let wrong = |hint: &str| invalid(format!("{name} cannot be \"{value:.80}\": use {hint}"));
    let unit = match name.rsplit('.').next() {
        Some("ms") => " of milliseconds",
        Some("bytes") => " of bytes",
        _ => "",
    };
    match bounds {
        _ if value.is_empty() => Ok(None),
        None => {
            let mut known = ["true", "false"].into_iter();
            let switch = known.find(|known| known.eq_ignore_ascii_case(value.trim()));
            Ok(Some(switch.ok_or_else(|| wrong("true or false"))?.to_owned()))
        }
        Some((min, max)) => match value.trim().parse::<i64>() {
            Ok(number) if (min..=max).contains(&number) => Ok(Some(number.to_string())),
            _ if max == i64::MAX => Err(wrong(&format!("a number{unit} from {min}"))),
            _ => Err(wrong(&format!("a number{unit} from {min} to {max}"))),
        },
    }
}

impl Command for SetTopicDefaultsRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::control(&[], Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::ADMINISTRATOR);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        let changes = self.settings.iter().map(|(name, value)| format!("{name}={}", value.trim()));
        vec![Record::new("SetTopicDefaults", "", list(changes))]
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.settings.is_empty() {
            return Err(invalid("`settings` is empty; set one, such as num.partitions"));
        }
        check_metadata(&self.settings)?;
        self.settings.iter().try_for_each(|(name, value)| parse(name, value).map(drop))
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let mut defaults = Defaults::load(buffer)?;
        for (name, value) in &self.settings {
            match parse(name, value)? {
                Some(value) => defaults.set.insert(name.clone(), value),
                None => defaults.set.remove(name),
            };
        }
        if defaults.set.is_empty() {
            buffer.delete(Key::of(Table::KafkaDefaults));
        } else {
            buffer.save(Key::of(Table::KafkaDefaults), &defaults);
        }
        done(SetTopicDefaultsResponse { settings: defaults.to_wire() })
    }
}

impl View {
    /// `event.v1.EventService/GetTopicDefaults`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn topic_defaults(&self) -> Result<GetTopicDefaultsResponse, StoreError> {
        Ok(GetTopicDefaultsResponse { settings: Defaults::load(self.reader().as_ref())?.to_wire() })
    }
}
