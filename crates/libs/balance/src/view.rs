//! The state of a balancer, for people and support.

use crate::{
    Load,
    options::Options,
    snapshot::{MemberStatus, Snapshot},
};
use quorate_types::Instant;

/// The state of a balancer at a point in time.
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct BalancerView {
    /// The policy's name.
    pub policy: &'static str,
    /// gRPC's connectivity state of all endpoints combined.
    pub state: String,
    /// The resolver's error, if it failed since its last list.
    pub resolver_error: Option<String>,
    /// The panic that has ended its task or its resolver: see [`Balancer::error`](crate::Balancer::error).
    pub error: Option<String>,
    /// Whether too many endpoints are ejected, or none is serving, so that those get calls too.
    pub panics: bool,
    /// The endpoints in the resolver's order.
    pub endpoints: Vec<EndpointView>,
}

/// The state of an endpoint.
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
pub struct EndpointView {
    /// Its id.
    pub id: String,
    /// Its address.
    pub address: String,
    /// Its zone; empty is none.
    pub zone: String,
    /// Its weight.
    pub weight: u32,
    /// Whether it accepts no new calls.
    pub draining: bool,
    /// gRPC's connectivity state.
    pub state: String,
    /// Whether its health check reports that it is serving, or there is none.
    pub healthy: bool,
    /// Whether it is ejected because of failures.
    pub ejected: bool,
    /// The number of ejections.
    pub ejections: u64,
    /// Calls in flight.
    pub in_flight: u32,
    /// Calls for which it was chosen.
    pub picks: u64,
    /// Answered calls, including refusals.
    pub successes: u64,
    /// Failed calls.
    pub failures: u64,
    /// Its latency until the first byte of a response as seen by the policies, in milliseconds.
    pub latency_ms: f64,
    /// The share of its latest calls that it answered.
    pub success_rate: f64,
    /// Why the last attempt to connect failed, or the connection broke.
    pub error: Option<String>,
}

impl BalancerView {
    pub(crate) fn of(
        options: &Options,
        snapshot: &Snapshot,
        error: Option<&str>,
        now: Instant,
    ) -> Self {
        let endpoint = |member: &MemberStatus| {
            let MemberStatus { endpoint, load, state, healthy, ejected, ejections, error } = member;
            let load: &Load = load;
            EndpointView {
                id: endpoint.id().to_owned(),
                address: endpoint.address().to_owned(),
                zone: endpoint.zone().to_owned(),
                weight: endpoint.weight(),
                draining: endpoint.is_draining(),
                state: state.to_string(),
                healthy: *healthy,
                ejected: *ejected,
                ejections: *ejections,
                in_flight: load.in_flight(),
                picks: load.picks(),
                successes: load.successes(),
                failures: load.failures(),
                latency_ms: load.latency(now).as_secs_f64() * 1e3,
                success_rate: load.success_rate(now),
                error: error.as_deref().map(str::to_owned),
            }
        };
        Self {
            policy: options.policy.name(),
            error: error.map(str::to_owned),
            state: snapshot.state.to_string(),
            resolver_error: snapshot.resolver_error.as_deref().map(str::to_owned),
            panics: snapshot.panics,
            endpoints: snapshot.members.iter().map(endpoint).collect(),
        }
    }
}
