//! Runs the programs: it crashes and freezes them, and loses, delays and duplicates their messages.

use core::mem;
use std::collections::BTreeMap;

use super::{
    client::Client,
    database::Database,
    environment::{Environment, LATE_MS_MAX, Next, Program},
    messages::{Caller, Due, Pending, Reply, Request, Statement},
    operator::Operator,
    resolver::Resolver,
    runner::{Participants, Runner},
};
use crate::invariants::{Broken, Ledger};
use quorate_types::{Duration, Instant, Rng, SessionId};

/// The time limit of a call to the cluster.
pub(in crate::world) const CALL_LIMIT: Duration = Duration::from_secs(3);
/// The time limit of a statement.
const STATEMENT_LIMIT: Duration = Duration::from_millis(800);
/// A program freezes before one in this many steps.
const STEPS_PER_FREEZE: u64 = 25;
/// A program crashes before one in this many steps.
const STEPS_PER_CRASH: u64 = 40;
/// One in this many messages is lost.
const MESSAGES_PER_LOSS: u64 = 80;

#[derive(Debug)]
pub(in crate::world) struct Application {
    pub(in crate::world) environment: Environment,
    processes: Vec<Process>,
    participants: Participants,
    /// By node, start of the node, and number of the call.
    pub(in crate::world) pending: BTreeMap<(usize, u64, u64), Pending>,
    /// How long the cluster has had a leader since the faults stopped.
    pub(in crate::world) healed_for: Duration,
}

#[derive(Debug)]
struct Process {
    program: Box<dyn Program>,
    turn: u64,
    /// One for each request in flight.
    replies: Vec<Option<Reply>>,
    is_frozen: bool,
}

impl Application {
    pub(in crate::world) fn new(rng: Rng) -> Self {
        let mut programs: Vec<Box<dyn Program>> = vec![Box::<Operator>::default()];
        for number in 0..4 {
            programs.push(Box::<Client>::default());
            programs.push(Box::new(Resolver::of(number % 2)));
        }
        for skew_ms in [0, 40, 200] {
            programs.push(Box::new(Runner::new(skew_ms)));
        }
        let start = |program| (Duration::from_secs(1), Due::Wake { program, turn: 0 });
        let scheduled = (0..programs.len()).map(start).collect();
        let databases = [Database::new("postgres", false), Database::new("mariadb", true)];
        let process = |program| Process { program, turn: 0, replies: Vec::new(), is_frozen: false };
        let now = Instant::ZERO;
        Self {
            environment: Environment { now, has_faults: true, rng, databases, scheduled },
            processes: programs.into_iter().map(process).collect(),
            participants: Participants::default(),
            pending: BTreeMap::new(),
            healed_for: Duration::ZERO,
        }
    }

    /// The sessions of the programs that are not frozen.
    pub(in crate::world) fn sessions(&self) -> Vec<SessionId> {
        let running = self.processes.iter().filter(|process| !process.is_frozen);
        running.filter_map(|process| process.program.session()).collect()
    }

    /// Lets a program take its next step, unless it freezes or crashes first.
    pub(in crate::world) fn wake(
        &mut self,
        program: usize,
        turn: u64,
        ledger: &mut Ledger,
    ) -> Result<(), Broken> {
        let process = &mut self.processes[program];
        let environment = &mut self.environment;
        if process.turn != turn {
            return Ok(());
        }
        let turn = turn + 1;
        process.turn = turn;
        process.is_frozen = !process.is_frozen && environment.fails(STEPS_PER_FREEZE);
        let next = if process.is_frozen {
            Next::Pause(environment.up_to(LATE_MS_MAX))
        } else if environment.fails(STEPS_PER_CRASH) {
            process.program.crash(environment);
            process.replies.clear();
            Next::Pause(environment.up_to(500))
        } else {
            let replies = mem::take(&mut process.replies).into_iter();
            let replies = replies.map(|reply| reply.unwrap_or(Reply::Lost)).collect();
            process.program.step(replies, environment, ledger)?
        };
        let until = match next {
            Next::Pause(pause) => pause,
            Next::Send(requests) => {
                process.replies.resize_with(requests.len(), || None);
                let limit = match &requests[0] {
                    Request::Command(_) | Request::Read(_) => CALL_LIMIT,
                    Request::Statement(..) => STATEMENT_LIMIT,
                    Request::Call(_, limit) => *limit,
                };
                for (at, request) in requests.into_iter().enumerate() {
                    self.send(Caller { program, turn, request: at }, request);
                }
                limit
            }
        };
        self.environment.scheduled.push((until, Due::Wake { program, turn }));
        Ok(())
    }

    fn send(&mut self, caller: Caller, request: Request) {
        let environment = &mut self.environment;
        if matches!(request, Request::Command(_) | Request::Call(..)) && environment.fails(12) {
            let late = environment.up_to(LATE_MS_MAX);
            environment.scheduled.push((late, Due::Arrives(None, request.clone())));
            // The copy is an earlier attempt, and a node refuses the retry.
            if matches!(request, Request::Command(_)) && environment.one_in(3) {
                return self.reply(caller, Reply::Refused("Overloaded".to_owned()), Duration::ZERO);
            }
        }
        if !environment.fails(MESSAGES_PER_LOSS) {
            let delay =
                environment.delay(if matches!(request, Request::Call(..)) { 8 } else { 60 });
            environment.scheduled.push((delay, Due::Arrives(Some(caller), request)));
        }
    }

    /// Sends a response after a while.
    pub(in crate::world) fn reply(&mut self, caller: Caller, reply: Reply, after: Duration) {
        let environment = &mut self.environment;
        if !environment.fails(MESSAGES_PER_LOSS) {
            let delay = after + environment.delay(80);
            environment.scheduled.push((delay, Due::Returns(caller, reply)));
        }
    }

    /// Delivers a response. The program continues once it has all of them.
    pub(in crate::world) fn deliver(
        &mut self,
        Caller { program, turn, request }: Caller,
        reply: Reply,
        ledger: &mut Ledger,
    ) -> Result<(), Broken> {
        let process = &mut self.processes[program];
        if process.turn != turn {
            return Ok(());
        }
        process.replies[request] = Some(reply);
        if process.replies.iter().any(Option::is_none) {
            return Ok(());
        }
        self.wake(program, turn, ledger)
    }

    /// Handles a request for a database or a participant.
    pub(in crate::world) fn serve(
        &mut self,
        caller: Option<Caller>,
        request: Request,
        ledger: &mut Ledger,
    ) -> Result<(), Broken> {
        let environment = &mut self.environment;
        let (reply, after) = match request {
            Request::Statement(at, statement) => {
                // A slow scan lists what was prepared when it began.
                let is_slow = matches!(statement, Statement::Scan) && environment.fails(2);
                let after = if is_slow { environment.up_to(600) } else { Duration::ZERO };
                let may_lie = environment.fails(3);
                let database = &mut environment.databases[at];
                let is_down = environment.now < database.down_until;
                if is_down && !matches!(statement, Statement::Close(_)) {
                    return Ok(());
                }
                (database.execute(statement, may_lie, ledger)?, after)
            }
            Request::Call(call, _) => {
                (self.participants.handle(&call, environment, ledger)?, Duration::ZERO)
            }
            Request::Command(_) | Request::Read(_) => unreachable!("a node serves {request:?}"),
        };
        if let Some(caller) = caller {
            self.reply(caller, reply, after);
        }
        Ok(())
    }
}
