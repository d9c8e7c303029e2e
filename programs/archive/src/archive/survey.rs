//! Finds the missing parts of bases and log objects, without reading all others.
//!
//! Log objects are numbered. If two numbers differ by as much as the objects' positions in a
//! listing, none between them is missing. So a sound page of a listing costs one read.

use super::{
    contents::{Contents, Hole, Range},
    error::Error,
    moment::Moment,
    names::{self, Start},
    open::Archive,
};
use crate::store::PAGE_NAMES;

/// One pass over the chain, from its oldest object on.
#[derive(Default)]
pub(crate) struct Survey {
    /// The first index of the last object that it has passed.
    passed: u64,
    /// The end and the number of the last sound one.
    last: Moment,
    number: Option<u64>,
    pub(crate) holes: Vec<Hole>,
}

impl Archive {
    /// Like [`Archive::contents`], but without the moments that need a missing object.
    pub(crate) async fn surveyed_contents(&self) -> Result<Contents, Error> {
        let mut survey = Survey::default();
        while !self.survey_page(&mut survey).await? {}
        Ok(self.contents().await?.without(&survey.holes))
    }

    /// Continues a survey, and returns whether it is complete. Cancel-safe.
    pub(crate) async fn survey_page(&self, survey: &mut Survey) -> Result<bool, Error> {
        let deleted = self.newest_start().await?.unwrap_or(Start::FIRST).log.saturating_sub(1);
        if survey.passed < deleted {
            let last = Moment { index: deleted, time_ms: 0 };
            *survey = Survey { passed: deleted, last, ..Survey::default() };
        }
        let page = self.store.list(names::LOG, &names::log(survey.passed)).await?;
        let listed = page.iter().filter_map(|object| names::log_index(&object.name));
        let firsts = Vec::from_iter(listed.filter(|first| *first > survey.passed));
        let mut rest = &firsts[..];
        // A galloping search: the step doubles while the numbers fit the listing, and is halved
        // when they do not, until a single step isolates the hole.
        let mut step = if survey.number.is_some() { rest.len() } else { 1 };
        while !rest.is_empty() {
            step = step.min(rest.len());
            let link = match self.link(rest[step - 1]).await {
                Ok(object) => Some(object.content),
                // The next sound object shows the hole.
                Err(error) if error.is_fault() => None,
                Err(error) => return Err(error),
            };
            let expected = survey.number.map(|number| number + step as u64);
            if step > 1 && link.as_ref().is_none_or(|link| Some(link.number) != expected) {
                step /= 2;
                continue;
            }
            if let Some(link) = link {
                if step == 1 && link.after.index > survey.last.index {
                    let range = Range { from: survey.last, until: link.after };
                    survey.holes.extend(self.confirm_hole(range).await?);
                }
                survey.last = link.last;
                survey.number = Some(link.number);
            }
            survey.passed = rest[step - 1];
            rest = &rest[step..];
            step *= 2;
        }
        if page.len() >= PAGE_NAMES && !firsts.is_empty() {
            return Ok(false);
        }
        for base in self.contents().await?.bases {
            if let Some(name) = self.missing_part(&base).await? {
                survey.holes.push(Hole::Parts { base: base.name, fault: Error::Missing { name } });
            }
        }
        Ok(true)
    }

    /// Reads the first object of a suspected hole: a listing can miss one that is written meanwhile.
    async fn confirm_hole(&self, range: Range) -> Result<Option<Hole>, Error> {
        match self.link(range.from.index + 1).await {
            Ok(_) => Ok(None),
            Err(fault) if fault.is_fault() => Ok(Some(Hole::Entries { range, fault })),
            Err(error) => Err(error),
        }
    }
}
