//! Carries out the actions of [`Commit`] on connections and on the cluster.
//!
//! A connection returns to its pool only after its branch has certainly ended. All others are closed,
//! which also lets a resolver complete a branch in MariaDB.

use std::sync::Arc;

use futures_util::future::{join, join_all};

use crate::{
    context::{Context, Session},
    database::Resource,
    driver::{Connection, DatabaseError, Xid, within},
    protocol::commit::{Action, CallFailure, Commit, Ending, Input, Operation, Outcome},
    step::Step,
};
use quorate_proto::transaction::v1::{AbortRequest, CommitRequest, Transaction};

/// A branch, and its connection until that is closed or released.
pub(crate) struct OpenBranch {
    pub(crate) resource: Resource,
    pub(crate) xid: Xid,
    pub(crate) connection: Option<Box<dyn Connection>>,
}

impl OpenBranch {
    async fn execute(
        &mut self,
        context: &Context,
        id: &str,
        operation: Operation,
    ) -> Result<(), String> {
        let name = self.resource.name();
        let Some(mut connection) = self.connection.take() else {
            return Err(format!("resource {name:?}: the connection is closed"));
        };
        let statement = connection.execute(operation, &self.xid);
        let result = within(context.settings.statement_timeout, statement).await;
        match (operation, &result) {
            (Operation::Prepare, Ok(()) | Err(DatabaseError::Refused(_))) => {
                self.connection = Some(connection);
            }
            (_, Ok(())) => connection.release(),
            (_, Err(_)) => drop(connection),
        }
        match (operation, &result) {
            (Operation::Prepare, Ok(())) => {
                context.settings.observer.notify(Step::BranchPrepared, id)
            }
            (Operation::Commit, Ok(())) => {
                context.settings.observer.notify(Step::BranchCommitted, id)
            }
            // PostgreSQL and MySQL let a resolver complete the branch first.
            (_, Err(DatabaseError::UnknownXid)) => {}
            (Operation::Commit | Operation::Rollback, Err(error)) => {
                tracing::warn!(id, resource = name, %error, "leaving a branch to a resolver");
            }
            _ => {}
        }
        result.map_err(|error| format!("resource {name:?}: {error}"))
    }
}

/// A transaction from its begin to the end of its commit or rollback.
pub(crate) struct Run {
    pub(crate) context: Arc<Context>,
    pub(crate) id: String,
    pub(crate) branches: Vec<OpenBranch>,
    session: Arc<Session>,
    /// Set while an action is in flight.
    protocol: Option<Commit>,
}

impl Run {
    pub(crate) const fn new(context: Arc<Context>, session: Arc<Session>, id: String) -> Self {
        Self { context, id, branches: Vec::new(), session, protocol: None }
    }

    pub(crate) fn notify(&self, step: Step) {
        self.context.settings.observer.notify(step, &self.id);
    }

    pub(crate) async fn drive(&mut self, mut protocol: Commit, mut input: Input) -> Outcome {
        loop {
            let action = protocol.step(input);
            // `drop` needs the protocol if this future is cancelled during the action.
            self.protocol = Some(protocol);
            input = match action {
                Action::Execute(operations) => Input::Executed(self.execute(&operations).await),
                Action::Commit(request) => Input::Answered(self.commit(request).await),
                Action::Abort(request) => Input::Answered(abort(&self.context, request).await),
                Action::Done(ending) => return self.end(ending),
            };
            protocol = self.protocol.take().expect("it was set above");
        }
    }

    async fn execute(&mut self, operations: &[(usize, Operation)]) -> Vec<Result<(), String>> {
        let mut running = Vec::new();
        for (at, branch) in self.branches.iter_mut().enumerate() {
            let (index, operation) = operations[at];
            assert_eq!(index, at, "each branch has one operation, in order");
            running.push(branch.execute(&self.context, &self.id, operation));
        }
        if !self.context.settings.is_sequential {
            return join_all(running).await;
        }
        let mut results = Vec::new();
        for operation in running {
            results.push(operation.await);
        }
        results
    }

    async fn commit(&self, request: CommitRequest) -> Result<Transaction, CallFailure> {
        self.notify(Step::Prepared);
        let sent = async {
            if self.context.settings.observer.is_set() {
                // The connection's task writes the request.
                tokio::task::yield_now().await;
                self.notify(Step::CommitSent);
            }
        };
        let (response, ()) = join(self.context.cluster.commit(request), sent).await;
        let decision = response.map_err(|error| failure(&error))?.transaction.unwrap_or_default();
        self.notify(Step::Decided);
        Ok(decision)
    }

    fn end(&mut self, ending: Ending) -> Outcome {
        self.protocol = None;
        let is_complete = ending.finished.len() == self.branches.len();
        self.branches.clear();
        if ending.retire_session {
            self.context.retire(&self.session);
        }
        if is_complete && matches!(ending.outcome, Outcome::Committed(_)) {
            self.notify(Step::Committed);
        }
        if !ending.finished.is_empty() {
            self.context.finisher.finish(self.id.clone(), ending.finished);
        }
        ending.outcome
    }
}

/// Aborts a cancelled commit in the background, so that no prepared branch stays undecided.
impl Drop for Run {
    fn drop(&mut self) {
        self.branches.clear();
        let Some(mut protocol) = self.protocol.take() else { return };
        let Action::Abort(request) = protocol.step(Input::Cancelled) else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            self.context.retire(&self.session);
            return;
        };
        let context = Arc::clone(&self.context);
        let session = Arc::clone(&self.session);
        runtime.spawn(async move {
            let answer = abort(&context, request).await;
            if let Action::Done(ending) = protocol.step(Input::Answered(answer))
                && ending.retire_session
            {
                context.retire(&session);
            }
        });
    }
}

async fn abort(context: &Context, request: AbortRequest) -> Result<Transaction, CallFailure> {
    let response = context.cluster.abort(request).await.map_err(|error| failure(&error))?;
    Ok(response.transaction.unwrap_or_default())
}

fn failure(error: &quorate_client::Error) -> CallFailure {
    let is_refusal = !error.outcome_unknown() && !error.reason_name().is_empty();
    let refusal = is_refusal.then(|| error.reason_name().to_owned());
    CallFailure { refusal, message: error.to_string() }
}
