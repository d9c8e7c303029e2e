//! `lock acquire --once-per`: chooses the one host that runs a schedule of a cron job.
//!
//! A key has the time at which the last winner was started, and a host wins by replacing it in a
//! transaction. Cron starts each host by that host's clock, so the times of one schedule are close
//! even if the clocks differ, and they need no alignment with the period. The claim comes before
//! the lock, so a loser never waits, and a winner waits for a run that outlasts its period.

use prost_types::Timestamp;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::cli::{Error, common::parse_duration, context::Context, output::say};
use quorate_client::{Condition, Delete, Kv, Put, Revision, Txn};
use quorate_runtime::Clock;
use quorate_types::{Duration, LogTime};

/// The pause before another attempt during an outage.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A claim that is a period and this much ahead comes from a wrong clock.
const AHEAD_MAX: Duration = Duration::from_secs(60);

pub(super) fn parse_period(text: &str) -> Result<Duration, String> {
    let period = parse_duration(text).map_err(|error| error.to_string())?;
    if period < Duration::from_secs(1) {
        return Err(format!("`{text}` is less than 1s"));
    }
    Ok(period)
}

/// Returns the claim if this process runs the current schedule of the lock `name`.
pub(super) async fn claim(
    context: &Context,
    name: &str,
    period: Duration,
    owner: &str,
) -> Result<Option<Claim>, Error> {
    let start = Clock::start().wall();
    let mut claim = Claim {
        // With the lock's name in front, it is in the lock's namespace.
        key: format!("{name}/last-run"),
        value: format!("{} {owner} {}", start.to_timestamp(), Uuid::new_v4()),
        replaced: None,
        start,
        period,
    };
    let kv = context.client.kv();
    let began = Instant::now();
    loop {
        match claim.attempt(&kv).await {
            Ok(Attempt::Won) => return Ok(Some(claim)),
            Ok(Attempt::Lost) => return Ok(None),
            Ok(Attempt::Conflict) => {}
            Err(Error::Call(error))
                if (error.is_outage() || error.outcome_unknown())
                    && began.elapsed() < context.client.reconnect_timeout() =>
            {
                sleep(RETRY_INTERVAL).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// The result of one attempt to claim a schedule.
enum Attempt {
    Won,
    Lost,
    /// The key changed between the read and the write.
    Conflict,
}

pub(super) struct Claim {
    key: String,
    /// Unique, so that a write with an unknown outcome is recognized.
    value: String,
    /// The value of the key before this claim.
    replaced: Option<Vec<u8>>,
    start: LogTime,
    period: Duration,
}

impl Claim {
    /// Leaves the schedule to another host, unless a later one has been claimed.
    pub(super) async fn give_back(self, kv: &Kv) {
        let ours = Txn::new().when(Condition::value(self.key.clone(), self.value));
        let undo = match self.replaced {
            Some(replaced) => ours.then(Put::new(self.key, replaced)),
            None => ours.then(Delete::key(self.key)),
        };
        if let Err(error) = kv.txn(undo).await {
            say(&format!("warning: other hosts may skip this schedule: {error}"));
        }
    }

    /// Reads the last claim, and replaces it if it belongs to an earlier schedule.
    async fn attempt(&mut self, kv: &Kv) -> Result<Attempt, Error> {
        let key = || self.key.clone();
        let last = kv.get(key()).await?;
        let unchanged = match &last {
            None => Condition::missing(key()),
            Some(last) if last.value == self.value.as_bytes() => return Ok(Attempt::Won),
            Some(last) if !self.is_due(&String::from_utf8_lossy(&last.value))? => {
                return Ok(Attempt::Lost);
            }
            Some(last) => Condition::unchanged_since(key(), Revision::new(last.mod_revision)),
        };
        self.replaced = last.map(|last| last.value.to_vec());
        let replace = Txn::new().when(unchanged).then(Put::new(key(), self.value.clone()));
        Ok(if kv.txn(replace).await?.succeeded { Attempt::Won } else { Attempt::Conflict })
    }

    /// Whether the claim `last` belongs to an earlier schedule.
    fn is_due(&self, last: &str) -> Result<bool, Error> {
        let key = &self.key;
        let Some(time) = last.split(' ').next().and_then(|word| word.parse::<Timestamp>().ok())
        else {
            let what = format!("--once-per needs the key {key:?}, which has another use");
            return Err(Error::with_hint(what, "choose another name for the lock"));
        };
        let last = LogTime::from_timestamp(time);
        // Otherwise all hosts would be silent losers until that time.
        if last.since(self.start) > self.period.saturating_add(AHEAD_MAX) {
            let what = format!("the last run is in the future, at {time}");
            let hint = format!("correct the hosts' clocks, then run `quorate kv delete {key:?}`");
            return Err(Error::with_hint(what, hint));
        }
        // Starts of one schedule are close, and those of two are about a period apart.
        Ok(self.start.since(last) >= self.period / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_less_than_half_a_period_apart_are_one_schedule() {
        let claim = Claim {
            key: "job/last-run".to_owned(),
            value: String::new(),
            replaced: None,
            start: LogTime::from_timestamp("2026-03-01T12:00:00Z".parse().expect("a time")),
            period: Duration::from_secs(3_600),
        };
        for (last, is_due) in [
            ("2026-03-01T11:00:09Z host", Some(true)),
            ("2026-03-01T11:30:00Z host", Some(true)),
            ("2026-03-01T11:30:01Z host", Some(false)),
            ("2026-03-01T12:00:09Z host", Some(false)),
            ("2026-03-01T13:00:09Z host", Some(false)),
            ("2026-03-02T12:00:00Z host", None),
            ("hello", None),
        ] {
            assert_eq!(claim.is_due(last).ok(), is_due, "{last}");
        }
    }
}
