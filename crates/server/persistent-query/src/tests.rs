//! Runs owners against a state machine, without a cluster.

mod tables;

use std::{collections::BTreeSet, sync::Arc};

use super::*;
use quorate_proto::{
    command::v1::{
        AssignQueries, CatalogChanged, CommitQuery, Done, Refusal, command::Op, outcome,
    },
    event::v1::{AppendRequest, DeleteStreamRequest, Event},
    sql::v1::{ListQueriesRequest, QueryState, QueryStatus},
};
use quorate_state_machine::{Machine, MachineConfig, restore, testing::Harness};
use quorate_types::{Duration, Instant, NodeId, SessionId};

const SOURCE: &str = "CREATE SOURCE t (n INT, ts TIMESTAMP(3) METADATA FROM 'event_time', \
    arrived AS PROCTIME(), WATERMARK FOR ts AS ts) FROM STREAM PREFIX 'in'";

fn windows(time: &str) -> String {
    format!(
        "SELECT n FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR({time}), INTERVAL '1' MINUTE)) \
         GROUP BY n, window_start, window_end"
    )
}

/// One node with the query `q`, which writes to the stream `out`.
struct Node {
    h: Harness,
    id: u64,
    owner: Option<Owner>,
    commits: Vec<CommitQuery>,
}

impl Node {
    fn new(options: &str, select: &str) -> Self {
        let mut node = Self { h: Harness::new(), id: 0, owner: None, commits: Vec::new() };
        node.sql(SOURCE).unwrap();
        node.sql(&format!("CREATE QUERY q {options} AS INSERT INTO STREAM 'out' {select}"))
            .unwrap();
        node
    }

    fn sql(&mut self, sql: &str) -> Result<(), Refusal> {
        let definitions = Definitions::read(&self.h.view()).unwrap();
        let op = definitions.change(sql, &definitions.statement(sql)?, "")?.unwrap();
        assert_eq!(self.h.outcome(op), CatalogChanged { changed: true, replaced: false }.into());
        self.restart();
        Ok(())
    }

    fn restart(&mut self) {
        let offer = self.h.outcome(Op::AssignQueries(AssignQueries {
            node_id: 1,
            session_id: 0,
            ..Default::default()
        }));
        let Some(outcome::Result::OpenSession(opened)) = offer.result else { panic!("{offer:?}") };
        let share = self.h.view().query_share(NodeId::new(1), SessionId::new(opened.session_id));
        let query = share.unwrap().queries.pop().inspect(|query| self.id = query.id);
        self.owner = query.map(|query| Owner::new(query, EntrySize::default()));
    }

    /// Appends each event as a write of its own.
    fn append_each(&mut self, stream: &str, numbers: impl IntoIterator<Item = u64>) {
        numbers.into_iter().for_each(|n| self.append(stream, [n]));
    }

    fn append(&mut self, stream: &str, numbers: impl IntoIterator<Item = u64>) {
        let event = |n| Event {
            r#type: "E".into(),
            data: Some(format!("{{\"n\":{n}}}").into()),
            ..Event::default()
        };
        for events in numbers.into_iter().map(event).collect::<Vec<_>>().chunks(1_000) {
            let (stream, events) = (stream.into(), events.to_vec());
            self.h.apply(Op::Append(AppendRequest { stream, events, ..Default::default() }));
        }
    }

    fn delete(&mut self, stream: &str) {
        let stream = stream.into();
        self.h.apply(Op::DeleteStream(DeleteStreamRequest { stream, ..Default::default() }));
    }

    /// Applies the owner's next command; `None` if it has none.
    fn step(&mut self) -> Option<()> {
        let (view, owner) = (self.h.view(), self.owner.as_mut()?);
        let now = Instant::ZERO.after(Duration::from_millis(self.h.now_ms));
        let mut has_read = false;
        let op = loop {
            match owner.step(now, &view).unwrap() {
                OwnerStep::Continue => has_read &= !owner.events().selections().is_empty(),
                OwnerStep::Propose(op) => break op,
                OwnerStep::Read { after, .. } if !has_read => {
                    owner.deliver(Batch {
                        log_time: Some(self.h.now_ms.cast_signed()),
                        trimmed: view.query_trimmed(self.id).unwrap(),
                        removed_tombstone: view.query_removed_tombstone(self.id).unwrap(),
                        ..owner.events().read(&view, after, usize::MAX).unwrap()
                    });
                    has_read = true;
                }
                OwnerStep::Read { .. } | OwnerStep::Stop => return None,
            }
        };
        drop(view);
        let outcome = self.h.outcome(op.clone());
        if let Op::CommitQuery(commit) = op {
            assert_eq!(outcome, Done {}.into());
            self.commits.push(commit);
        }
        Some(())
    }

