//! Translates instances into the assignment of a cluster.
//!
//! A client rejects a whole assignment for a repeated address, a host name or a gap in the priorities.
//! It ignores unhealthy endpoints, and in round robin the weights of endpoints. So every endpoint is
//! healthy, each preference is a priority, and each weight is a locality (gRFC A27).

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use crate::pb;
use quorate_api::traffic::Policy;
use quorate_proto::discovery::v1::{Health, Instance};

/// Envoy's `HealthStatus.HEALTHY`.
const HEALTHY: i32 = 1;

/// The order of preference. A client uses a tier only if it reaches no endpoint of an earlier one, and
/// recognizes a tier by this name when its priority changes.
const TIERS: [&str; 7] =
    ["local", "any", "warning", "fallback-local", "fallback-any", "fallback-warning", "draining"];
/// The indexes in [`TIERS`] at which the requested version and its fallbacks begin.
const OWN_TIERS: usize = 0;
const FALLBACK_TIERS: usize = 3;
/// The offsets of the three tiers of each.
const LOCAL: usize = 0;
const ANY_ZONE: usize = 1;
const WARNING: usize = 2;

/// An instance that may get calls.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Target {
    address: SocketAddr,
    pub(crate) zone: String,
    version: String,
    weight: u32,
    health: Health,
}

/// The host of an instance, without the brackets of IPv6, and its port.
fn host_and_port(instance: &Instance) -> (&str, u16) {
    let (host, port) = instance.address.rsplit_once(':').unwrap_or_default();
    (host.trim_matches(['[', ']']), port.parse().unwrap_or_default())
}

/// The host of an instance, unless it is an IP address, or may not be looked up.
pub(crate) fn host_name(instance: &Instance) -> Option<&str> {
    Some(host_and_port(instance).0)
        .filter(|host| !instance.lookup_denied && host.parse::<IpAddr>().is_err())
}

/// The targets in the order of their addresses, and the instances that have no IP address.
///
/// Of the instances at one address the newest registration counts: the others are left over from an
/// earlier process.
pub(crate) fn targets<'a>(
    instances: &'a [Instance],
    resolve: &dyn Fn(&str) -> Option<IpAddr>,
) -> (Vec<Target>, Vec<&'a Instance>) {
    let mut newest: BTreeMap<SocketAddr, &Instance> = BTreeMap::new();
    let mut omitted = Vec::new();
    for instance in instances {
        let (host, port) = host_and_port(instance);
        let Some(ip) =
            host.parse::<IpAddr>().ok().or_else(|| host_name(instance).and_then(resolve))
        else {
            omitted.push(instance);
            continue;
        };
        let known = newest.entry(SocketAddr::new(ip.to_canonical(), port)).or_insert(instance);
        if known.registration_id < instance.registration_id {
            *known = instance;
        }
    }
    newest.retain(|_, instance| {
        instance.health() != Health::Maintenance && instance.checked_health() != Health::Critical
    });
    let targets = newest.into_iter().map(|(address, instance)| Target {
        address,
        zone: instance.zone.clone(),
        version: instance.version.clone(),
        weight: instance.weight.max(1),
        health: instance.health(),
    });
    (targets.collect(), omitted)
}

