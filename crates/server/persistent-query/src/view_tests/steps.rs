//! No view or query shows a state inside a step.

use super::*;

#[test]
fn a_failed_expression_is_reported_until_each_dependent_view_has_its_retraction() {
    let mut node = Node::new(&[
        SUMS,
        "CREATE MATERIALIZED VIEW q AS SELECT k, COALESCE(12 / (v - 3), 99) AS v FROM sums",
        "CREATE MATERIALIZED VIEW copy AS SELECT * FROM q",
    ]);
    let shown = |node: &Node, name| (node.rows(name), node.status(name).omissions.unwrap().failed);
    node.append(1, 3);
    node.run();
    node.sql("PAUSE MATERIALIZED VIEW copy").unwrap();
    assert_eq!(shown(&node, "q"), (vec![(1, 99)], 1));
    node.session = 0;
    node.append(1, 2);
    node.run();
    assert_eq!(shown(&node, "q"), (vec![(1, 6)], 0));
    assert_eq!(shown(&node, "copy"), (vec![(1, 99)], 1));
    node.sql("RESUME MATERIALIZED VIEW copy").unwrap();
    node.run();
    assert_eq!(shown(&node, "copy"), (vec![(1, 6)], 0));
}

#[test]
fn two_paths_from_a_view_agree_on_what_time_has_changed() {
    let mut node = Node::new(&[
        "CREATE MATERIALIZED VIEW a AS SELECT v FROM t WHERE record_time > NOW() - INTERVAL '1' SECOND",
        "CREATE MATERIALIZED VIEW b AS SELECT COUNT(*) AS n FROM a",
        "CREATE MATERIALIZED VIEW c AS SELECT m, n FROM (SELECT COUNT(*) AS m FROM a), b",
    ]);
    node.append(1, 1);
    node.run();
    node.h.now_ms += 2_000;
    for (owner, expected) in [(0, 1), (2, 1), (1, 1), (2, 0)] {
        while node.step(owner) {}
        assert_eq!(node.rows("c"), [(expected, expected)]);
    }
}

#[test]
fn a_declared_key_is_not_judged_on_views_that_are_copied_in_part() {
    let mut node = Node::new(&[SUMS, "CREATE MATERIALIZED VIEW copy AS SELECT * FROM sums"]);
    (node.size, node.batch_bytes) = (SMALL, 100);
    (0..20).for_each(|k| _ = node.append(k, 2));
    node.sql("CREATE MATERIALIZED VIEW j (PRIMARY KEY (k)) AS SELECT b.k, a.v FROM sums a LEFT JOIN copy b ON a.k = b.k").unwrap();
    node.run();
    assert_eq!(node.rows("j"), node.sums(20));
}

#[test]
fn a_view_that_is_filling_commits_only_its_last_rows_and_logs_none() {
    let mut node = Node::new(&[]);
    (0..300).for_each(|n| _ = node.append(n % 3, 1));
    node.sql(SUMS).unwrap();
    node.run();
    assert_eq!((node.rows("sums"), node.state("sums").next_change), (node.sums(300), 0));
    assert_eq!(node.commits.iter().map(|commit| commit.changes.len()).sum::<usize>(), 3);
}

#[test]
fn a_query_publishes_nothing_of_a_view_that_it_has_copied_in_part() {
    let mut node = Node::new(&[SUMS]);
    (node.size, node.batch_bytes) = (SMALL, 100);
    (0..20).for_each(|k| _ = node.append(k, 2));
    node.sql("INSERT INTO STREAM 'out' SELECT COUNT(*) AS k, SUM(v) AS v FROM sums").unwrap();
    node.run();
    let events = node.h.view().events("out", 0, usize::MAX, usize::MAX).unwrap();
    assert_eq!(Rows::from_iter(events.iter().map(|event| pair(event.data()))), [(20, 40)]);
}

#[test]
fn a_step_may_insert_more_rows_than_fit_into_memory_and_shows_them_at_once() {
    for is_malformed in [false, true] {
        let mut node = Node::new(&[
            "CREATE MATERIALIZED VIEW m WITH ('max-memory' = '16KiB') AS SELECT k, v FROM t",
        ]);
        node.size = SMALL;
        node.run();
        let event = |k| {
            let v = if is_malformed && k == 400 { "[]" } else { "1" };
            Event {
                r#type: "E".into(),
                data: Some(format!(r#"{{"k":{k},"v":{v}}}"#).into()),
                ..Event::default()
            }
        };
        let events = (0..500).map(event).collect();
        node.h.apply(Op::Append(AppendRequest {
            stream: "in".into(),
            events,
            ..Default::default()
        }));
        while node.step(0) {
            assert!([0, 500].contains(&node.state("m").rows));
        }
        node.sql("RESUME MATERIALIZED VIEW m WITH ('on-error' = 'skip')").unwrap();
        node.run();
        assert_eq!(node.rows("m").len(), 500 - usize::from(is_malformed));
        node.h.view().recount().unwrap();
    }
}
