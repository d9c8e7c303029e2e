//! Runs the tasks of the databases until a signal.

use std::{convert::Infallible, future::pending};

use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
    task::JoinSet,
};

use crate::failure::Failure;

/// Tasks that end only with a failure, or when the program stops.
#[derive(Default)]
pub(crate) struct Tasks {
    running: JoinSet<Result<(), Failure>>,
    stopping: watch::Sender<()>,
}

impl Tasks {
    /// Completes when the program stops.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let mut stopping = self.stopping.subscribe();
        async move {
            if stopping.changed().await.is_err() {
                pending::<()>().await;
            }
        }
    }

    /// Adds a task that can be dropped at any point.
    pub(crate) fn spawn(
        &mut self,
        task: impl Future<Output = Result<Infallible, Failure>> + Send + 'static,
    ) {
        let stopped = self.stopped();
        self.spawn_stopping(async {
            tokio::select! {
                Err(failure) = task => Err(failure),
                () = stopped => Ok(()),
            }
        });
    }

    /// Adds a task that ends by itself soon after [`Tasks::stopped`].
    pub(crate) fn spawn_stopping(
        &mut self,
        task: impl Future<Output = Result<(), Failure>> + Send + 'static,
    ) {
        self.running.spawn(task);
    }

    /// Waits for SIGTERM or SIGINT, or for the first task that fails.
    pub(crate) async fn serve(mut self) -> Result<(), Failure> {
        let mut terminate = signal(SignalKind::terminate()).map_err(Failure::failed)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::failed)?;
        tracing::info!("started");
        let result = tokio::select! {
            _ = terminate.recv() => Ok(()),
            _ = interrupt.recv() => Ok(()),
            Some(ended) = self.running.join_next() => {
                ended.unwrap_or_else(|panic| Err(Failure::failed(panic)))
            }
        };
        self.stopping.send_replace(());
        while self.running.join_next().await.is_some() {}
        result
    }
}
