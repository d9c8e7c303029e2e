//! A resolver of one database, which runs the library's rounds with short times.

use super::{
    environment::{Environment, Next, Program},
    messages::{Query, Reply, Request, Statement},
};
use crate::invariants::{Broken, Ledger, Xid};
use quorate_proto::command::v1::command::Op;
use quorate_transaction::protocol::resolve::{Action, Input, Resolve, Timing};
use quorate_types::Duration;

/// A transaction is aborted before the longer sessions of clients expire.
const TIMING: Timing = Timing {
    abort_after: Duration::from_millis(1_200),
    report_after: Duration::from_millis(1_500),
    report_every: Duration::from_secs(8),
};

#[derive(Debug)]
pub(in crate::world) struct Resolver {
    database: usize,
    protocol: Option<Resolve>,
}

impl Resolver {
    pub(super) const fn of(database: usize) -> Self {
        Self { database, protocol: None }
    }
}

impl Program for Resolver {
    fn step(
        &mut self,
        mut replies: Vec<Reply>,
        environment: &mut Environment,
        ledger: &mut Ledger,
    ) -> Result<Next, Broken> {
        let at = self.database;
        let resource = environment.databases[at].resource.clone();
        let protocol = self.protocol.get_or_insert_with(|| Resolve::new(resource.clone(), TIMING));
        let input = match replies.pop() {
            None => Input::Start,
            Some(Reply::Listed(page)) => Input::Listed(page),
            Some(Reply::Scanned(branches)) => Input::Scanned(branches),
            Some(Reply::Resolved(verdicts)) => Input::Resolved(verdicts),
            Some(Reply::Decided(transaction)) => Input::Decided(transaction),
            Some(Reply::UnknownXid) => Input::UnknownXid,
            Some(Reply::Refused(_)) => Input::Refused,
            Some(Reply::Lost) => Input::Unreachable,
            Some(_) => Input::Done,
        };
        let mut action = protocol.step(environment.now, input);
        while matches!(action, Action::Warn(_)) {
            ledger.counts.count("branches left to an operator");
            action = protocol.step(environment.now, Input::Done);
        }
        let read = |query| Next::Send(vec![Request::Read(query)]);
        let execute = |statement| Next::Send(vec![Request::Statement(at, statement)]);
        Ok(match action {
            Action::List(request) => read(Query::List(request)),
            Action::Resolve(request) => read(Query::Resolve(request)),
            Action::Scan => execute(Statement::Scan),
            Action::Commit(branch) => execute(Statement::Commit(Xid::of(&resource.name, &branch))),
            Action::Rollback(branch) => {
                execute(Statement::Rollback(Xid::of(&resource.name, &branch)))
            }
            Action::Finish(request) => Next::command(Op::FinishBranches(request)),
            Action::Abort(request) => Next::command(Op::AbortTransaction(request)),
            Action::Report(request) => Next::command(Op::ReportScan(request)),
            Action::Pause | Action::Warn(_) => Next::Pause(environment.up_to(600)),
        })
    }

    fn crash(&mut self, _: &mut Environment) {
        self.protocol = None;
    }
}
