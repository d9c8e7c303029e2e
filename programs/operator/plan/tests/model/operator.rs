//! The program's part in the model: it observes, and carries out actions.
//!
//! [`World::check`] checks each action by the true state of the world, not by the plan's view of it.

use quorate_operator_plan::{
    self as plan, Action, Cluster, Kind, Member, MemberState, Node, Object, Observed, Retained,
    Spec, TOKEN_VALIDITY_SECONDS, Tokens, View, digest,
};
use serde::Deserialize;

use crate::world::{Admin, World};

/// An action, with the version of the object that it was decided for.
pub struct Write(pub Action, Option<u64>);

impl World {
    /// One round. With a probability of `crashes` each, the action or the status is not written.
    /// Returns the action.
    pub fn round(&mut self, crashes: f32) -> Option<Write> {
        let has_objects =
            [Kind::Settings, Kind::ClientService].map(|kind| self.object(kind).is_some());
        if self.claims.is_empty() && has_objects == [false; 2] && self.status.cluster_id.is_none() {
            // Nothing is left of the cluster, so the resource describes a new one.
            (self.cluster, self.served) = (None, false);
        }
        let mut seen = self.observe();
        let versions = self.versions();
        self.advance();
        seen.cluster = self.ask();
        let (action, status) = plan::decide(&seen);
        let write = action.map(|action| {
            self.check(&action, &status, &seen);
            let version = versions(&action);
            Write(action, version)
        });
        if let Some(write) = write.as_ref().filter(|_| self.rng.f32() >= crashes) {
            self.write(write);
        }
        if self.rng.f32() >= crashes {
            self.status = status;
        }
        write
    }

    pub fn observe(&self) -> Observed {
        let existing = |object: &Object| plan::Existing {
            digest: digest(object),
            settled: self.controlled.as_ref() == Some(object),
        };
        let pods = self.pods.iter().map(|(index, pod)| {
            let pod = plan::Pod {
                uid: pod.uid.to_string(),
                revision: pod.template.revision(),
                version: Some(pod.template.version),
                image: pod.image.clone(),
                has_crashed: self.broken.contains(index),
                unschedulable: None,
                lacks_image: pod.image.starts_with("wrong:"),
                founding: pod.founding,
                ready: pod.ready,
                terminating: pod.terminating,
            };
            (*index, pod)
        });
        let claims = self.claims.iter().map(|(index, claim)| {
            let (member, bytes, owned, terminating) =
                (claim.member, claim.bytes, claim.owned, claim.terminating);
            (*index, plan::Claim { member, bytes, bound: true, owned, terminating })
        });
        Observed {
            now: self.now,
            name: "shop".to_owned(),
            generation: 1,
            repository: self.repository.to_owned(),
            spec: Spec::deserialize(&self.spec).map_err(|error| error.to_string()),
            renew: self.renew.clone(),
            status: self.status.clone(),
            record: match self.object(Kind::Settings) {
                Some(Object::Settings { record, .. }) => Some(record.clone()),
                _ => None,
            },
            objects: self
                .objects
                .iter()
                .map(|(kind, (object, _))| (*kind, existing(object)))
                .collect(),
            foreign: None,
            has_foreign_job: false,
            backup_failed: false,
            has_foreign_archiver: false,
            archiver_failed: false,
            pods: pods.collect(),
            claims: claims.collect(),
            tls: self.tls.clone().map(|(issued, owned)| plan::Tls {
                ca: self.ca(),
                missing_key: None,
                certificate: Some(issued),
                owned,
            }),
            admin: self.admin.as_ref().map(|admin| plan::Admin {
                ca: admin.ca.clone(),
                has_next: admin.next.is_some(),
                has_token: true,
                has_archive_token: admin.archive.is_some(),
                given: false,
                owned: admin.owned,
            }),
            api_server: Ok(plan::Issuer { url: self.issuer_url.to_owned(), ..Default::default() }),
            cluster: self.ask(),
        }
    }

    fn ca(&self) -> String {
        self.tls
            .as_ref()
            .map(|(certificate, _)| certificate.ca_issued.to_string())
            .unwrap_or_default()
    }

