//! An account, for the tests in this folder.

use quorate_eventsourcing::Aggregate;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) balance: u64,
}

#[derive(Clone)]
#[allow(dead_code, reason = "not every test withdraws")]
pub(crate) enum Command {
    Deposit(u64),
    Withdraw(u64),
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) enum AccountEvent {
    Deposited(u64),
    Withdrawn(u64),
}

impl Aggregate for Account {
    const NAME: &'static str = "account";
    type Command = Command;
    type Event = AccountEvent;
    type Rejection = String;

    fn decide(&self, command: Command) -> Result<Vec<AccountEvent>, String> {
        match command {
            Command::Deposit(amount) => Ok(vec![AccountEvent::Deposited(amount)]),
            Command::Withdraw(amount) if amount > self.balance => {
                Err("too little money".to_owned())
            }
            Command::Withdraw(amount) => Ok(vec![AccountEvent::Withdrawn(amount)]),
        }
    }

    fn evolve(self, event: &AccountEvent) -> Self {
        Self { balance: after(self.balance, event) }
    }
}

/// The balance after an event.
pub(crate) fn after(balance: u64, event: &AccountEvent) -> u64 {
    match event {
        AccountEvent::Deposited(amount) => balance + amount,
        AccountEvent::Withdrawn(amount) => balance - amount,
    }
}
