//! The namespaces whose quota has lately refused events, for the log, the status and the metrics.
//!
//! A refusal changes no state, and the usage stays below the limit by up to the size of the refused batch.
//! So only outcomes show that a namespace is full. Every node sees all of them.

use std::{collections::BTreeMap, sync::Mutex};

use quorate_proto::{
    auth::v1::Namespace,
    command::v1::{Outcome, outcome},
};
use quorate_state_machine::ByteQuota;
use quorate_types::{Duration, Instant, lock};

/// How long a refusal counts. Smaller appends may succeed meanwhile.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// For each such namespace, the quota, the bytes and the time of its last refusal.
#[derive(Debug, Default)]
pub(crate) struct FullNamespaces(Mutex<BTreeMap<String, (String, u64, Instant)>>);

impl FullNamespaces {
    /// Records an outcome if a quota has refused its events, and logs the first of a series.
    pub(crate) fn observe(&self, now: Instant, outcome: &Outcome) {
        if let Some(outcome::Result::Refusal(refusal)) = &outcome.result
            && refusal.metadata.contains_key("reserved")
            && let Some(namespace) = refusal.metadata.get("namespace")
            && let Some(quota) = refusal.metadata.get("quota")
            && let Some(Ok(needed)) = refusal.metadata.get("needed").map(|bytes| bytes.parse())
        {
            let mut all = lock(&self.0);
            all.retain(|_, (_, _, at)| now.since(*at) < KEPT_FOR);
            if all.insert(namespace.clone(), (quota.clone(), needed, now)).is_none() {
                let reason = &refusal.message;
                tracing::warn!(namespace, reason, "namespace is full: appends are rejected");
            }
        }
    }

    /// Sets `rejects_events` of the namespaces whose last refused events would still not fit.
    pub(crate) fn mark(&self, now: Instant, namespaces: &mut [Namespace]) {
        let all = lock(&self.0);
        for namespace in namespaces {
            let Some((name, needed, at)) = all.get(&namespace.name) else { continue };
            let quotas = namespace.quotas;
            let usage = namespace.usage;
            let both = ByteQuota::both(quotas.unwrap_or_default(), usage.unwrap_or_default());
            namespace.rejects_events |= now.since(*at) < KEPT_FOR
                && both.iter().any(|quota| quota.name == name && quota.free_for_events() < *needed);
        }
    }
}
