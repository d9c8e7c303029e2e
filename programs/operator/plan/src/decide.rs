//! The order of the operator's duties, and those that leave the members alone.
//!
//! Secrets come first, then the objects that pods need, then the members, and last what Kubernetes
//! may refuse indefinitely, so that such a refusal holds up nothing else.

use crate::{
    Action, Certificate, Cluster, Kind, Object, Observed, Record, Retained, Spec, Status, Step,
    TOKEN_VALIDITY_SECONDS, WhenDeleted, accounts, archive, bytes, digest, members::Members,
    next::Next, record::FOUNDER, status::Fault,
};

/// Returns the next side effect, if there is one, and the status to report.
pub fn decide(seen: &Observed) -> (Option<Action>, Status) {
    let mut record = Record::current(seen);
    let spec = seen.spec.as_ref().map_err(String::clone).and_then(|spec| {
        spec.check()?;
        record.check(seen, spec)?;
        Ok(spec)
    });
    let next = match spec {
        Ok(spec) if !spec.paused => {
            record.storage_bytes = bytes(&spec.storage.size).expect("the size was checked");
            Round { seen, spec, record: &record }.next()
        }
        _ => Next::default(),
    };
    let mut status = Status::new(seen, &record, &next);
    if let Err(mistake) = spec {
        status.set("SpecValid", false, "Invalid", &mistake);
    }
    (next.action, status)
}

/// A round with a valid specification.
struct Round<'a> {
    seen: &'a Observed,
    spec: &'a Spec,
    record: &'a Record,
}

