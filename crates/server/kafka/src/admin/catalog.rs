//! The settings of a topic in Kafka 4.4: their types, bounds and defaults, and what they do here.
//!
//! Only the default of `retention.ms` differs from Kafka's.

use self::Kind::{Choice, Int, Long, Policies, Ratio, Replicas, Switch};
use crate::errors::{Code, Failure};

pub(super) const POLICY: &str = "cleanup.policy";
pub(super) const TOMBSTONE_AGE: &str = "delete.retention.ms";
pub(super) const LAG_MAX: &str = "max.compaction.lag.ms";
pub(super) const BATCH_BYTES: &str = "max.message.bytes";
pub(super) const LAG_MIN: &str = "min.compaction.lag.ms";
pub(super) const REPLICAS: &str = "min.insync.replicas";
pub(super) const REMOTE: &str = "remote.storage.enable";
pub(super) const BYTES: &str = "retention.bytes";
pub(super) const AGE: &str = "retention.ms";

const INT_MAX: i64 = i32::MAX as i64;
const NEVER: &str = "9223372036854775807";
const STORED: &str = "Only stored: it tunes a broker of Kafka.";

/// The type of a setting, with its bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Switch,
    Choice(&'static [&'static str]),
    /// The minimum and the maximum.
    Int(i64, i64),
    /// The minimum.
    Long(i64),
    Ratio,
    Policies,
    Replicas,
}

impl Kind {
    /// The type's number in DescribeConfigs.
    pub(super) const fn code(self) -> i8 {
        match self {
            Switch => 1,
            Choice(_) => 2,
            Int(..) => 3,
            Long(_) => 5,
            Ratio => 6,
            Policies | Replicas => 7,
        }
    }

    pub(super) const fn is_list(self) -> bool {
        matches!(self, Policies | Replicas)
    }
}

/// A setting of a topic.
#[derive(Debug)]
pub(super) struct Setting {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// Without a default, it is reported only if it is set.
    pub(super) default: Option<&'static str>,
    /// The name of the brokers' setting with its default; may be empty.
    pub(super) synonym: &'static str,
    pub(super) documentation: &'static str,
}

const fn row(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    synonym: &'static str,
    documentation: &'static str,
) -> Setting {
    Setting { name, kind, default: Some(default), synonym, documentation }
}

/// All settings, ordered by name.
#[rustfmt::skip]
pub(super) static SETTINGS: [Setting; 38] = [
    row(POLICY, Policies, "delete", "log.cleanup.policy", "With delete the retention applies; with compact the last record of each key stays."),
    row("compression.gzip.level", Int(-1, 9), "-1", "compression.gzip.level", STORED),
    row("compression.lz4.level", Int(1, 17), "9", "compression.lz4.level", STORED),
    row("compression.type", Choice(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]), "producer", "compression.type", "The compression of fetched batches."),
    row("compression.zstd.level", Int(-131_072, 22), "3", "compression.zstd.level", STORED),
    row(TOMBSTONE_AGE, Long(0), "86400000", "log.cleaner.delete.retention.ms", "How long a tombstone stays after compaction."),
    row("errors.deadletterqueue.group.enable", Switch, "false", "", STORED),
    row("file.delete.delay.ms", Long(0), "60000", "log.segment.delete.delay.ms", STORED),
    row("flush.messages", Long(1), NEVER, "log.flush.interval.messages", "Always met: each batch is synced."),
    row("flush.ms", Long(0), NEVER, "log.flush.interval.ms", "Always met: each batch is synced."),
    row("follower.replication.throttled.replicas", Replicas, "", "", STORED),
    row("index.interval.bytes", Int(0, INT_MAX), "4096", "log.index.interval.bytes", STORED),
    Setting { default: None, ..row("internal.segment.bytes", Int(-INT_MAX - 1, INT_MAX), "", "", STORED) },
    row("leader.replication.throttled.replicas", Replicas, "", "", STORED),
    row("local.retention.bytes", Long(-2), "-2", "log.local.retention.bytes", STORED),
    row("local.retention.ms", Long(-2), "-2", "log.local.retention.ms", STORED),
    row(LAG_MAX, Long(1), NEVER, "log.cleaner.max.compaction.lag.ms", "Compaction reaches a record within this time."),
    row("max.decompressed.message.bytes", Int(1, INT_MAX - 8), "2147483639", "max.decompressed.message.bytes", "The largest record of a compressed batch."),
    row(BATCH_BYTES, Int(0, INT_MAX), "1048588", "message.max.bytes", "The largest batch, as the producer sends it. A record has at most 3 MiB and a batch 10 MiB after decompression."),
    row("message.timestamp.after.max.ms", Long(0), "3600000", "log.message.timestamp.after.max.ms", "How far a timestamp may be in the future."),
    row("message.timestamp.before.max.ms", Long(0), NEVER, "log.message.timestamp.before.max.ms", "How far a timestamp may be in the past."),
    row("message.timestamp.type", Choice(&["CreateTime", "LogAppendTime"]), "CreateTime", "log.message.timestamp.type", "Whether the producer or the cluster sets timestamps."),
    row("min.cleanable.dirty.ratio", Ratio, "0.5", "log.cleaner.min.cleanable.ratio", STORED),
    row(LAG_MIN, Long(0), "0", "log.cleaner.min.compaction.lag.ms", "How long a record stays uncompacted. If no lag is set, it is 10 minutes."),
    row(REPLICAS, Int(1, INT_MAX), "1", REPLICAS, "At most a majority of the voters, which syncs each batch."),
    row("preallocate", Switch, "false", "log.preallocate", STORED),
    row("remote.copy.lag.bytes", Long(-1), "-1", "log.remote.copy.lag.bytes", STORED),
    row("remote.copy.lag.ms", Long(-1), "0", "log.remote.copy.lag.ms", STORED),
    row("remote.log.copy.disable", Switch, "false", "", STORED),
    row("remote.log.delete.on.disable", Switch, "false", "", STORED),
    row(REMOTE, Switch, "false", "", "Always false: there is no tiered storage."),
    row(BYTES, Long(i64::MIN), "-1", "log.retention.bytes", "The size of a partition without compression; -1 is unlimited."),
    row(AGE, Long(-1), "-1", "log.retention.ms", "How long a record stays after its append; -1 is unlimited."),
    row("segment.bytes", Int(1 << 20, INT_MAX), "1073741824", "log.segment.bytes", STORED),
    row("segment.index.bytes", Int(4, INT_MAX), "10485760", "log.index.size.max.bytes", STORED),
    row("segment.jitter.ms", Long(0), "0", "log.roll.jitter.ms", STORED),
    row("segment.ms", Long(1), "604800000", "log.roll.ms", STORED),
    row("unclean.leader.election.enable", Switch, "false", "unclean.leader.election.enable", "Only stored: a node that lacks records never leads."),
];

