//! Which moments an archive can restore. It reads the bases' descriptions, the gaps and the newest
//! log object, so it needs no key, and does not notice damage elsewhere. A survey adds the log
//! objects that are missing in the middle, and the missing parts of bases.

use serde::de::IgnoredAny;

use super::{
    base::Base,
    chain::Tip,
    error::Error,
    moment::Moment,
    names::{self, Start},
    open::Archive,
};

/// Consecutive moments, with both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Range {
    pub(crate) from: Moment,
    pub(crate) until: Moment,
}

/// What was archived, and is lost. `fault` names the first object.
pub(crate) enum Hole {
    /// The entries after `range.from` up to `range.until`.
    Entries { range: Range, fault: Error },
    /// Parts of the base with this name.
    Parts { base: String, fault: Error },
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Contents {
    /// Oldest first.
    pub(crate) bases: Vec<Base>,
    /// What can be restored, oldest first. The moments between two ranges are missing.
    pub(crate) ranges: Vec<Range>,
    /// The bad objects among those that were read.
    pub(crate) faults: Vec<Error>,
    /// The end of the chain. It is after the last range while the base for a gap is incomplete.
    pub(crate) tip: Tip,
    /// As [`Archive::start`] returns it.
    pub(crate) start: u64,
    /// No entry up to this index is in the log. A cut leaves the whole object that continues a base.
    pub(crate) log_after: u64,
    /// The chain has reached this index. It is after `tip` if the newest log objects are lost.
    pub(super) reached: u64,
    /// The entries that the log lacks before `tip`.
    gaps: Vec<Range>,
}

impl Contents {
    /// The ranges in one line.
    pub(crate) fn describe(&self) -> String {
        let ranges =
            self.ranges.iter().map(|Range { from, until }| format!("from {from} to {until}"));
        match Vec::from_iter(ranges).join(", and ") {
            text if text.is_empty() => "no moment yet, because no base is complete".to_owned(),
            text => text,
        }
    }

    /// Whether the chain up to this tip has no gap that is newer than these contents.
    pub(crate) const fn knows_gaps_of(&self, tip: &Tip) -> bool {
        tip.gap <= self.tip.gap || tip.gap <= self.log_after
    }

    /// Whether the end of the chain can be restored.
    pub(crate) fn restores_tip(&self) -> bool {
        self.ranges.last().is_some_and(|range| range.until.index >= self.reached)
    }

    /// Whether the last moment may depend on a bad object. It does not on a log object that begins
    /// before the newest base and has a sound one after it.
    pub(crate) fn may_hide_end(&self, fault: &Error) -> bool {
        let passed = self.bases.last().map_or(0, |base| base.at.index).min(self.tip.last.index);
        fault.object().and_then(|name| names::log_index(name)).is_none_or(|first| first > passed)
    }

    /// Removes the moments that need what these holes have lost.
    pub(crate) fn without(mut self, holes: &[Hole]) -> Self {
        let mut broken = Vec::new();
        for hole in holes {
            match hole {
                Hole::Entries { range, fault } if range.until.index > self.log_after => {
                    self.gaps.push(*range);
                    self.note(fault.clone());
                }
                Hole::Parts { base, fault } if self.bases.iter().any(|own| own.name == *base) => {
                    broken.push(base);
                    self.note(fault.clone());
                }
                // The hole is before the last cut, so no retained moment depends on it.
                _ => {}
            }
        }
        self.ranges.clear();
        for base in self.bases.iter().filter(|base| !broken.contains(&&base.name)) {
            if self.ranges.last().is_some_and(|range| range.until.index >= base.at.index) {
                continue;
            }
            let later = self.gaps.iter().filter(|gap| gap.until.index > base.at.index);
            let gap = later.min_by_key(|gap| gap.from.index);
            let end = gap.map_or(self.tip.last, |gap| gap.from);
            let until = if end.index > base.at.index { end } else { base.at };
            self.ranges.push(Range { from: base.at, until });
        }
        self
    }

    fn note(&mut self, fault: Error) {
        if !self.faults.contains(&fault) {
            self.faults.push(fault);
        }
    }

