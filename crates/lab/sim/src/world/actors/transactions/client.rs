//! A client that runs one transaction after another with the library's commit protocol.
//!
//! Some of its statements and comparisons fail, some of its commits are cancelled, and some of its
//! transactions have an abandoned attempt whose branch no decision lists.

use core::mem;

use uuid::Uuid;

use super::{
    database::Branch as OpenBranch,
    environment::{Environment, Next, Program},
    messages::{Reply, Request, Statement},
};
use crate::invariants::{Broken, Ledger, MODELLED, Xid};
use quorate_client::{Condition, Put, Txn};
use quorate_proto::{
    command::v1::command::Op,
    event::v1::{AppendRequest, Event},
    session::v1::OpenSessionRequest,
    transaction::v1::{Branch, BranchId, CommitRequest, FinishRequest, FinishedBranches},
};
use quorate_transaction::protocol::commit::{
    Action, CallFailure, Commit, Ending, Input, Operation,
};
use quorate_types::{Duration, SessionId, TransactionId};

/// A key that comes and goes. Half of the commits require that it is absent.
pub(super) const GATE: &str = "t/gate";
/// The number of the branch of an abandoned attempt.
const ABANDONED: u32 = 9;

#[derive(Debug, Default)]
pub(in crate::world) struct Client {
    session: Option<SessionId>,
    number: u64,
    open: Option<Open>,
}

#[derive(Debug)]
struct Open {
    id: TransactionId,
    protocol: Commit,
    /// The database of each branch, its XID, and whether its connection is closed.
    branches: Vec<(usize, Xid, bool)>,
    /// The branches of the operations in flight, and whether each operation was sent.
    executing: Vec<(usize, bool)>,
}

impl Program for Client {
    fn step(
        &mut self,
        replies: Vec<Reply>,
        environment: &mut Environment,
        ledger: &mut Ledger,
    ) -> Result<Next, Broken> {
        if let Some(open) = &mut self.open {
            let input = open.input(replies, environment);
            return self.proceed(input, environment, ledger);
        }
        match (replies.first(), self.session.zip(ledger.model.cluster)) {
            _ if !environment.has_faults => self.session = None,
            (Some(Reply::Opened(session)), _) => self.session = Some(SessionId::new(*session)),
            (Some(_), _) => {}
            (None, None) => {
                let ttl =
                    Duration::from_millis(environment.one_of(&[1_000, 2_500])).try_into().ok();
                let request = OpenSessionRequest { ttl, ..OpenSessionRequest::default() };
                return Ok(Next::command(Op::OpenSession(request)));
            }
            (None, Some((session, cluster))) => {
                self.number += 1;
                let id = TransactionId { cluster, session, number: self.number };
                let input = self.begin(id, environment, ledger)?;
                return self.proceed(input, environment, ledger);
            }
        }
        Ok(Next::Pause(environment.up_to(400)))
    }

    fn crash(&mut self, environment: &mut Environment) {
        if let Some(mut open) = mem::take(self).open {
            open.close(environment);
        }
    }

    fn session(&self) -> Option<SessionId> {
        self.session
    }
}

impl Client {
    /// Opens the branches of a transaction. Returns what the application then wants.
    fn begin(
        &mut self,
        id: TransactionId,
        environment: &mut Environment,
        ledger: &mut Ledger,
    ) -> Result<Input, Broken> {
        let mut request = request(id, environment);
        let mut branches = Vec::new();
        let mut input = Input::Commit;
        let used: [&[usize]; 8] = [&[], &[0], &[1], &[1, 1], &[0, 1], &[0, 1], &[0, 1], &[0, 1]];
        for (number, &at) in (0..).zip(environment.one_of(&used)) {
            let has_failed = environment.one_in(24);
            let is_read_only = environment.one_in(8);
            let database = &mut environment.databases[at];
            // The driver for MariaDB remembers an error that the application ignores.
            if has_failed && database.is_mariadb {
                input = Input::Rollback(Some("a statement has failed".to_owned()));
            }
            let xid = Xid { resource: database.resource.name.clone(), transaction: id, number };
            let branch = OpenBranch { has_failed, is_read_only, ..OpenBranch::default() };
            database.branches.insert(xid.clone(), branch);
            let resource = Some(database.resource.clone());
            request.branches.push(Branch { resource, number, finished: false });
            branches.push((at, xid, false));
        }
        if environment.one_in(6) {
            let at = environment.rng.below(2) as usize;
            let database = &mut environment.databases[at];
            let resource = database.resource.name.clone();
            let xid = Xid { resource, transaction: id, number: ABANDONED };
            database.branches.insert(xid.clone(), OpenBranch::default());
            database.execute(Statement::Own(xid.clone(), Operation::Prepare), false, ledger)?;
            environment.close(at, &xid);
        }
        let protocol = Commit::new(request);
        self.open = Some(Open { id, protocol, branches, executing: Vec::new() });
        Ok(input)
    }

