//! The outbox in both databases: each row once, in order for each key, and none skipped.

use std::time::Duration;

use quorate_client::Client;
use quorate_transaction::outbox::{Error, Message, Relay};

use crate::{
    outbox_table::create_lax,
    rig::{Db, client, events, eventually, run},
};

/// Creates the table. The relay's stream has the database's name.
pub async fn relay(client: &Client, db: &Db) -> Relay {
    db.outbox().create().await.expect("it is created");
    Relay::new(client.clone(), db.outbox()).stream(&db.name).interval(Duration::from_millis(5))
}

/// Drains as soon as the server has noticed the end of the previous relay.
pub async fn drain(relay: &Relay) -> Result<usize, Error> {
    let mut result = Err(Error::Busy);
    eventually("the lock", async || {
        result = relay.drain().await;
        !matches!(result, Err(Error::Busy))
    })
    .await;
    result
}

pub fn insert(event_type: &str) -> String {
    format!("INSERT INTO quorate_outbox (event_type) VALUES ('{event_type}')")
}

pub async fn types(client: &Client, db: &Db) -> Vec<String> {
    events(client, &db.name).await.into_iter().map(|event| event.r#type).collect()
}

#[tokio::test]
async fn a_message_arrives_with_all_its_fields_and_two_tables_can_share_a_stream() {
    let (client, [pg, my]) = (client().await, Db::both("fields").await);
    let relays = [relay(&client, &pg).await, relay(&client, &my).await];
    let message = Message {
        stream: Some("fields"),
        key: Some("schlüssel-🔑"),
        content_type: Some("application/octet-stream"),
        tags: &["a", "\"ü\""],
        metadata: &[("trace", "7")],
        ..Message::new("Placed", b"\0\xff\\x00")
    };
    message.postgres().execute(&pg.postgres()).await.unwrap();
    message.mysql().execute(&my.mysql()).await.unwrap();
    let nameless = Message::default();
    nameless.postgres().execute(&pg.postgres()).await.expect_err("a type is required");
    nameless.mysql().execute(&my.mysql()).await.expect_err("a type is required");
    for relay in &relays {
        assert_eq!(drain(relay).await.unwrap(), 1);
    }
    let events = events(&client, "fields").await;
    assert_eq!(events.len(), 2);
    for event in events {
        assert_eq!((event.r#type.as_str(), event.data.as_deref()), ("Placed", message.data));
        assert_eq!(event.key.as_deref().map(|key| str::from_utf8(key).unwrap()), message.key);
        assert_eq!(Some(event.content_type.as_str()), message.content_type);
        assert_eq!(event.tags, message.tags);
        assert_eq!(event.metadata["trace"], "7");
    }
}

#[tokio::test]
async fn a_row_that_commits_late_is_neither_missed_nor_waited_for() {
    let client = client().await;
    for db in Db::both("late").await {
        let relay = relay(&client, &db).await;
        let mut slow = db.connect().await;
        run(&mut slow, &format!("BEGIN; {}", insert("late"))).await;
        db.run(&format!("BEGIN; {}; ROLLBACK", insert("never"))).await;
        db.run(&format!("{}; {}", insert("a"), insert("b"))).await;
        assert_eq!(drain(&relay).await.unwrap(), 2);
        run(&mut slow, "COMMIT").await;
        let status = db.outbox().status().await.unwrap();
        assert_eq!((status.rows, status.oldest.map(|(id, _)| id)), (1, Some(1)));
        assert_eq!(drain(&relay).await.unwrap(), 1);
        assert_eq!(types(&client, &db).await, ["a", "b", "late"]);
    }
}

#[tokio::test]
async fn a_relay_that_fails_between_its_append_and_its_delete_causes_no_duplicate() {
    let client = client().await;
    for db in Db::both("repeated").await {
        let relay = relay(&client, &db).await;
        db.run(&format!("{}; {}", insert("a"), insert("b"))).await;
        // The reference makes the delete fail.
        db.run("CREATE TABLE pin (id BIGINT, FOREIGN KEY (id) REFERENCES quorate_outbox (id))")
            .await;
        db.run("INSERT INTO pin VALUES (2)").await;
        assert!(matches!(drain(&relay).await, Err(Error::Database(_))));
        assert_eq!(types(&client, &db).await, ["a", "b"]);
        db.run(&format!("DELETE FROM pin; {}", insert("c"))).await;
        assert_eq!(drain(&relay).await.unwrap(), 3);
        assert_eq!(types(&client, &db).await, ["a", "b", "c"]);
    }
}

#[tokio::test]
async fn a_wrong_row_is_named_and_holds_back_later_rows_until_it_is_corrected() {
    let client = client().await;
    for db in Db::both("poison").await {
        create_lax(&db).await;
        let relay = Relay::new(client.clone(), db.outbox()).stream(&db.name);
        db.run(&["a", "b", "c", "d", "e"].map(insert).join("; ")).await;
        // The cluster refuses the first, and the relay the second.
        db.run("UPDATE quorate_outbox SET stream = '$audit' WHERE id = 2").await;
        db.run("UPDATE quorate_outbox SET tags = '[1]' WHERE id = 4").await;
        for _ in 0..2 {
            let result = drain(&relay).await;
            assert!(matches!(result, Err(Error::Row { id: 2, .. })), "{result:?}");
            assert_eq!(types(&client, &db).await, ["a"]);
        }
        db.run("UPDATE quorate_outbox SET stream = NULL").await;
        let result = drain(&relay).await;
        assert!(matches!(result, Err(Error::Row { id: 4, .. })), "{result:?}");
        db.run("DELETE FROM quorate_outbox WHERE id = 4").await;
        assert_eq!(drain(&relay).await.unwrap(), 1);
        assert_eq!(types(&client, &db).await, ["a", "b", "c", "e"]);
    }
}

#[tokio::test]
async fn json_null_counts_as_no_tags_and_no_metadata() {
    let client = client().await;
    for db in Db::both("nulls").await {
        let relay = relay(&client, &db).await;
        db.run(&insert("a")).await;
        db.run("UPDATE quorate_outbox SET tags = 'null', metadata = 'null'").await;
        assert_eq!(drain(&relay).await.unwrap(), 1);
        let events = events(&client, &db.name).await;
        assert!(events[0].tags.is_empty() && events[0].metadata.is_empty());
    }
}

#[tokio::test]
async fn several_programs_can_create_the_table_at_once() {
    for db in Db::both("created").await {
        let outbox = db.outbox();
        tokio::try_join!(outbox.create(), outbox.create(), outbox.create()).unwrap();
    }
}

/// Counts 30 times. The counter's row is locked first, and the event's type is its new value.
async fn count(db: &Db, key: u32) {
    let mut connection = db.connect().await;
    let statements = format!(
        "BEGIN; UPDATE counters SET n = n + 1 WHERE id = {key};
        INSERT INTO quorate_outbox (event_key, event_type)
        VALUES ('{key}', (SELECT concat('', n) FROM counters WHERE id = {key})); COMMIT"
    );
    for _ in 0..30 {
        run(&mut connection, &statements).await;
    }
}

#[tokio::test]
async fn each_key_keeps_its_order_while_a_second_relay_stands_by_and_takes_over() {
    let client = client().await;
    for db in Db::both("ordered").await {
        let relay = relay(&client, &db).await;
        db.run("CREATE TABLE counters (id INT PRIMARY KEY, n INT)").await;
        db.run("INSERT INTO counters VALUES (1, 0), (2, 0)").await;
        let start = || {
            let relay = relay.clone();
            tokio::spawn(async move { relay.run().await })
        };
        let first = start();
        eventually("a relay", async || db.outbox().status().await.unwrap().has_relay).await;
        assert!(matches!(relay.drain().await, Err(Error::Busy)));
        let second = start();
        tokio::join!(count(&db, 1), count(&db, 1), count(&db, 2), count(&db, 2));
        first.abort();
        tokio::join!(count(&db, 1), count(&db, 1), count(&db, 2), count(&db, 2));
        eventually("the last row", async || db.outbox().status().await.unwrap().rows == 0).await;
        second.abort();

        let events = events(&client, &db.name).await;
        for key in ["1", "2"] {
            let own = events.iter().filter(|event| event.key() == key.as_bytes());
            let counts = Vec::from_iter(own.map(|event| event.r#type.parse::<u32>().unwrap()));
            assert_eq!(counts, Vec::from_iter(1..=120_u32));
        }
    }
}
