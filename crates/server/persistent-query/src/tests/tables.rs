//! The events of a query whose result updates.

use quorate_proto::command::v1::RaiseStateFormat;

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

fn raised(select: &str) -> Node {
    let mut node = Node::new("", select);
    node.h.apply(Op::RaiseStateFormat(RaiseStateFormat { state_format: 2 }));
    node.restart();
    node
}

fn create_again(node: &mut Node, select: &str) {
    node.sql("DROP QUERY q").unwrap();
    node.sql(&format!("CREATE QUERY q AS INSERT INTO STREAM 'new' {select}")).unwrap();
}

#[test]
fn results_have_keys_and_tombstones_unless_the_query_was_created_at_level_1() {
    let mut node = raised(COUNTS);
    node.append("in", [7, 7, 7]);
    let old = [
        "INSERT - {n:7,c:1}",
        "UPDATE_BEFORE - {n:7,c:1}",
        "UPDATE_AFTER - {n:7,c:2}",
        "UPDATE_BEFORE - {n:7,c:2}",
    ];
    assert_eq!(lines(&mut node, "out"), old);
    create_again(&mut node, COUNTS);
    let new = ["INSERT {n:7} {n:7,c:1}", "UPDATE_AFTER {n:7} {n:7,c:2}", "DELETE {n:7} -"];
    assert_eq!(lines(&mut node, "new"), new);
}

#[test]
fn a_key_that_no_event_can_hold_pauses_the_query() {
    let select = "SELECT REPEAT('x', n) AS x, COUNT(*) AS c FROM t GROUP BY REPEAT('x', n)";
    let mut node = raised(select);
    create_again(&mut node, select);
    node.append("in", [20_000, 1]);
    assert!(lines(&mut node, "new").is_empty());
    node.follow_advice("more than the 16384 bytes");
    assert_eq!(lines(&mut node, "new"), ["INSERT {x:x} {x:x,c:1}"]);
}
