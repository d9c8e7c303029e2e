//! Carries out the actions of [`Resolve`] on one database and on the cluster.
//!
//! Each database has its own resolver, and each statement a time limit, so that a frozen database delays
//! no other. Any number of resolvers may work on one database.

use std::{convert::Infallible, fmt, time::Duration};

use tokio::time::sleep;

use crate::{
    database::{Database, Resource},
    driver::{Connection, DatabaseError, Operation, STATEMENT_TIMEOUT, within},
    error::Error,
    protocol::resolve::{Action, Backlog, Input, Resolve, Timing},
    step::{Observer, Step},
};
use quorate_client::Client;
use quorate_proto::transaction::v1::BranchId;
use quorate_runtime::Clock;

/// Commits or rolls back the branches that clients leave prepared in one database.
///
/// It keeps one connection. Give it a pool of its own: transactions that wait for the locks of a prepared
/// branch can take all connections of the application's pool. Its user needs `admin` on the resource.
#[must_use = "it does nothing until it is run"]
pub struct Resolver {
    client: Client,
    database: Database,
    interval: Duration,
    statement_timeout: Duration,
    timing: Timing,
    observer: Observer,
    clock: Clock,
    /// Set once the database and its registration were checked.
    opened: Option<(Resource, Resolve)>,
    /// Unset while a statement is in flight, so that a cancelled round closes it.
    connection: Option<Box<dyn Connection>>,
}

/// How a round of a [`Resolver`] has ended.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Round<'a> {
    /// What remains prepared of the last scan that succeeded.
    pub backlog: Backlog,
    /// The round's first failure.
    pub failure: Option<&'a Error>,
}

impl Resolver {
    /// A resolver with the default settings. It connects in its first round.
    pub fn new(client: &Client, database: Database) -> Self {
        Self {
            client: client.clone(),
            database,
            interval: Duration::from_secs(1),
            statement_timeout: STATEMENT_TIMEOUT,
            timing: Timing::default(),
            observer: Observer::default(),
            clock: Clock::start(),
            opened: None,
            connection: None,
        }
    }

