//! Settings of a cluster. Nothing here changes while it runs.

use quorate_types::{Duration, NodeId};

/// Settings of a cluster. All members should use the same, but safety does not depend on it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// This member's id.
    pub id: NodeId,
    /// The interval between heartbeats. Default 50 ms.
    pub heartbeat_interval: Duration,
    /// The shortest time without a heartbeat after which a follower campaigns. For the same time
    /// after a heartbeat it rejects other candidates. Default 300 ms.
    pub election_timeout_min: Duration,
    /// The longest election timeout. A leader that hears no quorum for this long steps down.
    /// Default 600 ms.
    pub election_timeout_max: Duration,
    /// The maximum number of append messages in flight to each member. Default 128.
    pub inflight_messages_max: usize,
    /// The most bytes of entries in flight to each member. Default 8 MiB.
    pub inflight_bytes_max: usize,
    /// The most bytes of entries in one append message; a larger entry is sent alone. Default 1
    /// MiB.
    pub append_bytes_max: usize,
    /// The most entries in one append message. Default 4,096.
    pub append_entries_max: usize,
    /// The most bytes of entries handed out to be applied at once. Default 1 MiB.
    pub apply_bytes_max: usize,
    /// The most bytes of uncommitted entries; beyond it, proposals are rejected. Default 64 MiB.
    pub uncommitted_bytes_max: usize,
    /// The most bytes of entries that the state machine has yet to apply. Beyond it, a follower
    /// stops acknowledging, and a leader rejects commands that make the state grow. Default 64 MiB.
    pub unapplied_bytes_max: usize,
    /// The seed of this member's random numbers. Give each member another one.
    pub seed: u64,
}

impl Config {
    /// The defaults for a member, with its id as the seed.
    #[must_use]
    pub fn new(id: NodeId) -> Self {
        Self { id, seed: id.value(), ..Self::default() }
    }

    /// Checks that the settings fit together.
    ///
    /// # Errors
    /// If a setting is invalid; the error names the first one.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.id.is_zero() {
            return Err(ConfigError::NoId);
        }
        if self.heartbeat_interval.is_zero() {
            return Err(ConfigError::NoHeartbeat);
        }
        if self.election_timeout_min < self.heartbeat_interval.saturating_mul(2) {
            return Err(ConfigError::ElectionTooShort);
        }
        if self.election_timeout_max <= self.election_timeout_min {
            return Err(ConfigError::ElectionNotSpread);
        }
        let sizes = [
            self.inflight_messages_max,
            self.inflight_bytes_max,
            self.append_bytes_max,
            self.append_entries_max,
            self.apply_bytes_max,
            self.uncommitted_bytes_max,
            self.unapplied_bytes_max,
        ];
        if sizes.contains(&0) {
            return Err(ConfigError::ZeroSize);
        }
        Ok(())
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            id: NodeId::ZERO,
            heartbeat_interval: Duration::from_millis(50),
            election_timeout_min: Duration::from_millis(300),
            election_timeout_max: Duration::from_millis(600),
            inflight_messages_max: 128,
            inflight_bytes_max: 8 << 20,
            append_bytes_max: 1 << 20,
            append_entries_max: 4_096,
            apply_bytes_max: 1 << 20,
            uncommitted_bytes_max: 64 << 20,
            unapplied_bytes_max: 64 << 20,
            seed: 0,
        }
    }
}

/// Why a [`Config`] is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// 0 is reserved for "no node".
    #[error("the node id is 0, which is reserved: give each node an id from 1 on")]
    NoId,
    /// The heartbeat interval is zero.
    #[error("the heartbeat interval is zero")]
    NoHeartbeat,
    /// One lost heartbeat would start an election.
    #[error("the election timeout is below two heartbeat intervals")]
    ElectionTooShort,
    /// The election timeouts are too close together, so members would keep campaigning at the same
    /// time.
    #[error("the largest election timeout is not above the smallest")]
    ElectionNotSpread,
    /// A size limit is zero, so nothing would be sent or applied.
    #[error("a limit in bytes, entries or messages is zero")]
    ZeroSize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_that_cannot_work_is_refused() {
        let good = Config::new(NodeId::new(1));
        assert_eq!(good.validate(), Ok(()));
        assert_eq!(Config::default().validate(), Err(ConfigError::NoId));
        let bad = Config { election_timeout_max: good.election_timeout_min, ..good.clone() };
        assert_eq!(bad.validate(), Err(ConfigError::ElectionNotSpread));
        let bad = Config { heartbeat_interval: good.election_timeout_min, ..good.clone() };
        assert_eq!(bad.validate(), Err(ConfigError::ElectionTooShort));
        let bad = Config { heartbeat_interval: Duration::ZERO, ..good.clone() };
        assert_eq!(bad.validate(), Err(ConfigError::NoHeartbeat));
        let bad = Config { apply_bytes_max: 0, ..good };
        assert_eq!(bad.validate(), Err(ConfigError::ZeroSize));
    }
}
