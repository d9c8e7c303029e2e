//! The namespaces whose quota has lately refused events, for the log, the status and the metrics.
//!
//! A refusal changes no state, and the usage stays below the limit by up to the size of the refused batch.
//! So only outcomes show that a namespace is full. Every node sees all of them.

use std::{collections::BTreeMap, sync::Mutex};

use quorate_proto::{
    auth::v1::Namespace,
    command::v1::{Outcome, outcome},
};
use quorate_state_machine::reserved_bytes;
use quorate_types::{Duration, Instant, lock};

/// How long a refusal counts. Smaller appends may succeed meanwhile.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// For each such namespace, the bytes of its last refusal and the time of that.
#[derive(Debug, Default)]
pub(crate) struct FullNamespaces(Mutex<BTreeMap<String, (u64, Instant)>>);

impl FullNamespaces {
    /// Records an outcome if a quota has refused its events, and logs the first of a series.
    pub(crate) fn observe(&self, now: Instant, outcome: &Outcome) {
        if let Some(outcome::Result::Refusal(refusal)) = &outcome.result
            && refusal.metadata.contains_key("reserved")
            && let Some(namespace) = refusal.metadata.get("namespace")
            && let Some(Ok(needed)) = refusal.metadata.get("needed").map(|bytes| bytes.parse())
        {
            let mut all = lock(&self.0);
            all.retain(|_, (_, at)| now.since(*at) < KEPT_FOR);
            if all.insert(namespace.clone(), (needed, now)).is_none() {
                let reason = &refusal.message;
                tracing::warn!(namespace, reason, "namespace is full: appends are rejected");
            }
        }
    }

    /// Sets `rejects_events` of the namespaces whose last refused events would still not fit.
    pub(crate) fn mark(&self, now: Instant, namespaces: &mut [Namespace]) {
        let all = lock(&self.0);
        for namespace in namespaces {
            let Some(&(needed, at)) = all.get(&namespace.name) else { continue };
            let quota = namespace.quotas.unwrap_or_default().bytes();
            let used = namespace.usage.unwrap_or_default().bytes.saturating_add(needed);
            namespace.rejects_events |=
                quota > 0 && used > quota - reserved_bytes(quota) && now.since(at) < KEPT_FOR;
        }
    }
}
