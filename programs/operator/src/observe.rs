//! Reads a cluster's objects from the API server, never from a cache, and converts them for the plan.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, Pod, Secret},
    jiff::Timestamp,
};
use kube::{
    Api, Client, ResourceExt,
    api::{DynamicObject, ListParams},
};
use quorate_client::Token;
use quorate_operator_plan::{self as plan, Cluster, Kind, Observed, Spec, digest};
use serde::Deserialize;

use crate::{
    accounts,
    errors::describe,
    names::{
        APPLIED, ARCHIVE_TOKEN, CA, CERTIFICATE, CLUSTER, CONTAINER, FOUNDING, IMAGE, ISSUED, KEY,
        MEMBER, NEXT_TOKEN, Names, RECORD, RENEW, REVISION, TOKEN, VERSION,
    },
    nodes::Nodes,
    platform::UserIds,
};

const KINDS: [Kind; 7] = [
    Kind::Settings,
    Kind::NodeService,
    Kind::Budget,
    Kind::StatefulSet,
    Kind::ClientService,
    Kind::BackupJob,
    Kind::Archiver,
];

/// The objects of one round. Writes start from these, so they fail after any change by another.
pub struct Snapshot {
    client: Client,
    pub names: Names,
    pub user_ids: UserIds,
    pub spec: Result<Spec, String>,
    pub objects: BTreeMap<Kind, DynamicObject>,
    pods: BTreeMap<u32, Pod>,
    pub claims: BTreeMap<u32, PersistentVolumeClaim>,
    pub tls: Option<Secret>,
    pub admin: Option<Secret>,
    api_server: Result<plan::Issuer, String>,
}

