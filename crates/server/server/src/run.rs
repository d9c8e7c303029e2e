//! Runs a node as a process: `quorate node` from start to exit.

mod descriptors;
mod give_up;
mod signals;

use std::{future::Future, pin::Pin};

use self::signals::{Request, Signals, Stop};
use crate::{
    Error, Scope, Server, Sources, ValidConfig,
    auth::{self, Certificates},
    join, log_time,
    reload::Reloader,
    settings::memory,
    supervisor, telemetry,
};
use quorate_storage::{self as storage, DataDir};

/// Runs a node until it is stopped, removed from its cluster, or fails.
/// SIGTERM and SIGINT drain it after `shutdown_delay`. A further one ends that delay, or else the
/// process immediately, as does a drain that takes too long. Settings and certificates are
/// reloaded when their files change, and on SIGHUP.
///
/// # Errors
/// If the node cannot start, its disk fails, or its cluster rejects it.
pub fn run(sources: Sources) -> Pin<Box<dyn Future<Output = Result<(), Error>>>> {
    Box::pin(async {
        let result = run_until_stopped(sources).await;
        if !telemetry::drain() && result.is_err() {
            // Printing the error would block too.
            std::process::exit(1);
        }
        result
    })
}

/// Checks what a start checks, as far as that changes nothing: the settings, the certificates, the
/// first token, and the owner, format and parts of the data directory. Binds no port and takes no lock, so
/// the node may be running. Returns what the next start would do, as text.
///
/// # Errors
/// The first reason why the node would not start.
pub fn check(sources: &Sources) -> Result<String, Error> {
    let config = sources.load()?;
    telemetry::filter(&config.log_level)?;
    let config = config.validate()?;
    Certificates::read(&config)?;
    auth::read_first_token(&config.given.admin_token_file)?;
    let path = &config.given.data_dir;
    let wanted = join::expected_id(&config);
    DataDir::check_usable(path)?;
    let found = DataDir::inspect(path)?.map(|disk| disk.node_id).filter(|id| !id.is_zero());
    Ok(match (found, &config.restore) {
        (Some(found), _) if found != wanted && !wanted.is_zero() => {
            return Err(storage::Error::OtherNode { path: path.clone(), found, wanted }.into());
        }
        (Some(found), None) => format!("continues as node {found}"),
        // The backup cannot be compared here: its digest is in the state, which a running node may
        // have open.
        (Some(found), Some(file)) => {
            format!("continues as node {found}, if that was restored from {}", file.display())
        }
        (None, Some(file)) => {
            let unusable = |reason| Error::Start(format!("--restore: {reason}"));
            storage::backup::digest_of(file).map_err(unusable)?;
            format!("restores {} as node {wanted} of a new cluster", file.display())
        }
        (None, None) if config.founds => format!("founds the cluster as node {wanted}"),
        (None, None) if config.join.is_empty() && !config.initial_cluster.is_empty() => {
            return Err(Error::Start(format!(
                "the data directory {} is empty: mount its disk, or pass --bootstrap for a new \
                 cluster; a founder's address must be in --initial-cluster, and a new member \
                 starts after `quorate cluster add` or `replace`",
                path.display()
            )));
        }
        (None, None) if config.join.is_empty() => {
            return Err(storage::Error::Empty { path: path.clone() }.into());
        }
        (None, None) => format!("joins the cluster at {}", config.join.join(", ")),
    })
}

/// How one start of a node has ended.
enum Ended {
    Stopped,
    /// The node has deleted its state, and must be started again to copy another (decision 25).
    GaveUpState,
}

async fn run_until_stopped(sources: Sources) -> Result<(), Error> {
    let (mut settings, mut config) = Reloader::start(&sources).await?;
    telemetry::init_queued(config.log_format, &config.log_level)?;
    let mut signals = Signals::take(config.stop_on_stdin_close).map_err(|reason| Error::Io {
        what: "cannot install signal handlers".to_owned(),
        why: reason,
    })?;
    while let Ended::GaveUpState = run_once(settings, config.validate()?, &mut signals).await? {
        (settings, config) = Reloader::start(&sources).await?;
    }
    Ok(())
}

async fn run_once(
    mut settings: Reloader,
    mut config: ValidConfig,
    signals: &mut Signals,
) -> Result<Ended, Error> {
    memory::start(&config.given);
    descriptors::reserve(&mut config)?;
    let data_dir = config.given.data_dir.clone();
    let is_lab = config.given.lab;
    let delay = config.given.shutdown_delay;
    let mut server = tokio::select! {
        started = Server::start(config) => started?,
        _ = signals.stop() => return Ok(Ended::Stopped),
    };
    auth::warn_if_exposed(&data_dir);
    let node = server.handle().directory().node_id;
    let mut removal = server.removed();
    // The wrong clocks of a laboratory do not affect certificates.
    let clock = (!is_lab).then(|| log_time::share_with_tls(server.handle().clone()));
    let _watchdog = supervisor::started(&server.health.registry);
    let (scope, removed) = loop {
        settings.apply(&server);
        tokio::select! {
            error = server.failed() => {
                if matches!(error, Error::Node(quorate_replica::Error::GivesUpState)) {
                    // These keep the data directory locked.
                    drop((clock, removal));
                    return give_up::give_up_state(server, &data_dir).await.map(|()| Ended::GaveUpState);
                }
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
    if scope == Scope::Node && !removed && !delay.is_zero() {
        tokio::select! {
            lingered = server.linger(delay) => {
                lingered.inspect_err(|error| tracing::error!(%error, "fatal error"))?;
            }
            _ = signals.stop() => {}
        }
    }
    let is_drained = tokio::select! {
        is_drained = server.stop(scope) => is_drained,
        _ = signals.stop() => false,
    };
    if removed {
        tracing::warn!(%node, "this node was removed from its cluster; its data directory can be deleted");
    }
    if !is_drained {
        tracing::warn!("stopped before draining completed");
        // Threads that are blocked on the disk would delay the exit.
        telemetry::drain();
        std::process::exit(1);
    }
    Ok(Ended::Stopped)
}
