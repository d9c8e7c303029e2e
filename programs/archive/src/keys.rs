//! Keys in the format of `age`: public ones encrypt, secret ones decrypt. No message contains a secret key.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read, Write},
    path::PathBuf,
    sync::Arc,
};

use age::{
    DecryptError, Decryptor, Encryptor, IdentityFile, pq,
    stream::{StreamReader, StreamWriter},
    x25519,
};
use clap::Args;
use ring::digest::{SHA256, digest};

use crate::failure::Failure;

/// How much of the hash of the public keys is their fingerprint.
const FINGERPRINT_BYTES: usize = 8;

/// The public keys that a command encrypts for.
#[derive(Args)]
pub(crate) struct RecipientArgs {
    /// Encrypt for this public key (age1...); repeat it for several
    #[arg(long, env = "QUORATE_ARCHIVE_RECIPIENT", hide_env_values = true)]
    #[arg(value_name = "KEY", value_delimiter = ',')]
    encrypt_to: Vec<String>,
    /// Encrypt for the public keys in this file, one in each line
    #[arg(long, value_name = "FILE")]
    recipients_file: Option<PathBuf>,
}

impl RecipientArgs {
    pub(crate) fn load(&self) -> Result<Recipients, Failure> {
        let parse = |text: &str, place: &str| {
            let text = text.trim();
            public_key(text).map(|key| (text.to_lowercase(), key)).ok_or_else(|| {
                Failure::usage(format!(
                    "{place} is no public key such as age1...; `quorate archive keygen FILE` prints one"
                ))
            })
        };
        let mut keys = Vec::new();
        for text in &self.encrypt_to {
            keys.push(parse(text, &format!("--encrypt-to {text:?}"))?);
        }
        if let Some(path) = &self.recipients_file {
            let name = path.display();
            let text = fs::read_to_string(path)
                .map_err(|error| Failure::usage(format!("cannot read {name}: {error}")))?;
            for (line, number) in text.lines().zip(1..) {
                if !line.trim().is_empty() && !line.starts_with('#') {
                    keys.push(parse(line, &format!("line {number} of {name}"))?);
                }
            }
            if keys.len() == self.encrypt_to.len() {
                return Err(Failure::usage(format!("{name} contains no public key")));
            }
        }
        let recipients = Recipients::new(keys.into_iter().collect());
        if !recipients.is_empty() {
            // A trial encryption fails early if post-quantum and classic keys are mixed.
            let tried = recipients.wrap(io::sink());
            tried.map_err(|error| Failure::usage(format!("--encrypt-to: {error}")))?;
        }
        Ok(recipients)
    }
}

/// The keys of a command that writes to an archive.
#[derive(Args)]
pub(crate) struct WriterKeyArgs {
    #[command(flatten)]
    recipients: RecipientArgs,
    /// Confirm that the public keys change; the old secret keys do not read what is written then
    #[arg(long, env = "QUORATE_ARCHIVE_CHANGE_KEYS", hide_env_values = true)]
    pub(crate) change_keys: bool,
}

impl WriterKeyArgs {
    pub(crate) fn load(&self) -> Result<Recipients, Failure> {
        Ok(Recipients { may_differ: self.change_keys, ..self.recipients.load()? })
    }
}

type PublicKey = Arc<dyn age::Recipient + Send + Sync>;

#[expect(deprecated, reason = "most keys of age are classic ones")]
fn public_key(text: &str) -> Option<PublicKey> {
    match text.parse::<x25519::Recipient>() {
        Ok(key) => Some(Arc::new(key)),
        Err(_) => Some(Arc::new(text.parse::<pq::Recipient>().ok()?)),
    }
}

/// Public keys. The secret key of any one of them decrypts.
#[derive(Clone, Default)]
pub(crate) struct Recipients {
    keys: Vec<PublicKey>,
    /// Identifies the set of keys; empty if there is none.
    pub(crate) fingerprint: String,
    /// Whether an operator has confirmed that they replace the archive's keys.
    pub(crate) may_differ: bool,
}

impl Recipients {
    /// Takes the keys by their texts.
    pub(crate) fn new(keys: BTreeMap<String, PublicKey>) -> Self {
        let hash = digest(&SHA256, String::from_iter(keys.keys().cloned()).as_bytes());
        let bytes = hash.as_ref().iter().take(if keys.is_empty() { 0 } else { FINGERPRINT_BYTES });
        let fingerprint = bytes.map(|byte| format!("{byte:02x}")).collect();
        Self { keys: keys.into_values().collect(), fingerprint, may_differ: false }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Encrypts what is written. The output is complete only after `finish`.
    pub(crate) fn wrap<W: Write>(&self, output: W) -> io::Result<StreamWriter<W>> {
        let keys = self.keys.iter().map(|key| key.as_ref() as &dyn age::Recipient);
        Encryptor::with_recipients(keys).map_err(io::Error::other)?.wrap_output(output)
    }
}

/// Secret keys.
#[derive(Default)]
pub(crate) struct Identities(pub(crate) Vec<Box<dyn age::Identity + Send + Sync>>);

impl Identities {
    pub(crate) fn load(paths: &[PathBuf]) -> Result<Self, Failure> {
        let mut all = Vec::new();
        for path in paths {
            let name = path.display();
            let text = fs::read(path)
                .map_err(|error| Failure::usage(format!("cannot read {name}: {error}")))?;
            let file = IdentityFile::from_buffer(text.as_slice()).ok();
            let keys = file.and_then(|file| file.into_identities().ok());
            all.extend(keys.filter(|keys| !keys.is_empty()).ok_or_else(|| {
                Failure::usage(format!(
                    "{name} is no file of secret keys; pass the one that `quorate archive keygen` wrote"
                ))
            })?);
        }
        Ok(Self(all))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Decrypts what is read.
    pub(crate) fn unwrap_reader<R: Read>(&self, input: R) -> Result<StreamReader<R>, DecryptError> {
        Decryptor::new(input)?.decrypt(self.0.iter().map(|key| key.as_ref() as &dyn age::Identity))
    }
}