impl Snapshot {
    pub async fn read(client: Client, resource: &DynamicObject, user_ids: UserIds) -> Result<Self> {
        let names = Names {
            name: resource.name_any(),
            namespace: resource.namespace().context("the resource has no namespace")?,
            uid: resource.uid().context("the resource has no uid")?,
        };
        let spec = Spec::deserialize(&resource.data["spec"]).map_err(|error| error.to_string());
        let given = spec.as_ref().ok().and_then(|spec| spec.tls.secret_name.clone());
        let tls = given.unwrap_or_else(|| names.tls());
        let admin = names.admin();
        let selector = ListParams::default().labels(&format!("{CLUSTER}={}", names.name));
        let secrets = Api::<Secret>::namespaced(client.clone(), &names.namespace);
        let pods = Api::<Pod>::namespaced(client.clone(), &names.namespace);
        let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), &names.namespace);
        let objects =
            try_join_all(KINDS.map(|kind| {
                let (api, name) = object_api(&client, &names, kind);
                async move {
                    Ok::<_, kube::Error>(api.get_opt(&name).await?.map(|object| (kind, object)))
                }
            }));
        // The record comes first: whatever it mentions is then in the lists too.
        let objects = objects.await?;
        let (pods, claims, tls, admin) = tokio::try_join!(
            pods.list(&selector),
            claims.list(&selector),
            secrets.get_opt(&tls),
            secrets.get_opt(&admin),
        )?;
        let api_server = if spec.as_ref().is_ok_and(|spec| spec.template.service_accounts.is_some())
        {
            accounts::discover(&client, &names.namespace).await.map_err(|error| describe(&error))
        } else {
            Err("the specification has no serviceAccounts".to_owned())
        };
        let claim_index = |name: String| names.index_of_pod(name.strip_prefix("data-")?);
        Ok(Self {
            objects: objects.into_iter().flatten().collect(),
            pods: (pods.into_iter())
                .filter_map(|pod| Some((names.index_of_pod(&pod.name_any())?, pod)))
                .collect(),
            claims: (claims.into_iter())
                .filter_map(|claim| Some((claim_index(claim.name_any())?, claim)))
                .collect(),
            client,
            names,
            user_ids,
            spec,
            tls,
            admin,
            api_server,
        })
    }

    /// Ends the annotation [`APPLIED`], so that an operator with other manifests applies them once.
    pub fn applied_by(&self) -> String {
        format!(" by {} ({:?})", env!("CARGO_PKG_VERSION"), self.user_ids)
    }

    pub fn api<K>(&self) -> Api<K>
    where
        K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), &self.names.namespace)
    }

    pub fn object_api(&self, kind: Kind) -> (Api<DynamicObject>, String) {
        object_api(&self.client, &self.names, kind)
    }

    /// A client for the pods that may run; the error is the state of the cluster without one.
    pub fn nodes(&self) -> Result<Nodes, Cluster> {
        let running = self
            .pods
            .iter()
            .filter(|(_, pod)| pod.status.as_ref().is_some_and(|status| status.pod_ip.is_some()));
        let hosts: Vec<_> = running.map(|(index, _)| self.names.host(*index)).collect();
        let Some(ca) = text(self.tls.as_ref(), CA) else {
            return Err(Cluster::Silent(format!("the certificate's Secret has no {CA}")));
        };
        if hosts.is_empty() {
            return Err(Cluster::Silent("no pod has an address".to_owned()));
        }
        let [token, next, archive] =
            [TOKEN, NEXT_TOKEN, ARCHIVE_TOKEN].map(|key| text(self.admin.as_ref(), key));
        Nodes::new(hosts, ca, token.unwrap_or_default(), next, archive)
            .map_err(|error| Cluster::Denied(format!("{error:#}")))
    }

    pub fn observed(
        &self,
        resource: &DynamicObject,
        repository: &str,
        cluster: Cluster,
    ) -> Result<Observed> {
        let names = &self.names;
        let is_foreign = |object: &&DynamicObject| {
            !names.has_labelled(&object.metadata) || names.is_doomed(&object.metadata)
        };
        // The cluster can run without these two.
        let is_taken = |kind: Kind| {
            matches!(kind, Kind::BackupJob | Kind::Archiver)
                && self.objects.get(&kind).filter(is_foreign).is_some()
        };
        let objects = || self.objects.iter().filter(|entry| !is_taken(*entry.0));
        let foreign = objects().map(|(_, object)| object).find(is_foreign).map(|object| {
            let kind = object.types.as_ref().map_or("object", |types| &types.kind);
            format!("the {kind} {}", object.name_any())
        });
        let settings = self.objects.get(&Kind::Settings).filter(|object| !is_foreign(object));
        let record = settings.and_then(|object| object.data["data"][RECORD].as_str());
        let record = record.map(serde_json::from_str).transpose();
        let ca = |secret| digest(&text(Some(secret), CA));
        Ok(Observed {
            now: Timestamp::now().as_second().try_into()?,
            name: names.name.clone(),
            generation: resource.metadata.generation.unwrap_or(0),
            repository: repository.to_owned(),
            spec: self.spec.clone(),
            renew: annotation(resource, RENEW).to_owned(),
            status: plan::Status::deserialize(&resource.data["status"]).unwrap_or_default(),
            record: record.with_context(|| format!("invalid {RECORD}; delete its ConfigMap"))?,
            objects: objects().map(|(kind, object)| (*kind, self.existing(object))).collect(),
            foreign: foreign.or_else(|| self.foreign_secret()),
            has_foreign_job: is_taken(Kind::BackupJob),
            has_foreign_archiver: is_taken(Kind::Archiver),
            archiver_failed: self.objects.get(&Kind::Archiver).is_some_and(is_down),
            backup_failed: objects()
                .any(|(kind, object)| *kind == Kind::BackupJob && has_failed(object)),
            pods: self.pods.iter().map(|(index, seen)| (*index, pod(seen))).collect(),
            claims: self.claims.iter().map(|(index, claim)| (*index, self.claim(claim))).collect(),
            tls: self.tls.as_ref().map(|secret| plan::Tls {
                ca: ca(secret),
                missing_key: [CERTIFICATE, KEY, CA]
                    .into_iter()
                    .find(|key| text(Some(secret), key).is_none_or(str::is_empty)),
                certificate: serde_json::from_str(annotation(secret, ISSUED)).ok(),
                owned: names.owns(&secret.metadata),
            }),
            admin: self.admin.as_ref().map(|secret| plan::Admin {
                ca: ca(secret),
                has_next: text(Some(secret), NEXT_TOKEN).is_some(),
                has_token: text(Some(secret), TOKEN)
                    .is_some_and(|token| token.parse::<Token>().is_ok()),
                has_archive_token: text(Some(secret), ARCHIVE_TOKEN)
                    .is_some_and(|token| token.parse::<Token>().is_ok()),
                given: !names.has_labelled(&secret.metadata),
                owned: names.owns(&secret.metadata),
            }),
            api_server: self.api_server.clone(),
            cluster,
        })
    }

    /// A Secret that the operator must not overwrite, or that Kubernetes is about to delete.
    fn foreign_secret(&self) -> Option<String> {
        let issues = self.spec.as_ref().is_ok_and(|spec| spec.tls.secret_name.is_none());
        let tls =
            self.tls.iter().filter(|secret| issues && !secret.annotations().contains_key(ISSUED));
        let all = self.tls.iter().chain(&self.admin);
        let secret =
            tls.chain(all.filter(|secret| self.names.is_doomed(&secret.metadata))).next()?;
        Some(format!("the Secret {}", secret.name_any()))
    }

    fn existing(&self, object: &DynamicObject) -> plan::Existing {
        let observed = object.data["status"]["observedGeneration"].as_i64();
        let applied = annotation(object, APPLIED).strip_suffix(&self.applied_by());
        // An object that has lost its owner, or that was scaled by hand, is applied again.
        let applied = applied.and_then(|applied| applied.strip_suffix(&replicas(object)));
        let digest = if self.names.owns(&object.metadata) { applied } else { None };
        plan::Existing {
            digest: digest.unwrap_or("").to_owned(),
            settled: observed >= object.metadata.generation,
        }
    }

    fn claim(&self, claim: &PersistentVolumeClaim) -> plan::Claim {
        let requests =
            claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
        let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref());
        plan::Claim {
            member: annotation(claim, MEMBER).parse().ok(),
            // A size in another form was set by hand, and stays.
            bytes: requests
                .and_then(|requests| plan::bytes(&requests.get("storage")?.0))
                .unwrap_or(u64::MAX),
            bound: phase == Some("Bound"),
            owned: self.names.owns(&claim.metadata),
            terminating: self.names.is_doomed(&claim.metadata),
        }
    }
}

