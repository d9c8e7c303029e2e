//! An account: it is opened once, and never overdrawn.

use quorate::eventsourcing::Aggregate;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) is_open: bool,
    pub(crate) balance: u64,
}

#[derive(Clone, Debug)]
pub(crate) enum AccountCommand {
    Open { deposit: u64 },
    Deposit { amount: u64, transfer: String },
    Withdraw { amount: u64, transfer: String },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum AccountEvent {
    Opened { deposit: u64 },
    Deposited { amount: u64, transfer: String },
    Withdrawn { amount: u64, transfer: String },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum AccountRejection {
    #[error("there is no such account")]
    Unknown,
    #[error("the account is already open")]
    Exists,
    #[error("only {balance} are left")]
    TooLittle { balance: u64 },
}

impl Aggregate for Account {
    const NAME: &'static str = "bank.account";
    type Command = AccountCommand;
    type Event = AccountEvent;
    type Rejection = AccountRejection;

    fn decide(&self, command: AccountCommand) -> Result<Vec<AccountEvent>, AccountRejection> {
        let event = match command {
            AccountCommand::Open { .. } if self.is_open => return Err(AccountRejection::Exists),
            AccountCommand::Open { deposit } => AccountEvent::Opened { deposit },
            _ if !self.is_open => return Err(AccountRejection::Unknown),
            AccountCommand::Deposit { amount, transfer } => {
                AccountEvent::Deposited { amount, transfer }
            }
            AccountCommand::Withdraw { amount, .. } if amount > self.balance => {
                return Err(AccountRejection::TooLittle { balance: self.balance });
            }
            AccountCommand::Withdraw { amount, transfer } => {
                AccountEvent::Withdrawn { amount, transfer }
            }
        };
        Ok(vec![event])
    }

    fn evolve(mut self, event: &AccountEvent) -> Self {
        match event {
            AccountEvent::Opened { deposit } => Self { is_open: true, balance: *deposit },
            AccountEvent::Deposited { amount, .. } => {
                self.balance += amount;
                self
            }
            AccountEvent::Withdrawn { amount, .. } => {
                self.balance -= amount;
                self
            }
        }
    }
}