/// The endpoints of one version or of all, for a client in `zone`, which is empty for none.
///
/// A version falls back on those of the policy's last route. Only if none of these has a serving
/// instance, all others follow. So a route can name a version before its first instance and after its
/// last one.
pub(crate) fn localities(
    targets: &[Target],
    policy: &Policy,
    version: Option<&str>,
    zone: &str,
) -> Vec<pb::LocalityLbEndpoints> {
    let default_versions = &policy.routes.last().expect("a policy has a route for all calls").split;
    let is_default_version = |target: &Target| {
        default_versions.is_empty() || default_versions.iter().any(|part| part.0 == target.version)
    };
    let (own, mut others): (Vec<&Target>, Vec<&Target>) =
        targets.iter().partition(|target| version.is_none_or(|version| version == target.version));
    let mut preferred = own.iter().chain(others.iter().filter(|target| is_default_version(target)));
    if preferred.any(|target| target.health != Health::Draining) {
        others.retain(|target| is_default_version(target));
    }
    let mut tiers: [Vec<&Target>; TIERS.len()] = Default::default();
    for (first, group) in [(OWN_TIERS, own), (FALLBACK_TIERS, others)] {
        // As in our own client: a few passing instances could not take the load of many others.
        let count = |health: Health| group.iter().filter(|target| target.health == health).count();
        let excludes_warning = count(Health::Warning) <= count(Health::Passing);
        for target in group {
            let tier = match target.health {
                Health::Draining => TIERS.len() - 1,
                Health::Warning if excludes_warning => first + WARNING,
                _ if !zone.is_empty() && target.zone == zone => first + LOCAL,
                _ => first + ANY_ZONE,
            };
            tiers[tier].push(target);
        }
    }
    let used = TIERS.iter().zip(&tiers).filter(|(_, targets)| !targets.is_empty());
    let is_hashed = policy.hash_header.is_some();
    let all =
        used.zip(0..).map(|((name, tier), priority)| of_tier(name, tier, priority, is_hashed));
    all.flatten().collect()
}

