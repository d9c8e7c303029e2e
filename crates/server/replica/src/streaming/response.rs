//! Responses of watches on keys, in the form of the API.

use crate::streaming::{
    changes::Changes,
    steps::{Local, Update},
};
use quorate_proto::kv::v1::{KvEvent, WatchResponse};

impl<N: Local> From<Update<Changes<N>>> for WatchResponse {
    fn from(update: Update<Changes<N>>) -> Self {
        Self {
            events: update.items.into_iter().map(KvEvent::from).collect(),
            revision: update.read_position.whole().value(),
            caught_up: update.caught_up,
            fell_behind: update.fell_behind,
            fragment: update.fragment,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Handle;
    use quorate_proto::kv::v1::{KeyValue, kv_event::Kind};
    use quorate_state_machine::{Change, ChangeKind, ChangePosition, Keyspace};
    use quorate_types::Revision;

    fn update(kind: ChangeKind, changes: u32) -> Update<Changes<Handle>> {
        let kv = |revision| KeyValue { mod_revision: revision, ..Default::default() };
        let change = Change {
            keyspace: Keyspace::User,
            kind,
            kv: kv(6),
            sub: 0,
            replaced: Revision::new(4),
            prev: Some(kv(4)),
        };
        Update {
            items: vec![change],
            read_position: ChangePosition {
                revision: Revision::new(if changes > 0 { 5 } else { 6 }),
                changes,
            },
            caught_up: false,
            fell_behind: true,
            fragment: changes > 0,
        }
    }

    #[test]
    fn a_change_is_answered_with_what_it_replaced() {
        let response = WatchResponse::from(update(ChangeKind::Put, 0));
        assert_eq!((response.revision, response.caught_up, response.fell_behind), (6, false, true));
        assert_eq!((response.events[0].kind(), response.fragment), (Kind::Put, false));
        assert_eq!(response.events[0].prev_kv.as_ref().map(|kv| kv.mod_revision), Some(4));
        let response = WatchResponse::from(update(ChangeKind::Delete, 0));
        assert_eq!(response.events[0].kind(), Kind::Delete);
    }

    #[test]
    fn a_part_of_a_revision_names_the_revision_before_as_the_last_whole_one() {
        let response = WatchResponse::from(update(ChangeKind::Put, 1));
        assert_eq!((response.revision, response.fragment), (5, true));
    }
}
