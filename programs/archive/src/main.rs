//! `quorate-archive`: archives the log of a cluster in object storage, and restores any moment.
//!
//! It is a program of its own, so that `quorate` builds without a cloud's client and no node holds
//! a cloud's keys. `store` reads and writes bytes, `archive` is the format, `run` and `purge` write
//! an archive, and `replay` turns one into a state. `docs/reference/recovery.md` has the layout.

mod archive;
mod args;
mod crypt;
mod failure;
mod keygen;
mod keys;
mod output;
mod purge;
mod record;
mod replay;
mod run;
mod settings;
mod signals;
mod snapshot;
mod status;
mod store;
mod units;
mod warnings;

use std::{io, process::ExitCode};

use clap::{Parser, Subcommand};
use quorate_connect::companion::parse_arguments;
use tracing::Level;
use tracing_subscriber::{filter::Targets, prelude::*};

use crate::{args::Globals, failure::Failure, settings::Settings, signals::stopped};

/// Archive the log of a cluster in S3 or a directory, restore any moment, and keep a standby
#[derive(Parser)]
#[command(name = "quorate-archive", bin_name = "quorate archive", version)]
#[command(after_help = "`quorate archive list` and `forget` show and delete the cluster's records.

Example:
  quorate archive run --to s3://backups/quorate")]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    globals: Globals,
}

#[derive(Subcommand)]
enum Command {
    Run(run::RunArgs),
    Status(status::StatusArgs),
    Log(replay::LogArgs),
    Restore(replay::RestoreArgs),
    Verify(replay::VerifyArgs),
    Follow(replay::FollowArgs),
    Promote(replay::PromoteArgs),
    Purge(purge::PurgeArgs),
    Keygen(keygen::KeygenArgs),
    Encrypt(crypt::EncryptArgs),
    Decrypt(crypt::DecryptArgs),
}

#[tokio::main]
async fn main() -> ExitCode {
    dispatch().await.map_or_else(|failure| failure.report(), |()| ExitCode::SUCCESS)
}

async fn dispatch() -> Result<(), Failure> {
    let cli: Cli = parse_arguments().map_err(Failure::usage)?;
    // A replay would repeat what the nodes have logged.
    let ours = Targets::new().with_target("quorate_archive", Level::INFO);
    let format = tracing_subscriber::fmt::layer().with_writer(io::stderr).with_target(false);
    tracing_subscriber::registry().with(format).with(ours).init();
    // The HTTP client has no provider of its own. This fails only if one is installed.
    #[allow(deprecated, reason = "the other provider of rustls would lengthen each build")]
    let _installed = rustls::crypto::ring::default_provider().install_default();
    let settings = Settings::load(cli.globals)?;
    match cli.command {
        Command::Run(args) => args.run(&settings).await,
        Command::Status(args) => args.run(&settings).await,
        Command::Log(args) => args.run(&settings).await,
        Command::Restore(args) => args.run(&settings).await,
        Command::Verify(args) => args.run(&settings).await,
        Command::Follow(args) => args.run(&settings).await,
        Command::Promote(args) => args.run(&settings).await,
        Command::Purge(args) => args.run(&settings).await,
        Command::Keygen(args) => args.run(&settings),
        Command::Encrypt(args) => args.run(&settings).await,
        Command::Decrypt(args) => args.run(&settings).await,
    }
}
