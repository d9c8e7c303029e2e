//! The operations on a cluster that has a quorum: replace, shrink, grow, roll out.
//!
//! Each asks what the nodes report, because a ready pod may still be far behind. None takes a voter
//! down unless a majority of the voters stays up; only a cluster of one node must stop to restart.
//! A member is replaced only if its claim is gone, never because it is down.

use std::collections::BTreeMap;

use crate::{
    Action, Member, MemberState, Observed, Record, Spec, Step, View, next::Next, status::Fault,
};

/// How many entries a node may lag and count as caught up. Nodes report at different moments.
const LAG_MAX_ENTRIES: u64 = 1024;

/// The members, as a quorum of the right cluster has confirmed them.
pub(crate) struct Members<'a> {
    seen: &'a Observed,
    record: &'a Record,
    pub(crate) view: &'a View,
    pub(crate) all: &'a [Member],
    seated: BTreeMap<u32, &'a Member>,
}

impl<'a> Members<'a> {
    pub(crate) fn of(seen: &'a Observed, record: &'a Record) -> Option<Self> {
        let view = seen.view().filter(|view| record.founded && !record.is_other(view))?;
        Some(Self { seen, record, view, all: view.members.as_ref()?, seated: view.seated() })
    }

    /// The first action that is safe, or else what the first unfinished operation waits for.
    pub(crate) fn next(&self, spec: &Spec) -> Option<Next> {
        let repairs = self.seated.iter().map(|(index, member)| self.repair(spec, *index, member));
        let others = [self.grow(spec), self.shrink(spec), self.roll(spec), self.raise(spec)];
        repairs.chain(others).flatten().min_by_key(|next| next.action.is_none())
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &'a Member> {
        self.all.iter().filter(|member| member.state == MemberState::Voter)
    }

    pub(crate) fn up_voters(&self) -> usize {
        self.voters().filter(|voter| self.is_up(voter)).count()
    }

    fn name(&self, member: &Member) -> String {
        member
            .index
            .map_or_else(|| format!("member {}", member.id), |index| self.seen.pod_name(index))
    }

    /// Why a quorum cannot count on `member`.
    fn why_down(&self, member: &Member) -> Option<&str> {
        let Some(node) = self.view.node(member.id) else { return Some("does not respond") };
        let committed = self.view.nodes.iter().map(|node| node.commit_index).max().unwrap_or(0);
        let is_ready =
            |index| self.seen.pods.get(&index).is_some_and(|pod| pod.ready && !pod.terminating);
        if node.problem.is_some() || !member.index.is_none_or(is_ready) {
            Some("is not ready")
        } else {
            (node.applied_index + LAG_MAX_ENTRIES < committed).then_some("is behind")
        }
    }

    fn is_up(&self, member: &Member) -> bool {
        self.why_down(member).is_none()
    }

    fn alarm(&self, member: &Member) -> Option<&str> {
        self.view.node(member.id)?.alarm.as_deref()
    }

    /// The first voter that needs attention.
    pub(crate) fn fault(&self) -> Option<Fault> {
        self.voters().find_map(|voter| {
            let name = self.name(voter);
            let claim = voter.index.and_then(|index| self.seen.claims.get(&index));
            let (reason, message) = if let Some(why) = self.why_down(voter) {
                // A pod that only stops or starts gives no reason to doubt its data.
                let pod = voter.index.and_then(|index| self.seen.pods.get(&index));
                let fails = pod.is_some_and(|pod| pod.has_crashed && !pod.terminating)
                    && self.view.node(voter.id).is_none();
                let advice = if fails { "; if its data is lost, delete its claim" } else { "" };
                match pod.and_then(|pod| pod.unschedulable.as_ref()) {
                    Some(why) => ("MemberDown", format!("{name} fits no machine: {why}")),
                    None => ("MemberDown", format!("{name} {why}{advice}")),
                }
            } else if claim.is_some_and(|claim| claim.terminating) {
                ("ClaimDeleted", format!("the claim of {name} is deleted when the pod stops"))
            } else {
                ("Alarm", format!("{name} has the alarm {}", self.alarm(voter)?))
            };
            Some(Fault { reason, message })
        })
    }