fn object_api(client: &Client, names: &Names, kind: Kind) -> (Api<DynamicObject>, String) {
    let (resource, name) = names.object(kind);
    (Api::namespaced_with(client.clone(), &names.namespace, &resource), name)
}

/// The part of the annotation [`APPLIED`] that notes the replicas of a StatefulSet.
pub fn replicas(object: &DynamicObject) -> String {
    object.data["spec"]["replicas"].as_u64().map(|count| format!(" x{count}")).unwrap_or_default()
}

/// Whether the last run of a CronJob has ended without success. Its times sort as text.
fn has_failed(job: &DynamicObject) -> bool {
    let status = &job.data["status"];
    status["active"][0].is_null()
        && status["lastScheduleTime"].as_str() > status["lastSuccessfulTime"].as_str()
}

/// Whether a Deployment has no running pod, although its rollout has ended or taken too long.
fn is_down(deployment: &DynamicObject) -> bool {
    let status = &deployment.data["status"];
    let ends = ["NewReplicaSetAvailable", "ProgressDeadlineExceeded"];
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    status["availableReplicas"].as_u64().unwrap_or(0) == 0
        && conditions.any(|condition| ends.iter().any(|reason| condition["reason"] == *reason))
}

fn pod(pod: &Pod) -> plan::Pod {
    let conditions = || pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    // A mesh may have added containers.
    let mut containers =
        pod.status.iter().flat_map(|seen| seen.container_statuses.iter().flatten());
    let container = containers.find(|status| status.name == CONTAINER);
    let waiting =
        container.and_then(|status| status.state.as_ref()?.waiting.as_ref()?.reason.as_deref());
    plan::Pod {
        uid: pod.uid().unwrap_or_default(),
        revision: annotation(pod, REVISION).to_owned(),
        version: annotation(pod, VERSION).to_owned().try_into().ok(),
        image: annotation(pod, IMAGE).to_owned(),
        has_crashed: container.is_some_and(|status| status.restart_count > 0),
        lacks_image: waiting.is_some_and(|reason| reason.contains("Image")),
        // Each new pod waits a moment for its volume.
        unschedulable: conditions()
            .find(|condition| condition.reason.as_deref() == Some("Unschedulable"))
            .and_then(|condition| condition.message.clone())
            .filter(|why| !why.contains("unbound immediate PersistentVolumeClaims")),
        founding: annotation(pod, FOUNDING) == "true",
        ready: conditions()
            .any(|condition| condition.type_ == "Ready" && condition.status == "True"),
        terminating: pod.metadata.deletion_timestamp.is_some(),
    }
}

/// Empty if the object does not have it.
pub fn annotation<'a>(object: &'a impl ResourceExt, key: &str) -> &'a str {
    object.annotations().get(key).map_or("", String::as_str)
}

pub fn text<'a>(secret: Option<&'a Secret>, key: &str) -> Option<&'a str> {
    str::from_utf8(&secret?.data.as_ref()?.get(key)?.0).ok()
}
