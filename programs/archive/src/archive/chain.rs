//! Finds the end of the chain of log objects, and extends it.
//!
//! The chain covers every index from 1 on. Entries that no archiver received are covered by a gap:
//! an object without a body. So all writers compete for one name, also around gaps.

use prost::Message as _;
use quorate_proto::cluster::v1::LogEntry;
use serde::{Deserialize, Serialize};
use tokio::time::Duration;

use super::{
    error::Error,
    moment::Moment,
    names::{self, Start},
    object::Object,
    open::{Anchor, Archive},
};
use crate::{signals::pause, warnings::Warnings};

/// How many objects of other writers are read one by one, before listing is cheaper.
const STEPS_MAX: usize = 4;

/// The first and the longest pause before a write is repeated.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The content of a log object.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct Link {
    /// The hash of the object before it.
    pub(super) previous: String,
    /// The last entry of that object.
    pub(super) after: Moment,
    /// The time of day of its first entry; `None` for a gap.
    pub(super) first_time_ms: Option<u64>,
    pub(super) last: Moment,
    /// The term and the log time of its last entry; `None` for a gap.
    pub(super) last_stamp: Option<(u64, u64)>,
    /// The first index of the newest gap before it, so that all gaps are found without a scan.
    pub(super) earlier_gap: u64,
    /// The size of all entries up to its last one.
    pub(super) log_bytes: u64,
    /// One more than that of the object before it, so that a listing shows if one is missing.
    #[serde(default)]
    pub(super) number: u64,
    /// The fingerprint of the public keys for which its entries are encrypted.
    #[serde(default)]
    pub(super) keys: String,
}

impl Link {
    pub(super) const fn is_gap(&self) -> bool {
        self.first_time_ms.is_none()
    }
}

/// The body of a log object.
#[derive(prost::Message)]
pub(super) struct Entries {
    #[prost(message, repeated, tag = "1")]
    pub(super) entries: Vec<LogEntry>,
}

/// The end of the chain.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tip {
    /// Its index is 0 while the chain is empty.
    pub(crate) last: Moment,
    /// The term and the log time of that entry, if it is archived.
    pub(crate) stamp: Option<(u64, u64)>,
    pub(crate) log_bytes: u64,
    /// The first index of the newest gap.
    pub(crate) gap: u64,
    pub(super) hash: String,
    pub(super) number: u64,
}

impl Tip {
    pub(super) fn of(link: &Link, hash: String) -> Self {
        let gap = if link.is_gap() { link.after.index + 1 } else { link.earlier_gap };
        let Link { last, last_stamp: stamp, log_bytes, number, .. } = *link;
        Self { last, stamp, log_bytes, gap, hash, number }
    }

    /// The start of the link that follows.
    fn link(&self) -> Link {
        Link {
            previous: self.hash.clone(),
            after: self.last,
            earlier_gap: self.gap,
            log_bytes: self.log_bytes,
            number: self.number + 1,
            ..Link::default()
        }
    }
}

/// The result of an attempt to extend the chain.
pub(crate) struct Appended {
    /// The new end. If another writer was first, it may lie before or after the entries' end.
    pub(crate) tip: Tip,
    /// As [`Archive::start`] returns it.
    pub(crate) start: u64,
}

impl Archive {
    pub(crate) async fn tip(&self) -> Result<Tip, Error> {
        let start = self.newest_start().await?.unwrap_or(Start::FIRST);
        let found = match self.log_at(start, u64::MAX).await? {
            Some(first) => self.link(first).await.map(|last| Tip::of(&last.content, last.hash)),
            None => self.anchor(start).await,
        };
        found.map_err(|error| match error {
            // A cut has deleted the object since the listing. Callers retry after `Store`.
            Error::Missing { .. } => Error::Store(error.to_string()),
            error => refuse_bad_tip(error),
        })
    }

    /// The end of the chain before its oldest remaining object.
    pub(super) async fn anchor(&self, start: Start) -> Result<Tip, Error> {
        if start == Start::FIRST {
            return Ok(Tip::default());
        }
        let Anchor { previous, time_ms, log_bytes } = self.read(&start.name()).await?.content;
        let last = Moment { index: start.log.saturating_sub(1), time_ms };
        Ok(Tip { last, log_bytes, hash: previous, ..Tip::default() })
    }

    pub(super) async fn link(&self, first: u64) -> Result<Object<Link>, Error> {
        self.read(&names::log(first)).await
    }

    /// The first index of the newest log object that begins at or before `index`.
    pub(super) async fn log_at(&self, start: Start, index: u64) -> Result<Option<u64>, Error> {
        let lowest = names::log(start.log);
        let highest = names::log(index);
        let mut unvisited = vec![names::LOG.to_owned()];
        while let Some(name) = unvisited.pop() {
            if let Some(first) = names::log_index(&name) {
                return Ok(Some(first));
            }
            let is_in_range = |child: &String| {
                let is_ours = names::log_index(child).is_some() || names::is_log_folder(child);
                is_ours && *child <= highest && (*child >= lowest || lowest.starts_with(child))
            };
            unvisited.extend(self.store.children(&name).await?.into_iter().filter(is_in_range));
        }
        Ok(None)
    }

