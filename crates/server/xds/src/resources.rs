//! The names of resources, and the translation of a policy into listeners and clusters.
//!
//! A listener has the name of its service, and its routes inline. A cluster and its assignment are
//! named `SERVICE@*` or `SERVICE@VERSION`, so any node can answer a name that another one has sent.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use prost::Message as _;

use crate::pb;
use quorate_api::traffic::{Condition, Policy, Route};
use quorate_types::Duration;

const MANAGER: &str = "type.googleapis.com/envoy.extensions.filters.network.\
                       http_connection_manager.v3.HttpConnectionManager";
const ROUTER: &str = "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router";

/// Envoy's `DiscoveryType.EDS`, `LbPolicy.ROUND_ROBIN` and `LbPolicy.RING_HASH`.
const EDS: i32 = 3;
const ROUND_ROBIN: i32 = 0;
const RING_HASH: i32 = 2;

/// The user agent of `@grpc/grpc-js-xds`.
const NODE_JS: &str = "gRPC Node Pure JS";

/// The defaults of all clients for two fields, which are therefore without effect.
const OVERPROVISIONING_FACTOR: u32 = 140;
const MAX_REQUESTS: u32 = 1_024;

/// What is escaped in the parts of a cluster's name. Clients copy that name into JSON.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'/');

/// A type of resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// [`pb::Listener`].
    Listener,
    /// [`pb::Cluster`].
    Cluster,
    /// [`pb::ClusterLoadAssignment`].
    Assignment,
}

impl Kind {
    pub(crate) const ALL: [Self; 3] = [Self::Listener, Self::Cluster, Self::Assignment];

    /// Its name in requests and responses.
    #[must_use]
    pub const fn type_url(self) -> &'static str {
        match self {
            Self::Listener => "type.googleapis.com/envoy.config.listener.v3.Listener",
            Self::Cluster => "type.googleapis.com/envoy.config.cluster.v3.Cluster",
            Self::Assignment => {
                "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
            }
        }
    }
}

fn cluster_name(service: &str, version: Option<&str>) -> String {
    let escape = |part: &str| utf8_percent_encode(part, ESCAPED).to_string();
    format!("{}@{}", escape(service), version.map_or_else(|| "*".to_owned(), escape))
}

fn unescape(part: &str) -> String {
    percent_decode_str(part).decode_utf8_lossy().into_owned()
}

/// The service that a client means by the name of a resource.
///
/// The client for Node.js sends its target's path as the authority of each call, where a slash is
/// invalid, also as `%2F`. So it calls `xds:///shop~web`. Unlike the others, it decodes no escapes.
pub(crate) fn service(client: &pb::Node, kind: Kind, name: &str) -> String {
    if kind == Kind::Listener && client.user_agent_name == NODE_JS {
        return unescape(&name.replace('~', "/"));
    }
    subject(kind, name).0
}

/// The service of a resource, and its version if it has only one.
pub(crate) fn subject(kind: Kind, name: &str) -> (String, Option<String>) {
    match name.split_once('@') {
        Some((service, version)) if kind != Kind::Listener => {
            (unescape(service), (version != "*").then(|| unescape(version)))
        }
        _ => (name.to_owned(), None),
    }
}

/// The clusters that the routes of a policy use, with repetitions.
pub(crate) fn cluster_names(service: &str, policy: &Policy) -> Vec<String> {
    let mut names = Vec::new();
    for route in &policy.routes {
        names.extend(route.split.is_empty().then(|| cluster_name(service, None)));
        names.extend(route.split.iter().map(|share| cluster_name(service, Some(share.0.as_str()))));
    }
    names
}

/// A listener with the routes of all policies. Those of the first take every call.
pub(crate) fn listener(name: &str, service: &str, policies: &[&Policy]) -> pb::Listener {
    let routes = policies.iter().flat_map(|&policy| {
        policy.routes.iter().map(move |route| pb::Route {
            r#match: Some(matcher(route)),
            route: Some(action(service, route, policy)),
        })
    });
    let name = name.to_owned();
    let host = pb::VirtualHost {
        name: name.clone(),
        domains: vec!["*".to_owned()],
        routes: routes.collect(),
    };
    let router = pb::Any { type_url: ROUTER.to_owned(), ..pb::Any::default() };
    let manager = pb::HttpConnectionManager {
        route_config: Some(pb::RouteConfiguration {
            name: name.clone(),
            virtual_hosts: vec![host],
        }),
        // Clients reject a listener without it.
        http_filters: vec![pb::HttpFilter {
            name: "router".to_owned(),
            typed_config: Some(router),
        }],
    };
    let manager = pb::Any { type_url: MANAGER.to_owned(), value: manager.encode_to_vec().into() };
    pb::Listener { name, api_listener: Some(pb::ApiListener { api_listener: Some(manager) }) }
}

