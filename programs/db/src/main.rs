//! `quorate-db`: the commands of Quorate that connect to databases.
//!
//! It is a program of its own, so that `quorate` builds without drivers and a node never holds a
//! database's password. The work is in `quorate-transaction`; README.md describes the commands.

mod admin;
mod args;
mod failure;
mod health;
mod outbox;
mod output;
mod pool;
mod service;
mod settings;
mod transactions;

use std::{io, process::ExitCode};

use quorate_connect::companion::parse_arguments;
use tracing::Level;
use tracing_subscriber::{filter::Targets, prelude::*};

use crate::{
    args::{Area, Cli},
    failure::Failure,
    settings::Settings,
};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    run().await.map_or_else(|failure| failure.report(), |()| ExitCode::SUCCESS)
}

async fn run() -> Result<(), Failure> {
    let cli: Cli = parse_arguments().map_err(Failure::usage)?;
    // The drivers would log parameters of URLs.
    let ours = Targets::new().with_target("quorate", Level::INFO);
    let format = tracing_subscriber::fmt::layer().with_writer(io::stderr).with_target(false);
    tracing_subscriber::registry().with(format).with(ours).init();
    let settings = Settings::load(cli.globals)?;
    match cli.area {
        Area::Transactions(command) => transactions::run(command, &settings).await,
        Area::Outbox(command) => outbox::run(command, &settings).await,
    }
}