    /// Notes a bad object; any other error ends the reading.
    fn tolerate<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Err(error) if error.is_fault() => {
                self.note(error);
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

impl Archive {
    pub(crate) async fn contents(&self) -> Result<Contents, Error> {
        loop {
            let start = self.newest_start().await?;
            let contents = self.contents_from(start.unwrap_or(Start::FIRST)).await?;
            // A cut in the meantime makes objects look missing.
            if self.newest_start().await? == start {
                return Ok(contents);
            }
        }
    }

    async fn contents_from(&self, start: Start) -> Result<Contents, Error> {
        let log_after = start.log.saturating_sub(1);
        let mut contents = Contents { start: start.base, log_after, ..Contents::default() };
        // These objects are read only to record their damage as a fault.
        for name in [names::IDENTITY, &start.name()] {
            contents.tolerate(self.read::<IgnoredAny>(name).await)?;
        }
        self.read_bases(start, &mut contents).await?;
        self.read_tip(start, &mut contents).await?;
        self.check_end(&mut contents).await?;
        self.read_gaps(start, &mut contents).await?;
        // `without` also computes the ranges from the bases and the gaps.
        Ok(contents.without(&[]))
    }

    /// Takes the newest sound log object as the end of the chain.
    async fn read_tip(&self, start: Start, contents: &mut Contents) -> Result<(), Error> {
        let mut index = u64::MAX;
        while let Some(first) = self.log_at(start, index).await? {
            if let Some(last) = contents.tolerate(self.link(first).await)? {
                contents.tip = Tip::of(&last.content, last.hash);
                break;
            }
            let Some(before) = first.checked_sub(1) else { break };
            index = before;
        }
        Ok(())
    }

    /// Collects the gaps, newest first. Each one names the gap before it.
    async fn read_gaps(&self, start: Start, contents: &mut Contents) -> Result<(), Error> {
        let mut first = contents.tip.gap;
        while first >= start.log.max(1)
            && let Some(gap) = contents.tolerate(self.link(first).await)?
        {
            let link = gap.content;
            contents.gaps.push(Range { from: link.after, until: link.last });
            if first == start.log {
                contents.log_after = link.last.index;
            }
            first = link.earlier_gap.min(first - 1);
        }
        Ok(())
    }

    /// Notices the loss of the newest log objects. A hash is written only after its entry, and a
    /// base, which may be ahead of the chain, names the end that the chain had before it.
    async fn check_end(&self, contents: &mut Contents) -> Result<(), Error> {
        let end = contents.tip.last.index.max(contents.log_after);
        let hashes = self.hashes(end.saturating_add(1)).await?;
        let hashed = hashes.iter().flatten().map(|recorded| recorded.index);
        // The chain begins before the first base.
        let based = contents.bases.iter().map(|base| base.description.archived_index.max(1));
        let highest = hashed.chain(based).max().unwrap_or_default();
        contents.reached = contents.tip.last.index;
        // If the next object is there, it was written meanwhile.
        if highest > end && contents.tolerate(self.link(end + 1).await)?.is_none() {
            contents.reached = highest;
        }
        Ok(())
    }

    async fn read_bases(&self, start: Start, contents: &mut Contents) -> Result<(), Error> {
        let mut listed = self.store.children(names::BASES).await?;
        listed.retain(|name| names::index(name).is_some_and(|index| index >= start.base));
        if start != Start::FIRST
            && listed.first().and_then(|name| names::index(name)) != Some(start.base)
        {
            let name = format!("{}/{:020}-*", names::BASES, start.base);
            contents.faults.push(Error::Missing { name });
        }
        let known = || self.descriptions.lock().expect("no holder panics");
        known().retain(|name, _| listed.binary_search(name).is_ok());
        for name in listed {
            let cached = known().get(&name).cloned();
            let data = if cached.is_some() { cached } else { self.store.get(&name).await? };
            if let Some(object) = contents.tolerate(self.parse(&name, data.as_ref()))? {
                known().extend(data.map(|data| (name.clone(), data)));
                contents.bases.push(Base::new(name, object.content));
            }
        }
        Ok(())
    }
}