    /// Steps the owner until it asks for events. Returns whether they may come from the feed.
    fn until_read(&mut self) -> bool {
        loop {
            match self.owner.as_mut().unwrap().step(Instant::ZERO, &self.h.view()).unwrap() {
                OwnerStep::Read { from_feed, .. } => return from_feed,
                step => assert!(matches!(step, OwnerStep::Continue), "{step:?}"),
            }
        }
    }

    fn run(&mut self, after_ms: u64) {
        self.h.now_ms += after_ms;
        while self.step().is_some() {}
    }

    /// Runs the query until it has committed everything, and returns the column `n` of its output.
    fn output(&mut self) -> Vec<u64> {
        self.run(1_000);
        self.run(1_000);
        let events = self.h.view().events("out", 0, usize::MAX, usize::MAX).unwrap();
        let n = |data| str::from_utf8(data).ok()?.split([':', ',', '}']).nth(1)?.parse().ok();
        events.iter().map(|event| n(event.data()).unwrap()).collect()
    }

    fn status(&self) -> QueryStatus {
        self.h.view().queries(&ListQueriesRequest::default()).unwrap().queries.remove(0)
    }

    /// Runs the statement that the reason of the pause advises.
    fn follow_advice(&mut self, about: &str) {
        let status = self.status();
        assert!(
            status.state() == QueryState::Paused && status.reason.contains(about),
            "{status:?}"
        );
        self.sql(&status.reason.split_once(", run ").unwrap().1.replace("...", "64MiB")).unwrap();
        assert_eq!(self.status().reason, "");
    }
}

#[test]
fn a_busy_query_commits_one_entry_a_second_and_an_idle_one_nearly_none() {
    let mut node = Node::new("", "SELECT DISTINCT n FROM t");
    for n in 0..100 {
        node.append("in", [n]);
        node.run(100);
    }
    assert_eq!(node.commits.len(), 10);
    let whole = |of: &CommitQuery| of.progress.is_some() && of.events.len() == 10;
    assert!(node.commits[2..].iter().all(whole));
    assert_eq!(node.output(), Vec::from_iter(0..100));
    node.commits.clear();
    for n in 0..600 {
        node.append("other", (n < 50).then_some(n));
        node.run(1_000);
    }
    assert_eq!(node.commits.len(), 2);
}

