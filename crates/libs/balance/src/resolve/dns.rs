//! Resolves a DNS name periodically.

use std::{future::pending, net::SocketAddr};

use tokio::{
    net::lookup_host,
    time::{Instant, timeout},
};

use crate::{Endpoint, Error, Resolver};
use quorate_types::Duration;

/// The default interval.
const INTERVAL_DEFAULT: Duration = Duration::from_secs(30);

/// The minimum interval.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The time limit of a lookup.
const LOOKUP_LIMIT: Duration = Duration::from_secs(5);

/// Resolves `host:port` with the system's resolver: one endpoint per address of the host.
///
/// Calls and certificates use the resolved name. The system's resolver does not return how long a
/// result is valid, so the name is resolved at a fixed interval. If it is not found or has no
/// address, the last result stays valid.
#[derive(Clone, Debug)]
#[must_use]
pub struct Dns {
    /// The given `host:port`.
    name: String,
    host: String,
    port: u16,
    interval: Duration,
    /// The end of the last lookup, and the pause after it.
    last: Option<(Instant, Duration)>,
}

impl Dns {
    /// Resolves `host:port`.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if it is not `host:port`.
    pub fn new(name: impl AsRef<str>) -> Result<Self, Error> {
        let name = name.as_ref();
        let _ = Endpoint::new(name)?;
        let (host, port) = name.rsplit_once(':').expect("an endpoint has a port");
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let port = port.parse().expect("an endpoint's port is a number");
        Ok(Self { name: name.to_owned(), host, port, interval: INTERVAL_DEFAULT, last: None })
    }

    /// Sets the interval. Less than 100 ms counts as 100 ms. With [`Duration::MAX`], the name is
    /// resolved until it is found once. Default 30 s.
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = interval.max(INTERVAL_MIN);
        self
    }

    async fn look_up(&self) -> Result<Vec<Endpoint>, Error> {
        let failed = |why: String| Error::Unresolved(format!("{}: {why}", self.host));
        let found = match timeout(LOOKUP_LIMIT, lookup_host((self.host.as_str(), self.port))).await
        {
            Ok(Ok(found)) => found,
            Ok(Err(error)) => return Err(failed(error.to_string())),
            Err(_) => return Err(failed(format!("no response within {LOOKUP_LIMIT:?}"))),
        };
        let mut addresses: Vec<SocketAddr> = found.collect();
        addresses.sort_unstable();
        addresses.dedup();
        if addresses.is_empty() {
            return Err(failed("it has no address".to_owned()));
        }
        let endpoint =
            |address: &SocketAddr| Endpoint::new(address.to_string())?.with_authority(&self.name);
        addresses.iter().map(endpoint).collect()
    }
}

impl Resolver for Dns {
    async fn next(&mut self) -> Result<Vec<Endpoint>, Error> {
        if let Some((at, pause)) = self.last {
            // Unlike a sum of times, `timeout` accepts any duration.
            let _ = timeout(pause.saturating_sub(at.elapsed()), pending::<()>()).await;
        }
        let found = self.look_up().await;
        let pause = if found.is_ok() { self.interval } else { RETRY_INTERVAL.min(self.interval) };
        self.last = Some((Instant::now(), pause));
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_name_has_the_addresses_that_the_system_knows() {
        let mut local = Dns::new("localhost:7401").expect("it is host:port");
        let found = local.next().await.expect("every system knows it");
        let loopback = |e: &Endpoint| {
            ["127.0.0.1:7401", "[::1]:7401"].contains(&e.address())
                && e.authority() == "localhost:7401"
        };
        assert!(!found.is_empty() && found.iter().all(loopback), "{found:?}");
    }

    #[tokio::test]
    async fn a_name_that_is_not_found_is_an_error_that_names_it() {
        let mut unresolved = Dns::new("nobody.invalid:1").expect("it is host:port");
        let refused = unresolved.next().await.expect_err("the name is reserved for this");
        assert!(refused.to_string().contains("nobody.invalid"), "{refused}");
    }

    #[tokio::test(start_paused = true)]
    async fn the_least_and_the_largest_interval_neither_spin_nor_panic() {
        let every = |interval| Dns::new("127.0.0.1:1").expect("it is host:port").interval(interval);
        let (mut always, mut once) = (every(Duration::ZERO), every(Duration::MAX));
        for dns in [&mut always, &mut once] {
            dns.next().await.expect("it is an address");
            assert!(timeout(INTERVAL_MIN / 2, dns.next()).await.is_err());
        }
        let day = Duration::from_hours(24);
        assert!(timeout(day, always.next()).await.is_ok());
        assert!(timeout(day, once.next()).await.is_err());
    }

    #[test]
    fn what_is_not_a_name_with_a_port_is_refused() {
        assert!(Dns::new("localhost").is_err());
    }
}
