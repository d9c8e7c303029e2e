//! Checks events: an append with a condition took place only if the condition held, and a read with
//! a filter finds what a complete read finds.

use std::collections::{BTreeSet, btree_map::Entry};

use crate::invariants::{Broken, Checks, recorded::recorded};
use quorate_proto::event::v1::{EventFilter, RecordedEvent};
use quorate_state_machine::{Applied, Selection, View, selects};

/// The prefix of tags that only one event may have, because each append that uses one requires that
/// no event has it.
pub(crate) const ONCE: &str = "once:";

/// The second stream to which these appends write, in the same step.
pub(crate) const SECOND: &str = "second";

/// The payload in the second stream, which names the first event.
pub(crate) fn second_event(data: &[String]) -> Option<String> {
    data.first().map(|first| format!("{first}+"))
}

impl Checks {
    /// Checks the events of a run of entries.
    pub(crate) fn appended_once(&mut self, applied: &Applied) -> Result<(), Broken> {
        let events = recorded(applied);
        let of_second = events.iter().filter(|event| event.stream == SECOND);
        let seconds: BTreeSet<_> = of_second.map(RecordedEvent::data).collect();
        for event in &events {
            let first = String::from_utf8_lossy(event.data()).into_owned();
            if event.tags.iter().any(|tag| tag.starts_with(ONCE))
                && second_event(&[first]).is_none_or(|second| !seconds.contains(second.as_bytes()))
            {
                let message = format!(
                    "position {} was appended without its event in a second stream",
                    event.position
                );
                return Err(Broken::new("append-atomic", message));
            }
            for tag in event.tags.iter().filter(|tag| tag.starts_with(ONCE)) {
                match self.once.entry(tag.clone()) {
                    Entry::Vacant(free) => drop(free.insert(event.position)),
                    Entry::Occupied(first) if *first.get() != event.position => {
                        let message = format!(
                            "position {} has the tag {tag} like position {}",
                            event.position,
                            first.get()
                        );
                        return Err(Broken::new("append-condition", message));
                    }
                    Entry::Occupied(_) => {}
                }
            }
        }
        Ok(())
    }

    /// Checks the index of types and tags in a state.
    pub(crate) fn filters_agree(view: &View) -> Result<(), Broken> {
        let readable = "memory is readable";
        let all = view.events("", 0, usize::MAX, usize::MAX).expect(readable);
        let of_type =
            |kind: &String| EventFilter { types: vec![kind.clone()], ..Default::default() };
        let of_tag = |tag: &String| EventFilter { tags: vec![tag.clone()], ..Default::default() };
        let types: BTreeSet<_> = all.iter().map(|event| &event.r#type).collect();
        let tags: BTreeSet<_> = all.iter().flat_map(|event| &event.tags).collect();
        for filter in types.into_iter().map(of_type).chain(tags.into_iter().map(of_tag)) {
            let filters = core::slice::from_ref(&filter);
            let expected: Vec<u64> = all
                .iter()
                .filter(|event| selects(filters, event))
                .map(|event| event.position)
                .collect();
            let of = Selection { filters, ..Selection::default() };
            let page = view.event_page(&of, 0, usize::MAX, usize::MAX).expect(readable);
            let found: Vec<u64> = page.events.iter().map(|event| event.position).collect();
            if found != expected {
                let message = format!("{filter:?} finds {found:?} instead of {expected:?}");
                return Err(Broken::new("filter-complete", message));
            }
        }
        Ok(())
    }
}