    /// The pause between two rounds; default 1 s, at most a day. A branch is resolved in the second round
    /// that sees it.
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = interval.min(Duration::from_secs(86_400));
        self
    }

    /// Aborts an undecided transaction of a live session once its branch has been prepared for this long;
    /// default 30 s. With zero it aborts each one that it sees, and with `Duration::MAX` none.
    pub fn abort_after(mut self, limit: Duration) -> Self {
        self.timing.abort_after = limit;
        self
    }

    /// Reports a branch as in doubt once it has been prepared for this long; default 5 s. With
    /// `Duration::MAX` it reports only those without a known decision.
    pub fn report_after(mut self, limit: Duration) -> Self {
        self.timing.report_after = limit;
        self
    }

    /// The time limit of each statement, and to connect; default 10 s. With zero, each round fails.
    pub fn statement_timeout(mut self, limit: Duration) -> Self {
        self.statement_timeout = limit;
        self
    }

    /// Calls `hook` at each of [`Step::RESOLVER`], with the id of the first transaction that the step
    /// concerns; the id is empty if a list or a scan has none. The resolver waits for it.
    pub fn on_step(mut self, hook: impl Fn(Step, &str) + Send + Sync + 'static) -> Self {
        self.observer = Observer::new(hook);
        self
    }

    /// Runs rounds until the future is dropped, which is safe at any time. It logs failures and tries
    /// again, also if the database or the cluster is down at the start.
    ///
    /// # Errors
    /// Only if the first check finds a wrong set-up ([`Error::Setup`]) or the cluster denies it.
    pub async fn run(self) -> Result<Infallible, Error> {
        self.run_reporting(|_| ()).await
    }

    /// As [`Resolver::run`], and calls `report` after each round. Use it for metrics.
    ///
    /// # Errors
    /// As [`Resolver::run`].
    pub async fn run_reporting(
        mut self,
        mut report: impl FnMut(Round<'_>),
    ) -> Result<Infallible, Error> {
        let mut logged = None;
        loop {
            let failure = self.round().await.err();
            let backlog = self.opened.as_ref().map(|(_, state)| state.backlog(self.clock.now()));
            report(Round { backlog: backlog.unwrap_or_default(), failure: failure.as_ref() });
            let is_wrong = |error: &&Error| match error {
                Error::Cluster(error) => error.is_denied(),
                error => matches!(error, Error::Setup { .. }),
            };
            if let Some(error) = failure.as_ref().filter(is_wrong)
                && self.opened.is_none()
            {
                return Err(error.clone());
            }
            let failure = failure.map(|error| error.to_string());
            let resource = self.database.name();
            match &failure {
                _ if failure == logged => {}
                Some(error) => tracing::warn!(resource, %error, "resolver failed; retrying"),
                None => tracing::info!(resource, "resolver recovered"),
            }
            logged = failure;
            sleep(self.interval).await;
        }
    }

    /// Runs one round. Cancel-safe.
    ///
    /// # Errors
    /// The first failure. The round has still done all that did not depend on it.
    pub async fn round(&mut self) -> Result<(), Error> {
        let resource = self.open().await?;
        let mut result = Ok(());
        let mut input = Input::Start;
        loop {
            let (_, protocol) = self.opened.as_mut().expect("it was opened above");
            let action = protocol.step(self.clock.now(), input);
            input = match self.perform(&resource, action).await {
                Ok(Some(input)) => input,
                Ok(None) => return result,
                Err(error) => {
                    let is_refusal = match &error {
                        Error::Cluster(error) => !error.is_outage(),
                        Error::Database { error, .. } => matches!(error, DatabaseError::Refused(_)),
                        _ => false,
                    };
                    result = result.and(Err(error));
                    if is_refusal { Input::Refused } else { Input::Unreachable }
                }
            };
        }
    }

    async fn open(&mut self) -> Result<Resource, Error> {
        if let Some((resource, _)) = &self.opened {
            return Ok(resource.clone());
        }
        let mut connection = self.connection().await?;
        let resource = self.database.identify(&mut *connection, self.statement_timeout).await?;
        self.connection = Some(connection);
        resource.check_registration(&self.client).await?;
        self.opened = Some((resource.clone(), Resolve::new(resource.to_proto(), self.timing)));
        Ok(resource)
    }

    async fn connection(&mut self) -> Result<Box<dyn Connection>, Error> {
        match self.connection.take() {
            Some(connection) => Ok(connection),
            None => self.database.connect(self.statement_timeout).await,
        }
    }

    /// The result of an action; `None` at the end of the round.
    async fn perform(
        &mut self,
        resource: &Resource,
        action: Action,
    ) -> Result<Option<Input>, Error> {
        let cluster = self.client.transactions();
        let name = resource.name();
        Ok(Some(match action {
            Action::List(request) => {
                let page = cluster.list(request).await?;
                self.notify(
                    Step::Listed,
                    page.branches.first().and_then(|doubt| doubt.branch.as_ref()),
                );
                Input::Listed(page)
            }
            Action::Scan => {
                let mut connection = self.connection().await?;
                let branches = resource.scan_on(&mut *connection, self.statement_timeout).await?;
                self.connection = Some(connection);
                self.notify(Step::Scanned, branches.first());
                Input::Scanned(branches)
            }
            Action::Finish(request) => {
                let first =
                    request.resources.first().and_then(|group| group.branches.first()).cloned();
                cluster.finish(request).await?;
                self.notify(Step::ResolverFinished, first.as_ref());
                Input::Done
            }
            Action::Resolve(request) => {
                let first = request.branches.first().cloned();
                let response = cluster.resolve(request).await?;
                self.notify(Step::Resolved, first.as_ref());
                Input::Resolved(response)
            }
            Action::Commit(branch) => self.settle(resource, &branch, Operation::Commit).await?,
            Action::Rollback(branch) => self.settle(resource, &branch, Operation::Rollback).await?,
            Action::Abort(request) => {
                Input::Decided(cluster.abort(request).await?.transaction.unwrap_or_default())
            }
            Action::Warn(branch) => {
                tracing::warn!(
                    resource = name,
                    id = %branch.transaction_id,
                    "branch has no known decision; run `quorate transactions settle`"
                );
                Input::Done
            }
            Action::Report(request) => {
                cluster.report(request).await?;
                Input::Done
            }
            Action::Pause => return Ok(None),
        }))
    }

    async fn settle(
        &mut self,
        resource: &Resource,
        branch: &BranchId,
        operation: Operation,
    ) -> Result<Input, Error> {
        let xid = resource.xid(branch)?;
        let mut connection =
            self.connection.take().expect("a round ends when it loses that of its scan");
        let result = within(self.statement_timeout, connection.execute(operation, &xid)).await;
        if !matches!(result, Err(DatabaseError::Unreachable(_))) {
            self.connection = Some(connection);
        }
        match result {
            Ok(()) => {
                let name = resource.name();
                tracing::info!(resource = name, id = %xid.transaction, ?operation, "resolved branch");
                self.notify(Step::BranchSettled, Some(branch));
                Ok(Input::Done)
            }
            Err(DatabaseError::UnknownXid) => Ok(Input::UnknownXid),
            Err(error) => Err(Error::database(resource.name(), error)),
        }
    }

    fn notify(&self, step: Step, branch: Option<&BranchId>) {
        self.observer.notify(step, branch.map_or("", |branch| branch.transaction_id.as_str()));
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").field("resource", &self.database.name()).finish_non_exhaustive()
    }
}
