//! A model of Kubernetes and of a Quorate cluster, in which one small thing happens at a time.
//!
//! Controllers, settings files and probes all lag behind. The model never looks at the plan's reasons.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use quorate_operator_plan::{
    self as plan, Certificate, Kind, Member, MemberState, Object, Status, Template,
};
use serde_json::Value;

pub const DAY: u64 = 86_400;

pub struct World {
    pub rng: Rng,
    pub now: u64,
    /// The source of uids and of the versions of objects.
    counter: u64,
    pub spec: Value,
    /// No image can be pulled from the repository `wrong`.
    pub repository: &'static str,
    pub renew: String,
    pub status: Status,
    /// The token of the archiver's user, and when it expires.
    pub archiver: Option<(u64, u64)>,
    /// Whether the cluster has the record of the operator's archive.
    pub has_archive: bool,
    pub objects: BTreeMap<Kind, (Object, u64)>,
    /// The StatefulSet as its controller knows it.
    pub controlled: Option<Object>,
    pub pods: BTreeMap<u32, Pod>,
    pub claims: BTreeMap<u32, Claim>,
    pub tls: Option<(Certificate, bool)>,
    pub admin: Option<Admin>,
    /// The indexes whose machines are down.
    pub broken: BTreeSet<u32>,
    pub cluster: Option<Cluster>,
    /// Whether clients have ever had a Service.
    pub served: bool,
    /// The issuer of Kubernetes, and the operator's issuer in the cluster.
    pub issuer_url: &'static str,
    pub trust: Option<plan::Trust>,
}

pub struct Pod {
    pub uid: u64,
    pub template: Template,
    pub image: String,
    pub founding: bool,
    /// Its copy of the ConfigMap.
    files: Option<Object>,
    /// The member that it runs.
    pub process: Option<u64>,
    pub behind: bool,
    pub ready: bool,
    pub terminating: bool,
}

#[derive(Default)]
pub struct Claim {
    pub version: u64,
    pub member: Option<u64>,
    pub bytes: u64,
    pub owned: bool,
    pub terminating: bool,
    /// The members whose data it has.
    pub directories: BTreeSet<u64>,
}

pub struct Admin {
    pub version: u64,
    pub ca: String,
    pub token: u64,
    pub next: Option<u64>,
    pub archive: Option<u64>,
    pub owned: bool,
}

pub struct Cluster {
    pub id: u64,
    pub members: Vec<Member>,
    pub last_id: u64,
    pub leader: u64,
    pub level: u32,
    /// When each token expires, and whether the operator has registered it.
    pub tokens: BTreeMap<u64, (u64, bool)>,
}

impl Pod {
    /// Release 0.N supports level N.
    pub fn supported_level(&self) -> u32 {
        self.template.version.to_string().split('.').nth(1).unwrap().parse().unwrap()
    }

    pub fn allowed_level(&self) -> u32 {
        let Some(Object::Settings { level_max, .. }) = &self.files else { return 3 };
        self.supported_level().min(level_max.unwrap_or(u32::MAX))
    }

    pub fn has_alarm(&self) -> bool {
        self.template.settings.contains_key("alarming")
    }
}

impl World {
    pub fn new(seed: u64, spec: Value) -> Self {
        Self {
            rng: Rng::with_seed(seed),
            now: 0,
            counter: 0,
            spec,
            repository: "quorate",
            renew: String::new(),
            status: Status::default(),
            objects: BTreeMap::new(),
            controlled: None,
            pods: BTreeMap::new(),
            claims: BTreeMap::new(),
            tls: None,
            admin: None,
            broken: BTreeSet::new(),
            cluster: None,
            served: false,
            issuer_url: "https://kubernetes.default.svc",
            trust: None,
            archiver: None,
            has_archive: false,
        }
    }

