//! Sizes a node's budgets of memory from its limit (decision 74).
//!
//! A limit only lowers defaults, so a setting that is given wins. Each budget decides what this node
//! admits or caches. None decides how an entry is applied, so members may have different limits.

use super::{
    error::{ConfigError, refuse},
    table::{Config, Settings},
};

const MIB: u64 = 1 << 20;

/// The smallest limit with which a node starts, in bytes.
const LIMIT_BYTES_MIN: u64 = 384 * MIB;

/// The part of the limit that is not divided, in bytes: for the program, the smallest buffers, and the
/// copies of requests on their way through the log and the store. Floods of large values take that much.
const RESERVED_BYTES: u64 = 256 * MIB;

/// What the largest request needs besides its message, in bytes: a batch of Kafka's is decompressed.
const DECODED_BYTES_MAX: u64 = 12 * MIB;

/// The measured memory of an idle connection and of an open stream, in bytes.
const CONNECTION_BYTES: u64 = 24 << 10;
const STREAM_BYTES: u64 = 20 << 10;

/// The settings whose defaults a limit lowers, each with the bytes that one of its units takes. The
/// last one is a part of `sql_memory`.
pub(crate) const SIZED: [(&str, u64); 8] = [
    ("index_memory", 1),
    ("buffer_memory", 1),
    ("sql_memory", 1),
    ("unauthenticated_memory", 1),
    ("connections_max", CONNECTION_BYTES),
    ("streams_max", STREAM_BYTES),
    ("calls_max", 16 << 10),
    ("sql_queries_max", 0),
];

impl Settings {
    /// Merges this layer with the defaults, which its `memory_limit` lowers.
    #[must_use]
    pub fn over_defaults(self) -> Config {
        let defaults = self.clone().over_config(Config::default()).sized_defaults();
        self.over_config(defaults)
    }
}

impl Config {
    /// The defaults for this configuration's limit.
    pub(crate) fn sized_defaults(&self) -> Self {
        let all = Self::default();
        let count = |bytes_each, max| self.part(bytes_each, max as u64) as usize;
        // A connection gets a quarter of the buffers, and that must fit the largest request.
        let request = (self.message_bytes_max as u64).saturating_add(DECODED_BYTES_MAX);
        let buffers_min = request.saturating_mul(4).min(all.buffer_memory);
        Self {
            index_memory: self.part(4, all.index_memory),
            buffer_memory: self.part(16, all.buffer_memory).max(buffers_min),
            sql_memory: self.part(8, all.sql_memory).max(32 * MIB),
            unauthenticated_memory: self.part(32, all.unauthenticated_memory).max(4 * MIB),
            connections_max: count(128 << 10, all.connections_max),
            streams_max: count(56 << 10, all.streams_max),
            calls_max: count(512 << 10, all.calls_max),
            sql_queries_max: count(16 * MIB, all.sql_queries_max),
            ..all
        }
    }

    /// The memory of each cache that has no setting, in bytes, if it has at most `max` without a limit.
    pub(crate) fn cache_bytes(&self, max: u64) -> u64 {
        self.part(32, max).max(8 * MIB)
    }

    /// How much of the index stays in memory, in bytes. Other members may accept more keys than this
    /// one, and a merge holds parts of the index twice.
    pub(crate) fn resident_index_bytes(&self) -> u64 {
        let given = if self.index_memory == 0 { u64::MAX } else { self.index_memory };
        let index = given.max(self.part(4, u64::MAX));
        self.part(2, index.saturating_add(index / 8))
    }

    pub(super) fn check_memory_limit(&self) -> Result<(), ConfigError> {
        if !(1..LIMIT_BYTES_MIN).contains(&self.memory_limit) {
            return Ok(());
        }
        let reason = format!(
            "the limit of memory is {} MiB, and a node needs {} MiB: raise this setting, or else the \
             limit of the container",
            self.memory_limit / MIB,
            LIMIT_BYTES_MIN / MIB
        );
        refuse("--memory-limit", reason)
    }

    /// The limit without the reserve, divided by `divisor`, and at most `max`.
    fn part(&self, divisor: u64, max: u64) -> u64 {
        let divided = self.memory_limit.saturating_sub(RESERVED_BYTES);
        if self.memory_limit == 0 { max } else { (divided / divisor).min(max) }
    }

    /// The values of [`SIZED`].
    pub(crate) const fn sized_values(&self) -> [u64; SIZED.len()] {
        [
            self.index_memory,
            self.buffer_memory,
            self.sql_memory,
            self.unauthenticated_memory,
            self.connections_max as u64,
            self.streams_max as u64,
            self.calls_max as u64,
            self.sql_queries_max as u64,
        ]
    }

    /// The settings that are above their defaults, if the budgets together exceed the limit.
    pub(crate) fn excessive_settings(&self) -> Vec<&'static str> {
        let mut total = 0_u64;
        let mut raised = Vec::new();
        let values = self.sized_values().into_iter().zip(self.sized_defaults().sized_values());
        for ((name, bytes_each), (value, default)) in SIZED.into_iter().zip(values) {
            let value = if value == 0 { u64::MAX } else { value };
            total = total.saturating_add(value.saturating_mul(bytes_each));
            raised.extend((value > default && bytes_each > 0).then_some(name));
        }
        if (1..total).contains(&self.memory_limit) { raised } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(toml: &str) -> Config {
        Settings::from_toml(&format!("data_dir = 'd'\n{toml}")).unwrap().over_defaults()
    }

    #[test]
    fn a_limit_only_lowers_defaults_and_each_result_is_valid() {
        let defaults = Config::default().sized_values();
        for toml in ["", "memory_limit = 0", "memory_limit = '17GiB'"] {
            assert_eq!(config(toml).sized_values(), defaults, "{toml}");
        }
        assert_eq!(config("").resident_index_bytes(), u64::MAX);
        for mib in [384, 400, 512, 700] {
            let sized = config(&format!("memory_limit = '{mib}MiB'"));
            assert!(sized.sized_values().iter().zip(defaults).all(|(value, max)| *value < max));
            assert!(sized.buffer_memory / 4 >= 18 * MIB, "a frame of Kafka's and its batch fit");
            assert!(sized.excessive_settings().is_empty() && sized.validate().is_ok(), "{mib}");
        }
        let small = config("memory_limit = '383MiB'").validate().unwrap_err().to_string();
        assert!(small.starts_with("--memory-limit") && small.contains("is 383 MiB"), "{small}");
    }

    #[test]
    fn a_given_setting_wins_and_is_named_if_the_budgets_exceed_the_limit() {
        let given = |toml| config(&format!("memory_limit = '2GiB'\n{toml}"));
        assert_eq!(given("index_memory = '4GiB'").index_memory, 4 << 30);
        assert_eq!(given("index_memory = 0").resident_index_bytes(), 896 * MIB);
        for (toml, named) in [
            ("index_memory = '640MiB'", &[][..]),
            ("index_memory = 0", &["index_memory"]),
            ("sql_memory = '1GiB'\nstreams_max = 65536", &["sql_memory", "streams_max"]),
        ] {
            assert_eq!(given(toml).excessive_settings(), named, "{toml}");
        }
    }
}