fn matcher(route: &Route) -> pb::RouteMatch {
    let headers = route.header.iter().map(|(name, condition)| {
        let string_match = match condition {
            Condition::Present => None,
            Condition::Equals(text) => Some((text.clone(), String::new())),
            Condition::Prefix(text) => Some((String::new(), text.clone())),
        };
        pb::HeaderMatcher {
            name: name.clone(),
            present_match: string_match.is_none(),
            string_match: string_match.map(|(exact, prefix)| pb::StringMatcher { exact, prefix }),
        }
    });
    let method = route.method.as_deref().unwrap_or("/").to_owned();
    let (prefix, path) =
        if method.ends_with('/') { (method, String::new()) } else { (String::new(), method) };
    pb::RouteMatch { prefix, path, headers: headers.collect() }
}

fn action(service: &str, route: &Route, policy: &Policy) -> pb::RouteAction {
    let clusters = Vec::from_iter(route.split.iter().map(|(version, weight)| pb::ClusterWeight {
        name: cluster_name(service, Some(version.as_str())),
        weight: Some(*weight),
    }));
    // The schema of policies bounds the weights, so their sum fits.
    let total_weight = Some(route.split.iter().map(|share| share.1).sum());
    let hashed = policy.hash_header.iter().map(|name| pb::Header { header_name: name.clone() });
    pb::RouteAction {
        cluster: if clusters.is_empty() { cluster_name(service, None) } else { String::new() },
        weighted_clusters: (!clusters.is_empty())
            .then_some(pb::WeightedCluster { clusters, total_weight }),
        retry_policy: route.retry.as_ref().map(|retry| pb::RetryPolicy {
            retry_on: retry.codes.join(",").replace('_', "-"),
            num_retries: Some(retry.attempts - 1),
            retry_back_off: Some(pb::RetryBackOff {
                base_interval: duration(retry.backoff),
                max_interval: duration(retry.backoff_max),
            }),
        }),
        hash_policy: hashed.map(|header| pb::HashPolicy { header: Some(header) }).collect(),
        max_stream_duration: route
            .timeout
            .map(|timeout| pb::MaxStreamDuration { max_stream_duration: duration(timeout) }),
    }
}

pub(crate) fn cluster(name: &str, policy: &Policy) -> pb::Cluster {
    let source = pb::ConfigSource { ads: Some(pb::AggregatedConfigSource {}) };
    pb::Cluster {
        name: name.to_owned(),
        r#type: EDS,
        eds_cluster_config: Some(pb::EdsClusterConfig { eds_config: Some(source) }),
        lb_policy: if policy.hash_header.is_some() { RING_HASH } else { ROUND_ROBIN },
        // The client for Node.js compares only the fields that it had before, so it would discard an
        // update that only adds ejection.
        circuit_breakers: policy.ejection.is_some().then(|| pb::CircuitBreakers {
            thresholds: vec![pb::Thresholds { max_requests: Some(MAX_REQUESTS) }],
        }),
        outlier_detection: policy.ejection.as_ref().map(|ejection| pb::OutlierDetection {
            interval: duration(ejection.interval),
            base_ejection_time: duration(ejection.ejection_time),
            max_ejection_percent: Some(ejection.ejected_percent_max),
            // Otherwise clients also eject by a second, statistical rule.
            enforcing_success_rate: Some(0),
            failure_percentage_threshold: Some(ejection.failure_percent),
            enforcing_failure_percentage: Some(100),
            // The only instance is never ejected.
            failure_percentage_minimum_hosts: Some(2),
            failure_percentage_request_volume: Some(ejection.calls_min),
        }),
    }
}

/// The endpoints of a cluster.
///
/// The client for Node.js starts to count failures only at the update after the one that enables
/// ejection. A field without effect makes the assignment, which follows the cluster, such an update.
pub(crate) fn assignment(
    name: &str,
    endpoints: Vec<pb::LocalityLbEndpoints>,
    policy: &Policy,
) -> pb::ClusterLoadAssignment {
    let unchanged = pb::AssignmentPolicy { overprovisioning_factor: Some(OVERPROVISIONING_FACTOR) };
    let policy = policy.ejection.is_some().then_some(unchanged);
    pb::ClusterLoadAssignment { cluster_name: name.to_owned(), endpoints, policy }
}

fn duration(duration: Duration) -> Option<prost_types::Duration> {
    duration.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_cluster_gives_back_any_service_and_version() {
        assert_eq!(cluster_name("shop/web", Some("1.2-rc")), "shop/web@1.2-rc");
        for service in ["web", "a@b", "%40", "\"ü\""] {
            for version in [None, Some(""), Some("*"), Some("v@1"), Some("%2A")] {
                let found = subject(Kind::Cluster, &cluster_name(service, version));
                assert_eq!((found.0.as_str(), found.1.as_deref()), (service, version));
            }
            assert_eq!(subject(Kind::Listener, service).0, service);
        }
    }

    #[test]
    fn a_tilde_is_a_slash_only_for_the_client_that_cannot_send_a_slash() {
        let node_js = pb::Node { user_agent_name: NODE_JS.to_owned(), ..pb::Node::default() };
        assert_eq!(service(&node_js, Kind::Listener, "shop~a%7Eb"), "shop/a~b");
        assert_eq!(service(&node_js, Kind::Cluster, "a%252F@*"), "a%2F");
        assert_eq!(service(&pb::Node::default(), Kind::Listener, "a~%2F"), "a~%2F");
    }
}
