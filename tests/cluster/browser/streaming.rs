//! The Data tab searches and follows events, and shows the topics and groups of Kafka's clients.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
};

use super::{
    visit::{ENTER, ONE_NODE, Visit},
    webdriver::until,
};

const DETAIL: &str = "[data-part=detail] tbody tr";

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn events_are_searched_and_followed_at_addresses_and_topics_show_their_groups_lag() {
    let Some(mut page) = Visit::start(ONE_NODE, "data/streams") else { return };
    page.expected_errors.extend(["status of 503", "status of 504"]);
    filters(&page);
    live(&page);
    kafka(&page);
    page.end();
}

/// Waits until the page shows exactly these versions.
#[track_caller]
fn shows(page: &Visit, versions: &[&str]) {
    until(&format!("the versions {versions:?}"), || {
        let shown = page.texts(&format!("{DETAIL} td:first-child"));
        (shown == versions).then_some(()).ok_or(format!("{shown:?}"))
    });
}

fn filters(page: &Visit) {
    let events = [
        r#"{"type":"Placed","key":"a","tags":["eu"],"data_text":"{\"id\":9007199254740993}"}"#,
        r#"{"type":"Placed","key":"b","tags":["eu"],"data_base64":"/wA="}"#,
        r#"{"type":"Paid","key":"a","tags":["eu"]}"#,
        r#"{"type":"Placed","key":"a"}"#,
    ];
    page.cli("events append orders", events.join("\n"));
    page.follow("data/streams/orders");
    page.sees(DETAIL, "ff 00 (binary, 2 B)");
    for (field, text, versions) in
        [("key", "a", &["4", "3", "1"][..]), ("type", "Placed", &["4", "1"]), ("tag", "eu", &["1"])]
    {
        page.fill(&format!("[name={field}]"), &format!("{text}{ENTER}"));
        shows(page, versions);
    }
    page.click(&format!("{DETAIL} summary"));
    page.sees(".json", r#""id": 9007199254740993"#);
    page.is_accessible();
    page.run("history.back()");
    shows(page, &["4", "1"]);
    assert_eq!(page.run("return document.querySelector('[name=tag]').value"), "");

    for (query, versions) in [
        ("from=2", &["2", "1"][..]),
        ("time=2000-01-01T00:00:00Z", &[]),
        ("time=2000-01-01T00:00:00Z&order=oldest&key=a", &["1", "3", "4"]),
    ] {
        page.run(&format!("location.hash = 'data/streams/orders?{query}'"));
        shows(page, versions);
    }
}

fn live(page: &Visit) {
    page.click("[data-action=live]");
    shows(page, &["4", "3", "1"]);
    page.cli("events append orders", "{\"type\":\"X\"}\n{\"type\":\"Y\",\"key\":\"a\"}");
    shows(page, &["6", "4", "3", "1"]);
}

/// Sends version 2 of a request of Kafka's protocol, and waits for the response.
fn ask_kafka(page: &Visit, api: u8, body: &[&[u8]]) {
    let mut address: SocketAddr = page.endpoint().parse().expect("an address");
    address.set_port(address.port() + 40);
    let request = [&[0, api, 0, 2, 0, 0, 0, 1, 0, 0][..], &body.concat()].concat();
    let mut broker = TcpStream::connect(address).expect("a connection");
    broker
        .write_all(&[&(request.len() as u32).to_be_bytes()[..], &request].concat())
        .expect("sent");
    broker.read_exact(&mut [0; 8]).expect("a response");
}

fn kafka(page: &Visit) {
    const CREATE_TOPICS: u8 = 19;
    const OFFSET_COMMIT: u8 = 8;
    let [none, one, two] = [0, 1, 2].map(u32::to_be_bytes);
    let (topic, timeout) = (b"\0\x06clicks", 60_000_u32.to_be_bytes());
    ask_kafka(page, CREATE_TOPICS, &[&one, topic, &two, &[0, 1], &none, &none, &timeout, &[0]]);
    page.cli("events append clicks:1", "{\"type\":\"Record\"}\n".repeat(5));
    // Without a generation, a member and a retention, it commits offset 2 of partition 1.
    let (group, offset) = (b"\0\x05audit\xff\xff\xff\xff\0\0", 2_u64.to_be_bytes());
    ask_kafka(page, OFFSET_COMMIT, &[group, &[0xff; 8], &one, topic, &one, &one, &offset, &[0, 0]]);

    page.follow("data/kafka-groups");
    page.sees("[data-part=list] tbody tr", "audit empty clicks 0 3");
    page.follow("data/kafka-groups/audit");
    page.sees(DETAIL, "clicks 1 2 5 3");
    page.is_accessible();
    page.follow("data/topics/clicks");
    page.sees(DETAIL, "1 clicks:1 0 5");
    page.click(&format!("{DETAIL}:last-child a"));
    page.sees(&format!("{DETAIL}:first-child"), "offset 4");
}
