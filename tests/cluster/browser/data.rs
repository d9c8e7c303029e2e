//! The Data tab shows what the command line has written.

use super::{
    shards,
    visit::{ENTER, ESCAPE, ONE_NODE, Visit},
};

const LIST: &str = "[data-part=list] tbody tr";
const DETAIL: &str = "[data-part=detail] tbody tr";

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn the_page_shows_keys_locks_services_streams_and_sql() {
    let Some(mut page) = Visit::start(ONE_NODE, "data") else { return };
    // On an overloaded machine a read can time out. The page repeats it.
    page.expected_errors.extend(["status of 503", "status of 504"]);
    keys(&mut page);
    values(&page);
    locks(&mut page);
    services(&page);
    shards::assignment(&page);
    // The 64 locks of the shards fill more than a page.
    page.cli("lock acquire zebra --ttl 1h", "");
    page.follow("data/locks");
    page.sees(LIST, "zebra");
    assert_eq!(page.texts(&format!("{LIST} a")), ["db", "mail", "zebra"]);
    streams(&page);
    sql(&mut page);
    page.end();
}

fn keys(page: &mut Visit) {
    let advice = page.sees(".empty code", "quorate kv put");
    page.cli(advice.trim_start_matches("quorate "), "");
    page.sees(LIST, "greeting hello 1");
    page.cli("kv put greeting again", "");
    page.tab_to("a[href='#data/keys/greeting']");
    page.press(ENTER);
    let newest = page.sees(&format!("{DETAIL}:first-child"), "again");
    page.sees(&format!("{DETAIL}:last-child"), "hello");

    page.expected_errors.push("status of 400");
    page.cli(&format!("kv compact {}", newest.split(' ').nth(1).expect("a revision")), "");
    page.sees("[data-part=detail]", "Older versions were compacted");
    assert_eq!(page.texts(DETAIL), [newest]);
    page.press(ESCAPE);
    page.sees("a:focus", "greeting");

    let key = |n| format!("{{\"key\":\"many/{n}\",\"value\":\"x\"}}\n");
    page.cli("kv load -", (10..36).map(key).collect::<String>());
    page.cli("kv put many0 outside", "");
    page.fill("[type=search]", "many/");
    page.sees(&format!("{LIST}:first-child"), "10 x");
    page.click("[data-action=next]");
    page.sees(&format!("{LIST}:only-child"), "35 x");
    page.click("[data-action=previous]");
    page.sees(&format!("{LIST}:last-child"), "34 x");
    page.run("history.back()");
    page.sees(&format!("{LIST}:only-child"), "35 x");
    page.click(".path a");
    page.sees(LIST, "many0");
    assert_eq!(page.texts(&format!("{LIST} a")), ["greeting", "many/", "many0"]);
    page.fill("[type=search]", "none");
    page.sees(".empty", "No name begins with “none”");
}

fn values(page: &Visit) {
    page.cli("kv put ä%#<i> <b>markup</b>", "");
    page.cli("kv put ä%#<i> -", b"\xff\x00AB");
    page.fill("[type=search]", r"\xc3");
    page.sees(LIST, "ä%#<i> ff 00 41 42 (binary, 4 B)");
    page.click(&format!("{LIST} a"));
    page.sees(DETAIL, "<b>markup</b>");
    page.click(&format!("{DETAIL} summary"));
    page.sees("pre", "0000 ff 00 41 42 ..AB");
    page.click("[data-action=save-value]");
    let revision = page.sees(&format!("{DETAIL} td:nth-child(2)"), "");
    assert_eq!(page.saved(&format!("revision-{revision}")), b"\xff\x00AB");
    page.is_accessible();
}

fn locks(page: &mut Visit) {
    page.cli("lock acquire db --as ada --ttl 1h", "");
    page.spawn("lock acquire db --as bob --ttl 1h");
    page.cli("lock acquire election/cron --ttl 1h", "");
    page.cli("lock acquire mail --ttl 1h", "");
    page.follow("data/locks");
    page.sees(LIST, "mail");
    assert_eq!(page.texts(&format!("{LIST} a")), ["db", "mail"]);
    page.follow("data/locks/db");
    page.sees(DETAIL, "holds ada");
    page.sees(DETAIL, "waits #1 bob");
    // The node accepts only the right token.
    let token = page.sees(&format!("{DETAIL} .num"), "");
    page.cli(&format!("lock release db --fencing-token {token}"), "");
    page.click("[data-action=refresh]");
    page.sees(&format!("{DETAIL}:only-child"), "holds bob");
}

fn services(page: &Visit) {
    page.cli("service register web --address 127.0.0.1:1", "");
    page.cli("service register web --address 127.0.0.1:2 --health critical", "");
    page.follow("data/services");
    page.sees(LIST, "web 1 critical 1 passing 2");
    page.follow("data/services/web");
    assert!(page.sees(DETAIL, "127.0.0.1:2").contains("critical"));
    page.sees(".permit", "can make changes");
    assert!(!page.texts("[data-change]").is_empty());
}

fn streams(page: &Visit) {
    let event = |n| format!("{{\"type\":\"Placed\",\"data\":{{\"n\":{n}}}}}\n");
    page.cli("events append orders", (1..=26).map(event).collect::<String>());
    page.follow("data/streams");
    page.sees(LIST, "orders 26 26");
    page.follow("data/streams/orders");
    page.sees(&format!("{DETAIL}:first-child"), r#"26 Placed {"n":26}"#);
    page.click("[data-part=detail] [data-action=next]");
    page.sees(&format!("{DETAIL}:only-child"), r#"1 Placed {"n":1}"#);
    page.cli("events append past", r#"{"type":"Born","event_time":"2000-06-15T12:00:00Z"}"#);
    page.follow("data/streams/past");
    assert!(page.sees(DETAIL, "2000-06-1").contains("recorded"));
}

fn sql(page: &mut Visit) {
    page.expected_errors.push("status of 403");
    page.cli("sql", "CREATE SOURCE orders (n BIGINT) FROM STREAM 'orders';");
    page.follow("data/sql");
    page.click("[data-action=select]");
    page.sees("[data-part=sql]", "26 rows");
    page.is_accessible();
    for (statement, place, words) in [
        // A JavaScript number cannot hold this sum.
        ("SELECT SUM(n) + 10000000000000000 FROM orders", "td", "10000000000000351"),
        ("SELECT COUNT(*) FROM orders EMIT CHANGES", ".good", "Live"),
        ("SELECT max(n) FROM orders", "th", "max(n)"),
        ("SELECT m FROM orders", ".bad", "unknown column"),
        ("DROP SOURCE orders", ".bad", "only reads"),
    ] {
        page.fill("textarea", statement);
        page.click("[data-action=execute]");
        page.sees(&format!("[data-part=sql] {place}"), words);
    }
    // The view is the first definition by name, and its table is live.
    page.cli("sql", "CREATE MATERIALIZED VIEW income AS SELECT SUM(n) AS total FROM orders;");
    page.sees("[data-action=select]", "Follow");
    page.click("[data-action=select]");
    page.sees("[data-part=sql] td", "351");
    page.cli("events append orders", r#"{"type":"Placed","data":{"n":1000}}"#);
    page.sees("[data-part=sql] td", "1351");
}
