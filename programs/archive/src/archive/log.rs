//! Reads the chain of log objects in order, and names each object that does not fit it.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_proto::cluster::v1::LogEntry;
use tokio::task::JoinHandle;

use super::{
    chain::{Entries, Link},
    error::Error,
    names::{self, Start},
    object::Object,
    open::Archive,
};
use crate::store::StoreError;

/// How many objects, and how many of their bytes, are downloaded at once.
const DOWNLOADS_MAX: usize = 32;
const DOWNLOAD_BYTES_MAX: u64 = 32 << 20;

/// Consecutive entries from one object.
pub(crate) struct Batch {
    /// The index of the first of `entries`.
    pub(crate) first: u64,
    pub(crate) entries: Vec<LogEntry>,
}

/// A listed object.
struct Upcoming {
    first: u64,
    bytes: u64,
    download: Option<JoinHandle<Result<Option<Bytes>, StoreError>>>,
}

pub(crate) struct LogReader {
    archive: Archive,
    /// Entries before this one are not returned.
    wanted: u64,
    /// The first index of the object that was handled last; `None` before the first call.
    handled: Option<u64>,
    /// Where the next object begins, and the hash that it continues. Each is unknown after a fault.
    expected: Option<u64>,
    previous: Option<String>,
    upcoming: VecDeque<Upcoming>,
}

impl Archive {
    /// Reads the entries from this index on.
    pub(crate) fn log(&self, from: u64) -> LogReader {
        LogReader {
            archive: self.clone(),
            wanted: from.max(1),
            handled: None,
            expected: None,
            previous: None,
            upcoming: VecDeque::new(),
        }
    }
}

impl LogReader {
    /// The next entries; `None` if there are none yet. Cancel-safe.
    ///
    /// After [`Error::Store`] the next call tries the same object again. After any other error it
    /// continues behind the bad object or the gap.
    pub(crate) async fn next(&mut self) -> Result<Option<Batch>, Error> {
        let Some((wanted, object)) = self.next_object().await? else { return Ok(None) };
        let Link { after, last, .. } = object.content;
        let mut entries = object.body::<Entries>(&self.archive.keys)?.entries;
        if !entries.iter().map(|entry| entry.index).eq(after.index + 1..=last.index) {
            return Err(Error::damaged(&object.name, "its entries do not fit its header"));
        }
        entries.retain(|entry| entry.index >= wanted);
        Ok(Some(Batch { first: wanted, entries }))
    }

    /// Like [`Self::next`], but it needs no key: the first wanted index, and the object that has it.
    pub(super) async fn next_object(&mut self) -> Result<Option<(u64, Object<Link>)>, Error> {
        loop {
            let handled = match self.handled {
                Some(handled) => handled,
                None => self.seek().await?,
            };
            if self.upcoming.is_empty() {
                self.list(handled).await?;
            }
            let listed = self.upcoming.front().map(|object| object.first);
            let (first, data) = match (listed, self.expected) {
                (None, _) => return Ok(None),
                // A listing can miss an object that is written meanwhile.
                (Some(first), Some(expected)) if first > expected => {
                    (expected, self.archive.store.get(&names::log(expected)).await?)
                }
                (Some(first), _) => (first, self.download().await?),
            };
            if data.is_none() {
                let start = self.start().await?;
                if start.log > first {
                    return Err(self.skip_to(start));
                }
            }
            if let Some(found) = self.check(first, data.as_ref())? {
                return Ok(Some(found));
            }
        }
    }

    async fn start(&self) -> Result<Start, Error> {
        Ok(self.archive.newest_start().await?.unwrap_or(Start::FIRST))
    }

    /// Finds the object with the wanted entry.
    async fn seek(&mut self) -> Result<u64, Error> {
        let start = self.start().await?;
        if start.log > self.wanted {
            return Err(self.skip_to(start));
        }
        let first = self.archive.log_at(start, self.wanted).await?.unwrap_or(start.log);
        self.expected = Some(first);
        Ok(*self.handled.insert(first.saturating_sub(1)))
    }

    fn skip_to(&mut self, start: Start) -> Error {
        let index = self.wanted;
        *self = self.archive.log(start.log.max(index));
        Error::Purged { index }
    }

    async fn list(&mut self, handled: u64) -> Result<(), Error> {
        for object in self.archive.store.list(names::LOG, &names::log(handled)).await? {
            // Other names, such as a copy in progress, cannot be taken for a part of the chain.
            if let Some(first) = names::log_index(&object.name).filter(|first| *first > handled) {
                self.upcoming.push_back(Upcoming { first, bytes: object.bytes, download: None });
            }
        }
        Ok(())
    }

    /// The bytes of the first upcoming object.
    async fn download(&mut self) -> Result<Option<Bytes>, Error> {
        let mut bytes = 0;
        for object in self.upcoming.iter_mut().take(DOWNLOADS_MAX) {
            object.download.get_or_insert_with(|| {
                let store = self.archive.store.clone();
                let name = names::log(object.first);
                tokio::spawn(async move { store.get(&name).await })
            });
            bytes += object.bytes;
            if bytes >= DOWNLOAD_BYTES_MAX {
                break;
            }
        }
        let download = &mut self.upcoming[0].download;
        let result = download.as_mut().expect("it was started").await;
        *download = None;
        Ok(result.map_err(|error| Error::Store(error.to_string()))??)
    }

    /// Moves past an object, and returns it if it has wanted entries.
    fn check(
        &mut self,
        first: u64,
        data: Option<&Bytes>,
    ) -> Result<Option<(u64, Object<Link>)>, Error> {
        if self.upcoming.front().is_some_and(|object| object.first == first) {
            self.upcoming.pop_front();
        }
        self.handled = Some(first);
        let name = names::log(first);
        let parsed = self.archive.parse::<Link>(&name, data);
        if self.expected.is_some_and(|expected| first < expected) {
            let why = "the object before it has its entries".to_owned();
            return Err(parsed.err().unwrap_or(Error::Reordered { name, why }));
        }
        self.expected = None;
        let previous = self.previous.take();
        let object = parsed?;
        let link = &object.content;
        if link.after.index.checked_add(1) != Some(first)
            || !(first..u64::MAX).contains(&link.last.index)
        {
            return Err(Error::damaged(&name, "its indexes do not fit its name"));
        }
        self.expected = Some(link.last.index + 1);
        self.previous = Some(object.hash.clone());
        let wanted = self.wanted.max(first);
        self.wanted = wanted.max(link.last.index + 1);
        if previous.is_some_and(|previous| previous != link.previous) {
            let why = "it continues another object than the one before it".to_owned();
            return Err(Error::Reordered { name, why });
        }
        if link.last.index < wanted {
            return Ok(None);
        }
        if link.is_gap() {
            return Err(Error::Gap { after: link.after, until: link.last });
        }
        Ok(Some((wanted, object)))
    }
}
