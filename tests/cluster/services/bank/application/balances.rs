//! The read side: the balance of each account, and how many transfers there were.

use quorate::eventsourcing::{BoxError, KeysView, Projection, Recorded, Selection};
use serde::{Deserialize, Serialize};

use super::{
    account::{Account, AccountEvent},
    transfer::{Transfer, TransferEvent},
};

/// The name under which the view has the numbers of transfers.
pub(crate) const TOTALS: &str = "transfers";
/// The names of balances begin with this.
pub(crate) const BALANCE: &str = "balance/";

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) requested: u64,
    pub(crate) completed: u64,
    pub(crate) failed: u64,
}

pub(crate) struct Balances;

impl Projection<KeysView> for Balances {
    const NAME: &'static str = "bank";

    fn events(&self) -> Selection {
        Selection::of::<Account>().and::<Transfer>()
    }

    async fn apply(&self, view: &mut KeysView, event: &Recorded) -> Result<(), BoxError> {
        if let Some(id) = event.id_of::<Account>() {
            let name = format!("{BALANCE}{id}");
            let mut balance: u64 = view.get(&name).await?.unwrap_or_default();
            for event in event.of::<Account>()? {
                match event {
                    AccountEvent::Opened { deposit } => balance = deposit,
                    AccountEvent::Deposited { amount, .. } => balance += amount,
                    AccountEvent::Withdrawn { amount, .. } => balance -= amount,
                }
            }
            view.set(&name, &balance)?;
        }
        for event in event.of::<Transfer>()? {
            let mut totals: Totals = view.get(TOTALS).await?.unwrap_or_default();
            match event {
                TransferEvent::Requested { .. } => totals.requested += 1,
                TransferEvent::Completed => totals.completed += 1,
                TransferEvent::Failed { .. } => totals.failed += 1,
            }
            view.set(TOTALS, &totals)?;
        }
        Ok(())
    }
}
