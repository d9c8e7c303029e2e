//! Starts and cancels sagas, retries the stuck ones, keeps the databases registered, and causes trouble:
//! it deletes registrations, kills databases, and leaves branches of a previous cluster in them.

use uuid::Uuid;

use super::{
    client::GATE,
    database::{Branch, Connection},
    environment::{Environment, Next, Program},
    messages::Reply,
    runner::{URL, queue},
};
use crate::invariants::{Broken, Ledger, Stage, Xid};
use quorate_client::{Delete, Put, Txn};
use quorate_proto::{
    command::v1::command::Op,
    transaction::v1::{
        AbortRequest, DeleteResourceRequest, RegisterResourceRequest, Resource, WriteRequest,
    },
};
use quorate_saga::{Cancellation, Definition, Found, Saga, State, Step};
use quorate_types::{ClusterId, Duration, SessionId, TransactionId};

/// The id of a database other than the one that has the name.
const WRONG_RESOURCE_ID: Uuid = Uuid::from_u128(9);
const PREVIOUS_CLUSTER_ID: Uuid = Uuid::from_u128(7);

/// No saga is started while this many are open.
const OPEN_SAGAS_MAX: usize = 4;
/// The time limit of a step, which late calls exceed.
const STEP_TIMEOUT: Duration = Duration::from_millis(600);

#[derive(Debug, Default)]
pub(in crate::world) struct Operator {
    sagas: u64,
}

impl Program for Operator {
    fn step(
        &mut self,
        replies: Vec<Reply>,
        environment: &mut Environment,
        ledger: &mut Ledger,
    ) -> Result<Next, Broken> {
        let mut op = None;
        if replies.is_empty() {
            op = repair(environment, ledger);
            if op.is_none() && environment.has_faults {
                op = self.act(environment, ledger)?;
            }
        }
        Ok(op.map_or_else(|| Next::Pause(environment.up_to(300)), Next::command))
    }
}

impl Operator {
    /// Draws an action, and returns its command if it has one. An arm's range is its weight.
    fn act(
        &mut self,
        environment: &mut Environment,
        ledger: &mut Ledger,
    ) -> Result<Option<Op>, Broken> {
        let at = environment.rng.below(2) as usize;
        let resource = environment.databases[at].resource.clone();
        Ok(Some(match environment.rng.below(48) {
            0 => delete(resource.name, environment.one_in(3)),
            1 => register(Resource { resource_id: WRONG_RESOURCE_ID.to_string(), ..resource }),
            2 => {
                let down_until = environment.now.after(environment.up_to(1_500));
                environment.databases[at].kill(down_until);
                ledger.counts.count("databases killed");
                return Ok(None);
            }
            3..6 => {
                // Leave a prepared branch of a previous cluster, which has committed the
                // transaction and numbered its sessions like this cluster.
                let session = SessionId::new(1 + environment.rng.below(ledger.model.index.value()));
                let cluster = ClusterId::new(PREVIOUS_CLUSTER_ID);
                let transaction = TransactionId { cluster, session, number: 1 };
                let xid = Xid { resource: resource.name, transaction, number: 0 };
                ledger.branch_changed(&xid, Stage::Prepared)?;
                let connection = Connection::Closed;
                let branch = Branch { is_prepared: true, connection, ..Branch::default() };
                environment.databases[at].branches.insert(xid, branch);
                let transaction_id = transaction.to_string();
                Op::AbortTransaction(AbortRequest { transaction_id, ..AbortRequest::default() })
            }
            6..10 => write(Txn::new().then(Put::new(GATE, "closed"))),
            10..18 => write(Txn::new().then(Delete::key(GATE))),
            18..28 => return Ok(cancel(environment, ledger)),
            _ if ledger.sagas.open().len() < OPEN_SAGAS_MAX => self.start(environment),
            _ => return Ok(None),
        }))
    }

    /// Some starts repeat the previous id.
    fn start(&mut self, environment: &mut Environment) -> Op {
        self.sagas += u64::from(!environment.one_in(8));
        let count = 1 + environment.rng.below(3);
        let is_tcc = environment.one_in(3);
        let steps = (0..count).map(|number| {
            let mut step = Step::new(number.to_string(), URL).timeout(STEP_TIMEOUT);
            step.compensation = (!environment.one_in(8)).then(|| URL.to_owned());
            step.confirm = is_tcc.then(|| URL.to_owned());
            step
        });
        let definition = Definition::new(steps).attempts(2);
        Op::Write(queue().start(&self.sagas.to_string(), &definition).expect("the saga is valid"))
    }
}

/// A command that registers a database correctly, or retries a stuck saga.
fn repair(environment: &Environment, ledger: &Ledger) -> Option<Op> {
    for resource in environment.databases.iter().map(|database| &database.resource) {
        match ledger.model.resources.get(&resource.name) {
            None => return Some(register(resource.clone())),
            Some(id) if *id != resource.resource_id => {
                return Some(delete(resource.name.clone(), false));
            }
            Some(_) => {}
        }
    }
    ledger.sagas.open().iter().find_map(|id| {
        let stored = ledger.model.keys.get(queue().key(id).as_bytes())?;
        Saga::from_json(&stored.value).ok().filter(|saga| saga.state == State::Stuck)?;
        queue().retry(id, stored).ok().map(Op::Write)
    })
}

/// Cancels any open saga. Its key may change before the write is applied.
fn cancel(environment: &mut Environment, ledger: &mut Ledger) -> Option<Op> {
    let open = Some(ledger.sagas.open()).filter(|open| !open.is_empty())?;
    let id = environment.one_of(&open);
    let found = Found::stored(ledger.model.keys.get(queue().key(&id).as_bytes())?).ok()?;
    match queue().cancel(&id, found, "") {
        Cancellation::Write(write) => return Some(Op::Write(write)),
        Cancellation::Needless => {}
        Cancellation::TooLate => ledger.counts.count("cancellations that came too late"),
    }
    None
}

fn register(resource: Resource) -> Op {
    Op::RegisterResource(RegisterResourceRequest { resource: Some(resource) })
}

fn delete(name: String, force: bool) -> Op {
    Op::DeleteResource(DeleteResourceRequest { name, force, request_id: String::new() })
}

fn write(keys: Txn) -> Op {
    Op::Write(WriteRequest { keys: Some(Box::new(keys.into())), ..WriteRequest::default() })
}
