//! Deletes what is older than a base.
//!
//! A cut proves that the base can replace the older objects. Only then it writes a mark, from which
//! on they count as deleted for readers and writers. A sweep then deletes them; any writer finishes
//! the sweep of one that was killed.

use super::{
    base::Base,
    chain::Tip,
    contents::Contents,
    error::Error,
    moment::Moment,
    names::{self, Start},
    open::{Anchor, Archive},
};

/// A possible cut.
pub(crate) struct Cut {
    base: Base,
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
                    let previous = link.previous;
                    let time_ms = link.after.time_ms;
                    let anchor = Anchor { previous, time_ms, log_bytes: link.log_bytes };
                    let leftover =
                        link.first_time_ms.map(|time_ms| Moment { index: first, time_ms });
                    return Ok(Some(Cut { base: base.clone(), start, anchor, leftover }));
                }
            }
        };
        let Tip { last, log_bytes, hash: previous, .. } = before;
        let anchor = Anchor { previous, time_ms: last.time_ms, log_bytes };
        let start = Start { base: index, log: last.index + 1 };
        Ok((last.index >= index).then(|| Cut { base: base.clone(), start, anchor, leftover: None }))
    }

    /// Writes the mark, if what remains is restorable. A sweep must follow.
    pub(crate) async fn cut(&self, cut: &Cut, may_change_keys: bool) -> Result<(), Error> {
        self.prove(&cut.base, may_change_keys).await?;
        let archive = Self { store: self.store.with_reserve(), ..self.clone() };
        archive.write(&cut.start.name(), &cut.anchor).await
    }

    /// Reads a base and the log from it to the next one, and checks their hashes, their order and
    /// their public keys. Later moments do not depend on what a cut at this base deletes.
    async fn prove(&self, base: &Base, may_change_keys: bool) -> Result<(), Error> {
        let Contents { bases, reached, .. } = self.contents().await?;
        let confirmed = bases.iter().filter(|base| base.description.changes_keys);
        let accepted = Vec::from_iter(bases.first().into_iter().chain(confirmed));
        let check_keys = |name: &str, keys: &str| {
            if may_change_keys || accepted.iter().any(|base| base.description.keys == keys) {
                return Ok(());
            }
            Err(Error::Key(format!(
                "the object {name} is encrypted for other public keys than the oldest base; give all archivers the same keys, and confirm them with --change-keys"
            )))
        };
        check_keys(&base.name, &base.description.keys)?;
        let next = bases.iter().map(|next| next.at.index).find(|next| *next > base.at.index);
        let mut passed = base.at.index;
        let mut log = self.log(base.at.index + 1);
        while passed < next.unwrap_or(reached).min(reached) {
            match log.next_object().await {
                Ok(Some((_, object))) => {
                    check_keys(&object.name, &object.content.keys)?;
                    passed = object.content.last.index;
                }
                Ok(None) => return Err(Error::Missing { name: names::log(passed + 1) }),
                Err(Error::Gap { .. }) => break,
                Err(error) => return Err(error),
            }
        }
        self.base(base).check().await
    }

    /// Deletes all that is older than the newest mark. Returns the index of its base, and the
    /// number of deleted objects.
    pub(crate) async fn sweep(&self) -> Result<(u64, usize), Error> {
        let start = self.newest_start().await?.unwrap_or(Start::FIRST);
        if start == Start::FIRST {
            return Ok((0, 0));
        }
        match self.read::<Anchor>(&start.name()).await {
            // A foreign or damaged mark does not show that a base was proven.
            Err(error) if error.is_fault() => return Ok((0, 0)),
            mark => mark?,
        };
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
