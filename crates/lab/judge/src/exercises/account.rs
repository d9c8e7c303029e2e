//! Exercise 4: copies withdraw money from one account. It must never be overdrawn, and each answer must be true.
//!
//! The customer always asks for the whole balance, and each deposit is smaller than the one before. So a withdrawal that
//! arrives after another one overdraws the account. Commands overlap only while a fault delays one.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::time::sleep;

use super::{
    customer::{Customer, PACE, PROGRESS_LIMIT, Request},
    data,
};
use crate::{
    cluster::Cluster,
    plan::{Kind, Step},
    process::Environment,
    run::{Stop, Violation},
    scenario::Scenario,
};
use quorate_client::Append;
use quorate_types::lock;

pub(super) const FAULTS: &[Kind] = &[
    Kind::DelayWrite,
    Kind::DropAnswers,
    Kind::KillLeader,
    Kind::LateWrite,
    Kind::Cut,
    Kind::DelayWrite,
];

const STREAM: &str = "account";
const FIRST_DEPOSIT: u64 = 9_000;

/// During a fault, the customer sends the next command after this time.
const TIMEOUT: Duration = Duration::from_millis(200);

/// The pause between two deposits. A program reads the whole stream for each command, so it should stay short.
const DEPOSIT_PACE: Duration = Duration::from_millis(200);

/// A withdrawal. Its number is its index plus one.
#[derive(Clone)]
struct Command {
    amount: u64,
    /// Whether the balance may have been smaller than the amount before the command was answered.
    may_be_declined: bool,
}

pub(super) struct Account {
    cluster: Cluster,
    customer: Customer,
    commands: Mutex<Vec<Command>>,
    /// Whether a deposit overtakes a delayed command, instead of a withdrawal. The balance then still covers it.
    is_depositing: AtomicBool,
}

