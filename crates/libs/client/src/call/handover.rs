//! Keeps the position of a call that waits in a queue while its JWT is replaced.
//!
//! A node ends a waiting call when its token expires, and removes it from the queue. A repetition
//! with the same request id takes over the position. So the call is repeated with each new token,
//! and the earlier attempt stays open until the node has ended it.

use std::future::Future;

use tokio::time::Instant;
use tonic::{Code, Status};

use crate::{Error, client::credential::Credential};
use quorate_proto::command::v1::Reason;

/// The response to the latest attempt that `send` has begun. Sets `in_doubt` if an earlier one may
/// have taken effect.
pub(super) async fn across_tokens<R, F: Future<Output = Result<R, Status>>>(
    credential: &Credential,
    mut sent_at: Instant,
    first: F,
    mut send: impl FnMut() -> F,
    in_doubt: &mut bool,
) -> Result<R, Status> {
    let mut old = Box::pin(first);
    loop {
        tokio::select! {
            biased;
            response = &mut old => return response,
            () = credential.replaced(sent_at) => {}
        }
        let now = Instant::now();
        let mut new = Box::pin(send());
        tokio::select! {
            biased;
            // Even after a grant the repetition must run, because a node revokes what it cannot deliver.
            ended = &mut old => *in_doubt |= ended.is_ok(),
            response = &mut new => {
                if response.as_ref().is_err_and(is_about_token) {
                    continue;
                }
                *in_doubt = true;
                return response;
            }
        }
        old = new;
        sent_at = now;
    }
}

/// Whether a node has refused the attempt before it reached the queue, or cannot check its token yet.
fn is_about_token(status: &Status) -> bool {
    let error = Error::from(status.clone());
    error.code() == Code::Unauthenticated || error.reason() == Some(Reason::TokenNotChecked)
}
