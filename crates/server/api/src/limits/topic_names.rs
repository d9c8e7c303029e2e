//! The names of the topic ids that Kafka's clients have used at this node, up to a limit.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use quorate_proto::{command::v1::Refusal, is_legal_topic};

/// How many names a node remembers. At this number it forgets all.
const REMEMBERED_MAX: usize = 32_768;

/// The names of the ids that clients have used at this node.
#[derive(Debug, Default)]
pub(crate) struct TopicNames(Mutex<BTreeMap<[u8; 16], String>>);

impl TopicNames {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<[u8; 16], String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The remembered names of these ids that are in a namespace.
    pub(crate) fn recall(&self, ids: &[[u8; 16]], prefix: &str) -> BTreeMap<[u8; 16], String> {
        let names = self.lock();
        let is_own = |name: &&String| name.strip_prefix(prefix).is_some_and(is_legal_topic);
        ids.iter().filter_map(|id| Some((*id, names.get(id).filter(is_own)?.clone()))).collect()
    }

    pub(crate) fn remember(&self, ids: &[[u8; 16]], found: &[Result<String, Refusal>]) {
        let mut names = self.lock();
        if names.len() + ids.len() > REMEMBERED_MAX {
            names.clear();
        }
        names
            .extend(ids.iter().zip(found).filter_map(|(id, name)| Some((*id, name.clone().ok()?))));
    }
}
