//! The outbox's table: it agrees with the relay, parks rows, and stays fast.

use std::collections::BTreeSet;

use quorate_transaction::outbox::{Error, Relay};
use shop::servers::Server;
use sqlx::Executor as _;

use crate::{
    outbox::{drain, insert, relay, types},
    rig::{Db, client, eventually, run, state_of},
};

/// Creates the table without its constraints, so that it takes wrong rows.
pub async fn create_lax(db: &Db) {
    let (id, uuid, bytes, json, cast) = if db.is_postgres() {
        let uuid = "UUID NOT NULL DEFAULT gen_random_uuid()";
        ("GENERATED ALWAYS AS IDENTITY", uuid, "BYTEA", "JSONB", "::text")
    } else {
        ("AUTO_INCREMENT", "CHAR(36) NOT NULL DEFAULT (UUID())", "MEDIUMBLOB", "JSON", "")
    };
    let columns = [
        ("stream", "TEXT", ""),
        ("event_key", "TEXT", ""),
        ("event_type", "TEXT NOT NULL", ""),
        ("data", bytes, ""),
        ("content_type", "TEXT", ""),
        ("tags", json, cast),
        ("metadata", json, cast),
    ];
    let columns = columns
        .map(|(name, kind, cast)| format!("{name} {kind} CHECK (octet_length({name}{cast}) >= 0)"));
    let batch = if db.is_postgres() {
        "batch BIGINT, xact xid8 NOT NULL DEFAULT pg_current_xact_id()"
    } else {
        "batch BIGINT COMMENT 'version 2'"
    };
    let options = if db.is_postgres() { "" } else { "CHARACTER SET utf8mb4" };
    db.run(&format!(
        "CREATE TABLE quorate_outbox (id BIGINT {id} PRIMARY KEY, event_id {uuid}, {},
        create_time TIMESTAMP(3) NOT NULL DEFAULT CURRENT_TIMESTAMP(3), {batch}) {options}",
        columns.join(", ")
    ))
    .await;
}

/// Characters of each length, and those that JSON, SQL or a pattern treats specially.
const ODD: [char; 16] = [
    'a', ' ', '"', '\\', '/', '\'', 'u', ',', '\n', '\u{1}', '\u{7f}', 'é', '€', '\u{2028}',
    '\u{ffff}', '🔑',
];

