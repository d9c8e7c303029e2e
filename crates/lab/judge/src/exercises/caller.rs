//! Exercise 5: a program calls backends that it discovers. It must answer in time, and spare a backend that is broken.
//!
//! The backends run in this process. Their messages have one string, so they are encoded like protobuf's `StringValue`.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message as _;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status};

use super::customer::{Customer, PACE, Request};
use crate::{
    call::{Actor, CallId, Outcome},
    cluster::Cluster,
    plan::{Kind, Step},
    process::Environment,
    rpc::{self, Answer},
    run::{Run, Stop, Violation},
    scenario::Scenario,
};
use quorate_client::Registration;
use quorate_types::lock;

pub(super) const FAULTS: &[Kind] = &[
    Kind::HangBackend,
    Kind::FailBackend,
    Kind::ReplaceBackends,
    Kind::FailBackend,
    Kind::HangBackend,
    Kind::FailBackend,
    Kind::FailBackend,
];

const SERVICE: &str = "prices";
const PATH: &str = "/prices.v1.Prices/Quote";
const BACKENDS: usize = 3;
const REQUEST: &str = "quote tea";

/// How long the customer waits for an answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);

/// How long a backend hangs.
const HANG: Duration = Duration::from_secs(4);

/// For how many requests a backend fails, and the most calls that it may get meanwhile. Without a breaker it gets a third.
const FAILING_REQUESTS: usize = 90;
const CALLS_MAX: usize = 20;

/// How long a backend still serves after its deregistration.
const DRAIN: Duration = Duration::from_secs(1);

/// The fault of the backends.
#[derive(Clone, Copy, Default)]
enum Trouble {
    #[default]
    None,
    /// It will hit the backend that gets the next call.
    Aiming(Kind),
    Broken(Kind, usize),
}

#[derive(Default)]
struct State {
    trouble: Trouble,
    /// The calls that the broken backend has got.
    wasted: Vec<CallId>,
    /// The prices that backends have returned for the current request.
    prices: Vec<String>,
    /// The number of requests that have their answer.
    answered: usize,
    /// The number of backends so far.
    started: usize,
}

struct Backend {
    registration: Registration,
    stop: CancellationToken,
}

pub(super) struct Caller {
    cluster: Cluster,
    customer: Customer,
    state: Arc<Mutex<State>>,
    backends: Mutex<Vec<Backend>>,
}

impl Caller {
    pub(super) async fn start(cluster: Cluster) -> Result<Self, Stop> {
        let customer = Customer::new(&cluster.run, &cluster.copies);
        let caller = Self { cluster, customer, state: Arc::default(), backends: Mutex::default() };
        caller.replace_backends().await?;
        Ok(caller)
    }

    /// Starts new backends, and then ends the old ones in order.
    async fn replace_backends(&self) -> Result<(), Stop> {
        let old = std::mem::take(&mut *lock(&self.backends));
        for _ in 0..BACKENDS {
            let backend = self.start_backend().await?;
            lock(&self.backends).push(backend);
        }
        let mut stops = Vec::new();
        for Backend { registration, stop } in old {
            registration.deregister().await?;
            stops.push(stop.drop_guard());
        }
        if !stops.is_empty() {
            sleep(DRAIN).await;
        }
        Ok(())
    }

    async fn start_backend(&self) -> Result<Backend, Stop> {
        let (incoming, address) = rpc::bind()?;
        lock(&self.state).started += 1;
        let number = lock(&self.state).started;
        let run = Arc::clone(&self.cluster.run);
        let state = Arc::clone(&self.state);
        let stop = run.over.child_token();
        rpc::serve(incoming, stop.clone(), move |call| {
            if call.path() != PATH {
                return std::future::ready(
                    Status::unimplemented(format!("call {PATH}")).into_http(),
                )
                .boxed();
            }
            let run = Arc::clone(&run);
            let state = Arc::clone(&state);
            call.unary(move |_| quote(Arc::clone(&run), Arc::clone(&state), number).boxed()).boxed()
        });
        let registration =
            self.cluster.client.discovery().register(SERVICE, address.to_string()).await?;
        Ok(Backend { registration, stop })
    }

