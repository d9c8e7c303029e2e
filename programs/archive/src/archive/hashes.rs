//! The hashes that the cluster computed of its state, which prove a replay.

use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};

use super::{error::Error, names, open::Archive};

/// How many hashes are read at once.
const DOWNLOADS_MAX: usize = 32;

/// The hash of the whole state after an entry.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Recorded {
    #[serde(skip)]
    pub(crate) name: String,
    pub(crate) index: u64,
    pub(crate) hash: String,
}

impl Archive {
    pub(crate) async fn record_hash(&self, index: u64, hash: String) -> Result<(), Error> {
        let recorded = Recorded { name: name(index), index, hash };
        self.write(&recorded.name, &recorded).await
    }

    /// The hashes from this index on, oldest first. An inner error is a bad object.
    pub(crate) async fn hashes(&self, from: u64) -> Result<Vec<Result<Recorded, Error>>, Error> {
        let mut all = Vec::new();
        let mut after = name(from.saturating_sub(1));
        loop {
            let page = self.store.list(names::HASHES, &after).await?;
            let Some(last) = page.last().filter(|last| last.name > after) else { return Ok(all) };
            after.clone_from(&last.name);
            let listed = page.into_iter().map(|object| object.name);
            let ours = Vec::from_iter(listed.filter(|name| names::index(name).is_some()));
            let reads =
                stream::iter(ours).map(|name| async move { self.read::<Recorded>(&name).await });
            for result in reads.buffered(DOWNLOADS_MAX).collect::<Vec<_>>().await {
                match result {
                    Ok(object) => all.push(Ok(Recorded { name: object.name, ..object.content })),
                    // A cut has deleted the object since the listing.
                    Err(Error::Missing { .. }) => {}
                    Err(error) if error.is_fault() => all.push(Err(error)),
                    Err(error) => return Err(error),
                }
            }
        }
    }
}

fn name(index: u64) -> String {
    format!("{}/{index:020}", names::HASHES)
}
