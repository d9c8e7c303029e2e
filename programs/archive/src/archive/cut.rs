//! Deletes what is older than a base.
//!
//! A cut first writes a mark, from which on the older objects count as deleted for readers and
//! writers. A sweep then deletes them; any writer finishes the sweep of one that was killed.

use super::{
    base::Base,
    chain::Tip,
    error::Error,
    moment::Moment,
    names::{self, Start},
    open::{Anchor, Archive},
};

/// A possible cut.
pub(crate) struct Cut {
    start: Start,
    anchor: Anchor,
    /// The oldest entry that would remain, if it is not after the base.
    pub(crate) leftover: Option<Moment>,
}

impl Archive {
    /// Plans to delete what is older than a base; `None` while the chain has not reached it.
    pub(crate) async fn plan_cut(&self, base: &Base) -> Result<Option<Cut>, Error> {
        let index = base.at.index;
        let start = self.newest_start().await?.unwrap_or(Start::FIRST);
        let before = match self.log_at(start, index).await? {
            None => self.anchor(start).await?,
            Some(first) => {
                let object = self.link(first).await?;
                let link = object.content;
                if link.last.index <= index {
                    Tip::of(&link, object.hash)
                } else {
                    // The object that continues the base remains whole.
                    let start = Start { base: index, log: first };
                    let (previous, time_ms) = (link.previous, link.after.time_ms);
                    let anchor = Anchor { previous, time_ms, log_bytes: link.log_bytes };
                    let leftover =
                        link.first_time_ms.map(|time_ms| Moment { index: first, time_ms });
                    return Ok(Some(Cut { start, anchor, leftover }));
                }
            }
        };
        let Tip { last, log_bytes, hash: previous, .. } = before;
        let anchor = Anchor { previous, time_ms: last.time_ms, log_bytes };
        let start = Start { base: index, log: last.index + 1 };
        Ok((last.index >= index).then_some(Cut { start, anchor, leftover: None }))
    }

    /// Fails unless all parts of the base are listed. After a cut, nothing could replace it.
    pub(crate) async fn check_parts(&self, base: &Base) -> Result<(), Error> {
        let folder = base.name.replacen(names::BASES, names::PARTS, 1);
        let listed = self.store.children(&folder).await?;
        let mut parts = (0..base.description.parts).map(|number| names::part(&base.name, number));
        let missing = parts.find(|name| listed.binary_search(name).is_err());
        missing.map_or(Ok(()), |name| Err(Error::Missing { name }))
    }

    /// Writes the mark. A sweep must follow.
    pub(crate) async fn cut(&self, cut: &Cut) -> Result<(), Error> {
        self.write(&cut.start.name(), &cut.anchor).await
    }

    /// Deletes all that is older than the newest mark. Returns the index of its base, and the
    /// number of deleted objects.
    pub(crate) async fn sweep(&self) -> Result<(u64, usize), Error> {
        let start = self.newest_start().await?.unwrap_or(Start::FIRST);
        if start == Start::FIRST {
            return Ok((0, 0));
        }
        let mut deleted = 0;
        let below_base = |folder| (folder, format!("{folder}/{:020}", start.base));
        for (folder, end) in [
            below_base(names::BASES),
            below_base(names::PARTS),
            below_base(names::HASHES),
            (names::LOG, names::log(start.log)),
            (names::STARTS, start.name()),
        ] {
            let mut after = String::new();
            loop {
                let page = self.store.list(folder, &after).await?.into_iter();
                let mut old =
                    Vec::from_iter(page.map(|object| object.name).filter(|name| *name < end));
                let Some(last) = old.last().filter(|last| **last > after) else { break };
                after.clone_from(last);
                // The prefix may have been in use before it became an archive.
                old.retain(|name| names::index(name).or(names::log_index(name)).is_some());
                deleted += old.len();
                self.store.delete(old).await?;
            }
        }
        if deleted > 0 {
            self.store.delete_unfinished().await?;
        }
        Ok((start.base, deleted))
    }
}
