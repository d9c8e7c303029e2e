//! The status of a `QuorateCluster`: a report for the user.
//!
//! No decision needs it. Its cluster id is only one more reason not to found a cluster.

use serde::{Deserialize, Serialize};

use crate::Version;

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
        match self.conditions.iter_mut().find(|condition| condition.r#type == r#type) {
            Some(existing) => *existing = condition,
            None => self.conditions.push(condition),
        }
    }

    pub fn condition(&self, r#type: &str) -> Option<&Condition> {
        self.conditions.iter().find(|condition| condition.r#type == r#type)
    }
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub enum MemberState {
    Reserved,
    CatchingUp,
    Learner,
    Voter,
    Leaving,
}
