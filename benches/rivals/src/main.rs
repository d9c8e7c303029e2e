//! `rivals`: the same closed loop against Quorate and its rivals, on one machine in one run.
//!
//! Without a subcommand it compares Quorate with etcd, and prints a table of medians and of the
//! ratios of each round. Whatever was started is killed and its data removed when this ends,
//! however it ends.

mod cells;
mod cluster;
mod connection;
mod credentials;
mod echo;
mod error;
mod events;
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
mod rival;
mod table;
mod versus;
mod watches;

/// The generated messages and stubs.
mod pb {
    pub(crate) use quorate_etcd_proto::{etcdserverpb, v3lockpb};
    pub(crate) use quorate_proto::{
        auth::v1 as auth, event::v1 as event, kv::v1 as kv, lock::v1 as lock,
        session::v1 as session,
    };

    #[expect(unreachable_pub, reason = "it is generated")]
    pub(crate) mod echo {
        tonic::include_proto!("echo");
    }

    #[expect(unreachable_pub, reason = "it is generated")]
    pub(crate) mod umadb {
        tonic::include_proto!("umadb.v1");
    }
}

use std::process::ExitCode;

use clap::Parser as _;
use tokio::signal::unix::{SignalKind, signal};

use crate::error::Error;
use cluster::{Api, Cluster, Place, Recipe};
use options::{Command, Options, System};

async fn run(options: &Options) -> Result<(), Error> {
    let Some(command) = &options.command else { return plan::run(options).await };
    let place = Place::new(&options.dir)?;
    machine::describe(&place.0).iter().for_each(|line| println!("* {line}"));
    let dir = place.0.join("cluster");
    // It needs no build of this repository if each variant names its program.
    if let Command::Versus { variants } = command {
        return versus::run(variants, options, &dir).await;
    }
    let recipe = Recipe::new(System::Quorate, options)?;
    println!("* {}", recipe.version()?);
    // A client has one credential, and these measurements change it with each call.
    let stubs = Recipe { api: Api::Stubs, ..recipe.clone() };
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
        Command::Table { runs, json } => {
            table::run(&recipe, *runs, json.as_deref(), options, &dir).await
        }
        Command::Events { baseline } => {
            events::rates(&recipe, baseline.as_deref(), options, &dir).await
        }
        Command::Disk => events::disk(&recipe, &dir).await,
        Command::Permissions { users, roles } => {
            permissions::run(&stubs, *users, *roles, options, &dir).await
        }
        Command::Credentials { before } => credentials::run(&stubs, before, options, &dir).await,
        Command::Versus { .. } | Command::EchoServer { .. } => unreachable!("it has run before"),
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
