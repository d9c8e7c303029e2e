//! The problems of shard sets: shards that no member serves, and members that cannot load shards.
//!
//! A page is one set that is not at rest. An ordinary move or restart is no problem.

use super::source::{Finding, Next, Page};
use quorate_proto::{
    auth::v1::Kind,
    cluster::v1::ProblemCode,
    shard::v1::{LoadFailure, Shard, shard::State},
};
use quorate_state_machine::{Error, ShardOutage, View};
use quorate_types::{Duration, LogTime};

/// How long a shard may wait for a restart, a flush or a load.
const MOVE_MAX: Duration = Duration::from_secs(30);
/// How long it may be unserved after a failed load, or without a member that could take it.
const FAULT_MAX: Duration = Duration::from_secs(5);

pub(super) fn scan(view: &View, from: &[u8], page: &mut Page) -> Result<Next, Error> {
    let Some(outage) = view.shard_outage(&String::from_utf8_lossy(from))? else {
        return Ok(None);
    };
    report_unserved(&outage, page);
    let set = &outage.set;
    for LoadFailure { shard, instance_id, error, first_time, .. } in &outage.failures {
        let name = &set.name;
        let summary = format!(
            "member {instance_id:?} of shard set {name:?} could not load shard {shard}, while \
             another member can load such shards: {error}"
        );
        let object = format!("{name}/{instance_id}");
        let readers = (Kind::Shards, name.clone());
        page.report(
            Finding::new(ProblemCode::ShardLoadFailing, object, readers, summary)
                .since(first_time.map(LogTime::from_timestamp))
                .with("set", name)
                .with("instance", instance_id)
                .with("service", &set.service),
        );
    }
    // The appended zero byte makes the smallest name after this set's.
    Ok(Some([set.name.as_bytes(), &[0]].concat()))
}

fn report_unserved(outage: &ShardOutage, page: &mut Page) {
    let mut overdue = Vec::new();
    for (shard, since) in &outage.unserved {
        let failed = shard.failure.as_ref().and_then(|failure| failure.first_time);
        let is_abandoned = !outage.has_members && shard.owner.is_empty() && shard.next.is_empty();
        let limit = if is_abandoned { FAULT_MAX } else { MOVE_MAX };
        if failed.is_some_and(|time| page.is_older(LogTime::from_timestamp(time), FAULT_MAX))
            || since.map_or(is_abandoned, |since| page.is_older(since, limit))
        {
            overdue.push((shard, *since));
        }
    }
    // An error explains more than a wait.
    let Some((example, _)) = overdue.iter().min_by_key(|(shard, _)| shard.failure.is_none()) else {
        return;
    };
    let set = &outage.set;
    let name = &outage.set.name;
    let summary = format!(
        "no member serves {} of the {} shards of {name:?}: {}",
        overdue.len(),
        set.shard_count,
        cause(outage, example)
    );
    let readers = (Kind::Shards, name.clone());
    let since = overdue.iter().filter_map(|(_, since)| *since).min();
    let finding = Finding::new(ProblemCode::ShardUnserved, name.clone(), readers, summary)
        .with("set", name)
        .with("service", &set.service);
    // The members of a new set need time to join.
    page.report(if since.is_some() { finding.since(since) } else { finding.after(FAULT_MAX) });
}

fn cause(outage: &ShardOutage, shard: &Shard) -> String {
    let Shard { number, owner, next, .. } = shard;
    match (shard.state(), &shard.failure) {
        (State::Unowned, _) if !outage.has_members => {
            format!("no serving instance of service {:?} is a member", outage.set.service)
        }
        (_, Some(LoadFailure { instance_id, error, .. })) => {
            format!("{instance_id:?} could not load shard {number}: {error}")
        }
        (State::Releasing, _) => format!("{owner:?} has not released shard {number}"),
        (State::Owned | State::Preparing, _) => {
            format!("{owner:?} is still loading shard {number}")
        }
        _ if next.is_empty() => format!("shard {number} waits for its lock delay"),
        _ => format!("shard {number} waits for {next:?} to return, or for its lock delay"),
    }
}