    fn ask(&self) -> Cluster {
        let node = |member: &Member| {
            self.pod_of(member).map(|pod| Node {
                id: member.id,
                index: member.index,
                commit_index: 1_000_000,
                applied_index: if pod.behind { 0 } else { 1_000_000 },
                level: self.cluster.as_ref().unwrap().level,
                allowed_level: pod.allowed_level(),
                problem: None,
                alarm: pod.has_alarm().then(|| "ALARM_NO_SPACE".to_owned()),
            })
        };
        let nodes: Vec<_> = self.members().iter().filter_map(node).collect();
        let (Some(cluster), Some(admin), false) = (&self.cluster, &self.admin, nodes.is_empty())
        else {
            return Cluster::Silent("connection refused".to_owned());
        };
        let token = cluster.tokens.get(&admin.token).filter(|(expires, _)| *expires > self.now);
        let Some(&(expires, is_labelled)) = token else { return Cluster::Denied("expired".into()) };
        Cluster::Answered(View {
            id: cluster.id.to_string(),
            leader: cluster.leader,
            nodes,
            members: self.has_quorum().then(|| cluster.members.clone()),
            trust: if self.has_quorum() {
                Ok(self.trust.clone().map(Box::new))
            } else {
                Err("no quorum".into())
            },
            tokens: self.has_quorum().then(|| {
                Box::new(Tokens {
                    expires: is_labelled.then_some(expires),
                    knows_next: admin.next.is_some_and(|next| cluster.tokens.contains_key(&next)),
                    archive_expires: (self.archiver).and_then(|(token, expires)| {
                        (admin.archive == Some(token)).then_some(expires)
                    }),
                })
            }),
        })
    }

    /// The current versions of the objects, as a function of the action that writes one.
    fn versions(&self) -> impl Fn(&Action) -> Option<u64> + use<> {
        let objects: Vec<_> = self.objects.iter().map(|(kind, stored)| (*kind, stored.1)).collect();
        let claims: Vec<_> =
            self.claims.iter().map(|(index, claim)| (*index, claim.version)).collect();
        let admin = self.admin.as_ref().map(|admin| admin.version);
        let tls = self.tls.as_ref().map(|(certificate, _)| certificate.issued);
        move |action| match action {
            Action::Apply(object) => {
                objects.iter().find(|entry| entry.0 == object.kind()).map(|entry| entry.1)
            }
            Action::Assign { index, .. }
            | Action::Expand { index }
            | Action::Own { object: Retained::Claim(index), .. } => {
                claims.iter().find(|entry| entry.0 == *index).map(|entry| entry.1)
            }
            Action::Issue(_) => tls,
            Action::CreateAdmin
            | Action::PublishCa
            | Action::StageArchiveToken
            | Action::RegisterArchiveToken
            | Action::ForgetArchive
            | Action::StageToken
            | Action::RegisterToken
            | Action::PromoteToken => admin,
            _ => None,
        }
    }