impl Round<'_> {
    fn next(&self) -> Next {
        let mut next = self.obstacle().unwrap_or_else(|| self.duties());
        if !self.record.founded && next.step.is_some() {
            next.step = Some(Step::Founding);
        }
        next
    }

    fn duties(&self) -> Next {
        let members = Members::of(self.seen, self.record);
        // Giving up an object protects data, so it waits for nothing.
        let next = (self.ownership(false))
            .or_else(|| self.certificate())
            .or_else(|| self.admin())
            .or_else(|| self.objects(members.as_ref()))
            .or_else(|| self.founding())
            .unwrap_or_else(|| match &members {
                Some(members) => self.with_quorum(members),
                None => self.without_quorum(),
            });
        if next.action.is_some() {
            return next;
        }
        // These need no quorum. A larger volume may even bring it back.
        let Some(last) = self.expand().or_else(|| self.ownership(true)) else {
            // After a rollout, each node has the credential with which it fetches the keys.
            let is_idle = members.is_some() && next.step.is_none();
            let wanted = if is_idle { self.spec.template.service_accounts.as_ref() } else { None };
            let archiver = if is_idle { archive::next(self.seen, self.spec) } else { None };
            let grant = wanted.and_then(|wanted| accounts::grant(self.seen, wanted));
            // A mere report of one does not hold up the other.
            let last = archiver.into_iter().chain(grant).min_by_key(|next| next.action.is_none());
            let Some(last) = last else { return next };
            let fault = next.fault.or_else(|| members?.fault()).or(last.fault);
            return Next { fault, ..last };
        };
        let step = next.step.filter(|step| *step == Step::Founding).or(last.step);
        Next { step, fault: next.fault, ..last }
    }

    fn obstacle(&self) -> Option<Next> {
        let seen = self.seen;
        if let Some(object) = &seen.foreign {
            let message = format!("{object} has another owner; delete it, or use another name");
            return Some(Next::report("NameInUse", message));
        }
        // These claims are neither a cluster to continue, nor out of the way.
        let is_leftover = seen.record.is_none()
            && !seen.was_founded()
            && !seen.claims.is_empty()
            && seen.claims.values().all(|claim| claim.terminating);
        is_leftover.then(|| Next::wait(Step::Founding, "waiting for the deletion of old claims"))
    }

    fn certificate(&self) -> Option<Next> {
        let Observed { now, renew, tls, .. } = self.seen;
        if let Some(name) = &self.spec.tls.secret_name {
            let message = match tls {
                Some(tls) => format!("add the key {} to the Secret {name}", tls.missing_key?),
                None => format!("create the Secret {name} with tls.crt, tls.key and ca.crt"),
            };
            return Some(Next::report("SecretMissing", message));
        }
        let validity_seconds = self.spec.validity_seconds().expect("the validity was checked");
        let old = tls.as_ref().and_then(|tls| tls.certificate.as_ref());
        let is_due = |issued: u64, validity: u64| *now >= issued + validity / 3 * 2;
        if old.is_some_and(|old| {
            (old.validity_seconds, &old.renew) == (validity_seconds, renew)
                && !is_due(old.issued, validity_seconds)
                && tls.as_ref().is_some_and(|tls| tls.missing_key.is_none())
        }) {
            return None;
        }
        let ca_issued = old.map(|old| old.ca_issued);
        let ca_issued = ca_issued.filter(|at| !is_due(*at, Certificate::CA_VALIDITY_SECONDS));
        let certificate = Certificate {
            issued: *now,
            validity_seconds,
            ca_issued: ca_issued.unwrap_or(*now),
            renew: renew.clone(),
        };
        Some(Next::act(Step::Renewing, Action::Issue(certificate), "issuing the certificate"))
    }

    fn admin(&self) -> Option<Next> {
        // An existing cluster or a backup would not know a new token.
        let has_users = self.record.founded || self.spec.restore.is_some();
        match &self.seen.admin {
            None if has_users => {
                let message = format!(
                    "create the Secret {}-admin with an administrator's token in the key `token`",
                    self.seen.name
                );
                Some(Next::report("SecretMissing", message))
            }
            None => Some(Next::act(Step::Founding, Action::CreateAdmin, "creating the token")),
            Some(admin) if admin.given && !has_users => {
                let name = &self.seen.name;
                let message = format!(
                    "the Secret {name}-admin has another owner; delete it, or use another name"
                );
                Some(Next::report("NameInUse", message))
            }
            Some(admin) if admin.given && !admin.has_token => {
                let message = format!(
                    "the Secret {}-admin has no token of Quorate in the key `token`; \
                     add one, or give the cluster another name",
                    self.seen.name
                );
                Some(Next::report("NameInUse", message))
            }
            Some(admin) => (admin.ca != self.seen.tls.as_ref()?.ca)
                .then(|| Next::act(Step::Renewing, Action::PublishCa, "publishing the CA")),
        }
    }

    /// Applies `object` unless it is up to date.
    fn apply(&self, step: Step, object: Object) -> Option<Next> {
        let kind = object.kind();
        let is_current =
            self.seen.objects.get(&kind).is_some_and(|existing| existing.digest == digest(&object));
        let action = Action::Apply(Box::new(object));
        (!is_current).then(|| Next::act(step, action, format!("applying the {kind:?}")))
    }

    /// The objects that pods need. The settings precede the pods that read them.
    fn objects(&self, members: Option<&Members<'_>>) -> Option<Next> {
        let Self { seen, spec, record } = *self;
        let founding = !record.founded;
        let restore = if founding { spec.restore.clone() } else { None };
        // These writes are a part of the running operation, if there is one.
        let running = members.and_then(|members| members.next(spec)?.step);
        let step = running.unwrap_or(Step::Configuring);
        let settings = Object::Settings {
            record: record.clone(),
            level_max: record.level_max(spec),
            restore: restore.clone(),
        };
        let template = spec.template.clone();
        let replicas = record.replicas();
        let image = template.image(&seen.repository);
        let set = Object::StatefulSet { replicas, template, image, founding, restore };
        let is_assigned = seen.claims.get(&0).is_some_and(|claim| claim.member == Some(FOUNDER));
        let assign = Action::Assign { index: 0, member: FOUNDER };
        (self.apply(step, settings))
            .or_else(|| {
                (founding && !is_assigned).then(|| Next::act(step, assign, "creating the claim"))
            })
            .or_else(|| self.apply(step, Object::NodeService))
            .or_else(|| self.apply(step, Object::Budget))
            .or_else(|| self.apply(step, set))
            .or_else(|| {
                // Until then, a deleted pod would return with the old template.
                (!seen.objects.get(&Kind::StatefulSet)?.settled)
                    .then(|| Next::wait(step, "waiting for the StatefulSet's controller"))
            })
    }

    /// Takes, or gives up, one of the objects that outlive the resource by default.
    fn ownership(&self, owned: bool) -> Option<Next> {
        let seen = self.seen;
        if owned != (self.spec.storage.when_deleted == WhenDeleted::Delete) {
            return None;
        }
        let admin = seen.admin.as_ref().filter(|admin| !(owned && admin.given));
        let claims = seen.claims.iter().filter(|(_, claim)| !claim.terminating);
        let tls = if self.spec.tls.secret_name.is_none() { seen.tls.as_ref() } else { None };
        let (object, _) = (claims.map(|(index, claim)| (Retained::Claim(*index), claim.owned)))
            .chain(tls.map(|tls| (Retained::Tls, tls.owned)))
            .chain(admin.map(|admin| (Retained::Admin, admin.owned)))
            .find(|(_, is_owned)| *is_owned != owned)?;
        let action = Action::Own { object, owned };
        Some(Next::act(Step::Configuring, action, "applying storage.whenDeleted"))
    }

    /// Waits for the founder, and then restarts it without the settings that found a cluster.
    fn founding(&self) -> Option<Next> {
        let founded = self.record.founded;
        let pod = self.seen.pods.get(&0);
        if founded && pod.is_none_or(|pod| !pod.founding) {
            return None;
        }
        let name = self.seen.pod_name(0);
        let needs_image = self.seen.needs_image(0, &self.spec.template);
        Some(match pod.filter(|pod| !pod.terminating) {
            Some(pod)
                if founded || needs_image || pod.revision != self.spec.template.revision() =>
            {
                let action = Action::DeletePod { index: 0, uid: pod.uid.clone() };
                Next::act(Step::Founding, action, format!("restarting {name}"))
            }
            _ => Next {
                fault: self.denial().or_else(|| self.founder_fault()),
                ..Next::wait(Step::Founding, format!("waiting for {name}"))
            },
        })
    }

    /// Why waiting alone will not end the founding.
    fn founder_fault(&self) -> Option<Fault> {
        let pod = self.seen.pods.get(&0).filter(|pod| !pod.terminating)?;
        let name = self.seen.pod_name(0);
        let message = match self.seen.view().and_then(|view| view.node(FOUNDER)) {
            Some(node) => format!("{name} has the alarm {}", node.alarm.as_ref()?),
            None if pod.lacks_image => format!("{name} cannot pull the image {}", pod.image),
            None if pod.has_crashed => format!("{name} has failed; see `kubectl logs {name}`"),
            None => format!("{name} fits no machine: {}", pod.unschedulable.as_ref()?),
        };
        Some(Fault { reason: "FoundingFailed", message })
    }

    fn denial(&self) -> Option<Fault> {
        let Cluster::Denied(why) = &self.seen.cluster else { return None };
        let name = &self.seen.name;
        let message = format!("put an administrator's token into the Secret {name}-admin: {why}");
        Some(Fault { reason: "TokenRefused", message })
    }

    fn with_quorum(&self, members: &Members<'_>) -> Next {
        let withdrawal =
            accounts::withdraw(self.seen, self.spec.template.service_accounts.as_ref());
        if let Some(next) =
            withdrawal.or_else(|| self.token()).or_else(|| self.client_service(members))
        {
            return next;
        }
        match members.next(self.spec) {
            Some(next) if next.action.is_some() => next,
            waiting if self.seen.has_foreign_job && self.spec.backup.is_some() => {
                let name = &self.seen.name;
                let message = format!("the CronJob {name}-backup has another owner; rename it");
                let fault = members.fault().or(Some(Fault { reason: "NameInUse", message }));
                Next { fault, ..waiting.unwrap_or_default() }
            }
            waiting => self.backup().or(waiting).unwrap_or_default(),
        }
    }

    /// Replaces a token of unknown age, such as the first, and one in the last third of its life.
    fn token(&self) -> Option<Next> {
        let tokens = self.seen.view()?.tokens.as_ref()?;
        let is_due =
            tokens.expires.is_none_or(|at| self.seen.now + TOKEN_VALIDITY_SECONDS / 3 > at);
        let action = if self.seen.admin.as_ref()?.has_next {
            if tokens.knows_next { Action::PromoteToken } else { Action::RegisterToken }
        } else if is_due {
            Action::StageToken
        } else {
            return None;
        };
        let step = if self.seen.is_open() { Step::Renewing } else { Step::Founding };
        Some(Next::act(step, action, "renewing the token"))
    }

    /// Clients get their Service once the cluster tolerates a failure, if its size allows that.
    fn client_service(&self, members: &Members<'_>) -> Option<Next> {
        if !self.seen.is_open() && members.voters().count() < self.spec.size.min(3) as usize {
            return None;
        }
        let listeners = self.spec.template.listeners.clone();
        self.apply(Step::Configuring, Object::ClientService { listeners })
    }

    fn backup(&self) -> Option<Next> {
        match self.spec.backup.clone() {
            Some(backup) if self.seen.is_open() => {
                let mut template = self.spec.template.clone();
                template.pod = template.pod.for_jobs(&self.spec.jobs);
                let image = template.image(&self.seen.repository);
                self.apply(Step::Configuring, Object::BackupJob { backup, template, image })
            }
            None if self.seen.objects.contains_key(&Kind::BackupJob) => Some(Next::act(
                Step::Configuring,
                Action::Delete(Kind::BackupJob),
                "ending the backups",
            )),
            _ => None,
        }
    }

    fn expand(&self) -> Option<Next> {
        let (&index, _) = self.seen.claims.iter().find(|(index, claim)| {
            self.record.seats.get(index).is_some_and(|seat| claim.member == Some(seat.member))
                && claim.bound
                && !claim.terminating
                && claim.bytes < self.record.storage_bytes
        })?;
        let message = format!("expanding the claim of {}", self.seen.pod_name(index));
        Some(Next::act(Step::Expanding, Action::Expand { index }, message))
    }

    /// Reports what to do. The one action undoes the operator's own rollout, which takes the quorum
    /// of a single node with it if it fails.
    fn without_quorum(&self) -> Next {
        let Self { seen, spec, record } = *self;
        if let Some(fault) = self.denial() {
            return Next { fault: Some(fault), ..Next::default() };
        }
        if let Some(view) = seen.view().filter(|view| record.is_other(view)) {
            let message =
                format!("the nodes belong to cluster {}; mount the right volumes", view.id);
            return Next::report("OtherCluster", message);
        }
        let revision = spec.template.revision();
        let responds = |index| seen.view().is_some_and(|view| view.has_node_at(index));
        let failed = seen.pods.iter().find(|(index, pod)| {
            let is_trial =
                pod.revision != revision && Some(&pod.revision) != record.revision.as_ref();
            (is_trial || seen.needs_image(**index, &spec.template))
                && !(pod.ready || pod.terminating || responds(**index))
                && seen.claims.get(index).is_some_and(|claim| !claim.terminating)
        });
        if let Some((&index, pod)) = failed {
            let message = format!("restarting {}", seen.pod_name(index));
            let action = Action::DeletePod { index, uid: pod.uid.clone() };
            return Next::act(Step::Rolling, action, message);
        }
        let unplaced =
            seen.pods.iter().find_map(|(index, pod)| Some((*index, pod.unschedulable.as_ref()?)));
        let cause = match (unplaced, &seen.cluster) {
            (Some((index, why)), _) => format!("{} fits no machine ({why})", seen.pod_name(index)),
            (_, Cluster::Silent(why)) => format!("no node answers ({why})"),
            _ => "no majority of the voters answers".to_owned(),
        };
        if record.cluster_id.is_none() && record.seats.keys().eq([&0]) && !seen.is_open() {
            // Only a claim says that there is a cluster, and nothing shows whether it is empty.
            let message = format!(
                "{cause}; the claim data-{0} is from an earlier resource, so no new cluster is \
                 founded; if this cluster never ran, delete the resource and then the claim data-{0}",
                seen.pod_name(0)
            );
            return Next::report("NoQuorum", message);
        }
        let message = format!(
            "{cause}; start the pods that are down, and keep their claims; if most volumes are lost, \
             restore a backup into a new QuorateCluster (docs/operations/kubernetes.md#a-lost-quorum)"
        );
        if !self.seen.is_open() && record.seats.len() == 1 {
            // Usually this is only the founder's restart.
            return Next::wait(Step::Founding, format!("waiting for the first pod: {message}"));
        }
        Next::report("NoQuorum", message)
    }
}
