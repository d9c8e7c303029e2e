//! The limits of a node's connections.

use core::{
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};

/// The most connections beyond the limit.
const SURPLUS_MAX: usize = 128;

/// What a limit for each address counts: an IPv4 address, or the /64 of IPv6, which one host often has.
#[must_use]
pub fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// The limits of connections.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// The number of connections from clients.
    pub connections_max: usize,
    /// The number of connections from peers.
    pub peer_connections_max: usize,
    /// The memory for the connections of clients that have not authenticated, in bytes.
    pub unauthenticated_bytes_max: usize,
    /// The number of concurrent calls on one connection.
    pub streams_per_connection_max: u32,
    /// The size of a call's headers, in bytes.
    pub header_bytes_max: u32,
    /// The time limit for a TLS handshake, and for the first bytes of a connection.
    pub handshake_timeout: Duration,
    /// The idle time after which a connection is probed.
    pub keepalive_interval: Duration,
    /// The time limit for the response to that probe.
    pub keepalive_timeout: Duration,
}

impl ConnectionLimits {
    /// How many connections of clients are accepted beyond the limit, for a short time. They learn why
    /// their calls are refused, and an operator can ask for the status. The oldest makes way.
    #[must_use]
    pub fn surplus_max(&self) -> usize {
        self.connections_max.min(SURPLUS_MAX)
    }
}
