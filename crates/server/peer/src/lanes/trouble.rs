//! Decides when a failure to resolve or dial a peer is reported. It reads no clock.
//!
//! A lane tries again every second, so most failures repeat one that was logged.

use quorate_types::{Duration, Instant};

/// A failure is reported once it has lasted this long. Members do not start at the same moment.
pub(crate) const REPORT_DELAY: Duration = Duration::from_secs(1);

/// The shortest time between two log lines about one peer.
const NEW_REASON_INTERVAL: Duration = Duration::from_secs(5);

/// The interval at which the same reason is logged again.
const SAME_REASON_INTERVAL: Duration = Duration::from_secs(60);

/// Where a failure is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    Nowhere,
    Status,
    StatusAndLog,
}

/// The failures of the connections to one peer.
#[derive(Debug, Default)]
pub(crate) struct Trouble {
    since: Option<Instant>,
    logged_at: Option<Instant>,
    logged_reason: String,
}

impl Trouble {
    pub(crate) fn failed(&mut self, now: Instant, reason: &str) -> Report {
        if now.since(*self.since.get_or_insert(now)) < REPORT_DELAY {
            return Report::Nowhere;
        }
        let interval =
            if self.logged_reason == reason { SAME_REASON_INTERVAL } else { NEW_REASON_INTERVAL };
        if self.logged_at.is_some_and(|at| now.since(at) < interval) {
            return Report::Status;
        }
        self.logged_at = Some(now);
        self.logged_reason = reason.to_owned();
        Report::StatusAndLog
    }

    pub(crate) fn end(&mut self) {
        self.since = None;
        self.logged_reason.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_failure_is_logged_soon_and_never_floods_the_log() {
        let logged = |reason: fn(u64) -> String| {
            let mut trouble = Trouble::default();
            Vec::from_iter((0..70).filter(|&second| {
                let now = Instant::ZERO.after(Duration::from_secs(second));
                trouble.failed(now, &reason(second)) == Report::StatusAndLog
            }))
        };
        assert_eq!(logged(|_| "refused".to_owned()), [1, 61]);
        assert_eq!(logged(|second| (second < 30).to_string()), [1, 30]);
        assert_eq!(logged(|second| second.to_string()).len(), 14);
    }
}