    /// Why the cluster is not at rest, apart from the pod `except`.
    fn unrest(&self, except: Option<u32>) -> Option<String> {
        let mut others =
            self.all.iter().filter(|member| except.is_none() || member.index != except);
        others.find_map(|member| {
            let why = match member.state {
                MemberState::Voter => self.why_down(member)?,
                MemberState::Learner => return None,
                MemberState::Reserved | MemberState::CatchingUp => "is joining",
                MemberState::Leaving => "is leaving",
            };
            Some(format!("{} {why}", self.name(member)))
        })
    }

    /// Why the voter in a pod, if it has one, must stay.
    fn why_needed(&self, index: u32) -> Option<String> {
        // A member that is leaving may still count for a quorum, and may stop at any time.
        let votes =
            |member: &&Member| matches!(member.state, MemberState::Voter | MemberState::Leaving);
        let voter = self.all.iter().filter(votes).find(|member| member.index == Some(index))?;
        let up = self.voters().filter(|member| member.id != voter.id && self.is_up(member)).count();
        if up <= self.all.iter().filter(votes).count() / 2 {
            return Some(format!("the quorum needs {}", self.name(voter)));
        }
        self.why_unwise(index, voter)
    }

    /// Why a voter that works should stay, although a quorum would remain.
    fn why_unwise(&self, index: u32, voter: &Member) -> Option<String> {
        if !self.is_up(voter) {
            return None;
        }
        // If this voter has an alarm itself, the change may be the cure for all.
        let alarmed = if self.alarm(voter).is_some() {
            None
        } else {
            self.voters().find(|member| self.alarm(member).is_some())
        };
        self.unrest(Some(index))
            .or(alarmed.map(|member| format!("{} has an alarm", self.name(member))))
    }

    /// Deletes a pod, or waits while there is an `objection`.
    fn restart(&self, step: Step, index: u32, objection: Option<String>) -> Next {
        let name = self.seen.pod_name(index);
        match (self.seen.pods.get(&index).filter(|pod| !pod.terminating), objection) {
            (None, _) => Next::wait(step, format!("waiting for {name} to stop")),
            (_, Some(why)) => Next::wait(step, format!("waiting to restart {name}: {why}")),
            (Some(pod), None) => {
                let action = Action::DeletePod { index, uid: pod.uid.clone() };
                Next::act(step, action, format!("restarting {name}"))
            }
        }
    }

    /// Gives a new member its claim and its pod, and a member without its claim a successor.
    fn repair(&self, spec: &Spec, index: u32, member: &Member) -> Option<Next> {
        if index >= spec.size || member.state == MemberState::Leaving {
            return None;
        }
        let name = self.name(member);
        let id = member.id;
        let is_reserved = member.state == MemberState::Reserved;
        let is_joining = is_reserved || member.state == MemberState::CatchingUp;
        let is_growth = is_joining && !self.view.is_successor(member);
        let step = if is_growth { Step::Growing } else { Step::Replacing };
        let claim = self.seen.claims.get(&index);
        let pod = self.seen.pods.get(&index);
        let responds = self.view.node(id).is_some();
        if claim.map_or(responds, |claim| claim.terminating) {
            // Kubernetes keeps a deleted claim while a pod uses it.
            return Some(self.restart(step, index, self.why_needed(index)));
        }
        if claim.is_none_or(|claim| claim.member != Some(id)) {
            return Some(if is_reserved || responds {
                let message = format!("assigning the claim of {name} to member {id}");
                Next::act(step, Action::Assign { index, member: id }, message)
            } else if let Some(why) = self.why_needed(index) {
                Next::wait(step, format!("waiting to replace member {id}: {why}"))
            } else {
                let message = format!("replacing member {id}, because {name} has lost its volume");
                Next::act(Step::Replacing, Action::ReplaceMember { id }, message)
            });
        }
        // Such a pod runs the earlier member, or waits minutes for its next start.
        let earlier = self.record.seats.get(&index).and_then(|seat| seat.earlier_pod.as_ref());
        if is_reserved && pod.is_some_and(|pod| Some(&pod.uid) == earlier) {
            return Some(self.restart(step, index, self.why_needed(index)));
        }
        is_joining.then(|| Next::wait(step, format!("waiting for {name} to join and catch up")))
    }

