//! Benchmarks of locks: one lock per client, and one lock for which all clients compete.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use crate::cli::{
    Error,
    bench::{
        options::{LockArgs, Run},
        report::Report,
    },
    lock::to_proto,
};
use quorate_client as client;
use quorate_client::Locks;
use quorate_harness::load::{Drive, Worker};
use quorate_proto::lock::v1::{AcquireRequest, AcquireResponse, ReleaseRequest};

pub(super) async fn lock(run: &Run, drive: Drive, args: &LockArgs) -> Result<Report, Error> {
    let ttl = Some(to_proto(args.ttl, "--ttl")?);
    let body = |number: u64, mut worker: Worker| {
        let locks = run.client(number).locks();
        let name = format!("{}/{number:05}", run.name);
        async move {
            let mut last = 0;
            let mut not_grown = 0_u64;
            while worker.drive.take() {
                let request = AcquireRequest { name: name.clone(), ttl, ..Default::default() };
                let pair = async {
                    let grant = locks.acquire(request).await?;
                    release(&locks, &grant).await?;
                    Ok(grant.fencing_token)
                };
                if let Some(token) = worker.measure(pair).await {
                    not_grown += u64::from(token <= last);
                    last = token;
                }
            }
            (worker, not_grown)
        }
    };
    let (measured, not_grown) = drive.clients(args.load.clients, body).await?;
    let not_grown = not_grown.iter().sum();
    Ok(Report::new(measured).none("notGrown", "tokens that did not increase", not_grown))
}

/// The order of the contended lock's tokens, as its holders see them.
#[derive(Debug, Default)]
struct Tokens {
    highest: AtomicU64,
    not_grown: AtomicU64,
}

impl Tokens {
    fn record(&self, token: u64) {
        if self.highest.fetch_max(token, Ordering::SeqCst) >= token {
            self.not_grown.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// The number of tokens that did not increase.
    fn not_grown(&self) -> u64 {
        self.not_grown.load(Ordering::SeqCst)
    }
}

pub(super) async fn contend(run: &Run, drive: Drive, args: &LockArgs) -> Result<Report, Error> {
    let ttl = Some(to_proto(args.ttl, "--ttl")?);
    // A waiter gives up after this time, so that the run ends.
    let wait = Some(to_proto(args.load.duration.max(args.ttl), "--duration")?);
    let tokens = Arc::new(Tokens::default());
    let body = |number: u64, mut worker: Worker| {
        let locks = run.client(number).locks();
        let name = format!("{}/one", run.name);
        let tokens = Arc::clone(&tokens);
        async move {
            while worker.drive.take() {
                let request =
                    AcquireRequest { name: name.clone(), ttl, wait, ..Default::default() };
                let Some(grant) = worker.measure(locks.acquire(request)).await else { continue };
                tokens.record(grant.fencing_token);
                if let Err(error) = release(&locks, &grant).await {
                    worker.failed(&error);
                }
            }
            (worker, ())
        }
    };
    let (measured, _) = drive.clients(args.load.clients, body).await?;
    Ok(Report::new(measured).none("notGrown", "tokens that did not increase", tokens.not_grown()))
}

async fn release(locks: &Locks, grant: &AcquireResponse) -> Result<(), client::Error> {
    let AcquireResponse { name, fencing_token, .. } = grant.clone();
    locks.release(ReleaseRequest { name, fencing_token, ..Default::default() }).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_that_does_not_grow_is_counted() {
        let tokens = Tokens::default();
        for token in [5, 5, 7, 6, 8] {
            tokens.record(token);
        }
        assert_eq!(tokens.not_grown(), 2);
    }
}
