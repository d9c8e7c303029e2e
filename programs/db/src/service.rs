//! Runs one task for each database until a signal.

use std::convert::Infallible;

use tokio::{
    signal::unix::{SignalKind, signal},
    task::JoinSet,
};

use crate::failure::Failure;

/// Waits for SIGTERM or SIGINT, or for the first task that fails. Resolvers and relays can be dropped at
/// any point, so nothing needs to drain.
pub(crate) async fn serve(mut tasks: JoinSet<Result<Infallible, Failure>>) -> Result<(), Failure> {
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::failed)?;
    tracing::info!(databases = tasks.len(), "started");
    let result = tokio::select! {
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        Some(ended) = tasks.join_next() => match ended {
            Ok(Err(failure)) => Err(failure),
            Ok(Ok(never)) => match never {},
            Err(panic) => Err(Failure::failed(panic)),
        },
    };
    tasks.shutdown().await;
    result
}
