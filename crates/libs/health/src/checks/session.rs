//! The check of a Quorate session.

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};

use crate::{Check, Outcome};
use quorate_client::SessionGuard;

/// Passes until a session is lost or closed. It sends no request, and does not keep the session.
#[derive(Clone, Debug)]
pub struct Session(Shared<BoxFuture<'static, Outcome>>);

impl Session {
    /// Follows this guard's session.
    #[must_use]
    pub fn new(session: &SessionGuard) -> Self {
        Self(session.lost().map(Outcome::failing).boxed().shared())
    }
}

impl Check for Session {
    async fn run(&self) -> Outcome {
        self.0.clone().now_or_never().unwrap_or_else(Outcome::passing)
    }
}