    pub fn write(&mut self, Write(action, expected): &Write) {
        if self.versions()(action) != *expected {
            return;
        }
        let (version, ca) = (self.unique(), self.ca());
        let bytes = plan::bytes(self.spec["storage"]["size"].as_str().unwrap()).unwrap();
        match action.clone() {
            Action::Apply(object) => {
                self.served |= object.kind() == Kind::ClientService;
                self.has_archive |= object.kind() == Kind::Archiver;
                self.objects.insert(object.kind(), (*object, version));
            }
            Action::Delete(kind) => _ = self.objects.remove(&kind),
            Action::StageArchiveToken => self.admin(version).archive = Some(version),
            Action::RegisterArchiveToken => {
                let token = self.admin.as_ref().unwrap().archive.unwrap();
                self.archiver = Some((token, self.now + TOKEN_VALIDITY_SECONDS));
            }
            Action::ForgetArchive => {
                (self.archiver, self.has_archive) = (None, false);
                self.admin(version).archive = None;
            }
            Action::Issue(certificate) => {
                self.tls = Some((certificate, self.tls.as_ref().is_some_and(|tls| tls.1)))
            }
            Action::CreateAdmin => {
                self.admin = Some(Admin {
                    version,
                    ca,
                    token: version,
                    next: None,
                    archive: None,
                    owned: false,
                });
            }
            Action::PublishCa => self.admin(version).ca = ca,
            Action::StageToken => self.admin(version).next = Some(version),
            Action::PromoteToken => {
                let admin = self.admin(version);
                admin.token = admin.next.take().unwrap();
            }
            Action::Assign { index, member } => {
                let claim = self.claims.entry(index).or_default();
                (claim.version, claim.member) = (version, Some(member));
            }
            Action::Expand { index } => self.claims.get_mut(&index).unwrap().bytes = bytes,
            Action::Own { object, owned } => match object {
                Retained::Claim(index) => self.claims.get_mut(&index).unwrap().owned = owned,
                Retained::Tls => self.tls.as_mut().unwrap().1 = owned,
                Retained::Admin => self.admin(version).owned = owned,
            },
            Action::DeletePod { index, uid } => {
                if let Some(pod) =
                    self.pods.get_mut(&index).filter(|pod| pod.uid.to_string() == uid)
                {
                    pod.terminating = true;
                }
            }
            Action::CreateIssuer(issuer) => {
                self.trust.get_or_insert(plan::Trust {
                    issuer,
                    bindings: Vec::new(),
                    refresh_error: None,
                });
            }
            Action::UpdateIssuer(issuer) => {
                let old = &mut self.trust.as_mut().unwrap().issuer;
                *old = plan::Issuer { url: old.url.clone(), ..issuer };
            }
            Action::DeleteIssuer => self.trust = None,
            Action::Bind(all) => {
                let bindings = &mut self.trust.as_mut().unwrap().bindings;
                for new in all.into_iter().filter(|new| !new.roles.contains("missing")) {
                    bindings.retain(|old| old.subject != new.subject);
                    bindings.push(new);
                }
            }
            Action::Unbind(old) => {
                self.trust.as_mut().unwrap().bindings.retain(|other| *other != old)
            }
            call if self.has_quorum() => self.call(&call),
            _ => {}
        }
    }

    fn admin(&mut self, version: u64) -> &mut Admin {
        let admin = self.admin.as_mut().unwrap();
        admin.version = version;
        admin
    }

    /// A call to the cluster, with the refusals of its state machine.
    fn call(&mut self, action: &Action) {
        let voters = self.voters().count();
        let cluster = self.cluster.as_mut().unwrap();
        let members = &mut cluster.members;
        let (index, replaces) = match *action {
            Action::RegisterToken => {
                let next = self.admin.as_ref().unwrap().next.unwrap();
                cluster.tokens.insert(next, (self.now + TOKEN_VALIDITY_SECONDS, true));
                return;
            }
            Action::AddMember { index }
                if members.iter().all(|member| member.index != Some(index)) =>
            {
                (Some(index), 0)
            }
            Action::RemoveMember { id } => {
                let is_last = |member: &Member| member.state == MemberState::Voter && voters == 1;
                let member = members.iter_mut().find(|member| member.id == id && !is_last(member));
                member.into_iter().for_each(|member| member.state = MemberState::Leaving);
                return;
            }
            Action::ReplaceMember { id } => {
                let stays = |member: &&Member| member.state != MemberState::Leaving;
                if members.iter().filter(stays).any(|member| member.replaces == id) {
                    return;
                }
                match members.iter_mut().find(|member| member.id == id && stays(&&**member)) {
                    Some(old) if old.state != MemberState::Voter => {
                        old.state = MemberState::Leaving;
                        (old.index, old.replaces)
                    }
                    Some(old) if voters > 2 => (old.index, id),
                    _ => return,
                }
            }
            _ => return,
        };
        cluster.last_id += 1;
        members.push(Member { id: cluster.last_id, index, state: MemberState::Reserved, replaces });
    }