    fn proceed(
        &mut self,
        mut input: Input,
        environment: &mut Environment,
        ledger: &mut Ledger,
    ) -> Result<Next, Broken> {
        let open = self.open.as_mut().expect("an input belongs to a transaction");
        let Ending { outcome, finished, retire_session } = loop {
            match open.protocol.step(input) {
                Action::Execute(operations) => {
                    let requests = open.execute(operations);
                    if !requests.is_empty() {
                        return Ok(Next::Send(requests));
                    }
                    input = open.input(Vec::new(), environment);
                }
                Action::Commit(request) => {
                    return Ok(Next::command(Op::CommitTransaction(request)));
                }
                Action::Abort(mut request) => {
                    // A node clears it, after it has applied the rate.
                    request.prepared = false;
                    return Ok(Next::command(Op::AbortTransaction(request)));
                }
                Action::Done(ending) => break ending,
            }
        };
        open.close(environment);
        let id = open.id;
        self.open = None;
        if retire_session {
            self.session = None;
        }
        ledger.client_ended(id, &outcome)?;
        if finished.is_empty() {
            return Ok(Next::Pause(environment.up_to(400)));
        }
        let mut resources: Vec<FinishedBranches> = Vec::new();
        for Branch { resource, number, .. } in finished {
            let branch = BranchId { transaction_id: id.to_string(), number };
            match resources.last_mut().filter(|last| last.resource == resource) {
                Some(last) => last.branches.push(branch),
                None => resources.push(FinishedBranches { resource, branches: vec![branch] }),
            }
        }
        Ok(Next::command(Op::FinishBranches(FinishRequest { resources })))
    }
}

impl Open {
    /// The statements for the operations whose connections are open.
    fn execute(&mut self, operations: Vec<(usize, Operation)>) -> Vec<Request> {
        let mut requests = Vec::new();
        for (at, operation) in operations {
            let (database, xid, is_closed) = &self.branches[at];
            self.executing.push((at, !is_closed));
            if !is_closed {
                requests
                    .push(Request::Statement(*database, Statement::Own(xid.clone(), operation)));
            }
        }
        requests
    }

    /// The result of the last action.
    fn input(&mut self, replies: Vec<Reply>, environment: &mut Environment) -> Input {
        let executing = mem::take(&mut self.executing);
        let mut replies = replies.into_iter();
        if environment.fails(50) {
            self.close(environment);
            return Input::Cancelled;
        }
        if executing.is_empty() {
            let message = "the call has failed".to_owned();
            return Input::Answered(match replies.next() {
                Some(Reply::Decided(transaction)) => Ok(transaction),
                Some(Reply::Refused(why)) => Err(CallFailure { refusal: Some(why), message }),
                _ => Err(CallFailure { refusal: None, message }),
            });
        }
        let results = executing.into_iter().map(|(at, was_sent)| {
            match if was_sent { replies.next() } else { None } {
                Some(Reply::Done) => Ok(()),
                Some(Reply::Lost) | None => {
                    let (database, xid, is_closed) = &mut self.branches[at];
                    environment.close(*database, xid);
                    *is_closed = true;
                    Err("the connection is closed".to_owned())
                }
                Some(failure) => Err(format!("{failure:?}")),
            }
        });
        Input::Executed(results.collect())
    }

    fn close(&mut self, environment: &mut Environment) {
        for (database, xid, is_closed) in &mut self.branches {
            environment.close(*database, xid);
            *is_closed = true;
        }
    }
}

/// A commit without its branches. Some of the events have the same id, which only the first may use.
fn request(id: TransactionId, environment: &mut Environment) -> CommitRequest {
    let mut keys = Txn::new().then(Put::new(format!("{MODELLED}last"), id.to_string()));
    if environment.one_in(2) {
        keys = keys.when(Condition::missing(GATE));
    }
    let event = Event {
        id: if environment.one_in(16) { Uuid::from_u128(1).to_string() } else { String::new() },
        r#type: "Placed".to_owned(),
        data: Some(id.to_string().into()),
        ..Event::default()
    };
    let stream = format!("{MODELLED}orders");
    let events = AppendRequest { stream, events: vec![event], ..AppendRequest::default() };
    CommitRequest {
        transaction_id: id.to_string(),
        branches: Vec::new(),
        keys: (!environment.one_in(4)).then(|| Box::new(keys.into())),
        events: (!environment.one_in(4)).then(|| Box::new(events)),
    }
}