/// Ring hash multiplies the weights of locality and endpoint, so it gets a single locality.
fn of_tier(
    name: &str,
    targets: &[&Target],
    priority: u32,
    is_hashed: bool,
) -> Vec<pb::LocalityLbEndpoints> {
    let mut by_weight: BTreeMap<u32, Vec<pb::LbEndpoint>> = BTreeMap::new();
    for Target { address, weight, .. } in targets.iter().copied() {
        let socket = pb::SocketAddress {
            address: address.ip().to_string(),
            port_value: address.port().into(),
        };
        let address = Some(pb::Address { socket_address: Some(socket) });
        by_weight.entry(if is_hashed { 1 } else { *weight }).or_default().push(pb::LbEndpoint {
            endpoint: Some(pb::Endpoint { address }),
            health_status: HEALTHY,
            load_balancing_weight: is_hashed.then_some(*weight),
        });
    }
    let localities = by_weight.into_iter().map(|(weight, lb_endpoints)| pb::LocalityLbEndpoints {
        locality: Some(pb::Locality { zone: String::new(), sub_zone: format!("{name}/{weight}") }),
        // 10,000 instances with a weight of 65,535 fit.
        load_balancing_weight: Some(if is_hashed { 1 } else { weight * lb_endpoints.len() as u32 }),
        lb_endpoints,
        priority,
    });
    localities.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_api::traffic::Route;

    /// Instances as `PORT VERSION ZONE WEIGHT HEALTH`, in the order of their registration.
    fn fleet(lines: &[&str]) -> Vec<Target> {
        let instances = lines.iter().zip(1..).map(|(line, registration_id)| {
            let words = Vec::from_iter(line.split(' '));
            let health = Health::from_str_name(&format!("HEALTH_{}", words[4])).expect("a health");
            Instance {
                address: format!("10.0.0.1:{}", words[0]),
                version: words[1].to_owned(),
                zone: words[2].to_owned(),
                weight: words[3].parse().expect("a weight"),
                health: health.into(),
                checked_health: health.into(),
                registration_id,
                ..Instance::default()
            }
        });
        targets(&Vec::from_iter(instances), &|_| None).0
    }

    /// Each locality as `PRIORITY*WEIGHT:PORTS`.
    fn shown(targets: &[Target], policy: &Policy, version: Option<&str>, zone: &str) -> String {
        let show = |locality: pb::LocalityLbEndpoints| {
            let ports = locality.lb_endpoints.into_iter().filter_map(|endpoint| {
                Some(endpoint.endpoint?.address?.socket_address?.port_value.to_string())
            });
            let weight = locality.load_balancing_weight.unwrap_or(0);
            format!("{}*{weight}:{}", locality.priority, String::from_iter(ports))
        };
        Vec::from_iter(localities(targets, policy, version, zone).into_iter().map(show)).join(" ")
    }

    #[test]
    fn priorities_have_no_gaps_and_follow_zone_and_health() {
        let policy = Policy::default();
        let mut lines = vec!["1 v a 1 PASSING", "2 v b 1 PASSING", "3 v a 1 WARNING"];
        lines.extend(["4 v a 1 DRAINING", "5 v a 1 CRITICAL", "6 v c 1 MAINTENANCE"]);
        assert_eq!(shown(&fleet(&lines), &policy, None, "a"), "0*1:1 1*1:2 2*1:3 3*1:4");
        assert_eq!(shown(&fleet(&lines), &policy, None, "c"), "0*2:12 1*1:3 2*1:4");
        assert_eq!(shown(&fleet(&lines[3..]), &policy, None, "a"), "0*1:4");
        let impaired = fleet(&["1 v a 1 PASSING", "2 v a 1 WARNING", "3 v a 1 WARNING"]);
        assert_eq!(shown(&impaired, &policy, None, ""), "0*3:123");
    }

    #[test]
    fn weights_are_localities_in_round_robin_and_endpoints_in_ring_hash() {
        let targets = fleet(&["1 v a 1 PASSING", "2 v a 3 PASSING", "3 v b 3 PASSING"]);
        assert_eq!(shown(&targets, &Policy::default(), None, ""), "0*1:1 0*6:23");
        let hashed = Policy { hash_header: Some("user".to_owned()), ..Policy::default() };
        assert_eq!(shown(&targets, &hashed, None, ""), "0*1:123");
        let endpoints = localities(&targets, &hashed, None, "").remove(0).lb_endpoints;
        assert!(
            endpoints.iter().map(|endpoint| endpoint.load_balancing_weight).eq([1, 3, 3].map(Some))
        );
    }

    #[test]
    fn a_version_falls_back_on_the_last_route_and_only_then_on_any_other() {
        let split = vec![("v1".to_owned(), 9), ("v2".to_owned(), 1)];
        let policy =
            Policy { routes: vec![Route { split, ..Route::default() }], ..Policy::default() };
        let of_v2 = |lines: &[&str]| shown(&fleet(lines), &policy, Some("v2"), "");
        let (old, dark) = ("1 v1 a 1 PASSING", "3 v3 a 1 PASSING");
        assert_eq!(of_v2(&[old, "2 v2 a 1 PASSING", dark]), "0*1:2 1*1:1");
        assert_eq!(of_v2(&[old, "2 v2 a 1 DRAINING", dark]), "0*1:1 1*1:2");
        assert_eq!(of_v2(&[old, dark]), "0*1:1");
        assert_eq!(of_v2(&["1 v1 a 1 DRAINING", dark]), "0*1:3 1*1:1");
    }

    #[test]
    fn an_address_occurs_once_however_it_is_written_and_the_newest_registration_counts() {
        let addresses = ["[::ffff:10.0.0.1]:80", "known:80", "10.0.0.1:080", "unknown:80"];
        let instances = addresses.iter().zip([2_u32, 3, 1, 4]).map(|(address, weight)| Instance {
            address: (*address).to_owned(),
            registration_id: u64::from(weight),
            weight,
            ..Instance::default()
        });
        let instances: Vec<Instance> = instances.collect();
        let resolve = |host: &str| (host == "known").then_some(IpAddr::from([10_u8, 0, 0, 1]));
        let (targets, omitted) = targets(&instances, &resolve);
        assert_eq!((targets.len(), targets[0].weight), (1, 3));
        assert_eq!(omitted, [&instances[3]]);
    }
}
