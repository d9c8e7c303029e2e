//! `encrypt` and `decrypt`: filters in the format of age, through which `quorate backup` passes its files.

use std::{
    io::{self, BufWriter, IsTerminal as _, Read, Write},
    os::fd::AsFd as _,
    path::PathBuf,
};

use clap::Args;

use crate::{
    failure::Failure,
    keys::{Identities, RecipientArgs},
    settings::Settings,
};

const BUFFER_BYTES: usize = 1 << 20;

/// Encrypt standard input in the format of age
#[derive(Args)]
#[command(
    after_help = "Example: quorate archive encrypt --encrypt-to age1... < backup.qrb > backup.qrb.age"
)]
pub(crate) struct EncryptArgs {
    #[command(flatten)]
    recipients: RecipientArgs,
}

/// Decrypt standard input; unless it exits with 0, the output is incomplete
#[derive(Args)]
#[command(
    after_help = "Example: quorate archive decrypt --identity archive.key < backup.qrb.age > backup.qrb"
)]
pub(crate) struct DecryptArgs {
    /// A file with private keys
    #[arg(long, value_name = "FILE", required = true, env = "QUORATE_ARCHIVE_IDENTITY")]
    identity: Vec<PathBuf>,
}

impl EncryptArgs {
    pub(crate) async fn run(self, _: &Settings) -> Result<(), Failure> {
        let recipients = self.recipients.load()?;
        if recipients.is_empty() {
            return Err(Failure::usage("name a public key with --encrypt-to"));
        }
        if io::stdout().is_terminal() {
            return Err(Failure::usage("the result is binary; redirect it to a file or a pipe"));
        }
        let mut out = recipients.wrap(output()?).map_err(unwritten)?;
        copy(io::stdin().lock(), &mut out, "cannot read standard input")?;
        out.finish().and_then(|mut out| out.flush()).map_err(unwritten)
    }
}

impl DecryptArgs {
    pub(crate) async fn run(self, _: &Settings) -> Result<(), Failure> {
        let identities = Identities::load(&self.identity)?;
        let plain = identities.unwrap_reader(io::stdin().lock()).map_err(|error| {
            let files = Vec::from_iter(self.identity.iter().map(|file| file.display().to_string()));
            Failure::failed(match error {
                age::DecryptError::NoMatchingKeys => {
                    format!("it is not encrypted for any key in {}", files.join(", "))
                }
                error => format!("it is damaged, or not in the format of age: {error}"),
            })
        })?;
        let mut out = output()?;
        copy(plain, &mut out, "it is damaged or incomplete")?;
        out.flush().map_err(unwritten)
    }
}

/// Standard output without its buffer for lines.
fn output() -> Result<impl Write, Failure> {
    let out = io::stdout().as_fd().try_clone_to_owned().map_err(unwritten)?;
    Ok(BufWriter::with_capacity(BUFFER_BYTES, std::fs::File::from(out)))
}

/// Unlike `io::copy`, it distinguishes a failed read from a failed write.
fn copy(mut from: impl Read, to: &mut impl Write, unread: &str) -> Result<(), Failure> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => to.write_all(&buffer[..count]).map_err(unwritten)?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(Failure::failed(format!("{unread}: {error}"))),
        }
    }
}

fn unwritten(error: io::Error) -> Failure {
    Failure::failed(format!("cannot write to standard output: {error}"))
}
