//! The bytes of one object.
//!
//! ```text
//! "QRARCHIV"; the format's version, 4 bytes; the header's length, 4 bytes; the header, as JSON;
//! the body, compressed with zstd and then perhaps encrypted with age; the SHA-256 of all that
//! ```
//!
//! Numbers are big endian. The header binds the object to its archive, cluster and name.

use std::io::{Read as _, Write as _};

use age::DecryptError;
use bytes::Bytes;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::error::Error;
use crate::{
    keys::{Identities, Recipients},
    store::OBJECT_BYTES_MAX,
};
use quorate_state_machine::UPGRADE_STEPS;

const MAGIC: &[u8; 8] = b"QRARCHIV";
/// The format of objects. Release 0.2 wrote format 1, with entries of levels that no longer exist.
const VERSION: u32 = 2;

/// The fastest level of zstd that still codes entropy.
const COMPRESSION_LEVEL: i32 = 1;

/// What all objects of an archive have in common.
#[derive(Clone, Deserialize, PartialEq, Serialize)]
pub(super) struct Identity {
    pub(super) archive_id: String,
    pub(super) cluster_id: String,
    pub(super) encrypted: bool,
}

#[derive(Deserialize, Serialize)]
struct Header<T> {
    identity: Identity,
    name: String,
    /// The size of the body before compression.
    bytes: u64,
    content: T,
}

/// An object whose hash and name are verified.
pub(super) struct Object<T> {
    pub(super) name: String,
    pub(super) identity: Identity,
    pub(super) content: T,
    pub(super) hash: String,
    bytes: u64,
    body: Bytes,
}

/// Returns the bytes of an object, and its hash.
pub(super) fn seal(
    identity: &Identity,
    recipients: &Recipients,
    name: &str,
    content: &impl Serialize,
    body: &[u8],
) -> (Bytes, String) {
    let identity = identity.clone();
    let name = name.to_owned();
    let header = Header { identity, name, bytes: body.len() as u64, content };
    let json = serde_json::to_vec(&header).expect("a header has only numbers and text");
    let length = u32::try_from(json.len()).expect("a header is short");
    let mut data = [&MAGIC[..], &VERSION.to_be_bytes(), &length.to_be_bytes(), &json].concat();
    if !body.is_empty() {
        let packed = zstd::bulk::compress(body, COMPRESSION_LEVEL).expect("any bytes compress");
        if header.identity.encrypted {
            let written = recipients.wrap(&mut data).and_then(|mut writer| {
                writer.write_all(&packed)?;
                writer.finish()
            });
            written.expect("a writer of an encrypted archive has a public key");
        } else {
            data.extend(packed);
        }
    }
    let hash = digest(&SHA256, &data);
    data.extend(hash.as_ref());
    (data.into(), hex(hash.as_ref()))
}

impl<T: DeserializeOwned> Object<T> {
    /// Verifies the bytes that were read under this name. `owner` is `None` while it is unknown.
    pub(super) fn parse(owner: Option<&Identity>, name: &str, data: &Bytes) -> Result<Self, Error> {
        let damaged = |why: &str| Error::damaged(name, why);
        let cut_short = || damaged("it ends early");
        let (hashed, hash) = data.split_last_chunk::<SHA256_OUTPUT_LEN>().ok_or_else(cut_short)?;
        let rest = hashed.strip_prefix(MAGIC);
        let rest = rest.ok_or_else(|| damaged("it does not start like an object of an archive"))?;
        if digest(&SHA256, hashed).as_ref() != hash {
            return Err(damaged("its hash does not match its bytes"));
        }
        let (version, rest) = rest.split_first_chunk().ok_or_else(cut_short)?;
        let version = u32::from_be_bytes(*version);
        if version < VERSION {
            return Err(Error::Refused(format!(
                "release 0.2 wrote this archive, and nothing was changed: give the new cluster an empty one. \
                 To use the old data, restore it with that release's quorate-archive, {UPGRADE_STEPS}"
            )));
        }
        if version != VERSION {
            return Err(Error::Refused(format!(
                "the object {name} has format {version}, and this program reads {VERSION}; upgrade quorate-archive"
            )));
        }
        let (length, rest) = rest.split_first_chunk().ok_or_else(cut_short)?;
        let (json, body) =
            rest.split_at_checked(u32::from_be_bytes(*length) as usize).ok_or_else(cut_short)?;
        let unreadable = |error| Error::damaged(name, format!("its header: {error}"));
        let header: Header<serde_json::Value> = serde_json::from_slice(json).map_err(unreadable)?;
        let Header { identity, name: written_as, bytes, content } = header;
        if owner.is_some_and(|owner| *owner != identity) {
            let Identity { archive_id, cluster_id, .. } = identity;
            let why =
                format!("it belongs to the archive {archive_id:?} of the cluster {cluster_id:?}");
            return Err(Error::Foreign { name: name.to_owned(), why });
        }
        if written_as != name {
            let why = format!("it was written as {written_as:?}");
            return Err(Error::Reordered { name: name.to_owned(), why });
        }
        let content = serde_json::from_value(content).map_err(unreadable)?;
        Ok(Self {
            name: written_as,
            identity,
            content,
            hash: hex(hash),
            bytes,
            body: data.slice_ref(body),
        })
    }

    /// Decrypts and decompresses the body, and decodes it as a message.
    pub(super) fn body<M: prost::Message + Default>(&self, keys: &Identities) -> Result<M, Error> {
        let name = &self.name;
        let mut decrypted = Vec::new();
        let packed = if self.identity.encrypted {
            let mut reader = keys.unwrap_reader(&self.body[..]).map_err(|error| match error {
                DecryptError::NoMatchingKeys if keys.is_empty() => Error::Key(
                    "the archive is encrypted; pass its secret key with --identity FILE".to_owned(),
                ),
                DecryptError::NoMatchingKeys => Error::Key(format!(
                    "no key of --identity decrypts the object {name}; pass the secret key of a public key that the archiver had"
                )),
                error => Error::damaged(name, error),
            })?;
            reader.read_to_end(&mut decrypted).map_err(|error| Error::damaged(name, error))?;
            &decrypted[..]
        } else {
            &self.body[..]
        };
        let plain = zstd::bulk::decompress(packed, self.bytes.min(OBJECT_BYTES_MAX) as usize);
        let plain = Bytes::from(plain.map_err(|error| Error::damaged(name, error))?);
        M::decode(plain).map_err(|error| Error::damaged(name, error))
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
