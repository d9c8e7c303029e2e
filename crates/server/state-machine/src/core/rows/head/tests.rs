//! The encoding of the head row.

use super::*;

#[test]
fn the_row_comes_back_and_another_format_is_refused() {
    let head = Head {
        index: LogIndex::new(9),
        term: Term::new(2),
        time: LogTime::from_millis(77),
        revision: Revision::new(5),
        compact_revision: Revision::new(3),
        kv: KvHead {
            revision: Revision::new(14),
            compact_revision: Revision::new(13),
            deleting_from: Revision::new(12),
        },
        position: Position::new(4),
        notices: 36,
        membership: Membership {
            voters: [NodeId::new(1), NodeId::new(2)].into(),
            outgoing: [NodeId::new(1)].into(),
            learners: [NodeId::new(3)].into(),
        },
        time_offset: Duration::from_millis(11),
        auth: AuthHead { version: 8, mode: Mode::Observe },
    };
    let counters = Counters {
        format: FEATURE_LEVEL,
        swept: Swept { revision: 2, changes: 3 },
        kv_swept: Swept { revision: 12, changes: 1 },
        left_revision: 11,
        left_changes: 4,
        retained: Some(Retained { age_ms: 9, ..Retained::default() }),
        newer_history: NewerHistory { after: 41, bytes: 42 },
        write_limits: Some(WriteLimits { keys: 37, bytes: 38, operations: 43 }),
        request_first: 7,
        request_next: 9,
        request_count: 2,
        request_bytes: 40,
        forgotten_ms: 76,
        restored: true,
        holds: RestoreHolds { wait_ms: 39, retention: true, ..RestoreHolds::default() },
        ended_sessions: 6,
        work_due_ms: 78,
        id_base: 77,
        deletion_bytes: 5,
        deleted_groups: 8,
        groups: 2,
        counted_position: 3,
        counting: true,
        prefix_rules: 19,
        auth_id: 20,
        users: 21,
        roles: 22,
        namespaces: 23,
        counting_namespaces: 24,
        namespace_requests: 25,
        request_windows: 26,
        request_tick: 27,
        last_expired_window: 28,
        counts: Counts { keys: 29, sessions: 30, locks: 31 },
        decisions: Decisions { first: 32, next: 33, has_timer: true, commits: 34, aborts: 35 },
    };
    assert_eq!(decode(&encode(&head, &counters)).unwrap(), (head, counters));
    let error = decode(&HeadRow { format: 99, ..HeadRow::default() }.encode_to_vec());
    assert!(error.unwrap_err().message().contains("feature level 99"));
    let earlier = HeadRow { format: FEATURE_LEVEL, draft: 0, ..HeadRow::default() };
    assert!(decode(&earlier.encode_to_vec()).unwrap_err().message().contains("draft 0"));
}
