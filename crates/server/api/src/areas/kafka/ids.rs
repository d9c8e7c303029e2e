//! Finds topics by their ids. The node remembers the names that it has found, and confirms each in its
//! state, so a fetch reads one row more and never sees an earlier topic or another namespace's.

use std::collections::BTreeMap;

use super::{Each, Kafka, SHORT_PARTITIONS_MAX, check_count, replace_unconfirmed, unknown_id};
use crate::{call::Call, operation::Permission};
use quorate_proto::command::v1::Refusal;
use quorate_replica::to_refusal;
use quorate_state_machine::View;

impl Kafka<'_> {
    /// The full names of the topics with these ids. A result is `TOPIC_NOT_FOUND` unless the topic is in
    /// the caller's namespace and the caller may read or write it, or `NO_QUORUM` if this node cannot
    /// confirm that.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`; `TOO_LARGE` above [`NAMES_MAX`](super::NAMES_MAX) ids.
    pub async fn topic_names(
        self,
        ids: Vec<[u8; 16]>,
        call: &Call,
    ) -> Result<Each<String>, Refusal> {
        check_count(ids.len())?;
        let api = self.api;
        let prefix = self.namespace(call);
        let known = api.topic_names.recall(&ids, &prefix);
        if ids.iter().all(|id| known.contains_key(id)) {
            let found = if ids.len() <= SHORT_PARTITIONS_MAX {
                let read = |view: &View| confirm(view, &ids, &known);
                api.read_as(call, &Permission::Credential, read).await?
            } else {
                let ids = ids.clone();
                let known = known.clone();
                let read = move |view: &View| confirm(view, &ids, &known);
                api.scan_as(call, &Permission::Credential, read).await?
            };
            if found.iter().all(Result::is_ok) {
                return Ok(found);
            }
        }
        let catch_up = self.try_catch_up(call).await;
        let wanted = ids.clone();
        let read = move |view: &View| {
            let missing = wanted.iter().filter(|id| !known.contains_key(*id)).copied().collect();
            let mut names = view.find_topic_ids(&prefix, missing).map_err(to_refusal)?;
            names.extend(known.clone());
            confirm(view, &wanted, &names)
        };
        let found = api.scan_as(call, &Permission::Credential, read).await?;
        api.topic_names.remember(&ids, &found);
        Ok(replace_unconfirmed(found, &catch_up))
    }
}

fn confirm(
    view: &View,
    ids: &[[u8; 16]],
    names: &BTreeMap<[u8; 16], String>,
) -> Result<Each<String>, Refusal> {
    confirm_with(ids, names, |name, id| view.has_topic_id(name, id).map_err(to_refusal))
}

/// Checks each id once: a request may repeat it, and the check covers the grants of each partition.
fn confirm_with(
    ids: &[[u8; 16]],
    names: &BTreeMap<[u8; 16], String>,
    mut has_id: impl FnMut(&str, [u8; 16]) -> Result<bool, Refusal>,
) -> Result<Each<String>, Refusal> {
    let mut confirmed = BTreeMap::new();
    for (id, name) in names {
        if has_id(name, *id)? {
            confirmed.insert(id, name);
        }
    }
    let name_of = |id| confirmed.get(id).map(|name| (*name).clone()).ok_or_else(unknown_id);
    Ok(ids.iter().map(name_of).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_id_is_checked_once_and_answered_each_time() {
        let names = BTreeMap::from([([1; 16], "own".to_owned()), ([2; 16], "denied".to_owned())]);
        let (ids, mut checks) = ([[2; 16], [1; 16], [3; 16]].repeat(3), 0);
        let found = confirm_with(&ids, &names, |name, _| {
            checks += 1;
            Ok(name == "own")
        });
        let found = Vec::from_iter(found.iter().flatten().map(|name| name.as_deref().ok()));
        assert_eq!((found, checks), ([None, Some("own"), None].repeat(3), 2));
    }
}
