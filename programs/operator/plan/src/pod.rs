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
    /// The resources with each quantity as text, which is the only form that a typed pod takes.
    pub fn resources_as_text(&self) -> Value {
        let mut resources = self.resources.clone();
        let kinds = resources.as_object_mut().into_iter().flat_map(|kinds| kinds.values_mut());
        for value in kinds.filter_map(Value::as_object_mut).flat_map(|all| all.values_mut()) {
            if value.is_number() {
                *value = value.to_string().into();
            }
        }
        resources
    }

    /// Refuses what Kubernetes accepts, but with which no pod works. `path` precedes a field's name.
    pub(crate) fn check(&self, path: &str) -> Result<(), String> {
        let contexts = [
            ("securityContext", &self.security_context),
            ("podSecurityContext", &self.pod_security_context),
        ];
        let effective =
            |key: &str| contexts.iter().find_map(|(name, all)| Some((*name, all.get(key)?)));
        if let Some((name, user)) = effective("runAsUser")
            && *user == 0
            && effective("runAsNonRoot").is_none_or(|(_, value)| *value != false)
        {
            return Err(format!(
                "{path}{name}.runAsUser is 0; use another user, or set runAsNonRoot to false"
            ));
        }
        if self.dns_policy == "Default" {
            return Err(format!(
                "{path}dnsPolicy is Default, which resolves no name of a node; use ClusterFirst"
            ));
        }
        Ok(())
    }

    /// Refuses a quantity that Kubernetes cannot read, and thousandths of bytes.
    pub(crate) fn check_resources(&self, path: &str) -> Result<(), String> {
        for kind in ["requests", "limits"] {
            for (name, value) in self.resources[kind].as_object().into_iter().flatten() {
                let is_bytes = ["memory", "ephemeral-storage"].contains(&name.as_str());
                let is_milli = value.as_str().is_some_and(|text| text.ends_with('m'));
                if quantity(value).is_none() || (is_bytes && is_milli) {
                    let like = if is_bytes { "512Mi or 2Gi" } else { "500m or 2" };
                    return Err(format!(
                        "{path}resources.{kind}.{name} is {value}; use a quantity like {like}"
                    ));
                }
            }
        }
        Ok(())
    }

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

/// The value of a Kubernetes quantity that is not negative, such as `0.5`, `1.5Gi` or `1e9`.
pub(crate) fn quantity(value: &Value) -> Option<f64> {
    let Some(text) = value.as_str() else { return value.as_f64().filter(|number| *number >= 0.0) };
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let power = |units: &[&str]| (0..).zip(units).find(|(_, own)| **own == unit).map(|own| own.0);
    let factor = (power(&["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]).map(|n| 1024_f64.powi(n)))
        .or_else(|| {
            power(&["n", "u", "m", "", "k", "M", "G", "T", "P", "E"]).map(|n| 1e3_f64.powi(n - 3))
        })
        .or_else(|| Some(10_f64.powi(unit.strip_prefix(['e', 'E'])?.parse().ok()?)))?;
    number.parse::<f64>().ok().filter(|number| *number >= 0.0).map(|number| number * factor)
}

/// `base` with each field that `over` has, at any depth. Lists are replaced, and so are profiles,
/// whose other fields depend on their `type`.
pub fn merged(base: Value, over: &Value) -> Value {
    match (base, over) {
        (base, Value::Null) => base,
        (Value::Object(mut base), Value::Object(over)) => {
            for (key, value) in over {
                let old = base.remove(key);
                let old = if key.ends_with("Profile") { None } else { old };
                base.insert(key.clone(), merged(old.unwrap_or_default(), value));
            }
            Value::Object(base)
        }
        _ => over.clone(),
    }
}
