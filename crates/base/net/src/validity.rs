//! Checks whether a certificate would be accepted at a given time, and has the time by which this process checks certificates.

use std::sync::Mutex;

use rustls::{
    client::{WebPkiServerVerifier, danger::ServerCertVerifier as _},
    pki_types::{ServerName, UnixTime},
    sign::CertifiedKey,
    time_provider::TimeProvider,
};
use tokio::time::Instant;

use crate::files::{Origin, identity, provider, roots};
use quorate_types::{Duration, lock};

/// Whether a client that trusts `ca` would accept a node with the certificate and key `own` (in
/// PEM) under `name` at the time `at` since the Unix epoch.
#[must_use]
pub fn is_valid_for(ca: &[u8], own: (&[u8], &[u8]), name: &str, at: Duration) -> bool {
    let origin = Origin::Given("certificate");
    let verified = || {
        let own = identity((own.0, origin), (own.1, origin)).ok()?;
        let trusted = roots(ca, origin).ok()?;
        let verifier = WebPkiServerVerifier::builder_with_provider(trusted, provider());
        let name = ServerName::try_from(name).ok()?;
        let (first, rest) = own.chain.split_first()?;
        let at = UnixTime::since_unix_epoch(at);
        verifier.build().ok()?.verify_server_cert(first, rest, &name, &[], at).ok()?;
        CertifiedKey::from_der(own.chain, own.key, &provider()).ok()
    };
    verified().is_some()
}

/// How long a given time is used.
const GIVEN_TTL: Duration = Duration::from_secs(10);
/// The system's clock is used unless it deviates by more.
const DEVIATION_MAX: Duration = Duration::from_secs(5);

/// The time since the Unix epoch, and when it was given.
static GIVEN: Mutex<Option<(Duration, Instant)>> = Mutex::new(None);

/// Gives a time of day, since the Unix epoch, that is more reliable than the system's clock. For the next 10 s,
/// the whole process checks certificates by it if the two differ.
pub fn set_time_of_day(since_epoch: Duration) {
    *lock(&GIVEN) = Some((since_epoch, Instant::now()));
}

/// The time since the Unix epoch.
pub(crate) fn since_epoch() -> Duration {
    let given = lock(&GIVEN).map(|(time, at)| (time, at.elapsed()));
    choose(Duration::from_secs(UnixTime::now().as_secs()), given)
}

fn choose(system: Duration, given: Option<(Duration, Duration)>) -> Duration {
    let given = given.filter(|(_, age)| *age <= GIVEN_TTL).map(|(time, age)| time + age);
    given.filter(|time| time.abs_diff(system) > DEVIATION_MAX).unwrap_or(system)
}

/// That time, for rustls.
#[derive(Debug)]
pub(crate) struct TlsClock;

impl TimeProvider for TlsClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(since_epoch()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recent_given_time_overrules_a_wrong_clock() {
        let seconds = Duration::from_secs;
        let given = |age| Some((seconds(100), seconds(age)));
        assert_eq!(choose(seconds(9_000), given(2)), seconds(102));
        assert_eq!(choose(seconds(104), given(2)), seconds(104));
        assert_eq!(choose(seconds(9_000), given(11)), seconds(9_000));
    }
}
