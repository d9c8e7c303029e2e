//! `quorate lab` without a command: a temporary cluster under load, and its page.

use std::path::Path;

use clap::Args;

use super::LabCommand;
use crate::{
    cli::{
        Error,
        up::{Shape, UpArgs},
    },
    local::up::LabOptions,
};
use quorate_web::live::{DEFAULT_RATE, MAX_RATE};

/// Flags of `lab`.
#[derive(Debug, Args)]
#[command(
    after_help = "Without a command, starts a temporary cluster that allows faults, and opens its web page.\n\nExamples:\n  quorate lab\n  quorate lab --nodes 5 --no-open"
)]
pub struct LabArgs {
    /// What to do instead of starting a cluster.
    #[command(subcommand)]
    pub command: Option<LabCommand>,
    #[command(flatten)]
    shape: Shape,
    /// Operations per second of the checked workload
    #[arg(long, default_value_t = DEFAULT_RATE)]
    #[arg(value_parser = clap::value_parser!(u32).range(..=i64::from(MAX_RATE)))]
    rate: u32,
    /// Do not open the page in a browser
    #[arg(long)]
    no_open: bool,
}

impl LabArgs {
    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), Error> {
        let up = UpArgs::ephemeral(self.shape);
        up.start(Some(LabOptions { rate: self.rate, open: !self.no_open }), config).await
    }
}
