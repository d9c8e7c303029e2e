//! Views in Quorate's own keys.

use std::{
    collections::BTreeMap,
    fmt,
    ops::{Deref, DerefMut},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use async_trait::async_trait;
use bytes::Bytes;
use quorate_client::{Condition, Delete, KeyRange, Kv, Put, Range, Reason, Revision, Txn, Watch};
use quorate_proto::kv::v1::{KeyValue, response_op::Response};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

use crate::{BoxError, Checkpoint, Origin, Prefixed, Progress, ViewError, Views};

/// A transaction counts as full at these sizes. The cluster's limits are 128 operations and 4 MiB,
/// so the changes of one more event still fit.
const FULL_AT_CHANGES: usize = 64;
const FULL_AT_BYTES: usize = 1 << 20;
/// The maximum number of changes and versions of streams, without the position and the pointer to the
/// active version.
const CHANGES_MAX: usize = 126;
/// How many values are remembered, so that they need not be read again.
const REMEMBERED_MAX: usize = 10_000;
/// How many values one request deletes.
const DELETE_KEYS_MAX: u64 = 5_000;

/// Views in the keys of a cluster: values by their names, as JSON.
///
/// They are replicated and survive restarts, so small views need no database. Each value has up to
/// 1.5 MiB. Their keys begin with `views/NAME/`.
#[derive(Clone)]
pub struct Keys {
    kv: Kv,
    /// The prefix of the keys of all views.
    root: String,
    /// By the prefix of the version.
    remembered: Arc<Mutex<BTreeMap<String, Remembered>>>,
}

/// Values by their names; `None` if there is none.
type Values = BTreeMap<String, Option<Bytes>>;

/// The values of a version that this process has read or written. They are current as long as no
/// other process has saved the position.
#[derive(Default)]
struct Remembered {
    saved: Option<Revision>,
    values: Values,
}

/// The values of one version of a view, while they are changed.
pub struct KeysView {
    kv: Kv,
    place: String,
    prefix: String,
    changes: Values,
    bytes: usize,
    remembered: Remembered,
    /// The revision at which this transaction began.
    began: Revision,
    /// The revision of the key that names the active version.
    activated: Option<Revision>,
}

/// How far a version is, and where its values are. A version that is deleted and built again has
/// another place, so that a deletion may take its time.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Position {
    position: u64,
    /// The part of the keys that is unique to this build of the version: `VERSION-UUID`.
    place: String,
    /// Release 0.1 wrote none.
    origin: Option<Origin>,
}

/// All versions of a view, read at one revision.
#[derive(Default)]
struct Versions {
    positions: BTreeMap<u32, (Position, Revision)>,
    active: Option<(u32, Revision)>,
    /// The highest position of versions that were deleted.
    highest: u64,
    /// The revision at which all this was read.
    revision: Revision,
}

impl Versions {
    /// The prefix of the values that readers get.
    fn active(&self, view: &str) -> Option<(String, &Position)> {
        let (position, _) = self.positions.get(&self.active?.0)?;
        Some((prefix(view, &position.place), position))
    }
}

impl Keys {
    /// Uses the keys of this cluster: a `&Client` or a [`&Prefixed`](Prefixed).
    #[must_use]
    pub fn new(cluster: impl Into<Prefixed>) -> Self {
        let cluster: Prefixed = cluster.into();
        Self { kv: cluster.client.kv(), root: cluster.name("views/"), remembered: Arc::default() }
    }

    /// The beginning of all keys of a view. The private functions take it in place of the name.
    fn path(&self, view: &str) -> String {
        format!("{}{view}", self.root)
    }

    /// A value of a view, in the version that is active.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// If the cluster cannot be reached, or the value is not a `T`.
    pub async fn get<T: DeserializeOwned>(
        &self,
        view: &str,
        name: &str,
    ) -> Result<Option<T>, BoxError> {
        let view = &self.path(view);
        let Some((prefix, _)) = self.versions(view).await?.active(view) else { return Ok(None) };
        let found = self.kv.get(format!("{prefix}{name}")).await?;
        Ok(found.map(|pair| serde_json::from_slice(&pair.value)).transpose()?)
    }

