//! The ways in which a call reads this node's state. All wait for the repair of any damage that they
//! meet, and then start again.
//!
//! Each attempt takes a new view and is authorized on it. A later view is as consistent as the first
//! one, so a read needs no second barrier.

use std::{collections::BTreeMap, sync::Arc};

use tokio::time::Instant;

use crate::{call::Call, node::Api};
use quorate_net::Tenant;
use quorate_proto::command::v1::Refusal;
use quorate_replica::awaits_repair;
use quorate_state_machine::{Requires, View};
use quorate_types::Duration;

/// How long one part of a request may delay the others.
const PART_WAIT_MAX: Duration = Duration::from_secs(20);

impl Api {
    /// Reads a few rows on this thread, from a view that allows the request, as its caller may see them.
    pub(crate) async fn read_as<T>(
        &self,
        call: &Call,
        request: &(impl Requires + Sync),
        read: impl Fn(&View) -> Result<T, Refusal> + Sync,
    ) -> Result<T, Refusal> {
        let authorized = |view: &View| read(&self.authorized_view(view.clone(), call, request)?);
        self.node.read(call.deadline, authorized).await
    }

    /// Reads this node's state on a blocking thread, without a check of permissions.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        tenant: Tenant,
        deadline: Option<Instant>,
        read: impl Fn(&View) -> Result<T, Refusal> + Send + Sync + 'static,
    ) -> Result<T, Refusal> {
        self.scan_views(tenant, deadline, || Ok(self.node.view()), read).await
    }

    /// As [`Api::scan`], on a view that allows the request, and as its caller may see it.
    pub(crate) async fn scan_as<T: Send + 'static>(
        &self,
        call: &Call,
        request: &(impl Requires + Sync),
        read: impl Fn(&View) -> Result<T, Refusal> + Send + Sync + 'static,
    ) -> Result<T, Refusal> {
        let view = || self.authorized_view(self.node.view(), call, request);
        self.scan_views(call.tenant, call.deadline, view, read).await
    }

    /// As [`Api::scan`]; `view` takes the view of each attempt.
    pub(crate) async fn scan_views<T: Send + 'static>(
        &self,
        tenant: Tenant,
        deadline: Option<Instant>,
        view: impl Fn() -> Result<View, Refusal> + Sync,
        read: impl Fn(&View) -> Result<T, Refusal> + Send + Sync + 'static,
    ) -> Result<T, Refusal> {
        let read = Arc::new(read);
        let attempt = || async {
            let view = view()?;
            let read = Arc::clone(&read);
            self.reads.run(tenant, view, move |view| read(view)).await
        };
        self.node.retry_after_repair(deadline, attempt).await
    }

    /// As [`Api::scan`], for a hash of the whole state. Hashes have threads of their own.
    pub(crate) async fn scan_for_hash<T: Send + 'static>(
        &self,
        call: &Call,
        hash: impl Fn(&View) -> Result<T, Refusal> + Copy + Send + Sync + 'static,
    ) -> Result<T, Refusal> {
        let attempt = || self.reads.run_hash(call.tenant, self.node.view(), hash);
        self.node.retry_after_repair(call.deadline, attempt).await
    }

    /// Repeats a read with a result for each part of its request, until no part awaits a repair. A part
    /// that cannot be repaired fails alone.
    pub(crate) async fn read_each<T, Rest, F>(
        &self,
        call: &Call,
        attempt: impl Fn() -> F + Sync,
    ) -> Result<(Vec<Result<T, Refusal>>, Rest), Refusal>
    where
        F: Future<Output = Result<(Vec<Result<T, Refusal>>, Rest), Refusal>>,
    {
        let limit = Instant::now() + PART_WAIT_MAX;
        let deadline = Some(call.deadline.map_or(limit, |deadline| deadline.min(limit)));
        let mut failed = BTreeMap::<usize, Refusal>::new();
        loop {
            let mut damaged = Vec::new();
            // No quota counts the results, so they are dropped before the wait.
            {
                let (mut results, rest) = self.node.retry_after_repair(deadline, &attempt).await?;
                for (part, result) in results.iter_mut().enumerate() {
                    match (result, failed.get(&part)) {
                        (Err(refusal), Some(last)) if awaits_repair(refusal) => {
                            refusal.clone_from(last)
                        }
                        (Err(refusal), None) if awaits_repair(refusal) => {
                            damaged.push((part, refusal.clone()))
                        }
                        _ => {}
                    }
                }
                if damaged.is_empty() {
                    return Ok((results, rest));
                }
            }
            // One repair may heal several parts, so the read is repeated after the first success.
            for (part, refusal) in damaged {
                match self.node.await_repair(refusal, deadline).await {
                    Ok(()) => break,
                    Err(last) => drop(failed.insert(part, last)),
                }
            }
        }
    }
}
