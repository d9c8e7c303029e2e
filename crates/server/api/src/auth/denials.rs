//! Counts denials, and logs them at a limited rate. They never enter the replicated log.

use std::{collections::BTreeSet, net::IpAddr, sync::Mutex};

use tokio::time::Instant;

use quorate_metrics::Metrics;
use quorate_proto::command::v1::{Reason, Refusal};
use quorate_types::{Duration, lock};

/// In each such period, a denial of one user and call is logged once.
const PERIOD: Duration = Duration::from_secs(10);
/// The maximum number of lines in a period, and for one user. A noisy client must not hide the
/// others.
const LINES_MAX: usize = 200;
const USER_LINES_MAX: usize = 20;

/// A call as the log names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Label {
    pub(crate) call: &'static str,
    /// The peer's address, which identifies a client that has no user yet.
    pub(crate) from: Option<IpAddr>,
}

/// The denials of a node.
#[derive(Debug, Default)]
pub(crate) struct Denials(Mutex<Period>);

#[derive(Debug, Default)]
struct Period {
    began: Option<Instant>,
    /// The user, the call and the message of each line.
    logged: BTreeSet<(String, Label, String)>,
    suppressed: u64,
}

impl Period {
    /// `None` if this denial is not logged; otherwise the number of denials suppressed since the
    /// last line.
    fn admit(&mut self, now: Instant, line: (&str, Label, &str)) -> Option<u64> {
        if self.began.is_none_or(|began| now - began >= PERIOD) {
            self.began = Some(now);
            self.logged.clear();
        }
        let (user, call, message) = line;
        let is_new = self.logged.len() < LINES_MAX
            && self.logged.iter().filter(|line| line.0 == user).count() < USER_LINES_MAX
            && self.logged.insert((user.to_owned(), call, message.to_owned()));
        if !is_new {
            self.suppressed += 1;
        }
        is_new.then(|| core::mem::take(&mut self.suppressed))
    }
}

impl Denials {
    /// Reports a refusal if permissions or quotas have caused it.
    pub(crate) fn report(
        &self,
        metrics: &Metrics,
        (user, call): (&str, Label),
        denial: &Refusal,
        is_enforced: bool,
    ) {
        let kind = match denial.reason() {
            Reason::Unauthenticated => "unauthenticated",
            Reason::PermissionDenied => "permission",
            Reason::QuotaExceeded => "quota",
            Reason::RateLimited => "rate",
            _ => return,
        };
        metrics.record_denial(kind, is_enforced);
        let reason = &*denial.message;
        let mut period = lock(&self.0);
        let Some(suppressed) = period.admit(Instant::now(), (user, call, reason)) else { return };
        drop(period);
        let (call, from) = (call.call, call.from.map(tracing::field::display));
        if is_enforced {
            tracing::warn!(user, from, call, reason, suppressed, "call denied");
        } else {
            tracing::warn!(user, from, call, reason, suppressed, "call would be denied");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_noisy_user_hides_no_other_and_what_is_left_out_is_counted() {
        let (mut period, now) = (Period::default(), Instant::now());
        let put = Label { call: "Put", from: None };
        let noise = (0..100).filter_map(|n| period.admit(now, ("a", put, &n.to_string())));
        assert_eq!(noise.count(), USER_LINES_MAX);
        assert_eq!(period.admit(now, ("b", put, "0")), Some(80));
        assert_eq!(period.admit(now, ("b", put, "0")), None);
        assert_eq!(period.admit(now + PERIOD, ("b", put, "0")), Some(1));
    }
}
