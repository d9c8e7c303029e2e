//! Opens or creates an archive, and reads and writes its single objects.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use uuid::Uuid;

use super::{
    error::Error,
    names::{self, Start},
    object::{Identity, Object, seal},
};
use crate::{
    keys::{Identities, Recipients},
    store::Store,
};

/// The content of the object that marks a [`Start`].
#[derive(Default, Deserialize, Serialize)]
pub(super) struct Anchor {
    /// The hash of the last deleted log object, which the oldest remaining one continues.
    pub(super) previous: String,
    /// The time of day of that object's last entry.
    pub(super) time_ms: u64,
    /// The size of all entries up to that one.
    pub(super) log_bytes: u64,
}

/// A handle; clones share it.
#[derive(Clone)]
pub(crate) struct Archive {
    pub(super) store: Store,
    pub(super) identity: Arc<Identity>,
    pub(super) keys: Arc<Identities>,
    pub(crate) recipients: Arc<Recipients>,
    /// The descriptions of bases that were read, by name. They never change.
    pub(super) descriptions: Arc<Mutex<BTreeMap<String, Bytes>>>,
}

impl Archive {
    /// Opens an archive for reading.
    pub(crate) async fn open(store: Store, keys: Identities) -> Result<Self, Error> {
        let identity = if store.is_absent().await { None } else { identify(&store).await? };
        let identity = identity.ok_or_else(|| Error::Absent { url: store.url().to_owned() })?;
        Ok(Self::new(store, identity, keys, Recipients::default()))
    }

    /// Opens the archive of this cluster for writing, and creates it if there is none.
    pub(crate) async fn create(
        store: Store,
        cluster_id: &str,
        recipients: Recipients,
    ) -> Result<Self, Error> {
        store.prepare().await.map_err(Error::at_start)?;
        let identity = match identify(&store).await? {
            Some(identity) => identity,
            None => {
                let fresh = Identity {
                    archive_id: Uuid::new_v4().to_string(),
                    cluster_id: cluster_id.to_owned(),
                    encrypted: !recipients.is_empty(),
                };
                write_identity(&store, &fresh).await?.unwrap_or(fresh)
            }
        };
        let archive = Self::new(store, identity, Identities::default(), Recipients::default());
        let archive = archive.for_writing(cluster_id, recipients).await?;
        if archive.newest_start().await?.is_none() {
            archive.write(&Start::FIRST.name(), &Anchor::default()).await?;
        }
        Ok(archive)
    }

    /// Refuses a writer that would mix two histories, write plain text, change the keys by
    /// mistake, or replace objects.
    pub(crate) async fn for_writing(
        self,
        cluster_id: &str,
        recipients: Recipients,
    ) -> Result<Self, Error> {
        let refusal = match (self.identity.encrypted, recipients.is_empty()) {
            _ if self.cluster_id() != cluster_id => return Err(self.other_cluster()),
            (true, true) => "is encrypted; pass its public keys with --encrypt-to",
            (false, false) => {
                "is not encrypted; omit --encrypt-to, or start an encrypted one at a new URL"
            }
            (true, false) if !recipients.may_differ && self.has_other_keys(&recipients).await? => {
                "is encrypted for other public keys; correct --encrypt-to, or confirm the new ones with --change-keys"
            }
            _ if self.ignores_conditional_writes().await? => {
                "is in a store that ignores conditional writes (If-None-Match), where two archivers could fork it; upgrade the server, or use another"
            }
            _ => return Ok(Self { recipients: Arc::new(recipients), ..self }),
        };
        Err(Error::Refused(format!("the archive at {} {refusal}", self.url())))
    }

    /// Tests the store with the identity's own bytes, so a store that overwrites them loses nothing.
    async fn ignores_conditional_writes(&self) -> Result<bool, Error> {
        if write_identity(&self.store, &self.identity).await?.is_some() {
            return Ok(false);
        }
        // The object may have been missing. Now it exists, so a second write must find it.
        Ok(write_identity(&self.store, &self.identity).await?.is_none())
    }

    async fn has_other_keys(&self, recipients: &Recipients) -> Result<bool, Error> {
        let newest = self.contents().await?.bases.pop();
        Ok(newest.is_some_and(|base| base.description.keys != recipients.fingerprint))
    }

