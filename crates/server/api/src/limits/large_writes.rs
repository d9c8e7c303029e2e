//! Paces the writes that visit many keys, so that they take only a part of the appliers' time.
//!
//! Every member visits these keys in one entry, and other writes wait meanwhile. So a node lets such
//! writes pass one at a time, each after a pause for the work of the one before. Tenants take turns.
//! The admission of calls bounds how many wait.

use std::sync::Arc;

use tokio::time::{Instant, sleep, timeout_at};

use quorate_net::{Budget, Resource, Tenant};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_types::Duration;

/// The pause for each visited key: several times as long as the visit.
const PAUSE_PER_KEY: Duration = Duration::from_micros(1);

/// The turns of a node.
#[derive(Debug)]
pub(crate) struct LargeWrites(Arc<Budget>);

impl Default for LargeWrites {
    fn default() -> Self {
        Self(Budget::new(Resource::Work, 1))
    }
}

impl LargeWrites {
    /// Waits until a write that visits so many keys may be proposed. Fails at the deadline.
    pub(crate) async fn wait(
        &self,
        tenant: Tenant,
        keys: u32,
        deadline: Option<Instant>,
    ) -> Result<(), Refusal> {
        let turn = async {
            let permit = self.0.acquire(tenant).await;
            tokio::spawn(async move {
                sleep(PAUSE_PER_KEY * keys).await;
                drop(permit);
            });
        };
        let Some(deadline) = deadline else {
            turn.await;
            return Ok(());
        };
        // The rest of the time is for the write itself.
        let latest = deadline - deadline.saturating_duration_since(Instant::now()) / 4;
        timeout_at(latest, turn).await.map_err(|_| {
            let message = "other writes over many keys are waiting on this node: try again";
            refusal(Reason::Overloaded, message)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_namespace_with_many_large_writes_delays_that_of_another_by_one_turn() {
        let (writes, start) = (Arc::new(LargeWrites::default()), Instant::now());
        let [busy, other] = [1, 2].map(|number| Tenant::namespace(number, 2));
        for _ in 0..20 {
            let writes = Arc::clone(&writes);
            tokio::spawn(async move { writes.wait(busy, 1_000_000, None).await });
        }
        tokio::task::yield_now().await;
        let within = |seconds| Some(Instant::now() + Duration::from_secs(seconds));
        writes.wait(other, 1, within(7)).await.unwrap();
        assert_eq!(start.elapsed().as_secs(), 2);
        assert_eq!(writes.wait(busy, 1, within(7)).await.unwrap_err().reason(), Reason::Overloaded);
    }
}
