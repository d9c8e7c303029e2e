//! Carries out one action of the plan, with one write.
//!
//! An update has the version of the object that the plan saw, and a deletion has its uid. So an action
//! that is late or repeated fails instead of undoing a newer one.

use std::{fmt::Debug, time::Duration};

use anyhow::{Context, Result, anyhow};
use k8s_openapi::{
    ByteString,
    api::core::v1::{PersistentVolumeClaim, Pod, Secret},
    apimachinery::pkg::api::resource::Quantity,
};
use kube::{
    Api, Resource, ResourceExt,
    api::{DeleteParams, DynamicObject, PostParams, Preconditions},
};
use quorate_client::Token;
use quorate_operator_plan::{
    Action, Certificate, Kind, Object, Retained, TOKEN_VALIDITY_SECONDS, digest,
};
use quorate_proto::cluster::v1::{AddMemberRequest, RemoveMemberRequest, ReplaceMemberRequest};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;

use crate::{
    accounts,
    certificate::{self, Kept},
    manifests::Manifests,
    names::{
        APPLIED, ARCHIVE_TOKEN, CA, CA_KEY, ISSUED, MEMBER, NEXT_TOKEN, OPERATOR, REVISION, TOKEN,
    },
    nodes::Nodes,
    observe::{Snapshot, annotation, replicas, text},
};

const VALIDITY: Duration = Duration::from_secs(TOKEN_VALIDITY_SECONDS);

pub struct Actor<'a> {
    snapshot: &'a Snapshot,
    nodes: Option<&'a Nodes>,
    manifests: Manifests<'a>,
}

impl<'a> Actor<'a> {
    pub fn new(snapshot: &'a Snapshot, nodes: Option<&'a Nodes>) -> Result<Self> {
        let spec = snapshot.spec.as_ref().map_err(|mistake| anyhow!("{mistake}"))?;
        let manifests = Manifests { names: &snapshot.names, spec, user_ids: snapshot.user_ids };
        Ok(Self { snapshot, nodes, manifests })
    }

    pub async fn act(&self, action: &Action) -> Result<()> {
        let snapshot = self.snapshot;
        let nodes = self.nodes.context("no node can be asked");
        let new_token = || Token::generate().expose().to_owned();
        let ca = || text(snapshot.tls.as_ref(), CA).unwrap_or_default().to_owned();
        match *action {
            Action::Apply(ref object) => self.apply(object).await?,
            Action::Delete(kind) => {
                let (api, name) = snapshot.object_api(kind);
                let uid = snapshot.objects.get(&kind).and_then(ResourceExt::uid);
                api.delete(&name, &only(uid)).await?;
            }
            Action::StageArchiveToken => self.write_admin([(ARCHIVE_TOKEN, new_token())]).await?,
            Action::RegisterArchiveToken => nodes?.register_archive_token(VALIDITY).await?,
            Action::ForgetArchive => {
                nodes?.forget_archive().await?;
                let mut secret = snapshot.admin.clone().context("the Secret is missing")?;
                secret.data.get_or_insert_default().remove(ARCHIVE_TOKEN);
                write(snapshot.api(), secret).await?;
            }
            Action::Issue(ref certificate) => self.issue(certificate).await?,
            Action::CreateAdmin => self.write_admin([(TOKEN, new_token()), (CA, ca())]).await?,
            Action::PublishCa => self.write_admin([(CA, ca())]).await?,
            Action::StageToken => self.write_admin([(NEXT_TOKEN, new_token())]).await?,
            Action::RegisterToken => nodes?.register_next_token(VALIDITY).await?,
            Action::PromoteToken => self.promote_token().await?,
            Action::Assign { index, member } => {
                let mut claim = self.claim(index)?;
                claim.annotations_mut().insert(MEMBER.to_owned(), member.to_string());
                write(snapshot.api(), claim).await?;
            }
            Action::Expand { index } => self.expand_claim(index).await?,
            Action::Own { object, owned } => match object {
                Retained::Claim(index) => self.own(snapshot.claims.get(&index), owned).await?,
                Retained::Tls => self.own(snapshot.tls.as_ref(), owned).await?,
                Retained::Admin => self.own(snapshot.admin.as_ref(), owned).await?,
            },
            Action::DeletePod { index, ref uid } => {
                let name = snapshot.names.pod(index);
                snapshot.api::<Pod>().delete(&name, &only(Some(uid.clone()))).await?;
            }
            Action::AddMember { index } => {
                let peer_address = snapshot.names.peer_address(index);
                let request = AddMemberRequest { peer_address, ..Default::default() };
                nodes?.client.cluster().add_member(request).await?;
            }
            Action::RemoveMember { id } => {
                let request = RemoveMemberRequest { node_id: id, ..Default::default() };
                nodes?.client.cluster().remove_member(request).await?;
            }
            Action::ReplaceMember { id } => {
                let request = ReplaceMemberRequest { node_id: id, ..Default::default() };
                nodes?.client.cluster().replace_member(request).await?;
            }
            Action::CreateIssuer(ref new) => accounts::create(&nodes?.client, new.clone()).await?,
            Action::UpdateIssuer(ref new) => accounts::update(&nodes?.client, new.clone()).await?,
            Action::DeleteIssuer => accounts::delete(&nodes?.client).await?,
            Action::Bind(ref bindings) => accounts::bind(&nodes?.client, bindings).await?,
            Action::Unbind(ref binding) => accounts::unbind(&nodes?.client, binding).await?,
        }
        Ok(())
    }

