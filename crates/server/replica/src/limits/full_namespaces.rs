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

/// The last refusal of events in a namespace.
#[derive(Debug)]
struct LastRefusal {
    quota: String,
    needed_bytes: u64,
    at: Instant,
}

/// The last refusal of each namespace, by its name.
#[derive(Debug, Default)]
pub(crate) struct FullNamespaces(Mutex<BTreeMap<String, LastRefusal>>);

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
            all.retain(|_, last| now.since(last.at) < KEPT_FOR);
            let last = LastRefusal { quota: quota.clone(), needed_bytes: needed, at: now };
            if all.insert(namespace.clone(), last).is_none() {
                let reason = &refusal.message;
                tracing::warn!(namespace, reason, "namespace is full: appends are rejected");
            }
        }
    }

    /// Sets `rejects_events` of the namespaces whose last refused events would still not fit.
    pub(crate) fn mark(&self, now: Instant, namespaces: &mut [Namespace]) {
        let all = lock(&self.0);
        for namespace in namespaces {
            let Some(last) = all.get(&namespace.name) else { continue };
            let quotas = namespace.quotas;
            let usage = namespace.usage;
            let both = ByteQuota::both(quotas.unwrap_or_default(), usage.unwrap_or_default());
            namespace.rejects_events |= now.since(last.at) < KEPT_FOR
                && both.iter().any(|quota| {
                    quota.name == last.quota && quota.free_for_events() < last.needed_bytes
                });
        }
    }
}
