//! Announces the expiry of the certificates in use, as a metric and in the log.

use std::path::Path;

use time::{Duration, OffsetDateTime};

use crate::{Meter, bundle::date};

/// How long before an expiry the warnings begin.
const WARNING_PERIOD: Duration = Duration::days(21);

/// The delay before a warning is repeated.
const REPEAT_INTERVAL: Duration = Duration::hours(6);

/// The expiry of one file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expiry<'a> {
    pub(crate) listener: &'static str,
    /// `certificate` or `ca`.
    pub(crate) kind: &'static str,
    pub(crate) file: &'a Path,
    pub(crate) at: OffsetDateTime,
}

/// The last warning about one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Warning {
    expiry: OffsetDateTime,
    logged_at: OffsetDateTime,
}

impl Expiry<'_> {
    /// Sets the metric, and logs a warning unless `last` is recent and still true.
    pub(crate) fn announce(
        self,
        last: &mut Option<Warning>,
        meter: &dyn Meter,
        now: OffsetDateTime,
    ) {
        let Self { listener, kind, file, at } = self;
        meter.certificate_expires(listener, kind, at.unix_timestamp());
        let has_expired = now > at;
        let is_known = last.is_some_and(|last| {
            let is_recent = (now - last.logged_at).abs() < REPEAT_INTERVAL;
            last.expiry == at && is_recent && (last.logged_at > at) == has_expired
        });
        if at - now > WARNING_PERIOD || is_known {
            return;
        }
        *last = Some(Warning { expiry: at, logged_at: now });
        let file = file.display();
        let expiry = date(at);
        if has_expired {
            tracing::error!(listener, %file, %expiry, "certificate has expired");
        } else {
            tracing::warn!(listener, %file, %expiry, "certificate expires soon");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_begin_three_weeks_ahead_repeat_and_report_the_expiry_at_once() {
        let at = OffsetDateTime::UNIX_EPOCH + Duration::days(1_000);
        let expiry = Expiry { listener: "client", kind: "ca", file: Path::new("ca.pem"), at };
        let mut last = None;
        let mut warns = |hours| {
            let before = last;
            expiry.announce(&mut last, &(), at + Duration::hours(hours));
            last != before
        };
        let hours = [-505, -504, -503, -498, -1, 0, 1, 2, 7];
        assert_eq!(
            hours.into_iter().filter(|hour| warns(*hour)).collect::<Vec<_>>(),
            [-504, -498, -1, 1, 7]
        );
    }
}
