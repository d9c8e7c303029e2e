//! Confirms a grant before its call reports it; `grant.rs` decides which grants need that.
//!
//! A grant that is not reported is revoked, also if the caller leaves during the confirmation.

use tokio::time::{Instant, sleep};

use crate::{
    Handle, Needs,
    calls::{
        Cancellation,
        grant::{CONFIRMATION_MAX, Grant},
    },
    handle::open_call::within,
    replica::Event,
    threads::shared::NodeShared,
    to_refusal,
};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_types::Duration;

/// How often a confirmation is tried if it fails or takes too long.
const ATTEMPTS_MAX: u32 = 3;

/// The delay before a renewal is retried after overload; many shared locks may be granted at once.
const OVERLOAD_RETRY_DELAY: Duration = Duration::from_millis(20);

/// A call whose caller has not received its grant yet. Dropping it revokes the grant.
struct UnreportedGrant<'a> {
    shared: &'a NodeShared,
    sequence: u64,
    cancellation: Cancellation,
}

impl Drop for UnreportedGrant<'_> {
    fn drop(&mut self) {
        if let cancellation @ Some(_) = self.cancellation.take() {
            self.shared.send(Event::Abandoned { sequence: self.sequence, cancellation });
        }
    }
}

impl Handle {
    /// Succeeds if the grant is in force, with at least half of its TTL left. `is_identified` is
    /// whether the call's request has an id, so that a retry can find the grant.
    pub(crate) async fn confirm_grant(
        &self,
        grant: Grant,
        sequence: u64,
        cancellation: Cancellation,
        is_identified: bool,
        deadline: Option<Instant>,
    ) -> Result<(), Refusal> {
        let mut call = UnreportedGrant { shared: &self.shared, sequence, cancellation };
        let confirming = self.outages().guard(Needs::CurrentState, self.is_in_force(&grant));
        let reason = match within(deadline, confirming).await {
            Some(Ok(Ok(true))) => {
                call.cancellation = None;
                return Ok(());
            }
            Some(Ok(Ok(false))) => return Err(grant.ended()),
            Some(Ok(Err(reason)) | Err(Refusal { message: reason, .. })) => reason,
            None => {
                let message = "the deadline has passed and the outcome is unknown: retry with the \
                               same request id, or read the state";
                return Err(refusal(Reason::DeadlineExceeded, message));
            }
        };
        if is_identified && call.cancellation.is_some() {
            let cancellation = call.cancellation.take();
            self.shared.send(Event::Unconfirmed { sequence, cancellation });
        }
        let message = format!(
            "this node cannot confirm that the grant is still in force: retry at another node with \
             the same request id; last error: {reason}"
        );
        Err(refusal(Reason::OutcomeUnknown, message))
    }

    /// Renews the grant's session and looks for the grant in a current state.
    async fn is_in_force(&self, grant: &Grant) -> Result<bool, String> {
        let mut failures = 0;
        loop {
            let began = Instant::now();
            let until = Some(began + CONFIRMATION_MAX);
            let (renewed, head) = tokio::join!(
                biased;
                self.renew(grant.session(), until),
                within(until, self.confirmed_head()),
            );
            match grant.is_in(&self.view()) {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(error) => {
                    let repaired = self.await_repair(to_refusal(error), None).await;
                    repaired.map_err(|refusal| refusal.message)?;
                    continue;
                }
            }
            let reason = match renewed {
                Ok(_) if head.is_some() && grant.is_confirmed_in(began.elapsed()) => {
                    return Ok(true);
                }
                Ok(_) => format!("the confirmation took {:?}", began.elapsed()),
                Err(refused) if refused.reason() == Reason::SessionNotFound => return Ok(false),
                // The loop ends at the latest when the grant expires.
                Err(refused) if refused.reason() == Reason::Overloaded => {
                    sleep(OVERLOAD_RETRY_DELAY).await;
                    continue;
                }
                Err(refused) => refused.message,
            };
            failures += 1;
            if failures == ATTEMPTS_MAX {
                return Err(reason);
            }
        }
    }
}