    pub fn unique(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    pub fn object(&self, kind: Kind) -> Option<&Object> {
        self.objects.get(&kind).map(|(object, _)| object)
    }

    pub fn members(&self) -> &[Member] {
        self.cluster.as_ref().map_or(&[], |cluster| &cluster.members)
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members().iter().filter(|member| member.state == MemberState::Voter)
    }

    pub fn pod_of(&self, member: &Member) -> Option<&Pod> {
        self.pods.get(&member.index?).filter(|pod| pod.process == Some(member.id))
    }

    pub fn is_healthy(&self, member: &Member) -> bool {
        self.pod_of(member).is_some_and(|pod| !pod.behind && !pod.terminating)
    }

    pub fn has_data(&self, member: &Member) -> bool {
        let claim = member.index.and_then(|index| self.claims.get(&index));
        claim.is_some_and(|claim| claim.directories.contains(&member.id))
    }

    pub fn is_majority(&self, counts: impl Fn(&Member) -> bool) -> bool {
        self.voters().filter(|voter| counts(voter)).count() > self.voters().count() / 2
    }

    pub fn has_quorum(&self) -> bool {
        self.is_majority(|voter| self.pod_of(voter).is_some())
    }

    /// Lets some things happen, none of which is a fault.
    pub fn advance(&mut self) {
        for _ in 0..self.rng.u32(..30) {
            let index = self.rng.u32(..5);
            match self.rng.u32(..8) {
                0 => self.controlled = self.object(Kind::StatefulSet).cloned(),
                1 | 2 => self.control(index),
                3 | 4 => self.start(index),
                5 => self.sync(index),
                6 => self.probe(index),
                _ => self.lead(),
            }
        }
    }

    /// The controllers of StatefulSets and claims.
    fn control(&mut self, index: u32) {
        if self.pods.get(&index).is_some_and(|pod| pod.terminating) {
            self.pods.remove(&index);
            return;
        }
        let is_deleted = self.claims.get(&index).is_some_and(|claim| claim.terminating);
        if is_deleted && !self.pods.contains_key(&index) {
            self.claims.remove(&index);
            return;
        }
        let Some(Object::StatefulSet { replicas, template, image, founding, .. }) =
            self.controlled.clone()
        else {
            return;
        };
        if let Some(pod) = self.pods.get_mut(&index) {
            pod.terminating = index >= replicas;
        } else if index < replicas {
            let (uid, files) = (self.unique(), self.object(Kind::Settings).cloned());
            self.claims.entry(index).or_insert(Claim {
                version: uid,
                bytes: 1,
                ..Claim::default()
            });
            let (process, behind, ready, terminating) = (None, false, false, false);
            let pod =
                Pod { uid, template, image, founding, files, process, behind, ready, terminating };
            self.pods.insert(index, pod);
        }
    }

    fn sync(&mut self, index: u32) {
        let files = self.object(Kind::Settings).cloned();
        if let (Some(pod), true) = (self.pods.get_mut(&index), files.is_some()) {
            pod.files = files;
        }
    }

    /// A node may be ready while it is behind.
    fn probe(&mut self, index: u32) {
        let has_quorum = self.has_quorum();
        if let Some(pod) = self.pods.get_mut(&index) {
            pod.ready = pod.process.is_some() && has_quorum;
            pod.behind &= !has_quorum || self.rng.bool();
        }
    }

    /// Starts the node of a pod, which founds, joins, continues or fails.
    fn start(&mut self, index: u32) {
        let Some(pod) = self.pods.get(&index).filter(|pod| pod.process.is_none()) else { return };
        let Some(Object::Settings { record, .. }) = &pod.files else { return };
        let Some(id) = record.seats.get(&index).map(|seat| seat.member) else { return };
        let level = self.cluster.as_ref().map_or(3, |cluster| cluster.level);
        let fails = pod.template.settings.contains_key("misspelt") || pod.supported_level() < level;
        if fails
            || pod.image.starts_with("wrong:")
            || pod.terminating
            || self.broken.contains(&index)
        {
            return;
        }
        let state = self.members().iter().find(|member| member.id == id).map(|member| member.state);
        if self.claims[&index].directories.contains(&id) {
            if state.is_none() {
                return;
            }
        } else if !record.founded {
            self.found(id);
        } else if state == Some(MemberState::Reserved) && self.has_quorum() {
            self.member(id).unwrap().state = MemberState::CatchingUp;
        } else {
            return;
        }
        self.claims.get_mut(&index).unwrap().directories.insert(id);
        let pod = self.pods.get_mut(&index).unwrap();
        (pod.process, pod.behind) = (Some(id), true);
    }

    fn found(&mut self, id: u64) {
        // Only a founder that lost its volume before anyone relied on it may begin again.
        let is_unused = !self.served && self.members().len() <= 1;
        assert!(
            is_unused && !self.members().iter().any(|member| self.has_data(member)),
            "founded twice"
        );
        let founder = Member { id, index: Some(0), state: MemberState::Voter, replaces: 0 };
        let tokens = [(self.admin.as_ref().unwrap().token, (self.now + 90 * DAY, false))].into();
        let members = vec![founder];
        self.cluster =
            Some(Cluster { id: self.unique(), members, last_id: id, leader: id, level: 3, tokens });
    }

    pub fn member(&mut self, id: u64) -> Option<&mut Member> {
        self.cluster.as_mut()?.members.iter_mut().find(|member| member.id == id)
    }

    /// What a leader does by itself.
    fn lead(&mut self) {
        if !self.has_quorum() {
            return;
        }
        let running: Vec<_> = self
            .voters()
            .filter(|member| self.pod_of(member).is_some())
            .map(|member| member.id)
            .collect();
        let allowed = |member| self.pod_of(member).map_or(0, Pod::allowed_level);
        let level = self.members().iter().map(allowed).min().unwrap();
        let is_caught_up =
            |member: &&Member| member.state == MemberState::CatchingUp && self.is_healthy(member);
        let promoted = self.members().iter().find(is_caught_up).cloned();
        let cluster = self.cluster.as_mut().unwrap();
        if !running.contains(&cluster.leader) {
            cluster.leader = self.rng.choice(running).unwrap();
        }
        cluster.level = cluster.level.max(level);
        for gone in cluster.members.extract_if(.., |member| member.state == MemberState::Leaving) {
            self.pods.values_mut().for_each(|pod| _ = pod.process.take_if(|id| *id == gone.id));
        }
        if let Some(new) = promoted {
            self.member(new.id).unwrap().state = MemberState::Voter;
            if let Some(old) = self.member(new.replaces) {
                old.state = MemberState::Leaving;
            }
        }
    }

    /// Deletes the resource, lets Kubernetes collect what it owns, and creates it again.
    pub fn recreate(&mut self) {
        (self.status, self.controlled) = (plan::Status::default(), None);
        self.objects.clear();
        self.pods.clear();
    }
}
