//! Bases: snapshots of the state, from which the log is replayed.
//!
//! A base is a chain of parts and a description, which is written last. Parts are objects of their
//! own, so memory is bounded, each one is retried alone, and no unfinished upload stays hidden.

use std::{collections::VecDeque, iter, mem};

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::cluster::v1::SnapshotHeader;
use serde::{Deserialize, Serialize};
use tokio::{
    task::{JoinHandle, JoinSet},
    time::{Duration, timeout},
};
use uuid::Uuid;

use super::{
    chain::{Tip, persist},
    error::Error,
    moment::Moment,
    names,
    object::Object,
    open::Archive,
};
use crate::{
    store::{Store, StoreError},
    units::{from_timestamp, now_ms},
};

/// The size of a part before compression.
const PART_BYTES: usize = 8 << 20;

/// How many parts are uploaded at once. More would take the link from the log.
const UPLOADS_MAX: usize = 2;

/// How many parts are downloaded at once.
const DOWNLOADS_MAX: usize = 4;

/// How long a part is retried. Meanwhile the node keeps the snapshot's files.
const PART_TIMEOUT: Duration = Duration::from_secs(300);

/// The content of the object that completes a base.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Description {
    at: Moment,
    /// The version of the node that sent it.
    version: String,
    bytes: u64,
    parts: u64,
    /// The hash of the last part.
    hash: String,
    /// The archiver's clock when it began the base.
    pub(crate) begun_ms: u64,
    /// The end of the chain at that time.
    pub(crate) archived_index: u64,
    pub(crate) log_bytes: u64,
    /// The fingerprint of the public keys for which its parts are encrypted.
    #[serde(default)]
    pub(crate) keys: String,
    /// Whether an operator has confirmed that these replace earlier keys.
    #[serde(default)]
    pub(super) changes_keys: bool,
}

#[derive(Deserialize, Serialize)]
struct Part {
    /// The hash of the part before it.
    previous: String,
}

/// The body of a part.
#[derive(prost::Message)]
struct Chunks {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    chunks: Vec<Bytes>,
}

/// A complete base.
#[derive(Clone, Debug)]
pub(crate) struct Base {
    pub(crate) name: String,
    pub(crate) at: Moment,
    /// The size of the snapshot before compression.
    pub(crate) bytes: u64,
    pub(crate) description: Description,
}

impl Base {
    pub(crate) const fn new(name: String, description: Description) -> Self {
        Self { name, at: description.at, bytes: description.bytes, description }
    }
}

/// Uploads a base. The parts of an unfinished one remain until a cut passes them.
pub(crate) struct BaseWriter {
    archive: Archive,
    name: String,
    description: Description,
    part: Chunks,
    part_bytes: usize,
    uploads: JoinSet<Result<(), Error>>,
}

impl BaseWriter {
    /// `tip` is the end of the chain from before the snapshot was requested.
    pub(crate) fn new(archive: &Archive, header: SnapshotHeader, tip: &Tip) -> Self {
        let SnapshotHeader { applied_index: index, version, .. } = header;
        let description = Description {
            at: Moment { index, time_ms: header.time.map_or(0, from_timestamp) },
            version,
            begun_ms: now_ms(),
            archived_index: tip.last.index,
            log_bytes: tip.log_bytes,
            keys: archive.recipients.fingerprint.clone(),
            changes_keys: archive.recipients.may_differ,
            ..Description::default()
        };
        Self {
            archive: archive.clone(),
            name: format!("{}/{index:020}-{}", names::BASES, Uuid::new_v4().simple()),
            description,
            part: Chunks::default(),
            part_bytes: 0,
            uploads: JoinSet::new(),
        }
    }

    pub(crate) const fn at(&self) -> Moment {
        self.description.at
    }

    pub(crate) async fn write(&mut self, chunk: Bytes) -> Result<(), Error> {
        self.description.bytes += chunk.len() as u64;
        self.part_bytes += chunk.len();
        self.part.chunks.push(chunk);
        if self.part_bytes >= PART_BYTES { self.upload().await } else { Ok(()) }
    }

    pub(crate) async fn finish(&mut self) -> Result<Base, Error> {
        if self.part_bytes > 0 {
            self.upload().await?;
        }
        self.drain_uploads_to(0).await?;
        let name = &self.name;
        let (data, _) = self.archive.seal(name, self.description.clone(), Vec::new()).await?;
        create(&self.archive.store, name, &data).await?;
        Ok(Base::new(name.clone(), self.description.clone()))
    }

    /// Deletes the parts, if the store permits. A failed write may have left the description too.
    pub(crate) async fn abandon(mut self) {
        self.uploads.shutdown().await;
        let parts = (0..self.description.parts).map(|number| names::part(&self.name, number));
        let names = iter::once(self.name.clone()).chain(parts);
        let _deleted = self.archive.store.delete(names.collect()).await;
    }

