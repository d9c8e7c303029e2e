//! What a client does to commit or roll back one transaction whose branches are open.
//!
//! It prepares all branches, asks the cluster for the decision, and carries that out. Once it has sent
//! Commit, it rolls back only after the state ABORTED (rule T2): a delayed copy of a refused request can
//! still succeed. Without a decision, it leaves the prepared branches to a resolver.

use std::mem;

use quorate_proto::transaction::v1::{AbortRequest, Branch, CommitRequest, State, Transaction};
use quorate_types::{plant, planted_helper};

/// The maximum length of the reason in an `AbortRequest`, in bytes.
const REASON_BYTES_MAX: usize = 1024;

/// The cause of an abort after a failed statement or prepare.
pub const BRANCH_FAILED: &str = "BRANCH_FAILED";

/// The cause of an abort that a client or a resolver asked for.
const REQUESTED: &str = "REQUESTED";

/// An operation on a branch, on the connection that began it.
///
/// If a response is lost or late, the caller closes the connection, so that later operations on it fail.
/// A connection may be used again only after an operation other than `Prepare` has succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Prepares an open branch. It must fail if the branch is not prepared afterwards.
    Prepare,
    /// Commits a prepared branch. "Unknown XID" is a failure.
    Commit,
    /// Rolls back a prepared branch.
    Rollback,
    /// Rolls back a branch that is not prepared.
    Discard,
}

/// A call to the cluster that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallFailure {
    /// The reason, such as `PERMISSION_DENIED`, if a node refused the call; `None` without a response.
    pub refusal: Option<String>,
    /// What happened, as text.
    pub message: String,
}

/// What the application wants, or the result of the last [`Action`].
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// The first input, to commit.
    Commit,
    /// The first input, to roll back; with the error if a statement has failed.
    Rollback(Option<String>),
    /// The results of [`Action::Execute`], in its order.
    Executed(Vec<Result<(), String>>),
    /// The result of [`Action::Commit`] or [`Action::Abort`].
    Answered(Result<Transaction, CallFailure>),
    /// In place of any other input: the application has dropped the transaction, and all its connections
    /// are closed. No [`Action::Execute`] follows.
    Cancelled,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Runs these operations, in any order or at once. Each has the index of its branch in the request.
    Execute(Vec<(usize, Operation)>),
    /// Calls Commit, with the usual retries.
    Commit(CommitRequest),
    /// Calls Abort, with the usual retries.
    Abort(AbortRequest),
    /// Closes the connections that cannot be used again, and ends.
    Done(Ending),
}

/// How the protocol has ended.
#[derive(Clone, Debug, PartialEq)]
pub struct Ending {
    /// What to report to the application.
    pub outcome: Outcome,
    /// The branches to pass to Finish, now or later. If that fails, a resolver finishes them.
    pub finished: Vec<Branch>,
    /// Whether later transactions need a new session and a fresh cluster id. The end of this session
    /// also aborts a transaction whose Abort was lost.
    pub retire_session: bool,
}

/// The outcome of a transaction, as far as its client knows.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// It is committed, even if a resolver has yet to commit some branches.
    Committed(Transaction),
    /// It has not committed and never will.
    Aborted {
        /// Why, for programs.
        cause: String,
        /// Why, as text.
        reason: String,
    },
    /// It may have committed; the text says why that is not known.
    Unknown(String),
}

#[derive(Debug)]
enum Phase {
    Open,
    Preparing,
    /// Commit is in flight.
    Deciding,
    /// Commit has failed, and Abort is in flight.
    Asking(CallFailure),
    /// The branches carry out the outcome.
    Completing {
        outcome: Outcome,
        operations: Vec<(usize, Operation)>,
        /// Whether the cluster must learn of the abort if a rollback fails.
        undecided: bool,
    },
    /// Commit was never sent, and Abort is in flight, so that resolvers need not wait.
    Announcing(Outcome),
    Done,
}

/// The commit protocol of one transaction.
#[derive(Debug)]
pub struct Commit {
    request: CommitRequest,
    phase: Phase,
    cancelled: bool,
    retire_session: bool,
}

impl Commit {
    /// The protocol for a transaction whose branches, all open, are those of `request`.
    #[must_use]
    pub const fn new(request: CommitRequest) -> Self {
        Self { request, phase: Phase::Open, cancelled: false, retire_session: false }
    }

    /// Takes an input and returns the next action.
    ///
    /// # Panics
    /// If the input does not answer the last action, or follows [`Action::Done`].
    pub fn step(&mut self, input: Input) -> Action {
        match (mem::replace(&mut self.phase, Phase::Done), input) {
            (phase, Input::Cancelled) => self.cancel(phase),
            (Phase::Open, Input::Commit) if self.request.branches.is_empty() => self.decide(),
            (Phase::Open, Input::Commit) => {
                self.phase = Phase::Preparing;
                Action::Execute(self.all(Operation::Prepare))
            }
            (Phase::Open, Input::Rollback(failure)) => {
                let outcome = match failure {
                    Some(failure) => aborted(BRANCH_FAILED, &failure),
                    None => aborted(REQUESTED, "the application rolled it back"),
                };
                self.complete(outcome, self.all(Operation::Discard), false)
            }
            (Phase::Preparing, Input::Executed(results)) => self.prepared(&results),
            (Phase::Deciding, Input::Answered(Ok(decision))) => self.follow(decision),
            (Phase::Deciding, Input::Answered(Err(failure))) => self.ask(failure),
            (Phase::Asking(failure), Input::Answered(Ok(mut decision))) => {
                // The abort was requested only because Commit was refused, so report that cause.
                if let Some(refusal) = failure.refusal
                    && decision.cause == REQUESTED
                {
                    decision.cause = refusal;
                }
                self.follow(decision)
            }
            (Phase::Asking(failure), Input::Answered(Err(_))) => self.give_up(failure.message),
            (Phase::Completing { outcome, operations, undecided }, Input::Executed(results)) => {
                assert_eq!(results.len(), operations.len(), "one result for each operation");
                if undecided && results.iter().any(Result::is_err) {
                    return self.announce(outcome);
                }
                let finished =
                    operations.iter().zip(&results).filter_map(|(&(at, done), result)| {
                        let is_committed = done == Operation::Commit && result.is_ok();
                        is_committed.then(|| self.request.branches[at].clone())
                    });
                self.end(outcome, finished.collect())
            }
            (Phase::Announcing(outcome), Input::Answered(answer)) => {
                self.retire_session = !answer.is_ok_and(|reply| reply.state() == State::Aborted);
                self.end(outcome, Vec::new())
            }
            (phase, input) => panic!("{input:?} is no input in the phase {phase:?}"),
        }
    }

