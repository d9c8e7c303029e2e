//! A runner of sagas with the library's state machine, and participants behind the library's barrier.
//!
//! In place of a delivery, a runner picks any open saga, so several often work on the same one.

use std::collections::BTreeMap;

use super::{
    environment::{Environment, Next, Program},
    messages::{Query, Reply, Request},
};
use crate::invariants::{Broken, Ledger, MODELLED};
use quorate_proto::command::v1::command::Op;
use quorate_saga::{
    Call, Input, Machine, Operation, Outcome, Output, Queue, Target,
    barrier::{Decision, Mark, decide},
};
use quorate_types::{Instant, LogTime};

/// The URL of all participants.
pub(super) const URL: &str = "http://shop/steps";

pub(super) fn queue() -> Queue {
    Queue::new(&format!("{MODELLED}sagas")).expect("the name is valid")
}

#[derive(Debug)]
pub(in crate::world) struct Runner {
    /// Its wall clock at the start of the simulation.
    epoch: LogTime,
    /// The saga that it works on, and its request in flight.
    working: Option<(Machine, Asked)>,
}

#[derive(Clone, Copy, Debug)]
enum Asked {
    Read,
    Call,
    Write,
}

impl Runner {
    pub(in crate::world) const fn new(skew_ms: u64) -> Self {
        Self { epoch: LogTime::from_millis(1_800_000_000_000 + skew_ms), working: None }
    }

    /// Reads the key of an open saga.
    fn begin(&mut self, environment: &mut Environment, ledger: &Ledger) -> Next {
        let open = ledger.sagas.open();
        if open.is_empty() {
            return Next::Pause(environment.up_to(300));
        }
        let id = environment.one_of(&open);
        let read = Request::Read(Query::Key(queue().key(&id)));
        let allowed: Target = URL.parse().expect("the URL is valid");
        self.working = Some((Machine::new(queue(), id, [allowed].into()), Asked::Read));
        Next::Send(vec![read])
    }
}

impl Program for Runner {
    fn step(
        &mut self,
        mut replies: Vec<Reply>,
        environment: &mut Environment,
        ledger: &mut Ledger,
    ) -> Result<Next, Broken> {
        // After a crash there is no response, and the machine is dropped.
        let Some(((mut machine, asked), reply)) = self.working.take().zip(replies.pop()) else {
            return Ok(self.begin(environment, ledger));
        };
        let input = match (asked, reply) {
            (Asked::Read, Reply::Key(stored)) => Input::Read(stored),
            (Asked::Read, _) => return Ok(Next::Pause(environment.up_to(300))),
            (Asked::Write, Reply::Written(revision)) => Input::Written(revision),
            (Asked::Write, _) => Input::NotWritten,
            (Asked::Call, Reply::Done) => Input::Called(Outcome::Succeeded),
            (Asked::Call, Reply::Refused(why)) => Input::Called(Outcome::Refused(why)),
            (Asked::Call, _) => Input::Called(Outcome::Unknown("no response".to_owned())),
        };
        let now = self.epoch.after(environment.now.since(Instant::ZERO));
        let (asked, request) = match machine.step(now, input) {
            Output::Call(request) => (Asked::Call, Request::Call(request.call, request.timeout)),
            Output::Write(write) => (Asked::Write, Request::Command(Box::new(Op::Write(write)))),
            Output::Wait(_) | Output::Done(_) => return Ok(Next::Pause(environment.up_to(300))),
            Output::Malformed(invalid) => {
                return Err(Broken::new("saga-ends", invalid.to_string()));
            }
        };
        self.working = Some((machine, asked));
        Ok(Next::Send(vec![request]))
    }
}

/// The rows of the barrier, by saga and step.
#[derive(Debug, Default)]
pub(in crate::world) struct Participants(BTreeMap<(String, String), Mark>);

impl Participants {
    /// Handles a call in one transaction, which stores nothing if it fails or the action is refused.
    pub(super) fn handle(
        &mut self,
        call: &Call,
        environment: &mut Environment,
        ledger: &mut Ledger,
    ) -> Result<Reply, Broken> {
        let is_action = call.operation == Operation::Action;
        if environment.fails(if is_action { 12 } else { 4 }) {
            return Ok(Reply::Lost);
        }
        let mark = self.0.entry((call.saga_id.clone(), call.step.clone())).or_insert(Mark::New);
        let (decision, next) = decide(*mark, call.operation);
        if is_action && decision == Decision::Run && environment.one_in(16) {
            return Ok(Reply::Refused("out of stock".to_owned()));
        }
        *mark = next;
        ledger.sagas.handled(call, decision == Decision::Run)?;
        if decision == Decision::Refuse {
            ledger.counts.count("calls refused by the barrier");
            return Ok(Reply::Refused("it contradicts an earlier call".to_owned()));
        }
        Ok(Reply::Done)
    }
}