    /// All values of a view whose names start with `begin`, in the version that is active.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Keys::get`].
    pub async fn list<T: DeserializeOwned>(
        &self,
        view: &str,
        begin: &str,
    ) -> Result<BTreeMap<String, T>, BoxError> {
        let view = &self.path(view);
        let Some((prefix, _)) = self.versions(view).await?.active(view) else {
            return Ok(BTreeMap::new());
        };
        let pairs = self.kv.list(format!("{prefix}{begin}")).await?;
        let value = |pair: &KeyValue| {
            let name = String::from_utf8_lossy(&pair.key[prefix.len()..]).into_owned();
            Ok((name, serde_json::from_slice(&pair.value)?))
        };
        pairs.iter().map(value).collect()
    }

    /// Waits until the active version of a view includes the event with this position, such as
    /// [`Committed::position`](crate::Committed::position).
    ///
    /// Cancel-safe. It waits indefinitely if no projector runs.
    ///
    /// # Errors
    /// If the cluster cannot be reached, or the projector has found that the view is from before a
    /// restore.
    pub async fn wait_for(&self, view: &str, position: u64) -> Result<(), BoxError> {
        let view = &self.path(view);
        let mut changes = self.kv.watch(Watch::prefix(progress_keys(view))).await?;
        loop {
            if let Some((_, reached)) = self.versions(view).await?.active(view) {
                if reached.origin.as_ref().is_some_and(|origin| origin.is_obsolete) {
                    return Err("the view is from before a restore; build it again".into());
                }
                if reached.position >= position {
                    return Ok(());
                }
            }
            changes.next().await?;
        }
    }

    /// Deletes a version of a view, for example one that was replaced. To return to an older version,
    /// delete the newer one. If a projector runs for the deleted version, it builds it again from the
    /// first event, but only when another event arrives.
    ///
    /// Not cancel-safe: if dropped, values may remain, which nothing reads.
    ///
    /// # Errors
    /// If the cluster cannot be reached.
    pub async fn delete(&self, view: &str, version: u32) -> Result<(), BoxError> {
        let view = &self.path(view);
        let versions = self.versions(view).await?;
        let Some((Position { position, place, .. }, _)) = versions.positions.get(&version) else {
            return Ok(());
        };
        let highest = versions.highest.max(*position);
        let mut forget = Txn::new()
            .then(Delete::key(progress_key(view, version)))
            .then(Put::new(progress_key(view, HIGHEST), highest.to_string()));
        if versions.active.is_some_and(|(active, _)| active == version) {
            let key = progress_key(view, ACTIVE);
            forget = match versions.positions.range(..version).next_back() {
                Some((older, _)) => forget.then(Put::new(key, older.to_string())),
                None => forget.then(Delete::key(key)),
            };
        }
        self.kv.txn(forget).await?;
        // Without a final slash, the prefix covers both the values and the versions of streams.
        self.delete_prefix(&format!("{view}/{place}")).await
    }

    /// Deletes keys in several requests, because one deletes only a limited number.
    async fn delete_prefix(&self, prefix: &str) -> Result<(), BoxError> {
        let mut rest = KeyRange::prefix(prefix.as_bytes());
        loop {
            let some = Range::keys(rest.clone()).keys_only().limit(DELETE_KEYS_MAX);
            let Some(last) = self.kv.range(some).await?.kvs.pop() else { return Ok(()) };
            let next = KeyRange::single(&last.key).end;
            self.kv
                .delete_range(Delete::keys(KeyRange { end: next.clone(), ..rest.clone() }))
                .await?;
            rest.start = next.expect("the range of one key has an end");
        }
    }

