//! `keygen`: makes a key in the format of age.

use std::{
    fs::{File, OpenOptions},
    io::{ErrorKind, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
};

use age::{secrecy::ExposeSecret as _, x25519};
use clap::Args;
use serde_json::json;

use crate::{failure::Failure, output, settings::Settings};

/// Write a new secret key to a file, and print its public key
#[derive(Args)]
#[command(after_help = "Example:\n  quorate archive keygen archive.key")]
pub(crate) struct KeygenArgs {
    /// Where to write the secret key; an existing file is never replaced
    file: PathBuf,
}

impl KeygenArgs {
    #[expect(
        deprecated,
        reason = "a post-quantum key has 2,000 letters, and every age reads this one"
    )]
    pub(crate) fn run(self, settings: &Settings) -> Result<(), Failure> {
        let secret = x25519::Identity::generate();
        let name = self.file.display();
        let public = secret.to_public().to_string();
        let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&self.file);
        let mut file = created.map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => Failure::usage(format!(
                "{name} exists, and is never replaced; a key file has its public key in the comment `# public key:`"
            )),
            _ => Failure::usage(format!("cannot create {name}: {error}")),
        })?;
        writeln!(file, "# public key: {public}\n{}", secret.to_string().expose_secret())
            .and_then(|()| file.sync_all())
            // Syncing the directory makes the file's name durable.
            .and_then(|()| File::open(self.file.with_file_name("."))?.sync_all())
            .map_err(|error| Failure::failed(format!("cannot write {name}: {error}")))?;
        eprintln!(
            "saved the secret key to {name}; keep copies away from the cluster and the archive"
        );
        output::show(settings.format, &json!({ "public_key": public }), &public)
    }
}
