//! The status of a `QuorateCluster`: a report for the user.
//!
//! No decision needs it. Its cluster id is only one more reason not to found a cluster.

use serde::{Deserialize, Serialize};

use crate::{MemberState, Observed, Record, Version, decide::Next, members::Members};

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    pub observed_generation: i64,
    pub cluster_id: Option<String>,
    pub version: Option<Version>,
    pub feature_level: Option<u32>,
    /// The leader's pod.
    pub leader: Option<String>,
    pub ready_members: usize,
    pub members: Vec<MemberStatus>,
    pub step: Option<Step>,
    pub conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct MemberStatus {
    pub pod: Option<String>,
    pub id: u64,
    pub state: MemberState,
}

/// The running operation.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub enum Step {
    Founding,
    Configuring,
    Renewing,
    Growing,
    Shrinking,
    Replacing,
    Rolling,
    Raising,
    Expanding,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Condition {
    pub r#type: String,
    /// `True` or `False`.
    pub status: String,
    pub reason: String,
    pub message: String,
    pub observed_generation: i64,
    /// Left empty for the caller, which formats times.
    pub last_transition_time: String,
}

/// Something that needs the user's attention.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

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
            leader: members.as_ref().and_then(|it| pod(it.view.node(it.view.leader)?.index)),
            ready_members: members.as_ref().map_or(0, Members::up_voters),
            members: all
                .map(|it| MemberStatus { pod: pod(it.index), id: it.id, state: it.state })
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

    /// Adds or replaces a condition.
    pub fn set(&mut self, r#type: &str, holds: bool, reason: &str, message: &str) {
        let condition = Condition {
            r#type: r#type.to_owned(),
            status: if holds { "True" } else { "False" }.to_owned(),
            reason: reason.to_owned(),
            message: message.to_owned(),
            observed_generation: self.observed_generation,
            last_transition_time: String::new(),
        };
        match self.conditions.iter_mut().find(|it| it.r#type == r#type) {
            Some(existing) => *existing = condition,
            None => self.conditions.push(condition),
        }
    }

    pub fn condition(&self, r#type: &str) -> Option<&Condition> {
        self.conditions.iter().find(|it| it.r#type == r#type)
    }
}
