//! `quorate kv rename`: moves a value to another key in one transaction.

use clap::Args;
use tonic::Status;

use crate::cli::{Error, context::Context};
use quorate_client::{Condition, Delete, Put, Revision, SessionId, Txn};

/// How often the value is read again because another client has changed it.
const ATTEMPTS_MAX: u32 = 10;

/// Flags of `kv rename`.
#[derive(Debug, Args)]
pub struct RenameArgs {
    /// The key
    key: String,
    /// Its new name; the history stays with the old one
    new_key: String,
    /// Replace NEW_KEY if it exists
    #[arg(long)]
    force: bool,
}

pub(super) async fn rename(context: &Context, args: RenameArgs) -> Result<(), Error> {
    let RenameArgs { key, new_key, force } = args;
    if key == new_key {
        return Err(Error::Usage(format!("the new name is the old one: {key:?}")));
    }
    let kv = context.client.kv();
    for _ in 0..ATTEMPTS_MAX {
        let Some(old) = kv.get(key.clone()).await? else { return Err(Error::KeyNotFound(key)) };
        if !force && kv.get(new_key.clone()).await?.is_some() {
            let exists = Status::already_exists(format!("key {new_key:?} exists"));
            return Err(Error::Call(exists.into()).hinting("--force replaces it"));
        }
        let put = Put::new(new_key.clone(), old.value);
        let put = match old.lease_id {
            0 => put.session(SessionId::new(old.session_id)),
            lease_id => put.lease(lease_id),
        };
        let mut moved = Txn::new()
            .when(Condition::unchanged_since(key.clone(), Revision::new(old.mod_revision)))
            .then(put)
            .then(Delete::key(key.clone()));
        if !force {
            moved = moved.when(Condition::missing(new_key.clone()));
        }
        let answer = kv.txn(moved).await?;
        if answer.succeeded {
            return context
                .show
                .answer(&answer, |done| format!("revision {}", done.revision).into());
        }
    }
    let busy = Status::aborted(format!("key {key:?} changes too often, and was not renamed"));
    Err(Error::Call(busy.into()))
}
