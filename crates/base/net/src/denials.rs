//! The log of denials and failed logins, at a limited rate.
//!
//! Each address has a share of the lines, and each user a part of its address's share, so that a
//! noisy client hides no other. What is not logged is counted, and reported a period later.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex},
};

use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until},
};

use crate::limits::network_of;
use quorate_types::{Duration, lock};

/// In each such period, a denial of one user, address and call is logged once.
const PERIOD: Duration = Duration::from_secs(10);
/// The maximum number of lines in a period: in all, for one address, and for one user there.
const LINES_MAX: usize = 200;
const ADDRESS_LINES_MAX: usize = 50;
const USER_LINES_MAX: usize = 20;
/// Until a period has this many lines, the first denial of each further address is logged.
const FIRST_LINES_MAX: usize = 500;

/// What has happened to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DenialKind {
    /// It was refused.
    Enforced,
    /// It would be refused if permissions were enforced.
    Observed,
    /// It was a login. The user is the name that the client has sent.
    Login,
}

/// One line of the log.
#[derive(Clone, Copy, Debug)]
pub struct Denial<'a> {
    /// What has happened.
    pub kind: DenialKind,
    /// The caller's user; empty if it has none.
    pub user: &'a str,
    /// The caller's address; `None` for a part of the node.
    pub from: Option<IpAddr>,
    /// The name of the call.
    pub call: &'static str,
    /// The message that the caller gets.
    pub reason: &'a str,
}

/// Logs the denials of a server. Clones share the limits.
#[derive(Clone, Debug, Default)]
pub struct DenialLog(Arc<Mutex<Period>>);

#[derive(Debug, Default)]
struct Period {
    began: Option<Instant>,
    /// The user, the call and the reason of each line, by its source.
    logged: BTreeMap<Option<IpAddr>, Vec<(String, &'static str, String)>>,
    lines: usize,
    /// The denials that were neither logged nor reported as a number.
    suppressed: u64,
    is_report_scheduled: bool,
}

impl Period {
    /// Whether this denial is logged; otherwise it is counted.
    fn admit(&mut self, now: Instant, denial: &Denial<'_>) -> bool {
        if self.began.is_none_or(|began| now - began >= PERIOD) {
            self.began = Some(now);
            self.lines = 0;
            self.logged.clear();
        }
        let Denial { user, call, reason, .. } = *denial;
        let source = denial.from.map(network_of);
        let is_admitted = match self.logged.get(&source) {
            None => self.lines < FIRST_LINES_MAX,
            Some(lines) => {
                let mut own = lines.iter().filter(|(logged, ..)| logged == user);
                self.lines < LINES_MAX
                    && lines.len() < ADDRESS_LINES_MAX
                    && own.clone().count() < USER_LINES_MAX
                    && !own.any(|(_, name, text)| *name == call && text == reason)
            }
        };
        if is_admitted {
            self.logged.entry(source).or_default().push((user.into(), call, reason.into()));
            self.lines += 1;
        } else {
            self.suppressed += 1;
        }
        is_admitted
    }
}

impl DenialLog {
    /// Logs a denial, or counts it.
    pub fn log(&self, mut denial: Denial<'_>) {
        // A client that confuses its two fields sends its token as the name.
        // Our tokens begin with `qt_`, and a JWT with `{"` in base64.
        let is_token = denial.user.contains("qt_") || denial.user.starts_with("eyJ");
        if denial.kind == DenialKind::Login && is_token {
            denial.user = "(a token)";
        }
        let now = Instant::now();
        let mut period = lock(&self.0);
        if !period.admit(now, &denial) {
            if !period.is_report_scheduled
                && let Ok(runtime) = Handle::try_current()
            {
                period.is_report_scheduled = true;
                runtime.spawn(self.clone().report_suppressed(now + PERIOD));
            }
            return;
        }
        drop(period);
        let Denial { kind, user, from, call, reason } = denial;
        let from = from.map(|address| tracing::field::display(address.to_canonical()));
        match kind {
            DenialKind::Enforced => tracing::warn!(user, from, call, reason, "call denied"),
            DenialKind::Observed => {
                tracing::warn!(user, from, call, reason, "call would be denied")
            }
            DenialKind::Login => tracing::warn!(user, from, call, reason, "login failed"),
        }
    }

    async fn report_suppressed(self, at: Instant) {
        sleep_until(at).await;
        let suppressed = {
            let mut period = lock(&self.0);
            period.is_report_scheduled = false;
            core::mem::take(&mut period.suppressed)
        };
        tracing::warn!(suppressed, "further denials were not logged");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(period: &mut Period, now: Instant, (user, from): (&str, &str), reason: usize) -> bool {
        let (from, reason) = (Some(from.parse().unwrap()), &*reason.to_string());
        period.admit(now, &Denial { kind: DenialKind::Enforced, user, from, call: "Put", reason })
    }

    #[test]
    fn a_noisy_user_hides_no_other_and_what_is_left_out_is_counted() {
        let (mut period, now) = (Period::default(), Instant::now());
        let noise = (0..100).filter(|n| admit(&mut period, now, ("a", "10.0.0.1"), *n));
        assert_eq!(noise.count(), USER_LINES_MAX);
        assert!(admit(&mut period, now, ("b", "10.0.0.1"), 0));
        assert!(!admit(&mut period, now, ("b", "10.0.0.1"), 0), "the line is a repetition");
        assert!(admit(&mut period, now + PERIOD, ("b", "10.0.0.1"), 0));
        assert_eq!(period.suppressed, 81);
    }

    #[test]
    fn a_flood_of_names_or_from_many_addresses_hides_no_other_address_and_is_bounded() {
        let (mut period, now) = (Period::default(), Instant::now());
        let from_one_host =
            |n: &usize| admit(&mut period, now, (&n.to_string(), &format!("2001:db8::{n}")), 0);
        assert_eq!((0..1_000).filter(from_one_host).count(), ADDRESS_LINES_MAX);
        for n in 0..10_000 {
            admit(&mut period, now, ("", &format!("10.0.0.{}", n % 100)), n);
        }
        assert!(admit(&mut period, now, ("", "10.0.1.1"), 0));
        for n in 0..10_000 {
            admit(&mut period, now, ("", &format!("10.1.{}.{}", n / 256, n % 256)), 0);
        }
        assert_eq!(period.lines, FIRST_LINES_MAX);
    }
}
