//! `quorate node`: the flags of one node, as a layer of its settings.
//!
//! The crate `quorate-server` declares the settings and validates their values.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use clap::Args;

use crate::{
    cli::{
        Error, OutputFormat,
        common::{Input, encryption},
        output::Show,
    },
    server::{self, Settings, Sources},
};

/// Flags of `node`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Example: the first of three nodes of a new cluster; all get the same --initial-cluster\n  quorate node --id 1 --data-dir n1 --listen 127.0.0.1:7401 --peer-listen 127.0.0.1:7411 \\\n    --admin-listen 127.0.0.1:7421 --bootstrap \\\n    --initial-cluster 1=127.0.0.1:7411,2=127.0.0.1:7412,3=127.0.0.1:7413\n\nThe list creates the cluster at the first start. Without --bootstrap, the same flags serve a restart, and the successor after `cluster replace`.\n\nExample: a fourth node for that cluster\n  quorate node --data-dir n4 --listen 127.0.0.1:7404 --peer-listen 127.0.0.1:7414 \\\n    --admin-listen 127.0.0.1:7424 --join 127.0.0.1:7411\n\nA --config file has the flags' names with underscores, in the table [node]:\n  [node]\n  data_dir = \"n1\"\n\n  [client]\n  endpoints = [\"127.0.0.1:7401\"]\n\nExample: check that file before a restart\n  quorate node --config quorate.toml --check"
)]
pub struct NodeArgs {
    /// Check the settings and the files that they name, and exit; the node may be running
    #[arg(long)]
    check: bool,
    /// File with the private key, if the backup of --restore is encrypted
    #[arg(long, value_name = "FILE", env = "QUORATE_RESTORE_IDENTITY", hide_env_values = true)]
    identity: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
    /// The settings that come from variables and not from flags.
    #[arg(skip)]
    pub(super) from_variables: BTreeSet<String>,
}

impl NodeArgs {
    pub(crate) async fn run(self, file: Option<&Path>) -> Result<(), Error> {
        let mut sources = Sources {
            // The path is absolute, because `cluster add` prints it in the command for a new member.
            file: file.map(|file| std::path::absolute(file).unwrap_or_else(|_| file.to_owned())),
            from_variables: self.from_variables,
            overrides: self.settings,
        };
        // `--identity` also decrypts a backup that the settings file names. An invalid file is ignored
        // here, because the node reports it.
        let in_file = || self.identity.as_ref().and_then(|_| Some(sources.load().ok()?.restore));
        // A temporary or decrypted copy of the backup exists only while this guard lives.
        let _backup = match sources.overrides.restore.clone().or_else(in_file) {
            Some(path) => {
                let backup =
                    encryption::readable(&Input::from(path), self.identity.as_deref()).await?;
                sources.overrides.restore = Some(backup.path.clone());
                Some(backup)
            }
            None => None,
        };
        if self.check {
            let next = server::check(&sources).map_err(|error| Error::Usage(error.to_string()))?;
            let line = format!("the settings are valid; the next start {next}");
            return Show::new(OutputFormat::Table).line(&line).or_else(Error::unless_closed);
        }
        server::run(sources).await.map_err(|error| {
            if error.is_usage() {
                Error::Usage(error.to_string())
            } else {
                Error::failed(error.to_string())
            }
        })
    }
}
