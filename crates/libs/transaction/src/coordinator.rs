//! Begins transactions. The decisions are in the cluster, so a coordinator has no state to recover.

use std::{sync::Arc, time::Duration};

use crate::{
    context::{Context, Settings},
    driver::STATEMENT_TIMEOUT,
    error::Error,
    step::{Observer, Step},
    transaction::Transaction,
};
use quorate_client::Client;

/// The default TTL of a coordinator's session.
const TTL: Duration = Duration::from_secs(10);

/// Begins transactions in one session, which it opens at the first and replaces if it is lost. A process
/// needs one. Cheap to clone.
///
/// While it has branches in a resource without a resolver, it logs a warning once a minute.
#[derive(Clone, Debug)]
pub struct Coordinator(Arc<Context>);

impl Coordinator {
    /// A coordinator with the default settings. Must be called within a tokio runtime.
    #[must_use]
    pub fn new(client: &Client) -> Self {
        Self::builder(client).build()
    }

    /// Creates a builder, for other settings.
    pub fn builder(client: &Client) -> CoordinatorBuilder {
        CoordinatorBuilder(Settings {
            client: client.clone(),
            ttl: TTL,
            owner: format!("transactions of pid {}", std::process::id()),
            statement_timeout: STATEMENT_TIMEOUT,
            is_sequential: false,
            observer: Observer::default(),
        })
    }

    /// Begins a transaction. That sends nothing while the session is open.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// If a session is needed and cannot be opened.
    pub async fn begin(&self) -> Result<Transaction, Error> {
        let session = self.0.session().await?;
        Ok(Transaction::begin(Arc::clone(&self.0), session))
    }

    /// Why the last report of committed branches has failed, for a health check. Transactions still commit,
    /// and a resolver finishes those branches.
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        self.0.finisher.error()
    }

    /// Reports the committed branches that still wait for a batch, and closes the session once no
    /// transaction uses it. Call it before the process exits; without it, or if it fails, a resolver
    /// finishes those branches and the session expires. A later transaction opens a new session.
    pub async fn close(&self) {
        self.0.finisher.flush().await;
        self.0.close_session().await;
    }
}

/// The settings of a [`Coordinator`].
#[derive(Clone, Debug)]
#[must_use]
pub struct CoordinatorBuilder(Settings);

impl CoordinatorBuilder {
    /// The TTL of the session; 1 s to 24 h, default 10 s. After a crash, undecided branches keep their
    /// locks for this long. A longer outage of the cluster aborts the open transactions.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.0.ttl = ttl;
        self
    }

    /// The label of the session, which `quorate transactions describe` shows; at most 256 bytes.
    pub fn owner(mut self, owner: impl Into<String>) -> Self {
        self.0.owner = owner.into();
        self
    }

    /// The time limit to begin, prepare, commit or roll back a branch; default 10 s. It does not apply
    /// to the application's statements. With zero, each statement that has to wait fails.
    pub fn statement_timeout(mut self, limit: Duration) -> Self {
        self.0.statement_timeout = limit;
        self
    }

    /// Prepares and commits one branch after the other, in the order in which they began. That is slower,
    /// but a test that stops at [`Step::BranchCommitted`] then knows that the next branch is untouched.
    pub fn sequential(mut self) -> Self {
        self.0.is_sequential = true;
        self
    }

    /// Calls `hook` with the transaction's id at each of [`Step::CLIENT`]. The transaction waits for it.
    /// A panic reaches the caller of the transaction, or at [`Step::Finished`] [`Coordinator::error`].
    pub fn on_step(mut self, hook: impl Fn(Step, &str) + Send + Sync + 'static) -> Self {
        self.0.observer = Observer::new(hook);
        self
    }

    /// Creates the coordinator. Must be called within a tokio runtime.
    #[must_use]
    pub fn build(self) -> Coordinator {
        Coordinator(Arc::new(Context::start(self.0)))
    }
}