/// Generates the same rows in each run.
struct Generator(u64);

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % bound
    }

    fn text(&mut self, bytes: usize) -> String {
        let mut text = String::new();
        while text.len() < bytes {
            let odd = ODD[self.below(ODD.len())];
            text.push(if text.len() + odd.len_utf8() <= bytes { odd } else { 'a' });
        }
        text
    }

    /// A string of JSON with that many bytes, of which some are escaped without need.
    fn string(&mut self, bytes: usize) -> String {
        let characters = Vec::from_iter(self.text(bytes).chars()).into_iter().map(|character| {
            if character < ' ' || self.below(3) == 0 {
                let units = character.encode_utf16(&mut [0; 2]).to_vec();
                return String::from_iter(units.iter().map(|unit| format!("\\u{unit:04x}")));
            }
            format!("{}{character}", if "\"\\/".contains(character) { "\\" } else { "" })
        });
        format!("\"{}\"", String::from_iter(characters))
    }

    fn tags(&mut self, count: usize, last_bytes: usize) -> String {
        let tags = (1..=count).map(|at| self.string(if at == count { last_bytes } else { 9 }));
        format!("[{}]", Vec::from_iter(tags).join(", "))
    }

    fn metadata(&mut self, count: usize, bytes: usize) -> String {
        let entries = (0..count).map(|at| {
            let own = bytes / count + if at == 0 { bytes % count } else { 0 };
            format!("\"{at:02}\" : {}", self.string(own - 2))
        });
        format!("{{{}}}", Vec::from_iter(entries).join(",\n"))
    }

    /// Columns, each with a value that is just right or just wrong.
    fn cases(&mut self) -> Vec<(&'static str, String)> {
        let mut cases = Vec::new();
        let limits =
            [("stream", 512), ("event_key", 16_384), ("event_type", 256), ("content_type", 256)];
        for (column, limit) in limits {
            cases.extend([0, limit, limit + 1].map(|bytes| (column, self.text(bytes))));
            cases.extend(["a\0", "$a", " "].map(|text| (column, text.to_owned())));
        }
        cases.extend([0, 1 << 20, (1 << 20) + 1].map(|bytes| ("data", "d".repeat(bytes))));
        let ids = "|7|0123456789abcdef0123456789ABCDEF|01234567-89ab-cdef-0123-456789abcde0\
            |01234567-89ab-cdef-0123-456789abcdeg|0123456789ab-cdef-0123-456789abcde1";
        cases.extend(ids.split('|').map(|id| ("event_id", id.to_owned())));
        let sizes = [(32, 256), (33, 1), (1, 256), (1, 257), (32, 257), (2, 0)];
        cases.extend(sizes.map(|(count, bytes)| ("tags", self.tags(count, bytes))));
        let sizes = [(64, 16_384), (64, 16_385), (65, 200), (1, 16_384), (1, 16_385)];
        cases.extend(sizes.map(|(count, bytes)| ("metadata", self.metadata(count, bytes))));
        cases.push(("metadata", format!(r#"{{"":"{}"}}"#, r"\u0001".repeat(16_384))));
        for json in [" null ", "NULL", "[ ]", "{ }", r#""a""#, "1", r#"["a",]"#, r#"{"":""}"#] {
            cases.extend(["tags", "metadata"].map(|column| (column, json.to_owned())));
        }
        let values =
            r#"1|null|true|["a"]|{"a":"b"}|"\u0000"|"\\u0000"|"\ud800"|"\udc00a"|"\q"|"	""#;
        for value in values.split('|') {
            cases.push(("tags", format!(r#"["a","a",{value}]"#)));
            cases.push(("metadata", format!(r#"{{"a":"b","c":{value}}}"#)));
        }
        for _ in 0..8 {
            for (column, json) in [("tags", self.tags(2, 3)), ("metadata", self.metadata(2, 12))] {
                let mut json = Vec::from_iter(json.chars());
                let at = self.below(json.len());
                json[at] = ODD[self.below(ODD.len())];
                cases.push((column, String::from_iter(json)));
            }
        }
        cases
    }
}

/// Inserts a row for each case, with its index as the id, and returns those that the table accepts.
async fn accepted(db: &Db, cases: &[(&str, String)]) -> BTreeSet<usize> {
    let (mut connection, mut accepted) = (db.connect().await, BTreeSet::new());
    run(&mut connection, "DELETE FROM quorate_outbox").await;
    for (id, (column, value)) in cases.iter().enumerate().map(|(at, case)| (at + 1, case)) {
        let value = match (*column, db.is_postgres()) {
            ("data", _) => format!("'{value}'"),
            (_, true) => format!("'{}'", value.replace('\'', "''").replace('\0', "'||chr(0)||'")),
            (_, false) => format!("'{}'", value.replace('\\', r"\\").replace('\'', "''")),
        };
        let (other, own) =
            if *column == "event_type" { ("stream", "NULL") } else { ("event_type", "'t'") };
        let overriding = if db.is_postgres() { "OVERRIDING SYSTEM VALUE" } else { "" };
        let insert = format!(
            "INSERT INTO quorate_outbox (id, {other}, {column}) {overriding} VALUES ({id}, {own}, {value})"
        );
        if state_of(&mut connection, &insert).await == "00000" {
            accepted.insert(id);
        }
    }
    accepted
}

#[tokio::test]
async fn the_table_accepts_exactly_the_rows_that_the_relay_can_deliver() {
    let (client, cases) = (client().await, Generator(63).cases());
    let compare = async |lax: &Db, new: &Db| {
        create_lax(lax).await;
        let mut deliverable = accepted(lax, &cases).await;
        let relay = Relay::new(client.clone(), lax.outbox()).stream(&lax.name);
        let mut connection = lax.connect().await;
        while let Err(error) = drain(&relay).await {
            let Error::Row { id, .. } = error else { panic!("{error}") };
            deliverable.remove(&(id as usize));
            run(&mut connection, &format!("DELETE FROM quorate_outbox WHERE id = {id}")).await;
        }
        assert!((30..cases.len() - 30).contains(&deliverable.len()), "{deliverable:?}");
        new.outbox().create().await.unwrap();
        let accepted = accepted(new, &cases).await;
        let wrong = accepted.symmetric_difference(&deliverable).map(|id| {
            let (column, value) = &cases[id - 1];
            format!("{column} {value:.60} of {} bytes: {}", value.len(), accepted.contains(id))
        });
        assert_eq!(Vec::from_iter(wrong), [""; 0], "{}", new.name);
    };
    let [lax, new] = [Db::both("lax").await, Db::both("strict").await];
    tokio::join!(compare(&lax[0], &new[0]), compare(&lax[1], &new[1]));
}

#[tokio::test]
async fn a_batch_of_the_largest_rows_is_delivered() {
    let (client, [db, _], mut generator) =
        (client().await, Db::both("largest").await, Generator(1));
    let relay = relay(&client, &db).await;
    let (tags, metadata) = (generator.tags(32, 256), generator.metadata(64, 16_384));
    db.run(&format!(
        "INSERT INTO quorate_outbox (event_type, event_key, data, tags, metadata)
        SELECT 't', repeat('k', 16384), repeat('d', CASE n WHEN 20 THEN 1048576 END)::bytea,
        $json${tags}$json$, $json${metadata}$json$ FROM generate_series(1, 20) n"
    ))
    .await;
    assert_eq!(drain(&relay).await.unwrap(), 20);
}

#[tokio::test]
async fn a_wrong_row_can_be_parked_mended_and_put_back() {
    let client = client().await;
    for db in Db::both("parked").await {
        let outbox = db.outbox();
        create_lax(&db).await;
        let wrong = "INSERT INTO quorate_outbox (event_type, stream) VALUES ('b', '$x')";
        db.run(&format!("{}; {wrong}; {}", insert("a"), insert("c"))).await;
        assert!(!outbox.status().await.unwrap().is_current);
        assert!(matches!(outbox.park(2).await, Err(Error::Outdated)));
        outbox.create().await.unwrap();
        let relay = relay(&client, &db).await;

        let (stop, mut relayed) = (tokio::sync::Notify::new(), 0);
        let report = |outcome: Result<usize, &Error>| match outcome {
            Ok(rows) => relayed += rows,
            Err(Error::Busy) => {}
            Err(_) => stop.notify_one(),
        };
        relay.run_until(stop.notified(), report).await;
        assert_eq!(relayed, 1, "the row before the wrong one counts");

        // The last attempt marks the row as it is already marked.
        for _ in 0..3 {
            assert!(matches!(drain(&relay).await, Err(Error::Row { id: 2, .. })));
        }
        let blockage = outbox.blockage().await.unwrap().unwrap().to_string();
        assert!(blockage.contains("reserved") && blockage.contains("outbox park 2"), "{blockage}");
        assert!(outbox.park(2).await.unwrap() && !outbox.park(2).await.unwrap());
        let status = outbox.status().await.unwrap();
        assert_eq!((status.rows, status.parked, status.blocked), (1, 1, None));
        db.run("ALTER TABLE quorate_outbox ADD CHECK (stream <> '$x')").await;
        assert_eq!(drain(&relay).await.unwrap(), 1);

        outbox.unpark(2).await.expect_err("it is still wrong");
        assert!(outbox.parked().await.unwrap()[0].reason.as_ref().unwrap().contains("reserved"));
        db.run("UPDATE quorate_outbox_parked SET stream = NULL").await;
        assert!(outbox.unpark(2).await.unwrap() && !outbox.unpark(2).await.unwrap());
        assert_eq!(drain(&relay).await.unwrap(), 1);
        assert_eq!(types(&client, &db).await, ["a", "c", "b"]);
    }
}

#[tokio::test]
async fn rows_that_are_parked_and_put_back_under_a_running_relay_arrive_once() {
    let client = client().await;
    for db in Db::both("raced").await {
        let (relay, outbox) = (relay(&client, &db).await, db.outbox());
        let names = Vec::from_iter((10..22).map(|number| number.to_string()));
        let relay = tokio::spawn(async move { relay.run().await });
        let mut connection = db.connect().await;
        for (id, name) in (1..).zip(&names) {
            let (parked, ()) = tokio::join!(outbox.park(id), async {
                run(&mut connection, &insert(name)).await;
            });
            parked.unwrap();
        }
        for row in outbox.parked().await.unwrap() {
            outbox.unpark(row.id).await.unwrap();
        }
        eventually("the last row", async || outbox.backlog().await.unwrap().rows == 0).await;
        relay.abort();
        let mut types = types(&client, &db).await;
        types.sort();
        assert_eq!(types, names);
    }
}

/// The number of pages that a call reads from the buffers of a server with this one database.
async fn pages(db: &Db, call: impl Future) -> i64 {
    let total = async || {
        if !db.is_postgres() {
            let status = "SHOW GLOBAL STATUS LIKE 'Innodb_buffer_pool_read_requests'";
            let pool = db.mysql();
            let row = pool.fetch_one(status).await.expect("it is a query");
            return sqlx::Row::get::<String, _>(&row, 1).parse().expect("it is a number");
        }
        // A session reports its counts when it ends.
        let others = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()
            AND pid <> pg_backend_pid() AND state <> 'idle in transaction'";
        eventually("the sessions' end", async || db.numbers(others).await == [0]).await;
        let select = "SELECT heap_blks_hit + heap_blks_read + idx_blks_hit + idx_blks_read
            FROM pg_statio_user_tables WHERE relname = 'quorate_outbox'";
        db.numbers(select).await[0]
    };
    let before = total().await;
    call.await;
    total().await - before
}

#[tokio::test]
async fn under_an_old_snapshot_polls_skip_deleted_rows_and_a_late_commit_keeps_its_order() {
    let (client, server) = (client().await, Server::mysql().await.unwrap());
    let [pg, _] = Db::both("snapshot").await;
    let check = async |db: Db| {
        let (relay, outbox) = (relay(&client, &db).await, db.outbox());
        let relay_one = async || {
            db.run(&insert("a")).await;
            assert_eq!(drain(&relay).await.unwrap(), 1);
            assert_eq!(outbox.backlog().await.unwrap().rows, 0);
        };
        relay_one().await;
        let usual = pages(&db, relay_one()).await;
        let (mut old, mut slow) = (db.connect().await, db.connect().await);
        let level = if db.is_postgres() { "ISOLATION LEVEL REPEATABLE READ" } else { "" };
        run(&mut old, &format!("START TRANSACTION {level}; SELECT * FROM items")).await;
        run(&mut slow, &format!("BEGIN; {}", insert("late"))).await;
        let digits = Vec::from_iter((0..30).map(|digit| format!("SELECT {digit}"))).join(" UNION ");
        db.run(&format!(
            "INSERT INTO quorate_outbox (event_type) SELECT repeat('t', 250)
            FROM ({digits}) a, ({digits}) b, ({digits}) c; DELETE FROM quorate_outbox WHERE id > 3"
        ))
        .await;
        let scan = pages(&db, db.run("SELECT id FROM quorate_outbox ORDER BY id LIMIT 1")).await;
        assert!(scan > 400, "the deleted rows are still there");
        eventually("a cheap poll", async || pages(&db, relay_one()).await < usual + 300).await;

        run(&mut slow, "COMMIT").await;
        db.run(&insert("after")).await;
        assert_eq!(outbox.backlog().await.unwrap().rows, 2);
        assert_eq!(drain(&relay).await.unwrap(), 2);
        assert!(types(&client, &db).await.ends_with(&["late".to_owned(), "after".to_owned()]));
    };
    tokio::join!(check(pg), check(Db::on(&server, "snapshot_own".to_owned()).await));
}

#[tokio::test]
async fn an_insert_that_stalls_after_it_has_reserved_its_ids_keeps_its_order() {
    let client = client().await;
    let check = async |name: &str, block: &str| {
        let [_, db] = Db::both(name).await;
        let (relay, mut blocker) = (relay(&client, &db).await, db.connect().await);
        run(&mut blocker, block).await;
        let names = Vec::from_iter((1..=1_200).map(|number| number.to_string()));
        let values =
            names.join("'), ('").replacen("'2'", "IF(GET_LOCK(database(), 60), '2', '')", 1);
        let insert = format!("INSERT INTO quorate_outbox (event_type) VALUES ('{values}')");
        tokio::join!(db.run(&insert), async {
            let passed = "SELECT count(*) FROM quorate_outbox_state WHERE unread LIKE '%,177,%'";
            eventually("polls that omit the first ids", async || {
                drain(&relay).await.unwrap() == 0 && db.numbers(passed).await == [1]
            })
            .await;
            run(&mut blocker, "COMMIT; DO RELEASE_LOCK(database())").await;
        });
        assert_eq!(drain(&relay).await.unwrap(), names.len(), "{name}");
        assert_eq!(types(&client, &db).await, names);
    };
    tokio::join!(
        check("stalled_first", "BEGIN; SELECT 1 FROM quorate_outbox FOR UPDATE"),
        check("stalled_second", "DO GET_LOCK(database(), 0)")
    );
}

#[tokio::test]
async fn a_table_of_release_0_1_is_refused_until_it_is_created_anew() {
    let client = client().await;
    for db in Db::both("old_layout").await {
        create_lax(&db).await;
        let change = if db.is_postgres() { "DROP xact" } else { "MODIFY batch BIGINT" };
        db.run(&format!("ALTER TABLE quorate_outbox {change}")).await;
        let outbox = db.outbox();
        for error in [
            outbox.create().await.unwrap_err(),
            outbox.check().await.unwrap_err(),
            outbox.status().await.unwrap_err(),
            Relay::new(client.clone(), db.outbox()).drain().await.unwrap_err(),
        ] {
            assert!(error.to_string().contains("layout of release 0.1"), "{error}");
        }

        db.run("DROP TABLE quorate_outbox").await;
        outbox.create().await.unwrap();
        let wrong = "INSERT INTO quorate_outbox (event_type, stream) VALUES ('b', '$x')";
        let refusal = db.connect().await.execute(wrong).await.unwrap_err().to_string();
        assert!(refusal.contains("stream_does_not_start_with_dollar"), "{refusal}");
    }
}
