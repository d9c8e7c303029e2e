//! Derives the status from what a round has seen and decided.

use crate::{
    Observed, Record,
    members::Members,
    next::Next,
    status::{Fault, MemberStatus, Status, Step},
};

impl Status {
    pub(crate) fn new(seen: &Observed, record: &Record, next: &Next) -> Self {
        let members = Members::of(seen, record);
        let all = members.iter().flat_map(|members| members.all);
        let pod = |index: Option<u32>| index.map(|index| seen.pod_name(index));
        let mut status = Self {
            observed_generation: seen.generation,
            // The id counts as proof of the founding, so it must not precede the stored record.
            cluster_id: seen.record.as_ref().unwrap_or(record).cluster_id.clone(),
            version: record.version,
            feature_level: Some(record.level).filter(|level| *level > 0),
            leader: members
                .as_ref()
                .and_then(|members| pod(members.view.node(members.view.leader)?.index)),
            ready_members: members.as_ref().map_or(0, Members::up_voters),
            members: all
                .map(|node| MemberStatus { pod: pod(node.index), id: node.id, state: node.state })
                .collect(),
            step: next.step,
            conditions: Vec::new(),
        };
        match (&members, seen.is_open()) {
            (Some(_), true) => status.set("Ready", true, "Serving", ""),
            (None, _) if record.founded && next.step != Some(Step::Founding) => {
                let reason = next.fault.as_ref().map_or("NoQuorum", |fault| fault.reason);
                status.set("Ready", false, reason, "");
            }
            _ => status.set("Ready", false, "Founding", ""),
        }
        match next.step {
            Some(step) => status.set("Progressing", true, &format!("{step:?}"), &next.message),
            None if seen.spec.as_ref().is_ok_and(|spec| spec.paused) => {
                status.set("Progressing", false, "Paused", "");
            }
            None => status.set("Progressing", false, "Idle", ""),
        }
        let fault = |reason, message| Fault { reason, message };
        let found = match &members {
            Some(members) => members.fault().or_else(|| {
                let message =
                    format!("the last Job of the CronJob {}-backup has failed", seen.name);
                seen.backup_failed.then(|| fault("BackupFailed", message))
            }),
            // The operator does not act, so no step has found this.
            None => (record.founded && next.step.is_none())
                .then(|| fault("NoQuorum", "no majority of the voters answers".to_owned())),
        };
        match next.fault.clone().or(found) {
            Some(fault) => status.set("Degraded", true, fault.reason, &fault.message),
            None => status.set("Degraded", false, "NoFault", ""),
        }
        status.set("SpecValid", true, "Valid", "");
        status
    }
}
