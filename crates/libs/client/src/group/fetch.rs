//! Fetches that can be dropped: their events go to the next fetch, or back to the group.
//!
//! A fetch has no request id, so only its own response names its events. It first asks without waiting,
//! and that call always runs to its end. A call that waits is cancelled instead, because it would take
//! events for a consumer that has left.

use super::Groups;
use crate::{
    Error,
    call::{Limit, withdraw::DetachOnDrop},
    client::bounded,
};
use quorate_proto::group::v1::{Action, FetchRequest, FetchResponse};
use quorate_types::Duration;

impl Groups {
    /// One call that waits for `wait`. If it is dropped, the events that it receives are handed back.
    pub(super) async fn fetch_once(
        &self,
        request: &FetchRequest,
        wait: Duration,
    ) -> Result<FetchResponse, Error> {
        let wait = bounded(wait);
        let request = FetchRequest { wait: wait.try_into().ok(), ..request.clone() };
        let group = request.group.clone();
        let client = self.client.clone();
        let cleaner = self.client.clone();
        let call = async move {
            let limit = Limit::Waiting(client.timeout + wait);
            client.call_within(limit, request, |fetch| fetch.wait.as_mut(), &mut |_| ()).await
        };
        let hand_back = |fetched: Result<FetchResponse, Error>| async move {
            let Some(FetchResponse { deliveries }) =
                fetched.ok().filter(|batch| !batch.deliveries.is_empty())
            else {
                return;
            };
            let consumer = cleaner.for_cleanup().groups().consumer(group, "");
            let reason = "the consumer cancelled its fetch";
            if let Err(error) =
                consumer.settle_with_reason(&deliveries, Action::Retry, reason).await
            {
                tracing::warn!(%error, "cannot hand back the events of a cancelled fetch");
            }
        };
        // A call that waits only reads a response that has already arrived.
        let limit = if wait.is_zero() { Duration::MAX } else { Duration::ZERO };
        DetachOnDrop::new(call, limit, hand_back).await
    }
}
