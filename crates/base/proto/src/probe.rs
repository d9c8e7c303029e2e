//! Constructors for the probes of instances.

use core::time::Duration;

use crate::discovery::v1::{Probe, probe::Kind};

impl Probe {
    /// Passes if the instance accepts a connection.
    #[must_use]
    pub fn tcp() -> Self {
        Self { kind: Kind::Tcp.into(), ..Self::default() }
    }

    /// Sends `GET path`: 2xx passes, 429 is a warning, and any other status fails.
    #[must_use]
    pub fn http(path: impl Into<String>) -> Self {
        Self { kind: Kind::Http.into(), http_path: path.into(), ..Self::default() }
    }

    /// Asks `grpc.health.v1` about a service; the empty name is the whole server.
    #[must_use]
    pub fn grpc(service: impl Into<String>) -> Self {
        Self { kind: Kind::Grpc.into(), grpc_service: service.into(), ..Self::default() }
    }

    /// Connects with TLS, and trusts the system CAs of the nodes unless `tls_ca` is set.
    #[must_use]
    pub fn with_tls(self) -> Self {
        Self { tls: true, ..self }
    }

    /// Adds a header to an HTTP or gRPC probe. Readers of the instance do not see its value.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.insert(name.into(), value.into());
        self
    }

    /// Sets the interval between two probes. The cluster accepts 100 ms to 1 h; default 5 s.
    #[must_use]
    pub fn every(self, interval: Duration) -> Self {
        let longest = prost_types::Duration { seconds: i64::MAX, nanos: 0 };
        Self { interval: Some(interval.try_into().unwrap_or(longest)), ..self }
    }
}
