//! What the user may change in the pods of nodes and jobs.
//!
//! The values have the form that they have in a pod. The schema in the chart checks them, and refuses
//! the labels and annotations on which the operator or Kubernetes depends.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The user's part of a pod. The order of the fields is part of a [revision](crate::Template::revision).
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodOptions {
    #[serde(skip_serializing_if = "Value::is_null")]
    pub resources: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub node_selector: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub tolerations: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub image_pull_secrets: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub pod_labels: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub pod_annotations: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub affinity: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub topology_spread_constraints: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub priority_class_name: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub service_account_name: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub pod_security_context: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub security_context: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub dns_policy: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub dns_config: Value,
}

impl PodOptions {
    /// The options of a job's pod: those of the nodes, changed by `jobs`.
    pub(crate) fn for_jobs(&self, jobs: &Self) -> Self {
        let or = |own: &Value, nodes: &Value| if own.is_null() { nodes } else { own }.clone();
        let add = |own: &Value, nodes: &Value| merged(nodes.clone(), own);
        // The rules that keep the nodes apart would keep a job from each machine that has a node.
        let mut affinity = self.affinity.clone();
        if let Some(kinds) = affinity.as_object_mut() {
            kinds.remove("podAntiAffinity");
        }
        Self {
            resources: or(&jobs.resources, &self.resources),
            node_selector: or(&jobs.node_selector, &self.node_selector),
            tolerations: or(&jobs.tolerations, &self.tolerations),
            image_pull_secrets: or(&jobs.image_pull_secrets, &self.image_pull_secrets),
            pod_labels: add(&jobs.pod_labels, &self.pod_labels),
            pod_annotations: add(&jobs.pod_annotations, &self.pod_annotations),
            affinity: or(&jobs.affinity, &affinity),
            topology_spread_constraints: jobs.topology_spread_constraints.clone(),
            priority_class_name: or(&jobs.priority_class_name, &self.priority_class_name),
            service_account_name: or(&jobs.service_account_name, &self.service_account_name),
            pod_security_context: add(&jobs.pod_security_context, &self.pod_security_context),
            security_context: add(&jobs.security_context, &self.security_context),
            dns_policy: or(&jobs.dns_policy, &self.dns_policy),
            dns_config: or(&jobs.dns_config, &self.dns_config),
        }
    }
}

/// `base` with each field that `over` has, at any depth. Lists are replaced, and so are profiles,
/// whose other fields depend on their `type`.
pub fn merged(base: Value, over: &Value) -> Value {
    match (base, over) {
        (base, Value::Null) => base,
        (Value::Object(mut base), Value::Object(over)) => {
            for (key, value) in over {
                let old = base.remove(key).filter(|_| !key.ends_with("Profile"));
                base.insert(key.clone(), merged(old.unwrap_or_default(), value));
            }
            Value::Object(base)
        }
        _ => over.clone(),
    }
}
