//! The model of topic ids: a topic keeps its id, no other topic ever has it, and it leads to the topic.

use std::collections::{BTreeMap, BTreeSet};

use super::step::{READABLE, Step};
use crate::invariants::Broken;
use quorate_proto::command::v1::command::Op;

const RULE: &str = "topic-id";

/// The ids that commands about topics have left.
#[derive(Debug, Default)]
pub(super) struct TopicIds {
    /// The ids of the topics that are stored. A mere stream changes its id when it is deleted.
    stored: BTreeMap<String, [u8; 16]>,
    used: BTreeSet<[u8; 16]>,
}

impl TopicIds {
    /// Follows the erasure of a stream's name, which may delete its topic.
    pub(super) fn erase(&mut self, stream: &str) {
        self.stored.remove(stream);
    }

    pub(super) fn follow(&mut self, step: &Step<'_>) -> Result<(), Broken> {
        let Some((op, _)) = step.call else { return Ok(()) };
        if step.refusal().is_some() {
            return Ok(());
        }
        let name = match op {
            Op::CreateTopic(request) => &request.name,
            Op::AlterTopic(request) => &request.name,
            Op::Produce(request) => &request.topic,
            Op::DeleteTopic(request) => {
                self.stored.remove(&request.name);
                return Ok(());
            }
            _ => return Ok(()),
        };
        let topic = step.view.topics(core::slice::from_ref(name)).expect(READABLE).remove(0);
        let Ok(topic) = topic else {
            return Ok(());
        };
        let is_new = self.used.insert(topic.id);
        if matches!(op, Op::CreateTopic(_)) {
            step.require(is_new, RULE, || "an earlier topic had the id".to_owned())?;
            self.stored.insert(name.clone(), topic.id);
        }
        let is_kept = self.stored.get(name).is_none_or(|id| *id == topic.id);
        step.require(is_kept, RULE, || "the id has changed".to_owned())?;
        let prefix = &name[..name.find('/').map_or(0, |slash| slash + 1)];
        let found = step.view.find_topic_ids(prefix, [topic.id].into()).expect(READABLE);
        step.require(found.get(&topic.id) == Some(name), RULE, || format!("it leads to {found:?}"))
    }
}