    async fn promote_token(&self) -> Result<()> {
        let mut secret = self.snapshot.admin.clone().context("the Secret is missing")?;
        let data = secret.data.get_or_insert_default();
        let next = data.remove(NEXT_TOKEN).context("the Secret has no next token")?;
        data.insert(TOKEN.to_owned(), next);
        write(self.snapshot.api(), secret).await
    }

    async fn expand_claim(&self, index: u32) -> Result<()> {
        let mut claim = self.claim(index)?;
        let resources = claim.spec.get_or_insert_default().resources.get_or_insert_default();
        let size = Quantity(self.manifests.spec.storage.size.clone());
        resources.requests.get_or_insert_default().insert("storage".to_owned(), size);
        write(self.snapshot.api(), claim).await
    }

    async fn apply(&self, object: &Object) -> Result<()> {
        let names = &self.snapshot.names;
        let kind = object.kind();
        let (resource, name) = names.object(kind);
        let mut new = DynamicObject::new(&name, &resource).data(self.manifests.body(object));
        new.metadata = names.metadata(name, true);
        if let Some(old) = self.snapshot.objects.get(&kind) {
            // The labels and annotations of others stay.
            new.metadata = old.metadata.clone();
            new.metadata.owner_references = Some(vec![names.owner()]);
            if let Some(immutable) = old.data["spec"].get("volumeClaimTemplates") {
                new.data["spec"]["volumeClaimTemplates"] = immutable.clone();
            }
        }
        let applied = format!("{}{}{}", digest(object), replicas(&new), self.snapshot.applied_by());
        new.annotations_mut().insert(APPLIED.to_owned(), applied);
        self.try_pod(kind, &new).await?;
        write(self.snapshot.object_api(kind).0, new).await
    }

    /// Asks in a dry run whether Kubernetes would admit a pod of a changed template. It accepts a
    /// template whose service account or priority class is missing, and a rollout would lose a pod.
    async fn try_pod(&self, kind: Kind, new: &DynamicObject) -> Result<()> {
        let revision = |set: &DynamicObject| {
            set.data["spec"]["template"]["metadata"]["annotations"][REVISION].clone()
        };
        let template = match kind {
            Kind::BackupJob => &new.data["spec"]["jobTemplate"]["spec"]["template"],
            Kind::Archiver => &new.data["spec"]["template"],
            Kind::StatefulSet
                if self.snapshot.objects.get(&kind).map(revision) != Some(revision(new)) =>
            {
                &new.data["spec"]["template"]
            }
            _ => return Ok(()),
        };
        let names = &self.snapshot.names;
        let mut pod = template.clone();
        pod["metadata"]["generateName"] = format!("{}-", new.name_any()).into();
        pod["metadata"]["ownerReferences"] = json!([names.owner()]);
        let data =
            json!({ "name": "data", "persistentVolumeClaim": { "claimName": names.claim(0) } });
        pod["spec"]["volumes"].as_array_mut().context("the pod has no volumes")?.push(data);
        let params = PostParams { field_manager: Some(OPERATOR.to_owned()), dry_run: true };
        match self.snapshot.api::<Pod>().create(&params, &serde_json::from_value(pod)?).await {
            // The real pod takes the quota of the one that it replaces, and needs no right of ours.
            Err(kube::Error::Api(status))
                if ["exceeded quota", "cannot create resource"]
                    .iter()
                    .any(|text| status.message.contains(text)) =>
            {
                Ok(())
            }
            result => result.map(drop).context("Kubernetes refuses its pods"),
        }
    }

