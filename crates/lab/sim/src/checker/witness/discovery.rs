//! Checks discovery: an instance is listed from its acknowledged registration until it is removed,
//! or until its TTL may have expired; no others are listed.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    checker::{
        model::expiry_min,
        ops::{End, Op},
        witness::{
            context::{Checker, stamp},
            timeline::{Timeline, Version},
        },
    },
    history::{Answer, Call},
};

/// The value of a registered instance in its timeline. Only its presence matters.
const LISTED: &str = "listed";

/// The observations of an instance.
#[derive(Debug, Default)]
struct Instance<'a> {
    line: Timeline<'a>,
    /// Registrations and removals of unknown outcome.
    open: Vec<usize>,
}

/// Checks discovery.
pub(super) fn check_all<'a>(checker: &mut Checker<'a>) {
    let mut services: BTreeMap<&'a str, BTreeMap<&'a str, Instance<'a>>> = BTreeMap::new();
    let mut resolves = Vec::new();
    for (at, op) in checker.ops.iter().enumerate() {
        let stamp = stamp(op);
        let mut changed = |service: &'a str, instance: &'a str, value: Option<&'a str>| {
            let of = services.entry(service).or_default().entry(instance).or_default();
            match stamp {
                Some(stamp) => {
                    of.line.add(Version {
                        at: stamp.revision,
                        value,
                        op: Some(at),
                        sure: true,
                        exact: true,
                    });
                }
                None if !matches!(op.end, End::Refused { .. }) => of.open.push(at),
                None => {}
            }
        };
        match op.call {
            Call::Register { service, instance, .. } => changed(service, instance, Some(LISTED)),
            Call::Deregister { service, instance } => {
                changed(service, instance, None);
                if let (End::Ok(_), Some(stamp)) = (op.end, stamp) {
                    // The call observed the instance that it removed.
                    resolves.push((stamp.revision.saturating_sub(1), at));
                }
            }
            Call::Resolve { .. } => resolves.extend(stamp.map(|stamp| (stamp.revision, at))),
            _ => {}
        }
    }
    resolves.sort_by_key(|(revision, at)| (*revision, checker.ops[*at].returned));
    for (revision, at) in resolves {
        check(checker, &mut services, at, revision);
    }
}

fn check<'a>(
    checker: &mut Checker<'a>,
    services: &mut BTreeMap<&'a str, BTreeMap<&'a str, Instance<'a>>>,
    at: usize,
    revision: u64,
) {
    match (checker.ops[at].call, checker.ops[at].end) {
        (Call::Resolve { service }, End::Ok(Answer::Resolved { instances, .. })) => {
            let known = services.entry(service).or_default();
            let listed: BTreeSet<&str> = instances.iter().map(String::as_str).collect();
            for name in &listed {
                check_listed(checker, known.get(name), at, revision, name);
            }
            for (name, instance) in known {
                if !listed.contains(name) {
                    check_absent(checker, instance, at, revision, name);
                }
            }
        }
        (Call::Deregister { service, instance }, _) => {
            let known = services.get(service.as_str()).and_then(|all| all.get(instance.as_str()));
            check_listed(checker, known, at, revision, instance);
        }
        _ => {}
    }
}

/// Operations with unknown outcomes that may explain an observation.
fn open<'o>(
    checker: &'o Checker<'_>,
    instance: &'o Instance<'_>,
    at: usize,
    revision: u64,
) -> impl Iterator<Item = &'o Op<'o>> {
    let returned = checker.ops[at].returned;
    instance.open.iter().filter_map(move |open| {
        let op = &checker.ops[*open];
        let early = checker.floors[*open].revision <= revision;
        (op.called < returned && early && *open != at).then_some(op)
    })
}

/// Checks that an instance that operation `at` saw can have been registered at `revision`.
fn check_listed(
    checker: &mut Checker<'_>,
    instance: Option<&Instance<'_>>,
    at: usize,
    revision: u64,
    name: &str,
) {
    let Some(instance) = instance else {
        let why = format!("no client had registered {name}");
        return checker.find("discovery-gone", at, why, Vec::new());
    };
    let version = instance.line.at(revision);
    let ended = instance.line.ended(version, revision);
    let explained =
        open(checker, instance, at, revision).any(|op| matches!(op.call, Call::Register { .. }));
    if explained || (version.value.is_some() && ended.is_none()) {
        return;
    }
    let why = match (version.op, ended) {
        (_, Some(ended)) => format!("a read found {name} gone at revision {ended}"),
        (Some(op), _) => format!("{name} was removed by {}", checker.ops[op].describe()),
        (None, _) => format!("no client had registered {name}"),
    };
    checker.find("discovery-gone", at, why, Vec::new());
}

/// Checks that an instance that operation `at` did not list can have been gone at `revision`, and
/// records that, so that a later read must not list it again.
fn check_absent(
    checker: &mut Checker<'_>,
    instance: &mut Instance<'_>,
    at: usize,
    revision: u64,
    name: &str,
) {
    let version = instance.line.at(revision);
    let (Some(by), Some(_)) = (version.op, version.value) else { return };
    let until = checker.ops[at].return_time;
    let may_have_gone = |op: &Op<'_>| match op.call {
        Call::Register { ttl_ms, .. } => expiry_min(op.call_time, *ttl_ms) <= until,
        _ => true,
    };
    let explained =
        may_have_gone(&checker.ops[by]) || open(checker, instance, at, revision).any(may_have_gone);
    if explained {
        instance.line.end(version, revision);
        return;
    }
    let why = format!(
        "{name} is missing: {}, and its TTL cannot have expired",
        checker.ops[by].describe()
    );
    checker.find("discovery-visible", at, why, vec![format!("a list with {name}")]);
}
