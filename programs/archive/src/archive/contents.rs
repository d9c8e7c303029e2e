//! Which moments an archive can restore. It reads the bases' descriptions, the gaps and the newest
//! log object, so it needs no key, and does not notice damage elsewhere.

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
        self.ranges.last().is_some_and(|range| range.until.index >= self.tip.last.index)
    }

    /// Notes a bad object; any other error ends the reading.
    fn tolerate<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Err(error) if error.is_fault() => {
                self.faults.push(error);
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
        for name in [names::IDENTITY, &start.name()] {
            contents.tolerate(self.read::<IgnoredAny>(name).await)?;
        }
        self.read_bases(start, &mut contents).await?;
        let mut index = u64::MAX;
        while let Some(first) = self.log_at(start, index).await? {
            if let Some(last) = contents.tolerate(self.link(first).await)? {
                contents.tip = Tip::of(&last.content, last.hash);
                break;
            }
            let Some(before) = first.checked_sub(1) else { break };
            index = before;
        }
        // Newest first.
        let mut gaps = Vec::new();
        let mut first = contents.tip.gap;
        while first >= start.log.max(1)
            && let Some(gap) = contents.tolerate(self.link(first).await)?
        {
            let link = gap.content;
            gaps.push(Range { from: link.after, until: link.last });
            if first == start.log {
                contents.log_after = link.last.index;
            }
            first = link.earlier_gap.min(first - 1);
        }
        for base in &contents.bases {
            if contents.ranges.last().is_some_and(|range| range.until.index >= base.at.index) {
                continue;
            }
            let gap = gaps.iter().rfind(|gap| gap.until.index > base.at.index);
            let end = gap.map_or(contents.tip.last, |gap| gap.from);
            let until = if end.index > base.at.index { end } else { base.at };
            contents.ranges.push(Range { from: base.at, until });
        }
        Ok(contents)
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