    async fn issue(&self, plan: &Certificate) -> Result<()> {
        let names = &self.snapshot.names;
        let old = self.snapshot.tls.as_ref();
        let earlier = old.and_then(|secret| serde_json::from_str(annotation(secret, ISSUED)).ok());
        let keeps_ca =
            earlier.is_some_and(|issued: Certificate| issued.ca_issued == plan.ca_issued);
        let ca = if keeps_ca { text(old, CA) } else { None };
        let kept = Kept { ca_key: text(old, CA_KEY), ca };
        let mut secret = self.secret(old, names.tls(), certificate::issue(names, plan, kept)?);
        secret.annotations_mut().insert(ISSUED.to_owned(), serde_json::to_string(plan)?);
        write(self.snapshot.api(), secret).await
    }

    async fn write_admin<const N: usize>(&self, entries: [(&str, String); N]) -> Result<()> {
        let Snapshot { admin, names, .. } = self.snapshot;
        write(self.snapshot.api(), self.secret(admin.as_ref(), names.admin(), entries)).await
    }

    /// The existing Secret, or else a new one, with these entries.
    fn secret<const N: usize>(
        &self,
        old: Option<&Secret>,
        name: String,
        entries: [(&str, String); N],
    ) -> Secret {
        let metadata = self.snapshot.names.metadata(name, false);
        let mut secret = old.cloned().unwrap_or(Secret { metadata, ..Secret::default() });
        let entries = entries.map(|(key, text)| (key.to_owned(), ByteString(text.into_bytes())));
        secret.data.get_or_insert_default().extend(entries);
        secret
    }

    /// The existing claim, or else a new one.
    fn claim(&self, index: u32) -> Result<PersistentVolumeClaim> {
        let Snapshot { claims, names, .. } = self.snapshot;
        let metadata = names.metadata(names.claim(index), false);
        let spec = serde_json::from_value(self.manifests.claim())?;
        Ok(claims.get(&index).cloned().unwrap_or(PersistentVolumeClaim {
            metadata,
            spec,
            status: None,
        }))
    }

    async fn own<K>(&self, object: Option<&K>, owned: bool) -> Result<()>
    where
        K: Stored + Resource<Scope = k8s_openapi::NamespaceResourceScope, DynamicType = ()>,
    {
        let mut object = object.context("the object is missing")?.clone();
        let owner = self.snapshot.names.owner();
        object.owner_references_mut().retain(|other| other.uid != owner.uid);
        object.owner_references_mut().extend(owned.then_some(owner));
        write(self.snapshot.api(), object).await
    }
}

pub trait Stored: Resource + Clone + Debug + DeserializeOwned + Serialize {}
impl<K: Resource + Clone + Debug + DeserializeOwned + Serialize> Stored for K {}

/// Creates an object, or replaces the version from which it was made.
pub async fn write<K: Stored>(api: Api<K>, object: K) -> Result<()> {
    let params = PostParams { field_manager: Some(OPERATOR.to_owned()), dry_run: false };
    match object.resource_version() {
        Some(_) => api.replace(&object.name_any(), &params, &object).await?,
        None => api.create(&params, &object).await?,
    };
    Ok(())
}

fn only(uid: Option<String>) -> DeleteParams {
    DeleteParams::background().preconditions(Preconditions { uid, resource_version: None })
}
