//! Exercise 2: a customer repeats each payment until it is confirmed. It must be charged exactly once.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::sleep;

use super::{
    customer::{Customer, PACE, PROGRESS_LIMIT},
    data,
};
use crate::{
    cluster::Cluster,
    plan::{Kind, Step},
    process::Environment,
    run::{Stop, Violation},
    scenario::Scenario,
};

pub(super) const FAULTS: &[Kind] = &[
    Kind::DropAnswers,
    Kind::LateWrite,
    Kind::KillLeader,
    Kind::Cut,
    Kind::KillWriter,
    Kind::OrphanWrite,
    Kind::KillWriter,
];

const STREAM: &str = "charges";

/// How long the customer waits for an answer before it asks the next copy.
const TIMEOUT: Duration = Duration::from_secs(4);

pub(super) struct Payments {
    cluster: Cluster,
    customer: Customer,
}

const fn amount(payment: u64) -> u64 {
    10 + payment % 90
}

fn request(payment: u64) -> String {
    format!("pay {}", amount(payment))
}

impl Payments {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self { customer: Customer::new(&cluster.run, &cluster.copies), cluster }
    }

    async fn pay(&self, payment: u64) -> Result<(), Stop> {
        let run = &self.cluster.run;
        let give_up = run.now() + PROGRESS_LIMIT;
        let mut copy = payment;
        loop {
            copy = copy % self.cluster.copies.count() + 1;
            let index = self.customer.ask(copy, payment, &request(payment));
            let request = self.customer.await_answer(index, TIMEOUT).await;
            sleep(PACE).await;
            if request.is_answered("paid") {
                return Ok(());
            }
            if run.now() > give_up {
                return Err(request
                    .violation(format!(
                        "no copy has answered \"{payment} paid\" within {PROGRESS_LIMIT:?}"
                    ))
                    .into());
            }
        }
    }
}

#[tonic::async_trait]
impl Scenario for Payments {
    fn environment(&self, copy: u64) -> Result<Environment, Stop> {
        self.cluster.environment(copy)
    }

    async fn await_start(&self) -> Result<(), Stop> {
        for copy in self.cluster.copies.numbers() {
            self.customer.ask_first(copy, copy, &request(copy)).await?;
        }
        Ok(())
    }

    async fn work(&self) -> Result<(), Stop> {
        let mut payment = self.cluster.copies.count();
        while !self.cluster.run.recovering.is_cancelled() {
            payment += 1;
            self.pay(payment).await?;
        }
        Ok(())
    }

    async fn inject(&self, step: Step) -> Result<(), Stop> {
        self.cluster.inject(step).await
    }

    async fn check(&self) -> Result<(), Stop> {
        // The answers are taken first: the charge of each is then in the stream.
        let requests = self.customer.requests();
        let lines_of = |payment| {
            requests
                .iter()
                .filter(|request| request.number == payment)
                .flat_map(|request| request.lines())
                .collect()
        };
        let mut charges = BTreeMap::new();
        for event in data::events(&self.cluster, STREAM).await? {
            let payment = data::number(&self.cluster, &event, "payment")?;
            let charged = data::number(&self.cluster, &event, "amount")?;
            let earlier = charges.insert(payment, event.clone());
            let text = match earlier {
                Some(_) => format!("payment {payment} is charged twice"),
                None if charged == amount(payment) => continue,
                None => format!(
                    "payment {payment} is charged with {charged} instead of {}",
                    amount(payment)
                ),
            };
            let harm = data::writer(&self.cluster, &event);
            let evidence =
                Vec::from_iter(earlier.and_then(|earlier| data::writer(&self.cluster, &earlier)));
            return Err(Violation {
                text,
                harm,
                evidence,
                lines: lines_of(payment),
                output_of: None,
            }
            .into());
        }
        match requests
            .iter()
            .find(|request| request.is_answered("paid") && !charges.contains_key(&request.number))
        {
            Some(request) => Err(request
                .violation(format!("payment {} is confirmed, but not charged", request.number))
                .into()),
            None => Ok(()),
        }
    }
}