    fn grow(&self, spec: &Spec) -> Option<Next> {
        let index = (0..spec.size).find(|index| !self.seated.contains_key(index))?;
        let name = self.seen.pod_name(index);
        Some(match self.unrest(None) {
            Some(why) => Next::wait(Step::Growing, format!("waiting to add {name}: {why}")),
            None => Next::act(Step::Growing, Action::AddMember { index }, format!("adding {name}")),
        })
    }

    /// Removes first the members that no quorum needs, and the leader last.
    fn shrink(&self, spec: &Spec) -> Option<Next> {
        let wait = |message| Some(Next::wait(Step::Shrinking, message));
        if let Some(leaving) = self.all.iter().find(|member| member.state == MemberState::Leaving) {
            let message = format!("waiting for member {} to leave", leaving.id);
            let is_replaced = self.all.iter().any(|member| member.replaces == leaving.id);
            return if is_replaced {
                Some(Next::wait(Step::Replacing, message))
            } else {
                wait(message)
            };
        }
        let surplus = self.seated.range(spec.size..).rev();
        let Some((&index, member)) = surplus.min_by_key(|(_, member)| {
            (member.state == MemberState::Voter, self.is_up(member), member.id == self.view.leader)
        }) else {
            let (&index, _) = self.seen.pods.range(spec.size..).next()?;
            return wait(format!("waiting for {} to stop", self.seen.pod_name(index)));
        };
        let name = self.name(member);
        let rest = || self.voters().filter(|voter| voter.id != member.id);
        let objection = if member.state != MemberState::Voter {
            None
        } else if rest().filter(|voter| self.is_up(voter)).count() <= rest().count() / 2 {
            Some("the other voters have no majority".to_owned())
        } else if self.is_up(member)
            && (0..spec.size).any(|index| !self.seated.contains_key(&index))
        {
            Some("a member is missing".to_owned())
        } else {
            self.why_unwise(index, member)
        };
        if let Some(why) = objection {
            return wait(format!("waiting to remove {name}: {why}"));
        }
        let action = Action::RemoveMember { id: member.id };
        Some(Next::act(Step::Shrinking, action, format!("removing {name}")))
    }

    /// Restarts first the outdated pods that do not work, so that a corrected specification repairs
    /// a failed rollout, and the leader last.
    fn roll(&self, spec: &Spec) -> Option<Next> {
        let revision = spec.template.revision();
        let is_outdated = |index: &u32| {
            self.seen.pods.get(index).is_some_and(|pod| pod.revision != revision)
                || self.seen.needs_image(*index, &spec.template)
        };
        let outdated = self.seated.iter().rev().filter(|(index, _)| is_outdated(index));
        let Some((&index, member)) = outdated.min_by_key(|(_, member)| {
            let works = member.state == MemberState::Voter && self.is_up(member);
            (works, self.alarm(member).is_none(), member.id == self.view.leader)
        }) else {
            let is_done = self.record.revision.as_ref() == Some(&revision);
            return (!is_done)
                .then(|| Next::wait(Step::Rolling, "waiting for all pods to be ready"));
        };
        let keeps_claim = self.seen.claims.get(&index).is_some_and(|claim| !claim.terminating);
        // Two voters on the way to one cannot wait for each other, if the restart is to cure an alarm.
        let is_last = self.all.len() == 1 || self.all.len() == 2 && self.alarm(member).is_some();
        let is_alone = spec.size == 1 && index == 0 && is_last && keeps_claim;
        let why_needed = if is_alone { None } else { self.why_needed(index) };
        Some(self.restart(Step::Rolling, index, why_needed))
    }

    /// The cluster raises its level by itself, once the settings of all nodes allow it.
    fn raise(&self, spec: &Spec) -> Option<Next> {
        let level = spec.feature_level.filter(|level| *level > self.record.level)?;
        Some(Next::wait(Step::Raising, format!("waiting for all nodes to support level {level}")))
    }
}
