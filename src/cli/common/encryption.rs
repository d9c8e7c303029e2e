//! Encrypted backups. `quorate-archive` has the code of age, and runs here as a filter.
//!
//! Plaintext exists only in files without a name, in the temporary directory.

use std::{
    env,
    fs::File,
    io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use crate::cli::common::{
    companion::Companion,
    error::Error,
    file::{Input, Stored, blocking},
};
use quorate_storage::backup::{self, BackupError, Encrypt, Unnamed};

/// Public keys that `quorate-archive` has accepted.
#[derive(Clone, Debug)]
pub(crate) struct Recipients {
    program: PathBuf,
    keys: Vec<String>,
}

impl Recipients {
    /// Tries the keys on an empty text, so that a mistake does not cost a whole backup. `None` without keys.
    pub(crate) async fn check(keys: &[String]) -> Result<Option<Self>, Error> {
        if keys.is_empty() {
            return Ok(None);
        }
        let program = Companion::ARCHIVE.require("--encrypt-to")?;
        let recipients = Self { program, keys: keys.to_vec() };
        let command = recipients.command();
        blocking(move || run(command, Stdio::null(), Stdio::null())).await??;
        Ok(Some(recipients))
    }

    fn command(&self) -> Command {
        let mut command = filter(&self.program, "encrypt");
        command.args(self.keys.iter().map(|key| format!("--encrypt-to={key}")));
        command
    }

    /// The step that encrypts one backup.
    pub(crate) fn encrypt(&self) -> Encrypt {
        let command = self.command();
        Box::new(move |plain, out| {
            run(command, plain.into(), out.into()).map_err(|why| io::Error::other(why.to_string()))
        })
    }
}

/// A backup under a path that this process and its nodes can read while the result lives. With
/// `identity`, that is the plaintext of an encrypted one; all of it was authenticated then.
pub(crate) async fn readable(input: &Input, identity: Option<&Path>) -> Result<Stored, Error> {
    let stored = input.stored().await?;
    // The caller reports all else that is wrong with the file.
    let is_encrypted =
        matches!(backup::digest_of(&stored.path), Err(BackupError::Encrypted { .. }));
    let identity = match identity {
        _ if !is_encrypted => return Ok(stored),
        Some(identity) => identity,
        None => {
            let hint = "pass the file with its private key: --identity FILE";
            return Err(Error::with_hint(format!("{input} is encrypted"), hint));
        }
    };
    let mut command = filter(&Companion::ARCHIVE.require("--identity")?, "decrypt");
    command.arg("--identity").arg(identity);
    let unusable = |error: BackupError| {
        Error::with_hint(error.to_string(), "set TMPDIR to a directory with enough space")
    };
    let plain = Unnamed::create().map_err(unusable)?;
    let out = plain.open().map_err(unusable)?;
    let encrypted = File::open(&stored.path);
    let encrypted =
        encrypted.map_err(|error| Error::failed(format!("cannot read {input}: {error}")))?;
    drop(stored);
    match blocking(move || run(command, encrypted.into(), out.into())).await? {
        Ok(()) => Ok(Stored::unnamed(plain)),
        Err(Error::Failed { what, .. }) => {
            let place = format!("a file in {}", env::temp_dir().display());
            let what = what.replace("standard output", &place);
            Err(Error::failed(format!("cannot decrypt {input}: {what}")))
        }
        Err(error) => Err(error),
    }
}

/// The filter needs no cluster, and a variable of the archiver must not add a key.
fn filter(program: &Path, verb: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"QUORATE_") {
            command.env_remove(name);
        }
    }
    command.arg(verb);
    command
}

/// Waits for the filter. Its error becomes ours, with the same distinction of a wrong flag.
fn run(mut command: Command, input: Stdio, output: Stdio) -> Result<(), Error> {
    let ended = command.stdin(input).stdout(output).stderr(Stdio::piped()).output();
    let program = command.get_program().display();
    let ended = ended.map_err(|error| Error::failed(format!("cannot run {program}: {error}")))?;
    let printed = String::from_utf8_lossy(&ended.stderr);
    let why = match printed.lines().next() {
        Some(line) => line.trim_start_matches("error: ").to_owned(),
        None => format!("{program} has ended with {}", ended.status),
    };
    match ended.status.code() {
        Some(0) => Ok(()),
        Some(2) => Err(Error::Usage(why)),
        _ => Err(Error::failed(why)),
    }
}
