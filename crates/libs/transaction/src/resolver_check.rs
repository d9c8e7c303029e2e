//! Warns of a resource without a resolver, in which a crash of this process would leave rows locked.
//!
//! It asks in the background, so it never delays a transaction, and a failure of its call changes nothing.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use tokio::time::Instant;
use uuid::Uuid;

use crate::database::Resource;
use quorate_client::Transactions;
use quorate_proto::transaction::v1::{self as pb, ResolveRequest, ResolverState};

#[derive(Debug)]
pub(crate) struct ResolverCheck {
    cluster: Transactions,
    /// When the next check is due, by the id of the resource.
    due: Mutex<BTreeMap<Uuid, Instant>>,
}

impl ResolverCheck {
    pub(crate) const fn new(cluster: Transactions) -> Self {
        Self { cluster, due: Mutex::new(BTreeMap::new()) }
    }

    /// Checks a resource, at most once a minute.
    pub(crate) fn start_if_due(&self, resource: &Resource) {
        let now = Instant::now();
        let mut all = self.due.lock().unwrap_or_else(PoisonError::into_inner);
        let due = all.entry(resource.id()).or_insert(now);
        if *due <= now {
            *due = now + ResolverState::OVERDUE_AFTER;
            tokio::spawn(check(self.cluster.clone(), resource.to_proto()));
        }
    }
}

async fn check(cluster: Transactions, resource: pb::Resource) {
    match resolver_of(&cluster, &resource).await {
        Ok(state) if state.is_missing() => tracing::warn!(
            resource = resource.name.as_str(),
            hint = ResolverState::REMEDY,
            "resource has no resolver; a crash would leave its rows locked"
        ),
        Ok(_) => {}
        Err(error) => tracing::debug!(%error, "cannot check for a resolver"),
    }
}

async fn resolver_of(
    cluster: &Transactions,
    resource: &pb::Resource,
) -> Result<ResolverState, quorate_client::Error> {
    let request = ResolveRequest { resource: Some(resource.clone()), branches: Vec::new() };
    Ok(cluster.resolve(request).await?.resolver())
}
