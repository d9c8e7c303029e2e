//! Authorizes an open stream or a waiting call again when permissions change or its token expires.

use core::fmt;
use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use tokio::time::sleep;

use crate::{
    auth::{authorizer::Authorizer, denials::Label, principal::Principal},
    peers::Pending,
};
use quorate_metrics::Subject;
use quorate_proto::{auth::v1::Mode, command::v1::Refusal};
use quorate_replica::streaming::Guard;
use quorate_state_machine::{RequiredAccess, Requirement, Requires, Rights, View};
use quorate_types::{Duration, lock};

/// The longest wait for an expiry without reading the wall clock, which may be set meanwhile.
const EXPIRY_WAIT_MAX: Duration = Duration::from_secs(60);

/// Holds the requirements of an open call, to authorize it again.
pub(crate) struct CallGuard {
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) principal: Principal,
    pub(crate) what: Label,
    pub(crate) request: Box<dyn Requires + Send + Sync>,
    /// The rights with which the call was last allowed.
    pub(crate) allowed: Mutex<Option<Arc<Rights>>>,
    /// Whether this guard has allowed the call before.
    pub(crate) is_open: AtomicBool,
}

impl CallGuard {
    /// Authorizes the call, unless nothing has changed. Returns how long the call's token is still
    /// valid.
    pub(crate) fn reauthorize(&self, view: &View) -> Result<Option<Duration>, Refusal> {
        let Self { authorizer, principal, what, request, .. } = self;
        let mut allowed = lock(&self.allowed);
        let rights = authorizer.rights(view, principal, allowed.as_ref())?;
        let is_same = allowed.as_ref().is_some_and(|allowed| Arc::ptr_eq(allowed, &rights));
        let valid_for = match rights.expires() {
            Some(expires) if rights.head().mode == Mode::Enforce => {
                Some(expires.since(authorizer.now(&rights)))
            }
            _ => None,
        };
        if !is_same || valid_for.is_some_and(|span| span.is_zero()) {
            let authorization = authorizer.authorize(view, &rights, &**request)?;
            let open_for = allowed
                .as_ref()
                .filter(|before| self.is_open.load(Relaxed) && before.is_known())
                .map(|before| Subject::new(before.user().as_bytes()));
            let what = Label { open_for, ..*what };
            authorizer.enforce(&rights, authorization, what)?;
            *allowed = Some(rights);
        }
        self.is_open.store(true, Relaxed);
        Ok(valid_for)
    }

    /// Runs a call that waits, unless it is denied first.
    pub(crate) async fn run<T>(
        &self,
        call: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        tokio::select! {
            biased;
            denial = self.denied() => Err(denial),
            result = call => result,
        }
    }
}

impl Guard for CallGuard {
    fn check(&self) -> Result<(), Refusal> {
        self.reauthorize(&self.authorizer.node.view()).map(drop)
    }

    fn check_intact(&self) -> Pending<'_, Result<(), Refusal>> {
        Box::pin(self.authorizer.node.read(None, |view| self.reauthorize(view).map(drop)))
    }

    fn denied(&self) -> Pending<'_, Refusal> {
        Box::pin(async {
            let mut changes = self.authorizer.node.feed().watch_permissions();
            loop {
                let valid_for =
                    match self.authorizer.node.read(None, |view| self.reauthorize(view)).await {
                        Ok(valid_for) => valid_for,
                        Err(denial) => return denial,
                    };
                let expiry = async {
                    match valid_for {
                        Some(span) => sleep(span.min(EXPIRY_WAIT_MAX)).await,
                        None => core::future::pending().await,
                    }
                };
                // The authorizer keeps the feed, so the channel stays open.
                tokio::select! {
                    _ = changes.changed() => {}
                    () = expiry => {}
                }
            }
        })
    }
}

/// The grants that a request requires, for a guard that outlives it.
pub(crate) fn required_accesses(request: &dyn Requires) -> Vec<RequiredAccess<'static>> {
    let mut all = Vec::new();
    request.requires(&mut |requirement| {
        if let Requirement::Grant(wanted) = requirement {
            all.push(wanted.into_owned());
        }
    });
    all
}

impl fmt::Debug for CallGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallGuard").field("what", &self.what).finish_non_exhaustive()
    }
}