    /// The invariants, apart from "founded twice".
    fn check(&self, action: &Action, status: &plan::Status, seen: &Observed) {
        assert_eq!(status.condition("SpecValid").unwrap().status, "True", "acted on a bad spec");
        let member = |id| self.members().iter().find(|member| member.id == id).unwrap();
        match *action {
            Action::DeletePod { index, ref uid } => {
                // Otherwise the pod is gone, and the deletion fails.
                let pod = self.pods.get(&index).filter(|pod| pod.uid.to_string() == *uid);
                pod.inspect(|_| self.check_deletion(index, seen.pods[&index].ready));
            }
            Action::RemoveMember { id } => {
                assert!(member(id).index >= Some(self.size()), "removed a wanted member");
                let rest = || self.voters().filter(|member| member.id != id);
                let keeps_quorum =
                    rest().filter(|member| self.is_healthy(member)).count() > rest().count() / 2;
                assert!(
                    keeps_quorum || member(id).state != MemberState::Voter,
                    "removal risks the quorum"
                );
            }
            Action::ReplaceMember { id } => {
                // A node that starts on a new claim before the operator marks it, and then fails, looks lost.
                let claim = self.claims.get(&member(id).index.unwrap());
                let is_marked = claim.is_some_and(|claim| claim.member == Some(id));
                assert!(
                    !(self.has_data(member(id)) && is_marked),
                    "replaced a node that is only down"
                );
                assert!(self.has_quorum(), "replaced without a quorum");
            }
            Action::CreateIssuer(_) => {
                let can_fetch =
                    self.pods.values().all(|pod| pod.template.service_accounts.is_some());
                assert!(can_fetch, "a node has no credential for the keys");
            }
            Action::ForgetArchive => {
                assert!(self.object(Kind::Archiver).is_none(), "the archiver would report again");
            }
            Action::AddMember { .. } => assert!(self.has_quorum(), "grew without a quorum"),
            Action::Own { owned: true, .. } => {
                assert_eq!(
                    self.spec["storage"]["whenDeleted"], "Delete",
                    "a volume would be deleted"
                );
            }
            Action::Apply(ref object) => {
                let is_early = object.kind() == Kind::Archiver && self.archiver.is_none();
                assert!(!is_early, "the archiver would be refused");
                if let Object::StatefulSet { replicas, .. } = **object {
                    let running = self.voters().filter(|member| self.is_healthy(member));
                    assert!(
                        running.filter_map(|member| member.index).max() < Some(replicas),
                        "scaled a voter away"
                    );
                }
            }
            _ => {}
        }
    }

    fn check_deletion(&self, index: u32, was_ready: bool) {
        let pod = &self.pods[&index];
        let revision = self.template().revision();
        let Some(voter) = self.voters().find(|member| member.index == Some(index)) else { return };
        if pod.founding {
            return assert!(!self.served, "clients were served while a pod could found");
        }
        let has_rest = self.is_majority(|member| member.id != voter.id && self.is_healthy(member));
        if self.claims[&index].terminating && self.has_data(voter) {
            return assert!(has_rest, "released a volume that the quorum needs");
        }
        if !self.has_quorum() {
            let is_outdated = pod.template.revision() != revision
                || pod.image != self.template().image(self.repository);
            let has_failed = pod.process.is_none() && is_outdated;
            return assert!(has_failed, "acted at a lost quorum");
        }
        assert!(
            has_rest
                || self.size() == 1 && self.voters().count() <= 1 + usize::from(pod.has_alarm()),
            "restart risks the quorum"
        );
        let works = self.is_healthy(voter) && was_ready && !pod.has_alarm();
        if works && self.cluster.as_ref().unwrap().leader == voter.id {
            let mut others = self
                .voters()
                .filter(|member| member.id != voter.id)
                .filter_map(|member| self.pod_of(member));
            let is_last = others.all(|pod| pod.template.revision() == revision);
            assert!(is_last, "restarted the leader early");
        }
    }

    pub fn size(&self) -> u32 {
        self.spec["size"].as_u64().unwrap().try_into().unwrap()
    }

    pub fn template(&self) -> plan::Template {
        Spec::deserialize(&self.spec).unwrap().template
    }
}
