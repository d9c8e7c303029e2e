//! The names, labels, addresses and ports of a cluster's objects.

use k8s_openapi::{
    api::{
        apps::v1::{Deployment, StatefulSet},
        batch::v1::CronJob,
        core::v1::{ConfigMap, Service},
        policy::v1::PodDisruptionBudget,
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use kube::api::{ApiResource, GroupVersionKind};
use quorate_operator_plan::Kind;

pub const OPERATOR: &str = "quorate-operator";
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The label that selects the pods of the nodes and their claims.
pub const CLUSTER: &str = "quorate.dev/cluster";
/// The label that selects the pods of the archiver.
pub const ARCHIVER_OF: &str = "quorate.dev/archiver";

/// The name of the container in the pods of nodes and jobs.
pub const CONTAINER: &str = "quorate";

// Annotations. Objects keep them, so they never change.
pub const APPLIED: &str = "quorate.dev/applied";
pub const FOUNDING: &str = "quorate.dev/founding";
pub const IMAGE: &str = "quorate.dev/image";
pub const ISSUED: &str = "quorate.dev/issued";
pub const MEMBER: &str = "quorate.dev/member";
pub const RENEW: &str = "quorate.dev/renew";
pub const REVISION: &str = "quorate.dev/revision";
pub const VERSION: &str = "quorate.dev/version";

// Keys of the ConfigMap and the Secrets.
pub const RECORD: &str = "record.json";
pub const CA: &str = "ca.crt";
pub const CA_KEY: &str = "ca.key";
pub const CERTIFICATE: &str = "tls.crt";
pub const KEY: &str = "tls.key";
pub const TOKEN: &str = "token";
pub const NEXT_TOKEN: &str = "next-token";
pub const ARCHIVE_TOKEN: &str = "archive-token";
pub const IDENTITY: &str = "identity";

pub const CLIENT_PORT: u16 = 7401;
pub const PEER_PORT: u16 = 7411;
pub const ADMIN_PORT: u16 = 7421;

pub fn resource() -> ApiResource {
    let kind = GroupVersionKind::gvk("quorate.dev", "v1alpha1", "QuorateCluster");
    ApiResource::from_gvk_with_plural(&kind, "quorateclusters")
}

/// Identifies one `QuorateCluster`.
#[derive(Clone, Debug)]
pub struct Names {
    pub name: String,
    pub namespace: String,
    pub uid: String,
}

impl Names {
    /// The type and name of an object.
    pub fn object(&self, kind: Kind) -> (ApiResource, String) {
        let (resource, suffix) = match kind {
            Kind::Settings => (ApiResource::erase::<ConfigMap>(&()), "-settings"),
            Kind::NodeService => (ApiResource::erase::<Service>(&()), "-nodes"),
            Kind::Budget => (ApiResource::erase::<PodDisruptionBudget>(&()), ""),
            Kind::StatefulSet => (ApiResource::erase::<StatefulSet>(&()), ""),
            Kind::ClientService => (ApiResource::erase::<Service>(&()), ""),
            Kind::BackupJob => (ApiResource::erase::<CronJob>(&()), "-backup"),
            Kind::Archiver => (ApiResource::erase::<Deployment>(&()), "-archive"),
        };
        (resource, format!("{}{suffix}", self.name))
    }

    pub fn tls(&self) -> String {
        format!("{}-tls", self.name)
    }

    pub fn admin(&self) -> String {
        format!("{}-admin", self.name)
    }

    pub fn pod(&self, index: u32) -> String {
        format!("{}-{index}", self.name)
    }

    pub fn claim(&self, index: u32) -> String {
        format!("data-{}", self.pod(index))
    }

    /// The domain of the pods' host names.
    pub fn domain(&self) -> String {
        format!("{}.{}.svc", self.object(Kind::NodeService).1, self.namespace)
    }

    /// The host name of the Service for clients.
    pub fn service_host(&self) -> String {
        format!("{}.{}.svc", self.name, self.namespace)
    }

    pub fn host(&self, index: u32) -> String {
        format!("{}.{}", self.pod(index), self.domain())
    }

    pub fn peer_address(&self, index: u32) -> String {
        format!("{}:{PEER_PORT}", self.host(index))
    }

    pub fn index_of_pod(&self, pod: &str) -> Option<u32> {
        pod.strip_prefix(&self.name)?.strip_prefix('-')?.parse().ok()
    }

    pub fn index_of_peer(&self, address: &str) -> Option<u32> {
        let index = self.index_of_pod(address.split('.').next()?)?;
        (self.peer_address(index) == address).then_some(index)
    }

    /// The metadata of a new object.
    pub fn metadata(&self, name: String, owned: bool) -> ObjectMeta {
        let labels =
            [("app.kubernetes.io/name", "quorate"), (MANAGED_BY, OPERATOR), (CLUSTER, &self.name)];
        ObjectMeta {
            name: Some(name),
            labels: Some(labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into()),
            owner_references: owned.then(|| vec![self.owner()]),
            ..ObjectMeta::default()
        }
    }

    pub fn owner(&self) -> OwnerReference {
        let ApiResource { api_version, kind, .. } = resource();
        let name = self.name.clone();
        let uid = self.uid.clone();
        OwnerReference { api_version, kind, name, uid, ..OwnerReference::default() }
    }

    /// Whether an object has the labels of this cluster.
    pub fn has_labelled(&self, metadata: &ObjectMeta) -> bool {
        let has = |key, value| {
            metadata.labels.iter().any(|all| all.get(key).is_some_and(|label| label == value))
        };
        has(MANAGED_BY, OPERATOR) && has(CLUSTER, self.name.as_str())
    }

    pub fn owns(&self, metadata: &ObjectMeta) -> bool {
        metadata.owner_references.iter().flatten().any(|owner| owner.uid == self.uid)
    }

    /// Whether an object is being deleted, or will be because it belongs to an earlier resource.
    pub fn is_doomed(&self, metadata: &ObjectMeta) -> bool {
        let is_earlier =
            |owner: &OwnerReference| owner.kind == resource().kind && owner.uid != self.uid;
        metadata.deletion_timestamp.is_some()
            || metadata.owner_references.iter().flatten().any(is_earlier)
    }
}
