//! The events of a query whose result updates.

use quorate_proto::{
    command::v1::AdvanceTime,
    event::v1::{SetStreamLimitsRequest, StreamLimits},
};

use super::*;

const COUNTS: &str = "SELECT n, COUNT(*) AS c FROM t GROUP BY n HAVING COUNT(*) < 3";

/// The type, key and data of each event of a stream, after the query has committed everything.
fn lines(node: &mut Node, stream: &str) -> Vec<String> {
    node.run(1_000);
    node.run(1_000);
    let text =
        |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or(b"-")).replace('"', "");
    let events = node.h.view().events(stream, 0, usize::MAX, usize::MAX).unwrap();
    let parts = events.iter().map(|of| (&of.r#type, of.key.as_deref(), of.data.as_deref()));
    parts.map(|(kind, key, data)| format!("{kind} {} {}", text(key), text(data))).collect()
}

fn create_again(node: &mut Node, select: &str) {
    node.sql("DROP QUERY q").unwrap();
    node.sql(&format!("CREATE QUERY q AS INSERT INTO STREAM 'new' {select}")).unwrap();
}

#[test]
fn results_have_keys_and_tombstones() {
    let mut node = Node::new("", COUNTS);
    node.append("in", [8, 8, 8]);
    node.append_each("in", [7, 7, 7]);
    let expected = ["INSERT {n:7} {n:7,c:1}", "UPDATE_AFTER {n:7} {n:7,c:2}", "DELETE {n:7} -"];
    assert_eq!(lines(&mut node, "out"), expected);
}

#[test]
fn a_key_that_no_event_can_hold_pauses_the_query() {
    let select = "SELECT REPEAT('x', n) AS x, COUNT(*) AS c FROM t GROUP BY REPEAT('x', n)";
    let mut node = Node::new("", select);
    node.append("in", [20_000, 1]);
    assert!(lines(&mut node, "out").is_empty());
    assert!(node.status().reason.contains("more than the 16384 bytes"));
    node.sql("RESUME QUERY q WITH ('skip-position' = '1')").unwrap();
    assert_eq!(lines(&mut node, "out"), ["INSERT {x:x} {x:x,c:1}"]);
}

#[test]
fn a_removed_tombstone_pauses_only_a_query_that_may_have_its_row() {
    let upsert = "CREATE SOURCE u (n INT, PRIMARY KEY (n)) FROM STREAM 'in' \
        WITH ('format' = 'upsert')";
    let append = |node: &mut Node, n: u64, has_data: bool| {
        let row = bytes::Bytes::from(format!("{{\"n\":{n}}}"));
        let data = has_data.then(|| row.clone());
        let events = vec![Event { r#type: "E".into(), key: Some(row), data, ..Event::default() }];
        node.h.apply(AppendRequest { stream: "in".into(), events, ..Default::default() }.into());
    };
    let wait = |node: &mut Node| {
        for _ in 0..15 {
            node.h.now_ms += 1_000;
            node.h.apply(Op::AdvanceTime(AdvanceTime {}));
        }
        node.restart();
    };
    for (source, is_created_later) in [("u", false), ("u", true), ("t", false)] {
        let select = format!("SELECT n FROM {source}");
        let mut node = Node::new("", COUNTS);
        node.sql(upsert).unwrap();
        create_again(&mut node, &select);
        append(&mut node, 1, true);
        assert_eq!(lines(&mut node, "new").len(), 1);
        let limits = Some(StreamLimits {
            compact: Some(true),
            compaction_lag: Duration::from_secs(1).try_into().ok(),
            tombstone_age: Duration::from_secs(20).try_into().ok(),
            ..Default::default()
        });
        let compact = SetStreamLimitsRequest { stream: "in".into(), limits, ..Default::default() };
        node.h.apply(Op::SetStreamLimits(compact));
        append(&mut node, 1, false);
        append(&mut node, 2, true);
        // The first wait removes the row, and the second one its tombstone.
        wait(&mut node);
        if is_created_later {
            create_again(&mut node, &select);
        }
        wait(&mut node);
        let removed = node.h.view().query_removed_tombstone(node.id).unwrap();
        assert_eq!(removed == 0, is_created_later);
        node.run(1_000);
        if source == "u" && !is_created_later {
            node.follow_advice("removed the tombstone");
            node.run(1_000);
        }
        assert_eq!(node.status().reason, "");
    }
}