impl Account {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self {
            customer: Customer::new(&cluster.run, &cluster.copies),
            cluster,
            commands: Mutex::default(),
            is_depositing: AtomicBool::new(false),
        }
    }

    async fn deposit(&self, amount: u64) -> Result<(), Stop> {
        let append = Append::to(STREAM).event("Deposited", format!(r#"{{"amount": {amount}}}"#));
        self.cluster.client.events().append(append).await?;
        Ok(())
    }

    /// Adds a command, and returns its number and its line.
    fn command(&self, amount: u64, balance: u64) -> (u64, String) {
        let mut commands = lock(&self.commands);
        // Any command that is still open may be overtaken by this one, or overtake it.
        let mut may_be_declined = balance < amount;
        for (command, request) in commands.iter_mut().zip(self.customer.requests()) {
            if request.answer.is_none() {
                command.may_be_declined = true;
                may_be_declined = true;
            }
        }
        commands.push(Command { amount, may_be_declined });
        (commands.len() as u64, format!("withdraw {amount}"))
    }

    /// Sends a command to the next copy that has none.
    async fn withdraw(&self, amount: u64) -> Result<(), Stop> {
        let run = &self.cluster.run;
        let count = self.cluster.copies.count();
        let idle = || {
            let requests = self.customer.requests();
            let last = requests.last().map_or(0, |request| request.copy);
            let mut copies = (last..last + count).map(|copy| copy % count + 1);
            copies.find(|copy| {
                requests.iter().all(|request| request.copy != *copy || request.answer.is_some())
            })
        };
        let Some(copy) = run.wait(PROGRESS_LIMIT, idle).await else {
            return self.check_progress(Duration::ZERO);
        };
        // An open command may change the balance after this read, and then this one may be declined anyway.
        let was_alone = self.open().is_none();
        let balance = if was_alone { self.audit().await? } else { 0 };
        let (number, line) = self.command(amount, balance);
        let index = self.customer.ask(copy, number, &line);
        let impatient = run.now() + TIMEOUT;
        let may_continue = || {
            self.customer.request(index).answer.is_some()
                || (run.has_fault() && run.now() > impatient)
        };
        run.until(PROGRESS_LIMIT, may_continue).await;
        if self.is_depositing.load(Ordering::Relaxed) && self.open().is_some() {
            self.deposit(1).await?;
            self.customer.await_answer(index, PROGRESS_LIMIT).await;
        }
        sleep(PACE).await;
        self.check_progress(PROGRESS_LIMIT)
    }

    /// The oldest command without an answer.
    fn open(&self) -> Option<Request> {
        self.customer.requests().into_iter().find(|request| request.answer.is_none())
    }

    fn check_progress(&self, limit: Duration) -> Result<(), Stop> {
        match self.open().filter(|open| self.cluster.run.now() > open.sent.time + limit) {
            Some(open) => Err(open
                .violation(format!(
                    "command {} has no answer after {PROGRESS_LIMIT:?}",
                    open.number
                ))
                .into()),
            None => Ok(()),
        }
    }

    /// Checks the stream against the answers, and returns the balance.
    async fn audit(&self) -> Result<u64, Stop> {
        // The answers are taken first: the event of each is then in the stream.
        let requests = self.customer.requests();
        let events = data::events(&self.cluster, STREAM).await?;
        let commands = lock(&self.commands).clone();
        let mut balance = 0;
        let mut withdrawals = BTreeMap::new();
        for (index, event) in events.iter().enumerate() {
            let amount = data::number(&self.cluster, event, "amount")?;
            if event.r#type == "Deposited" {
                balance += amount;
                continue;
            }
            let number = data::number(&self.cluster, event, "command")?;
            let request = requests.iter().find(|request| request.number == number);
            let asked = (1..)
                .zip(&commands)
                .find(|(other, _)| *other == number)
                .map(|(_, command)| command.amount);
            let earlier = withdrawals.insert(number, event);
            let text = if earlier.is_some() {
                format!("command {number} is carried out twice")
            } else if asked != Some(amount) {
                format!("no command {number} has asked for {amount}")
            } else if amount > balance {
                format!(
                    "the account is overdrawn: command {number} took {amount} from a balance of {balance}"
                )
            } else if request.is_some_and(|request| request.is_answered("declined")) {
                format!("command {number} is declined, but its money is gone")
            } else {
                balance -= amount;
                continue;
            };
            let previous = events[..index].iter().rfind(|other| other.r#type != "Deposited");
            let rival = if amount > balance { earlier.or(previous) } else { earlier };
            let evidence =
                Vec::from_iter(rival.and_then(|rival| data::writer(&self.cluster, rival)));
            let lines = request.map(Request::lines).unwrap_or_default();
            return Err(Violation {
                text,
                harm: data::writer(&self.cluster, event),
                evidence,
                lines,
                output_of: None,
            }
            .into());
        }
        for (request, command) in requests.iter().zip(&commands) {
            let number = request.number;
            let text = match request.answer.as_ref().map(|answer| answer.text.as_str()) {
                None => continue,
                Some("done") if withdrawals.contains_key(&number) => continue,
                Some("declined") if command.may_be_declined => continue,
                Some("done") => format!("command {number} is confirmed, but has no event"),
                Some("declined") => {
                    format!("command {number} is declined, although the balance covered it")
                }
                Some(other) => format!(
                    "the answer to command {number} must be done or declined, not {other:?}"
                ),
            };
            return Err(request.violation(text).into());
        }
        Ok(balance)
    }
}

#[tonic::async_trait]
impl Scenario for Account {
    fn environment(&self, copy: u64) -> Result<Environment, Stop> {
        self.cluster.environment(copy)
    }

    async fn await_start(&self) -> Result<(), Stop> {
        self.deposit(FIRST_DEPOSIT).await?;
        for copy in self.cluster.copies.numbers() {
            let (number, line) = self.command(FIRST_DEPOSIT + 1, FIRST_DEPOSIT);
            self.customer.ask_first(copy, number, &line).await?;
        }
        Ok(())
    }

    async fn work(&self) -> Result<(), Stop> {
        let run = &self.cluster.run;
        let mut deposit = FIRST_DEPOSIT;
        while !run.recovering.is_cancelled() {
            let mut balance = self.audit().await?;
            if balance == 0 {
                sleep(DEPOSIT_PACE).await;
                deposit -= 1;
                self.deposit(deposit).await?;
                balance = deposit;
            }
            self.withdraw(balance).await?;
        }
        run.until(PROGRESS_LIMIT, || self.open().is_none()).await;
        self.check_progress(Duration::ZERO)
    }

    async fn inject(&self, step: Step) -> Result<(), Stop> {
        self.is_depositing
            .store(step.fault == Kind::DelayWrite && step.skip > 0, Ordering::Relaxed);
        self.cluster.inject(step).await
    }

    async fn check(&self) -> Result<(), Stop> {
        self.audit().await.map(drop)
    }
}
