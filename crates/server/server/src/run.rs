//! Runs a node as a process: `quorate node` from start to exit.

use std::{future::Future, pin::Pin};

use crate::{
    Error, Scope, Server, Sources, descriptors,
    settings::reload::Reloader,
    signals::{Request, Signals, Stop},
    supervisor, telemetry,
};

/// Runs a node until it is stopped, removed from its cluster, or fails.
/// SIGTERM and SIGINT drain it; a second one ends the
/// process immediately, as does a drain that takes too long. Settings and certificates are
/// reloaded when their files change, and on SIGHUP.
///
/// # Errors
/// If the node cannot start, its disk fails, or its cluster rejects it.
pub fn run(sources: Sources) -> Pin<Box<dyn Future<Output = Result<(), Error>>>> {
    Box::pin(run_until_stopped(sources))
}

async fn run_until_stopped(sources: Sources) -> Result<(), Error> {
    let (mut settings, config) = Reloader::start(&sources).await?;
    telemetry::init(config.log_format, &config.log_level)?;
    let mut config = config.validate()?;
    descriptors::reserve(&mut config)?;
    let mut signals = Signals::take(config.given.stop_on_stdin_close)
        .map_err(|why| Error::Io { what: "cannot install signal handlers".to_owned(), why })?;
    let mut server = tokio::select! {
        started = Server::start(config) => started?,
        _ = signals.stop() => return Ok(()),
    };
    let (node, mut removal) = (server.handle().directory().node_id, server.removed());
    let _watchdog = supervisor::started(&server.health.registry);
    let (scope, removed) = loop {
        settings.apply(&server);
        tokio::select! {
            error = server.failed() => {
                tracing::error!(%error, "fatal error");
                return Err(error);
            }
            scope = &mut removal => break (scope, true),
            () = settings.changed() => {}
            request = signals.next() => match request {
                Request::Stop(Stop::Signal) => break (Scope::Node, false),
                Request::Stop(Stop::StdinClosed) => break (Scope::Cluster, false),
                Request::Reload => {
                    server.reload();
                    settings.read();
                }
            },
        }
    };
    supervisor::stopping();
    let whole = tokio::select! {
        whole = server.stop(scope) => whole,
        _ = signals.stop() => false,
    };
    if removed {
        tracing::warn!(%node, "this node was removed from its cluster; its data directory can be deleted");
    }
    if !whole {
        tracing::warn!("stopped before draining completed");
        // Threads that are blocked on the disk would delay the exit.
        std::process::exit(1);
    }
    Ok(())
}