    /// Checks the answer to the current request.
    fn verify(&self, request: &Request) -> Result<(), Stop> {
        let mut state = lock(&self.state);
        let prices = std::mem::take(&mut state.prices);
        state.answered += 1;
        let number = request.number;
        let text = match &request.answer {
            Some(answer) if prices.contains(&answer.text) => return Ok(()),
            Some(answer) => format!(
                "the answer to request {number} is {:?}, but no backend has returned that price for it",
                answer.text
            ),
            None => format!("request {number} has no answer after {ANSWER_LIMIT:?}"),
        };
        let calls = self.cluster.run.history().calls[request.call + 1..]
            .iter()
            .map(|call| call.id)
            .take(4)
            .collect();
        Err(Violation { evidence: calls, ..request.violation(text) }.into())
    }
}

/// Serves a call at the backend with this number.
async fn quote(run: Arc<Run>, state: Arc<Mutex<State>>, number: usize) -> Answer {
    let record = |text: &str, outcome| {
        let text = format!("calls backend {number}: {text}");
        run.history().add(run.now(), run.now(), Actor::Copy(1), text, outcome)
    };
    {
        let mut state = lock(&state);
        if let Trouble::Aiming(kind) = state.trouble {
            let how = if kind == Kind::HangBackend {
                "stops answering"
            } else {
                "begins to fail each call"
            };
            run.begin_fault(kind, &[1], format!("backend {number} {how}, but stays registered"));
            state.trouble = Trouble::Broken(kind, number);
        }
        match state.trouble {
            Trouble::Broken(Kind::HangBackend, broken) if broken == number => {
                state.wasted.push(record("no answer", Outcome::Unknown))
            }
            Trouble::Broken(_, broken) if broken == number => {
                state
                    .wasted
                    .push(record("UNAVAILABLE", Outcome::Refused("UNAVAILABLE".to_owned())));
                return Err(Status::unavailable("the database is down"));
            }
            _ => {
                let price = (quorate_runtime::seed() % 1_000_000).to_string();
                record(&price, Outcome::Ok);
                state.prices.push(price.clone());
                return Ok(Response::new(Bytes::from(price.encode_to_vec())));
            }
        }
    }
    std::future::pending().await
}

#[tonic::async_trait]
impl Scenario for Caller {
    fn environment(&self, copy: u64) -> Result<Environment, Stop> {
        self.cluster.environment(copy)
    }

    async fn await_start(&self) -> Result<(), Stop> {
        self.verify(&self.customer.ask_first(1, 1, REQUEST).await?)
    }

    async fn work(&self) -> Result<(), Stop> {
        let mut number = 1;
        while !self.cluster.run.recovering.is_cancelled() {
            number += 1;
            let index = self.customer.ask(1, number, REQUEST);
            self.verify(&self.customer.await_answer(index, ANSWER_LIMIT).await)?;
            sleep(PACE).await;
        }
        Ok(())
    }

    async fn inject(&self, step: Step) -> Result<(), Stop> {
        let run = &self.cluster.run;
        if step.fault == Kind::ReplaceBackends {
            run.begin_fault(
                step.fault,
                &[1],
                "new backends register, and the old ones deregister".to_owned(),
            );
            self.replace_backends().await?;
            run.end_fault_with("the old backends stop");
            return Ok(());
        }
        lock(&self.state).trouble = Trouble::Aiming(step.fault);
        if step.fault == Kind::HangBackend {
            sleep(HANG).await;
        } else {
            let last = lock(&self.state).answered + FAILING_REQUESTS;
            let is_over = || {
                let state = lock(&self.state);
                state.answered >= last || state.wasted.len() > CALLS_MAX
            };
            run.until(ANSWER_LIMIT * FAILING_REQUESTS as u32, is_over).await;
        }
        let mut state = lock(&self.state);
        let wasted = std::mem::take(&mut state.wasted);
        let Trouble::Broken(_, number) = std::mem::take(&mut state.trouble) else { return Ok(()) };
        run.end_fault_with(format!("backend {number} works again"));
        if wasted.len() <= CALLS_MAX {
            return Ok(());
        }
        let text = format!(
            "the broken backend {number} got more than {CALLS_MAX} calls within {FAILING_REQUESTS} requests"
        );
        Err(Violation {
            text,
            harm: Some(wasted[CALLS_MAX]),
            evidence: wasted[..3].to_vec(),
            ..Violation::default()
        }
        .into())
    }
}