    fn new(store: Store, identity: Identity, keys: Identities, recipients: Recipients) -> Self {
        let identity = identity.into();
        let keys = keys.into();
        let recipients = recipients.into();
        Self { store, identity, keys, recipients, descriptions: Arc::default() }
    }

    pub(crate) fn id(&self) -> &str {
        &self.identity.archive_id
    }

    pub(crate) fn cluster_id(&self) -> &str {
        &self.identity.cluster_id
    }

    pub(crate) fn url(&self) -> &str {
        self.store.url()
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.identity.encrypted
    }

    /// The refusal of any cluster but the archive's own.
    pub(crate) fn other_cluster(&self) -> Error {
        Error::Refused(format!(
            "the archive at {} belongs to the cluster {}, and the nodes to another; check --endpoints. A restored or promoted cluster needs an archive of its own at a new URL; delete the old one's objects when you no longer need them",
            self.url(),
            self.cluster_id(),
        ))
    }

    /// The index of the base at which the archive was last cut; 0 if it never was.
    pub(crate) async fn start(&self) -> Result<u64, Error> {
        Ok(self.newest_start().await?.map_or(0, |start| start.base))
    }

    pub(super) async fn newest_start(&self) -> Result<Option<Start>, Error> {
        let names = self.store.children(names::STARTS).await?;
        Ok(names.iter().filter_map(|name| Start::parse(name)).max())
    }

    /// An object that must exist.
    pub(super) async fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Object<T>, Error> {
        self.parse(name, self.store.get(name).await?.as_ref())
    }

    pub(super) fn parse<T: DeserializeOwned>(
        &self,
        name: &str,
        data: Option<&Bytes>,
    ) -> Result<Object<T>, Error> {
        let data = data.ok_or_else(|| Error::Missing { name: name.to_owned() })?;
        Object::parse(Some(&self.identity), name, data)
    }

    /// Writes an object without a body, unless it exists.
    pub(super) async fn write(&self, name: &str, content: &impl Serialize) -> Result<(), Error> {
        let (data, _) = seal(&self.identity, &self.recipients, name, content, &[]);
        self.store.create(name, data).await?;
        Ok(())
    }

    /// Makes an object in a thread of its own, so that a base does not delay the log.
    pub(super) async fn seal(
        &self,
        name: &str,
        content: impl Serialize + Send + 'static,
        body: Vec<u8>,
    ) -> Result<(Bytes, String), Error> {
        let archive = self.clone();
        let name = name.to_owned();
        let work = move || seal(&archive.identity, &archive.recipients, &name, &content, &body);
        tokio::task::spawn_blocking(work).await.map_err(|error| Error::Refused(error.to_string()))
    }
}

/// Returns the identity that is already there, if any.
async fn write_identity(store: &Store, identity: &Identity) -> Result<Option<Identity>, Error> {
    let (data, _) = seal(identity, &Recipients::default(), names::IDENTITY, &(), &[]);
    let Some(found) = store.create(names::IDENTITY, data).await.map_err(Error::at_start)? else {
        return Ok(None);
    };
    Ok(Some(Object::<IgnoredAny>::parse(None, names::IDENTITY, &found)?.identity))
}

/// Every object names its archive, so the loss of one does not make the others unreadable.
async fn identify(store: &Store) -> Result<Option<Identity>, Error> {
    let mut fault = None;
    let mut candidates = vec![names::IDENTITY.to_owned()];
    // Each round tries the candidates, and then lists those of the next round: first the identity
    // object, then the marks of cuts, then the bases.
    for folder in [Some(names::STARTS), Some(names::BASES), None] {
        for name in candidates.iter().rev() {
            let Some(data) = store.get(name).await.map_err(Error::at_start)? else { continue };
            match Object::<IgnoredAny>::parse(None, name, &data) {
                Ok(object) => return Ok(Some(object.identity)),
                Err(error) => fault = fault.or(Some(error)),
            }
        }
        if let Some(folder) = folder {
            candidates = store.children(folder).await.map_err(Error::at_start)?;
        }
    }
    fault.map_or(Ok(None), Err)
}