    async fn upload(&mut self) -> Result<(), Error> {
        let name = names::part(&self.name, self.description.parts);
        let part = Part { previous: mem::take(&mut self.description.hash) };
        let body = mem::take(&mut self.part).encode_to_vec();
        let (data, hash) = self.archive.seal(&name, part, body).await?;
        self.description.hash = hash;
        self.description.parts += 1;
        self.part_bytes = 0;
        self.drain_uploads_to(UPLOADS_MAX - 1).await?;
        let store = self.archive.store.clone();
        self.uploads.spawn(async move {
            match timeout(PART_TIMEOUT, create(&store, &name, &data)).await {
                Ok(Ok(Some(found))) if found != data => {
                    Err(Error::damaged(&name, "the store has other bytes than were written"))
                }
                Ok(result) => result.map(drop),
                Err(_) => Err(Error::Store(format!("cannot write {name} within {PART_TIMEOUT:?}"))),
            }
        });
        Ok(())
    }

    async fn drain_uploads_to(&mut self, uploads: usize) -> Result<(), Error> {
        while self.uploads.len() > uploads
            && let Some(result) = self.uploads.join_next().await
        {
            result.map_err(|error| Error::Store(error.to_string()))??;
        }
        Ok(())
    }
}

/// Writes an object of a base. Retries while the store fails, unless it is full.
async fn create(store: &Store, name: &str, data: &Bytes) -> Result<Option<Bytes>, Error> {
    persist(|| async { store.create(name, data.clone()).await.map_err(Error::of_base) }).await
}

/// Reads the chunks of a base's snapshot.
pub(crate) struct BaseReader {
    archive: Archive,
    base: Base,
    /// The number of parts that were verified, and the hash of the last one.
    parts: u64,
    hash: String,
    downloads: VecDeque<JoinHandle<Result<Option<Bytes>, StoreError>>>,
    chunks: VecDeque<Bytes>,
}

impl Archive {
    /// The newest part of each base above this index. It changes while one is uploaded.
    pub(crate) async fn parts_after(&self, index: u64) -> Result<Vec<String>, Error> {
        let mut newest = Vec::new();
        for folder in self.store.children(names::PARTS).await? {
            if names::index(&folder).is_some_and(|base| base > index) {
                newest.extend(self.store.children(&folder).await?.pop());
            }
        }
        Ok(newest)
    }

    /// The first part of a base that a listing lacks.
    pub(super) async fn missing_part(&self, base: &Base) -> Result<Option<String>, Error> {
        let listed = self.store.children(&names::parts(&base.name)).await?;
        let mut needed = (0..base.description.parts).map(|number| names::part(&base.name, number));
        Ok(needed.find(|name| listed.binary_search(name).is_err()))
    }

    pub(crate) fn base(&self, base: &Base) -> BaseReader {
        BaseReader {
            archive: self.clone(),
            base: base.clone(),
            parts: 0,
            hash: String::new(),
            downloads: VecDeque::new(),
            chunks: VecDeque::new(),
        }
    }
}

impl BaseReader {
    /// The next chunk; `None` at the end. After an error, the next call tries the same part again.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        while self.chunks.is_empty() && self.parts < self.base.description.parts {
            self.read_part().await.inspect_err(|_| self.downloads.clear())?;
        }
        Ok(self.chunks.pop_front())
    }

    /// Verifies the hashes and the order of all parts. That needs no key.
    pub(super) async fn check(mut self) -> Result<(), Error> {
        while self.parts < self.base.description.parts {
            self.hash = self.download().await?.hash;
            self.parts += 1;
        }
        Ok(())
    }

    async fn read_part(&mut self) -> Result<(), Error> {
        let part = self.download().await?;
        self.chunks = part.body::<Chunks>(&self.archive.keys)?.chunks.into();
        self.hash = part.hash;
        self.parts += 1;
        Ok(())
    }

    /// The next part, if it continues the verified ones.
    async fn download(&mut self) -> Result<Object<Part>, Error> {
        let Description { parts, hash: last_hash, .. } = &self.base.description;
        let numbers = (self.parts..*parts).take(DOWNLOADS_MAX).skip(self.downloads.len());
        for name in numbers.map(|number| names::part(&self.base.name, number)) {
            let store = self.archive.store.clone();
            self.downloads.push_back(tokio::spawn(async move { store.get(&name).await }));
        }
        let data = (&mut self.downloads[0]).await;
        self.downloads.pop_front();
        let data = data.map_err(|error| Error::Store(error.to_string()))??;
        if data.is_none() && self.archive.start().await? > self.base.at.index {
            return Err(Error::Purged { index: self.base.at.index });
        }
        let name = names::part(&self.base.name, self.parts);
        let part = self.archive.parse::<Part>(&name, data.as_ref())?;
        let is_last = self.parts + 1 == *parts;
        if part.content.previous != self.hash || (is_last && part.hash != *last_hash) {
            let why = "its hashes do not fit the rest of its base".to_owned();
            return Err(Error::Reordered { name, why });
        }
        Ok(part)
    }
}