#[test]
fn a_window_larger_than_an_entry_is_emitted_once_wherever_its_owner_crashes() {
    const KEYS: usize = 2_100;
    for crash_after in 0..7 {
        let mut node = Node::new("", &windows("ts"));
        node.append("in", 0..KEYS as u64);
        assert!(node.output().is_empty());
        node.h.now_ms += 60_000;
        node.append("in", [0]);
        for _ in 0..crash_after {
            node.step().expect("three parts are staged, then appended");
        }
        node.restart();
        let output = node.output();
        assert_eq!((output.len(), BTreeSet::from_iter(&output).len()), (KEYS, KEYS));
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_state_that_is_larger_than_an_entry_is_committed_in_parts_and_stored_once() {
    let select = "SELECT n FROM t GROUP BY n, REPEAT('x', 100000 + n) HAVING COUNT(*) = 10";
    let mut node = Node::new("", select);
    for round in 1..=10 {
        node.append("in", 0..10);
        assert_eq!(node.output().len(), if round == 10 { 10 } else { 0 });
        // A group's text is in its key and in its row.
        assert!((2_000_000..2_500_000).contains(&node.status().progress.unwrap().state_bytes));
        node.restart();
    }
    // A part may exceed the size by its last row.
    let bytes_max = EntrySize::default().bytes + 150_000;
    assert!(node.commits.iter().all(|part| prost::Message::encoded_len(part) <= bytes_max));
    assert!(node.commits.iter().any(|part| part.progress.is_none()));
}

#[test]
fn a_state_outgrows_the_memory_and_a_new_owner_loads_none_of_it() {
    const KEYS: u64 = 10_000;
    let select = "SELECT n FROM t GROUP BY n HAVING COUNT(*) = 2";
    let mut node = Node::new("WITH ('max-memory' = '1MiB')", select);
    let memory = |node: &Node| node.owner.as_ref().unwrap().memory_bytes();
    node.owner.as_mut().unwrap().set_cache_bytes(100_000);
    for first in (0..KEYS).step_by(500) {
        node.append("in", first..first + 500);
        assert!(node.output().is_empty());
        assert!(memory(&node) < 150_000, "{} bytes", memory(&node));
    }
    node.restart();
    node.commits.clear();
    node.append("in", [7, KEYS - 1, KEYS]);
    assert_eq!(node.output(), [7, KEYS - 1]);
    assert!(memory(&node) < 20_000, "{} bytes", memory(&node));
    let written: usize = node.commits.iter().map(|part| part.state_changes.len()).sum();
    assert!(written <= 5, "three groups and the header have changed, not {written} rows");
}

#[test]
fn the_cache_does_not_count_against_the_limit_of_a_step() {
    let mut node = Node::new("WITH ('max-memory' = '128KiB')", "SELECT DISTINCT n FROM t");
    node.owner.as_mut().unwrap().set_cache_bytes(1 << 20);
    (0..20).for_each(|batch| node.append("in", batch * 100..(batch + 1) * 100));
    assert_eq!(node.output().len(), 2_000);
    assert!(node.owner.unwrap().memory_bytes() > 128 << 10);
}

#[test]
fn malformed_events_pause_the_query_before_their_write_and_can_be_skipped_one_by_one() {
    let mut node = Node::new("", "SELECT n FROM t");
    node.append("in", [1, 2]);
    node.append("in", [3, 1 << 40, 1 << 40, 4]);
    for position in [4, 5] {
        assert_eq!(node.output(), [1, 2]);
        node.follow_advice(&format!("position {position} does not fit"));
    }
    assert_eq!(node.output(), [1, 2, 3, 4]);
    assert_eq!(node.status().omissions.unwrap().skipped_positions, [4, 5]);
}

#[test]
fn a_query_pauses_only_if_an_expression_fails_at_the_end_of_a_write_and_is_not_advised_to_skip() {
    let mut node = Node::new("", "SELECT 12 / MOD(SUM(n), 5) AS n FROM t HAVING COUNT(*) > 0");
    node.append("in", [5, 1, 4, 2]);
    node.append("in", [1, 2]);
    node.append("in", [1]);
    for _ in 0..2 {
        assert_eq!(node.output(), [6]);
        let reason = node.status().reason;
        assert!(reason.starts_with("at position 6: division by zero"), "{reason}");
        assert!(reason.contains("NULLIF") && !reason.contains("skip"), "{reason}");
        node.sql("RESUME QUERY q").unwrap();
    }
}

#[test]
fn a_result_that_no_event_can_hold_pauses_the_query() {
    let mut node = Node::new("", "SELECT n, REPEAT('x', n) AS x, REPEAT('y', n) AS y FROM t");
    node.append_each("in", [500_000, 600_000, 1]);
    assert_eq!(node.output(), [500_000]);
    assert!(node.status().reason.contains("more than the 1048576 bytes"));
    node.sql("RESUME QUERY q WITH ('skip-position' = '2')").unwrap();
    assert_eq!(node.output(), [500_000, 1]);
}

#[test]
fn a_step_beyond_the_memory_pauses_the_query_until_the_limit_is_higher() {
    let mut node = Node::new("WITH ('max-memory' = '8KiB')", "SELECT DISTINCT n FROM t");
    node.append_each("in", 0..200);
    node.append("in", 200..1_000);
    assert_eq!(node.output(), Vec::from_iter(0..200));
    node.follow_advice("the memory of the query exceeds its limit of 8192 bytes");
    assert_eq!(node.output(), Vec::from_iter(0..1_000));
}

#[test]
fn only_input_that_is_deleted_unread_after_the_start_pauses_the_query() {
    let mut node = Node::new("", "SELECT n FROM t");
    node.append("in-a", [0]);
    node.delete("in-a");
    node.append("in-a", [1]);
    assert_eq!(node.output(), [1]);
    node.delete("in-a");
    node.append("other", [0]);
    node.delete("other");
    node.append("in-a", [2]);
    assert_eq!(node.output(), [1, 2]);
    node.append("in-b", [3]);
    node.append("in-a", [4]);
    node.delete("in-b");
    assert_eq!(node.output(), [1, 2]);
    node.follow_advice("were deleted");
    assert_eq!(node.output(), [1, 2, 4]);
}

#[test]
fn a_deleted_output_stream_continues_with_the_next_result() {
    let mut node = Node::new("", "SELECT DISTINCT n FROM t");
    node.append("in", [1]);
    assert_eq!(node.output(), [1]);
    node.delete("out");
    node.append("in", [1, 2]);
    assert_eq!(node.output(), [2]);
}

#[test]
fn log_time_closes_a_window_once_without_another_event() {
    let mut node = Node::new("", &windows("arrived"));
    node.append("in", [7]);
    assert!(node.output().is_empty());
    for _ in 0..2 {
        node.restart();
        node.run(60_000);
        assert_eq!(node.output(), [7]);
    }
}

#[test]
fn a_restored_query_has_no_owner_and_continues_with_its_state() {
    let mut node = Node::new("", "SELECT DISTINCT n FROM t");
    node.append("in", [1]);
    assert_eq!(node.output(), [1]);
    node.append("in", [1, 2]);
    restore(node.h.store.as_ref(), "a backup").unwrap();
    let store = Arc::clone(&node.h.store);
    node.h.machine = Machine::open(store, MachineConfig::default()).unwrap();
    assert_eq!(node.status().state(), QueryState::Starting);
    node.restart();
    assert_eq!(node.output(), [1, 2]);
}

#[test]
fn a_wrong_option_is_refused_with_its_place() {
    let mut node = Node::new("", "SELECT n FROM t");
    for (option, message) in [
        ("'max-mem' = '1MiB'", "unknown option 'max-mem'; expected 'max-memory'"),
        ("'max-memory' = '5GiB'", "'max-memory' is '5GiB'; expected a size from '1KiB' to '4GiB'"),
        ("'on-trimmed' = 'yes'", "'on-trimmed' is 'yes'; expected 'fail' or 'skip'"),
        ("'skip-position' = '-1'", "'skip-position' is '-1'; expected the position"),
        ("'on-error' = 'yes'", "'on-error' is 'yes'; expected 'fail' or 'skip'"),
        ("'max-state' = '2MiB'", "'max-state' no longer exists"),
        ("'late-stream' = 'x'", "only CREATE QUERY"),
    ] {
        let refusal = node.sql(&format!("RESUME QUERY q\nWITH ({option})")).unwrap_err();
        assert!(
            refusal.message.starts_with(&format!("line 2, column 7: {message}")),
            "{refusal:?}"
        );
    }
}

#[test]
fn a_query_that_pauses_before_its_first_commit_misses_only_what_is_deleted_later() {
    for deletes in [false, true] {
        let mut node = Node::new("", "SELECT 12 / n AS n FROM t");
        node.append("in", [1]);
        node.delete("in");
        node.append("in", [1 << 40, 2]);
        assert!(node.output().is_empty() && node.commits.is_empty());
        if deletes {
            node.delete("in");
        }
        node.follow_advice("does not fit");
        assert_eq!(node.output().len(), usize::from(!deletes));
        assert_eq!(node.status().reason.contains("were deleted"), deletes);
    }
}

#[test]
fn a_replay_may_read_the_feed_and_keeps_its_reason_if_the_input_is_gone() {
    let mut node = Node::new("", "SELECT n FROM t");
    node.sql("DROP QUERY q").unwrap();
    node.append("in", [1]);
    node.sql("INSERT INTO STREAM 'out' SELECT 12 / n AS n FROM t").unwrap();
    assert!(!node.until_read());
    assert_eq!(node.output(), [12]);
    node.append_each("in", [2, 0]);
    let events =
        node.h.view().merged_page(&["in"], &[], 1, usize::MAX).unwrap().unwrap().events.into();
    node.owner.as_mut().unwrap().deliver(Batch { events, position: 4, ..Batch::default() });
    node.delete("in");
    assert!(node.until_read());
    assert_eq!(node.output(), [12]);
    let reason = node.status().reason;
    assert!(reason.contains("division by zero") && reason.contains("were deleted"), "{reason}");
}

#[test]
fn a_paused_query_appends_what_it_has_committed_and_nothing_more() {
    let mut node = Node::new("", &windows("ts"));
    for keys in [2_100, 1, 1] {
        node.append("in", 0..keys);
        node.h.now_ms += 60_000;
    }
    while node.status().progress.unwrap().rows == 0 {
        node.step().unwrap();
    }
    node.sql("PAUSE QUERY q").unwrap();
    assert_eq!(node.output().len(), 2_100);
    assert_eq!((node.status().state(), node.status().node_id), (QueryState::Paused, 0));
    node.sql("RESUME QUERY q").unwrap();
    assert_eq!(node.output().len(), 2_101);
}

#[test]
fn an_error_in_the_result_of_a_window_does_not_blame_the_event_that_closes_it() {
    for time in ["ts", "arrived"] {
        let mut node = Node::new("", &windows(time).replace("SELECT n", "SELECT 1 / SUM(n) AS x"));
        node.append("in", [0]);
        node.h.now_ms += 60_000;
        node.append("in", [1]);
        assert!(node.output().is_empty());
        let reason = node.status().reason;
        assert!(reason.contains("division by zero") && !reason.contains("skip"), "{reason}");
    }
}

#[test]
fn a_query_at_its_limit_ignores_bad_and_deleted_input() {
    let mut node = Node::new("", "SELECT n FROM t LIMIT 2");
    node.append("in", [1, 2, 1 << 40]);
    assert_eq!(node.output(), [1, 2]);
    node.append("in", [3]);
    node.delete("in");
    node.restart();
    assert_eq!((node.output(), node.status().state()), (vec![1, 2], QueryState::Running));
}

#[test]
fn on_error_of_a_query_overrides_its_source_and_all_skipped_events_are_counted() {
    let mut node = Node::new("WITH ('skip-position' = '1')", "SELECT n FROM t");
    node.append("in", [1, 1 << 40, 1 << 40, 2]);
    assert!(node.output().is_empty() && node.status().reason.contains("'on-error' = 'skip'"));
    node.sql("RESUME QUERY q WITH ('on-error' = 'skip')").unwrap();
    assert_eq!(node.output(), [2]);
    assert_eq!(node.status().progress.map(|of| (of.events, of.skipped)), Some((4, 3)));

    node.sql("DROP QUERY q").unwrap();
    node.sql("CREATE SOURCE u (n INT) FROM STREAM 'in' WITH ('on-error' = 'skip')").unwrap();
    let strict = "WITH ('on-error' = 'fail') AS INSERT INTO STREAM 'out' SELECT n FROM u";
    node.sql(&format!("CREATE QUERY q {strict}")).unwrap();
    node.run(1_000);
    node.follow_advice("position 2 does not fit");
}

#[test]
fn the_state_of_a_commit_counts_as_memory_until_its_last_part_is_taken() {
    let mut outbox = outbox::Outbox::default();
    outbox.set_state((0..3).map(|key| (vec![key], Some(vec![0; 1_000]))).collect()).unwrap();
    for rows in [2, 1, 0] {
        outbox.take_part(EntrySize { bytes: 10, events: 1 });
        assert_eq!(outbox.memory_bytes() / 1_000, rows);
    }
    assert!(outbox.set_state(vec![(vec![1], Some(vec![0; 4 << 20]))]).is_err());
}

#[test]
fn an_outbox_keeps_its_encoder_after_a_commit() {
    let mut outbox = outbox::Outbox::default();
    outbox.changes.writer = quorate_state_machine::ChunkWriter::new(|_| vec![7]);
    for _ in 0..2 {
        outbox.changes.log(&quorate_proto::command::v1::ViewChange::default());
        outbox.changes.seal();
        assert_eq!(outbox.take_part(EntrySize::default()).log[0].compressed, [7][..]);
    }
}