pub(super) fn invalid(message: String) -> Failure {
    Failure::new(Code::INVALID_CONFIG, message)
}

/// The items of a list.
pub(super) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(move |_| !list.trim().is_empty())
}

impl Setting {
    pub(super) fn named(name: &str) -> Result<&'static Self, Failure> {
        let found = SETTINGS.iter().find(|setting| setting.name == name);
        found.ok_or_else(|| invalid(format!("{name:.80} is not a setting of a topic in Kafka 4")))
    }

    /// Checks a value, and spells it as Kafka reports it.
    pub(super) fn parse(&self, text: &str) -> Result<String, Failure> {
        let text = text.trim();
        let number =
            |min, max| text.parse().ok().filter(|number: &i64| (min..=max).contains(number));
        let is_replica = |item: &str| {
            let is_number = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
            item.split_once(':')
                .is_some_and(|(partition, id)| is_number(partition) && is_number(id))
        };
        let unit = match self.name.rsplit('.').next() {
            Some("ms") => "a number of milliseconds",
            Some("bytes") => "a number of bytes",
            _ => "a number",
        };
        let (value, hint) = match self.kind {
            Switch => {
                let value = Some(text.to_ascii_lowercase());
                (value.filter(|value| value == "true" || value == "false"), "true or false".into())
            }
            Choice(all) => (all.contains(&text).then(|| text.to_owned()), all.join(", ")),
            Int(min, max) => {
                // The bounds -1 to 9 are those of `compression.gzip.level`, which must not be 0.
                let value = number(min, max).filter(|value| (*value, min, max) != (0, -1, 9));
                (value.map(|value| value.to_string()), format!("{unit} from {min} to {max}"))
            }
            Long(min) => {
                let value = number(min, i64::MAX).map(|value| value.to_string());
                (value, if min == i64::MIN { unit.into() } else { format!("{unit} from {min}") })
            }
            Ratio => {
                let value = text.parse().ok().filter(|ratio: &f64| (0.0..=1.0).contains(ratio));
                (value.map(|ratio| format!("{ratio:?}")), "a number from 0 to 1".into())
            }
            Policies => {
                let is_valid = items(text).all(|item| item == "compact" || item == "delete");
                let first = items(text).next();
                let other = items(text).find(|item| Some(*item) != first);
                let value = Vec::from_iter(first.into_iter().chain(other)).join(",");
                (is_valid.then_some(value), "compact, delete, or both".into())
            }
            Replicas => {
                let is_valid =
                    text == "*" || items(text).all(|item| item.is_empty() || is_replica(item));
                let value = is_valid.then(|| Vec::from_iter(items(text)).join(","));
                (value, "* or a list of PARTITION:BROKER".into())
            }
        };
        value.ok_or_else(|| invalid(format!("{} cannot be \"{text:.80}\": use {hint}", self.name)))
    }
}
