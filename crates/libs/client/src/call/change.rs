//! Begins each unary call, and gives a change its request id, so that it is safe to retry it.

use tokio::time::Instant;

use crate::{
    Client, Error,
    call::{Limit, OnAttempt, Wait},
};
use quorate_proto::Unary;
use quorate_types::Duration;

/// The maximum number of ids per call: the reason for a new id may occur again.
const IDS_MAX: u32 = 4;

impl Client {
    /// Calls the method of a request, and repeats it as the options in its proto allow. An empty
    /// request id is generated; all attempts have the same id.
    pub(crate) async fn call<Q: Unary>(&self, request: Q) -> Result<Q::Response, Error> {
        self.call_within(Limit::Within(self.timeout), request, |_| None, &mut |_| ()).await
    }

    /// Like `change`, with another time limit, for a request that may wait.
    pub(crate) async fn call_within<Q: Unary>(
        &self,
        limit: Limit,
        mut request: Q,
        wait: Wait<Q>,
        sending: &mut OnAttempt<'_, Q>,
    ) -> Result<Q::Response, Error> {
        if request.request_id_mut().is_none_or(|id| !id.is_empty()) {
            return self.call_waiting(limit, &mut request, wait, sending).await;
        }
        let began = Instant::now();
        let whole = wait(&mut request).and_then(|wait| Duration::try_from(*wait).ok());
        let mut drawn = 0;
        loop {
            *request.request_id_mut().expect("it was checked above") = self.ids.generate();
            drawn += 1;
            let left = limit.after(began.elapsed());
            if let (Some(wait), Some(whole), true) = (wait(&mut request), whole, drawn > 1) {
                *wait = whole.saturating_sub(began.elapsed()).try_into().expect("it has not grown");
            }
            match self.call_waiting(left, &mut request, wait, sending).await {
                Err(error) if self.ids.may_retry_with_new_id(&error) && drawn < IDS_MAX => {}
                settled => return settled,
            }
        }
    }
}
