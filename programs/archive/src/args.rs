//! The flags that several commands share. `quorate archive ...` passes its own on unchanged.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use quorate_connect::companion::{ClusterFlags, Format};

use crate::{archive::Archive, failure::Failure, keys::Identities, store::Store, units::duration};

/// The archive that a command reads.
#[derive(Args, Clone, Debug)]
pub(crate) struct Source {
    /// The archive: s3://BUCKET/PREFIX, or a directory
    #[arg(long, env = "QUORATE_ARCHIVE", hide_env_values = true, value_name = "URL")]
    pub(crate) from: String,
    /// File with a secret key of an encrypted archive; repeat it for several
    #[arg(long, env = "QUORATE_ARCHIVE_IDENTITY", hide_env_values = true, value_name = "FILE")]
    pub(crate) identity: Vec<PathBuf>,
    /// The address of an S3 server other than Amazon's; or set AWS_ENDPOINT_URL
    #[arg(long, value_name = "URL")]
    pub(crate) s3_endpoint: Option<String>,
}

impl Source {
    pub(crate) async fn open(&self) -> Result<Archive, Failure> {
        Ok(self.try_open().await??)
    }

    /// The outer error is one of the flags.
    pub(crate) async fn try_open(&self) -> Result<Result<Archive, crate::archive::Error>, Failure> {
        let identities = Identities::load(&self.identity)?;
        let store = Store::at(&self.from, self.s3_endpoint.as_deref()).map_err(Failure::usage)?;
        Ok(Archive::open(store, identities).await)
    }
}

/// Flags that are accepted before or after the command, as in `quorate`.
#[derive(Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Globals {
    /// TOML file whose table `[client]` has these settings
    #[arg(
        long,
        global = true,
        env = "QUORATE_CONFIG",
        hide_env_values = true,
        value_name = "FILE"
    )]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) cluster: ClusterFlags,
    /// Time limit of each call to the nodes, including retries [default: 5s]
    #[arg(long, global = true, env = "QUORATE_TIMEOUT", hide_env_values = true)]
    #[arg(value_name = "DURATION", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
    /// Output format [default: table]
    #[arg(short, long, global = true, env = "QUORATE_OUTPUT", hide_env_values = true)]
    #[arg(value_name = "FORMAT")]
    pub(crate) output: Option<Format>,
}
