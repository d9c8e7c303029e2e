//! A transfer between two accounts, and the process manager that carries it out.

use quorate::eventsourcing::{Aggregate, BoxError, Process, Recorded, Selection, Steps};
use serde::{Deserialize, Serialize};

use super::account::{Account, AccountCommand};

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) enum Transfer {
    #[default]
    New,
    Requested,
    Ended,
}

#[derive(Clone, Debug)]
pub(crate) enum TransferCommand {
    Request { from: String, to: String, amount: u64 },
    Complete,
    Fail { reason: String },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum TransferEvent {
    Requested { from: String, to: String, amount: u64 },
    Completed,
    Failed { reason: String },
}

impl Aggregate for Transfer {
    const NAME: &'static str = "bank.transfer";
    type Command = TransferCommand;
    type Event = TransferEvent;
    type Rejection = String;

    fn decide(&self, command: TransferCommand) -> Result<Vec<TransferEvent>, String> {
        match (self, command) {
            (Self::New, TransferCommand::Request { from, to, amount }) => {
                Ok(vec![TransferEvent::Requested { from, to, amount }])
            }
            (Self::Requested, TransferCommand::Complete) => Ok(vec![TransferEvent::Completed]),
            (Self::Requested, TransferCommand::Fail { reason }) => {
                Ok(vec![TransferEvent::Failed { reason }])
            }
            (state, command) => Err(format!("{command:?} is not possible for {state:?}")),
        }
    }

    fn evolve(self, event: &TransferEvent) -> Self {
        match event {
            TransferEvent::Requested { .. } => Self::Requested,
            TransferEvent::Completed | TransferEvent::Failed { .. } => Self::Ended,
        }
    }
}

/// Carries out transfers. It may be killed at any time: each step takes effect once.
pub(crate) struct Transfers;

impl Process for Transfers {
    const NAME: &'static str = "bank.transfers";

    fn events(&self) -> Selection {
        Selection::of::<Transfer>()
    }

    async fn on_event(&self, event: &Recorded, steps: &Steps) -> Result<(), BoxError> {
        let Some(id) = event.id_of::<Transfer>() else { return Ok(()) };
        for happened in event.of::<Transfer>()? {
            let TransferEvent::Requested { from, to, amount } = happened else { continue };
            let end = match carry_out(id, &from, &to, amount, steps).await? {
                Ok(()) => TransferCommand::Complete,
                Err(reason) => TransferCommand::Fail { reason },
            };
            steps.execute::<Transfer>(id, end).await?;
        }
        Ok(())
    }
}

/// Moves the money. The inner error is a rejection, after which both accounts are as before.
async fn carry_out(
    id: &str,
    from: &str,
    to: &str,
    amount: u64,
    steps: &Steps,
) -> Result<Result<(), String>, BoxError> {
    let withdraw = AccountCommand::Withdraw { amount, transfer: id.to_owned() };
    if let Err(error) = steps.execute::<Account>(from, withdraw).await {
        return Ok(Err(error.rejection()?.to_string()));
    }
    let deposit = AccountCommand::Deposit { amount, transfer: id.to_owned() };
    if let Err(error) = steps.execute::<Account>(to, deposit.clone()).await {
        let reason = error.rejection()?.to_string();
        steps.execute::<Account>(from, deposit).await?;
        return Ok(Err(reason));
    }
    Ok(Ok(()))
}