    fn all(&self, operation: Operation) -> Vec<(usize, Operation)> {
        (0..self.request.branches.len()).map(|at| (at, operation)).collect()
    }

    fn prepared(&mut self, results: &[Result<(), String>]) -> Action {
        assert_eq!(results.len(), self.request.branches.len(), "one result for each branch");
        let Some(failure) = results.iter().find_map(|result| result.as_ref().err()) else {
            return self.decide();
        };
        let operations = results
            .iter()
            .map(|result| if result.is_ok() { Operation::Rollback } else { Operation::Discard });
        self.complete(aborted(BRANCH_FAILED, failure), operations.enumerate().collect(), true)
    }

    fn decide(&mut self) -> Action {
        self.phase = Phase::Deciding;
        Action::Commit(CommitRequest {
            transaction_id: self.request.transaction_id.clone(),
            branches: self.request.branches.clone(),
            keys: self.request.keys.take(),
            events: self.request.events.take(),
        })
    }

    /// A failed Commit is no decision. Abort makes one, or returns the one that exists.
    fn ask(&mut self, failure: CallFailure) -> Action {
        plant!(FailedConditionRefused if failure.refusal.is_some() => return self.roll_back(&failure));
        let action = self.abort(&failure.message);
        self.phase = Phase::Asking(failure);
        action
    }

    planted_helper! {
        fn roll_back(&mut self, failure: &CallFailure) -> Action {
            let outcome = aborted(failure.refusal.as_ref().expect("it is checked"), &failure.message);
            self.complete(outcome, self.all(Operation::Rollback), false)
        }
    }

    fn follow(&mut self, decision: Transaction) -> Action {
        match decision.state() {
            State::Committed => {
                let operation = |own: &Branch| {
                    let is_own = |branch: &Branch| branch.number == own.number;
                    let is_listed = decision.branches.iter().any(is_own);
                    if is_listed { Operation::Commit } else { Operation::Rollback }
                };
                let operations = self.request.branches.iter().map(operation).enumerate().collect();
                self.complete(Outcome::Committed(decision), operations, false)
            }
            State::Aborted => {
                // After FORGOTTEN, all later numbers of the session may be aborted too.
                self.retire_session =
                    matches!(decision.cause.as_str(), "SESSION_ENDED" | "FORGOTTEN");
                let outcome = Outcome::Aborted { cause: decision.cause, reason: decision.reason };
                self.complete(outcome, self.all(Operation::Rollback), false)
            }
            State::Unknown | State::Undecided | State::Unspecified => self.give_up(decision.reason),
        }
    }

    fn complete(
        &mut self,
        outcome: Outcome,
        operations: Vec<(usize, Operation)>,
        undecided: bool,
    ) -> Action {
        if operations.is_empty() || self.cancelled {
            return self.end(outcome, Vec::new());
        }
        self.phase = Phase::Completing { outcome, operations: operations.clone(), undecided };
        Action::Execute(operations)
    }

    /// A session that stays open must not keep a prepared branch undecided (rule T5).
    fn cancel(&mut self, phase: Phase) -> Action {
        const WHY: &str = "the application cancelled the commit";
        self.cancelled = true;
        match phase {
            Phase::Open => self.end(aborted(REQUESTED, WHY), Vec::new()),
            Phase::Preparing => self.announce(aborted(REQUESTED, WHY)),
            Phase::Deciding => self.ask(CallFailure { refusal: None, message: WHY.to_owned() }),
            Phase::Asking(failure) => self.ask(failure),
            Phase::Completing { outcome, undecided: true, .. } | Phase::Announcing(outcome) => {
                self.announce(outcome)
            }
            Phase::Completing { outcome, .. } => self.end(outcome, Vec::new()),
            Phase::Done => panic!("the protocol has ended"),
        }
    }

    fn announce(&mut self, outcome: Outcome) -> Action {
        let Outcome::Aborted { reason, .. } = &outcome else {
            unreachable!("only an abort is known before Commit is sent");
        };
        let action = self.abort(reason);
        self.phase = Phase::Announcing(outcome);
        action
    }

    fn abort(&self, reason: &str) -> Action {
        Action::Abort(AbortRequest {
            transaction_id: self.request.transaction_id.clone(),
            reason: reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned(),
            resource: String::new(),
            prepared: !self.request.branches.is_empty(),
        })
    }

    fn give_up(&mut self, reason: String) -> Action {
        self.retire_session = true;
        self.end(Outcome::Unknown(reason), Vec::new())
    }

    const fn end(&self, outcome: Outcome, finished: Vec<Branch>) -> Action {
        Action::Done(Ending { outcome, finished, retire_session: self.retire_session })
    }
}

fn aborted(cause: &str, reason: &str) -> Outcome {
    Outcome::Aborted { cause: cause.to_owned(), reason: reason.to_owned() }
}
