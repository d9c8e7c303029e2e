//! `rivals`: the same closed loop against Quorate and against etcd, three members each, on one
//! machine in one run. Prints a table of medians and of the ratios of each round.
//!
//! Only one cluster runs at a time: with few cores an idle one would still take some. Whatever was
//! started is killed and its data removed when this ends, however it ends.

mod cells;
mod cluster;
mod connection;
mod credentials;
mod echo;
mod error;
mod etcd;
mod failover;
mod flat;
mod kills;
mod machine;
mod options;
mod permissions;
mod plan;
#[path = "../../plot.rs"]
#[expect(dead_code, reason = "other benchmarks use the rest")]
mod plot;
mod process;
mod profile;
mod put_stream;
mod report;
mod versus;
mod watches;

/// The generated messages and stubs.
mod pb {
    pub(crate) use quorate_etcd_proto::{etcdserverpb, v3lockpb};
    pub(crate) use quorate_proto::{
        auth::v1 as auth, kv::v1 as kv, lock::v1 as lock, session::v1 as session,
    };

    #[expect(unreachable_pub, reason = "it is generated")]
    pub(crate) mod echo {
        tonic::include_proto!("echo");
    }
}

use std::process::ExitCode;

use clap::Parser as _;
use tokio::signal::unix::{SignalKind, signal};

use crate::error::Error;
use cluster::{Cluster, Place, Recipe};
use options::{Command, Options, System};

async fn run(options: &Options) -> Result<(), Error> {
    let Some(command) = &options.command else { return plan::run(options).await };
    let place = Place::new(&options.dir)?;
    let recipe = Recipe::new(System::Quorate, options)?;
    for line in machine::describe(&place.0).into_iter().chain([recipe.version()?]) {
        println!("* {line}");
    }
    let dir = place.0.join("cluster");
    let start = async || Cluster::start(&recipe, &dir).await;
    match command {
        Command::Flat { sizes, minutes, steady_keys, chart } => {
            let sizes = flat::by_size(start().await?, options, sizes).await?;
            let time = flat::over_time(start().await?, options, *steady_keys, *minutes).await?;
            chart.iter().try_for_each(|file| std::fs::write(file, flat::chart(&sizes, &time)))?;
            Ok(())
        }
        Command::Watches { idle, watchers } => {
            watches::run(start().await?, options, *idle, *watchers).await
        }
        Command::Kills { times } => kills::run(start().await?, &recipe.program, *times).await,
        Command::Versus { programs } => versus::run(&recipe, programs, options, &dir).await,
        Command::Permissions { users, roles } => {
            permissions::run(&recipe, *users, *roles, options, &dir).await
        }
        Command::Credentials { before } => credentials::run(&recipe, before, options, &dir).await,
        Command::EchoServer { .. } => unreachable!("it is no measurement"),
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    let runtime = tokio::runtime::Runtime::new().expect("the system gives threads");
    // On the main thread, because child processes are killed when the thread that started them
    // ends.
    let ended = runtime.block_on(async {
        if let Some(Command::EchoServer { listen }) = options.command {
            return echo::serve(listen).await;
        }
        let mut terminated = signal(SignalKind::terminate())?;
        tokio::select! {
            ended = run(&options) => ended,
            _ = tokio::signal::ctrl_c() => Err("interrupted".into()),
            _ = terminated.recv() => Err("terminated".into()),
        }
    });
    // Tasks that wait for a cluster that is gone are not waited for.
    runtime.shutdown_background();
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("rivals: {error}");
            ExitCode::FAILURE
        }
    }
}