    async fn versions(&self, view: &str) -> Result<Versions, BoxError> {
        let prefix = progress_keys(view);
        let found = self.kv.range(Range::prefix(&prefix)).await?;
        let revision = Revision::new(found.revision);
        let mut versions = Versions { revision, ..Versions::default() };
        for KeyValue { key, value, mod_revision, .. } in found.kvs {
            let revision = Revision::new(mod_revision);
            match std::str::from_utf8(&key[prefix.len()..])? {
                ACTIVE => versions.active = Some((serde_json::from_slice(&value)?, revision)),
                HIGHEST => versions.highest = serde_json::from_slice(&value)?,
                version => {
                    let position = serde_json::from_slice(&value)?;
                    versions.positions.insert(version.parse()?, (position, revision));
                }
            }
        }
        Ok(versions)
    }

    fn remembered(&self) -> MutexGuard<'_, BTreeMap<String, Remembered>> {
        self.remembered.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl KeysView {
    /// A value, with the changes of this transaction.
    ///
    /// # Errors
    /// If the cluster cannot be reached, or the value is not a `T`.
    pub async fn get<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>, BoxError> {
        let known = self.changes.get(name).or_else(|| self.remembered.values.get(name));
        let value = match known {
            Some(value) => value.clone(),
            None => {
                // Another process may have changed it since.
                let then = Range::key(format!("{}{name}", self.prefix)).at(self.began);
                let value = self.kv.range(then).await?.kvs.pop().map(|pair| pair.value);
                self.remembered.values.insert(name.to_owned(), value.clone());
                value
            }
        };
        Ok(value.map(|value| serde_json::from_slice(&value)).transpose()?)
    }

    /// Sets a value. One event can change up to 62 values with 3 MiB.
    ///
    /// # Errors
    /// If it cannot be written as JSON.
    pub fn set<T: Serialize>(&mut self, name: &str, value: &T) -> Result<(), BoxError> {
        let value = serde_json::to_vec(value)?;
        self.bytes += value.len();
        self.changes.insert(name.to_owned(), Some(value.into()));
        Ok(())
    }

    /// Deletes a value.
    pub fn delete(&mut self, name: &str) {
        self.changes.insert(name.to_owned(), None);
    }
}

/// The keys beside the positions of versions: the number of the active one, and the highest
/// position of those that were deleted.
const ACTIVE: &str = "active";
const HIGHEST: &str = "highest";

/// The keys of values begin with this.
fn prefix(view: &str, place: &str) -> String {
    format!("{view}/{place}/")
}

/// The key of the last version that a view has of a stream.
fn stream_key(view: &str, place: &str, stream: &str) -> String {
    format!("{view}/{place}.streams/{stream}")
}

fn progress_keys(view: &str) -> String {
    format!("{view}.progress/")
}

fn progress_key(view: &str, what: impl fmt::Display) -> String {
    format!("{}{what}", progress_keys(view))
}

/// A transaction; it dereferences to what it changes.
#[derive(Debug)]
pub struct KeysTransaction(KeysView);

impl Deref for KeysTransaction {
    type Target = KeysView;

    fn deref(&self) -> &KeysView {
        &self.0
    }
}

impl DerefMut for KeysTransaction {
    fn deref_mut(&mut self) -> &mut KeysView {
        &mut self.0
    }
}

#[async_trait]
impl Views for Keys {
    type Transaction = KeysTransaction;

    async fn begin(
        &self,
        name: &str,
        version: u32,
    ) -> Result<(KeysTransaction, Progress), BoxError> {
        let name = &self.path(name);
        let versions = self.versions(name).await?;
        let reached = versions.positions.values().map(|(position, _)| position.position);
        let own = versions.positions.get(&version);
        let progress = Progress {
            position: own.map(|(position, _)| position.position),
            highest: reached.fold(versions.highest, u64::max),
            active: versions.active.is_some_and(|(active, _)| active >= version),
            origin: own.and_then(|(position, _)| position.origin.clone()),
        };
        let saved = own.map(|(_, revision)| *revision);
        let place = own.map_or_else(
            || format!("{version}-{}", Uuid::new_v4().simple()),
            |(position, _)| position.place.clone(),
        );
        let prefix = prefix(name, &place);
        let remembered = self.remembered().remove(&prefix).filter(|known| known.saved == saved);
        let view = KeysView {
            kv: self.kv.clone(),
            place,
            prefix,
            changes: Values::new(),
            bytes: 0,
            remembered: remembered.unwrap_or(Remembered { saved, values: Values::new() }),
            began: versions.revision,
            activated: versions.active.map(|(_, revision)| revision),
        };
        Ok((KeysTransaction(view), progress))
    }

