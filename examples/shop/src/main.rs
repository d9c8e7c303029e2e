//! `shop`: the tour, the matrix of faults, and the client and the resolver that both start.

use std::{env, process::ExitCode};

use shop::{Result, rig};
use tokio::signal::unix::{SignalKind, signal};

const USAGE: &str = "usage: shop [tour | matrix [FILTER...]]; see examples/shop/README.md";

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = match arguments[..] {
        [] | ["tour"] => until_signal(rig::tour()).await,
        ["matrix", ref filters @ ..] => match rig::Selection::new(filters) {
            Ok(selection) => until_signal(rig::matrix(selection)).await,
            Err(problem) => return usage(&problem),
        },
        ["place", id, item, step] => rig::place(id, item, step).await,
        ["resolve", resource] => rig::resolve(resource, None).await,
        ["resolve", resource, step, id] => rig::resolve(resource, Some((step, id))).await,
        _ => return usage(USAGE),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn usage(problem: &str) -> ExitCode {
    eprintln!("{problem}");
    ExitCode::from(2)
}

/// Drops the work at SIGINT or SIGTERM, which ends its processes and deletes its files.
async fn until_signal(work: impl Future<Output = Result<()>>) -> Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = work => result,
        _ = interrupt.recv() => Err("interrupted".into()),
        _ = terminate.recv() => Err("terminated".into()),
    }
}