    /// Appends the entries that follow `tip`. Retries while the store fails.
    pub(crate) async fn append(
        &self,
        tip: &Tip,
        entries: &[LogEntry],
        time_offset_ms: u64,
    ) -> Result<Appended, Error> {
        let (first, last) = entries.first().zip(entries.last()).expect("there are entries");
        let indexes = entries.iter().map(|entry| entry.index);
        assert!(indexes.eq(tip.last.index + 1..=last.index), "the entries continue the chain");
        let body = Entries { entries: entries.to_vec() }.encode_to_vec();
        let time_of_day = |entry: &LogEntry| entry.time_ms.saturating_sub(time_offset_ms);
        let link = Link {
            first_time_ms: Some(time_of_day(first)),
            last: Moment { index: last.index, time_ms: time_of_day(last) },
            last_stamp: Some((last.term, last.time_ms)),
            log_bytes: tip.log_bytes + body.len() as u64,
            keys: self.recipients.fingerprint.clone(),
            ..tip.link()
        };
        self.extend(link, body).await
    }

    /// Records that the entries after `tip` up to a base's moment are missing.
    pub(crate) async fn append_gap(&self, tip: &Tip, until: Moment) -> Result<Appended, Error> {
        assert!(until.index > tip.last.index, "a gap covers an entry");
        self.extend(Link { last: until, ..tip.link() }, Vec::new()).await
    }

    async fn extend(&self, link: Link, body: Vec<u8>) -> Result<Appended, Error> {
        let first = link.after.index + 1;
        let name = names::log(first);
        let (data, hash) = self.seal(&name, link.clone(), body).await?;
        let tip =
            match persist(|| async { Ok(self.store.create(&name, data.clone()).await?) }).await? {
                // Another writer was first. Equal bytes would be from an earlier attempt of ours.
                Some(found) if found != data => {
                    let theirs = self.parse::<Link>(&name, Some(&found)).map_err(refuse_bad_tip)?;
                    let tip = Tip::of(&theirs.content, theirs.hash);
                    persist(|| self.tip_after(tip.clone())).await?
                }
                _ => Tip::of(&link, hash),
            };
        // The name is also free if a cut has deleted its object. The mark of a cut is written
        // before the deletions, so such a write is always noticed here, and readers ignore it.
        match persist(|| self.newest_start()).await? {
            Some(start) if start.log <= first => Ok(Appended { tip, start: start.base }),
            Some(start) => {
                // If this deletion fails, the next sweep deletes the object.
                let _deleted = self.store.delete(vec![name]).await;
                Ok(Appended { tip: persist(|| self.tip()).await?, start: start.base })
            }
            None => {
                let _deleted = self.store.delete(vec![name]).await;
                let url = self.url();
                Err(Error::Refused(format!(
                    "the archive at {url} was deleted; to begin a new one, run `quorate archive forget NAME` with its name in `quorate archive list`, and start the archiver again"
                )))
            }
        }
    }

    /// The end of the chain, which is probably near `tip`.
    async fn tip_after(&self, mut tip: Tip) -> Result<Tip, Error> {
        for _ in 0..STEPS_MAX {
            match self.link(tip.last.index + 1).await {
                Ok(next) => tip = Tip::of(&next.content, next.hash),
                Err(Error::Missing { .. }) => return Ok(tip),
                Err(error) => return Err(refuse_bad_tip(error)),
            }
        }
        self.tip().await
    }
}

/// Repeats a request until the store no longer fails. It logs the outage's start and end.
pub(crate) async fn persist<T, F: Future<Output = Result<T, Error>>>(
    mut request: impl FnMut() -> F,
) -> Result<T, Error> {
    let mut failures = 0_u32;
    let mut warnings = Warnings::default();
    loop {
        match request().await {
            Err(Error::Store(error)) => {
                if warnings.is_due() {
                    tracing::warn!(%error, "the store failed; retrying");
                }
                pause(PAUSE_MIN.saturating_mul(failures + 1).min(PAUSE_MAX)).await;
                failures += 1;
            }
            result => {
                if failures > 0 && result.is_ok() {
                    tracing::info!(failures, "the store works again");
                }
                return result;
            }
        }
    }
}

/// A bad object at the end of the chain hides where the chain continues.
fn refuse_bad_tip(error: Error) -> Error {
    if !error.is_fault() {
        return error;
    }
    Error::Refused(format!(
        "{error}; the archive cannot continue after it: put back a good copy or delete it, and start the archiver again"
    ))
}