    async fn commit(
        &self,
        name: &str,
        version: u32,
        KeysTransaction(view): KeysTransaction,
        checkpoint: Checkpoint,
    ) -> Result<(), ViewError> {
        let Checkpoint { position, origin, stream_versions, activate, .. } = checkpoint;
        let KeysView { place, prefix, changes, mut remembered, activated, .. } = view;
        if changes.len() + stream_versions.len() > CHANGES_MAX {
            return Err(ViewError::Refused("an event changes more than 125 values".into()));
        }
        let unchanged = |key: &str, since: Option<Revision>| match since {
            Some(since) => Condition::unchanged_since(key.to_owned(), since),
            None => Condition::missing(key.to_owned()),
        };
        let name = &self.path(name);
        let key = progress_key(name, version);
        let mut txn = Txn::new().when(unchanged(&key, remembered.saved));
        for (name, value) in &changes {
            let key = format!("{prefix}{name}");
            txn = match value {
                Some(value) => txn.then(Put::new(key, value.clone())),
                None => txn.then(Delete::key(key)),
            };
        }
        for (stream, version) in stream_versions {
            txn = txn.then(Put::new(stream_key(name, &place, &stream), version.to_string()));
        }
        let position = Position { position, place, origin: Some(origin) };
        let position = serde_json::to_vec(&position).map_err(BoxError::from)?;
        txn = txn.then(Put::new(key, position));
        if activate {
            let key = progress_key(name, ACTIVE);
            txn = txn.when(unchanged(&key, activated)).then(Put::new(key, version.to_string()));
        }
        let response = self.kv.txn(txn).await.map_err(|error| match error.reason() {
            Some(Reason::TooLarge | Reason::InvalidArgument) => ViewError::Refused(error.into()),
            _ => ViewError::Other(error.into()),
        })?;
        if !response.succeeded {
            return Err(ViewError::Superseded);
        }
        remembered.saved = Some(Revision::new(response.revision));
        remembered.values.extend(changes);
        if remembered.values.len() <= REMEMBERED_MAX {
            self.remembered().insert(prefix, remembered);
        }
        Ok(())
    }

    async fn stream_versions(
        &self,
        name: &str,
        version: u32,
        streams: &[String],
    ) -> Result<BTreeMap<String, u64>, BoxError> {
        let name = &self.path(name);
        let mut found = BTreeMap::new();
        let Some((own, _)) = self.versions(name).await?.positions.remove(&version) else {
            return Ok(found);
        };
        for streams in streams.chunks(CHANGES_MAX) {
            let reads =
                streams.iter().map(|stream| Range::key(stream_key(name, &own.place, stream)));
            let responses = self.kv.txn(reads.fold(Txn::new(), Txn::then)).await?.responses;
            for (stream, response) in streams.iter().zip(responses) {
                if let Some(Response::Range(range)) = response.response
                    && let Some(pair) = range.kvs.first()
                {
                    found.insert(stream.clone(), serde_json::from_slice(&pair.value)?);
                }
            }
        }
        Ok(found)
    }

    fn is_full(&self, transaction: &KeysTransaction, streams: usize) -> bool {
        transaction.changes.len() + streams >= FULL_AT_CHANGES || transaction.bytes >= FULL_AT_BYTES
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").finish_non_exhaustive()
    }
}

impl fmt::Debug for KeysView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeysView").field("changes", &self.changes).finish_non_exhaustive()
    }
}
