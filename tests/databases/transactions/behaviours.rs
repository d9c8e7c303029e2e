//! What the databases really do in the bad cases. The protocol and the simulator's models rely on it.

use shop::servers::Server;
use sqlx::{Executor as _, Row as _};

use crate::rig::{Db, run, state_of};

const OK: &str = "00000";

/// The SQLSTATE for a branch that the database does not know.
fn unknown(db: &Db) -> &'static str {
    if db.is_postgres() { "42704" } else { "XAE04" }
}

async fn is_prepared(db: &Db, name: &str) -> bool {
    let (query, column) = if db.is_postgres() {
        ("SELECT gid::bytea FROM pg_prepared_xacts", 0)
    } else {
        ("XA RECOVER", 3)
    };
    let mut connection = db.connect().await;
    let rows = connection.fetch_all(query).await.expect(query);
    rows.iter().any(|row| row.get::<Vec<u8>, usize>(column) == name.as_bytes())
}

#[tokio::test]
async fn an_unknown_xid_does_not_mean_that_a_branch_has_ended() {
    for db in Db::both("unknown").await {
        let [begin, prepare, commit, _] = db.statements("'held'");
        let (mut own, mut other) = (db.connect().await, db.connect().await);
        run(&mut own, &format!("{begin}; INSERT INTO items VALUES (1); {prepare}")).await;
        if db.is_mariadb().await {
            assert_eq!(state_of(&mut other, &commit).await, unknown(&db));
            assert!(is_prepared(&db, "held").await);
            run(&mut own, &commit).await;
        } else {
            run(&mut other, &commit).await;
        }
        assert_eq!(state_of(&mut other, &commit).await, unknown(&db), "a second commit");
        assert!(!is_prepared(&db, "held").await);
        assert_eq!(db.items().await, [1]);

        let [begin, prepare, _, rollback] = db.statements("'late'");
        run(&mut own, &format!("{begin}; INSERT INTO items VALUES (2)")).await;
        assert_eq!(state_of(&mut other, &rollback).await, unknown(&db), "an early rollback");
        run(&mut own, &prepare).await;
        assert!(is_prepared(&db, "late").await);
    }
}

#[tokio::test]
async fn a_prepare_after_a_failed_statement_reports_no_error() {
    for db in Db::both("failed").await {
        let [begin, prepare, commit, _] = db.statements("'failed'");
        let failing =
            format!("{begin}; INSERT INTO items VALUES (1); INSERT INTO items VALUES (1)");
        let mut connection = db.connect().await;
        assert_ne!(state_of(&mut connection, &failing).await, OK);
        run(&mut connection, &prepare).await;
        if db.is_postgres() {
            assert!(!is_prepared(&db, "failed").await);
            assert_ne!(state_of(&mut connection, &failing).await, OK);
            assert_eq!(state_of(&mut connection, &format!("SELECT 1; {prepare}")).await, "25P02");
        } else {
            run(&mut connection, &commit).await;
            assert_eq!(db.items().await, [1], "the other statements commit");
        }
    }
}

#[tokio::test]
async fn mariadb_reports_a_rollback_for_a_branch_without_writes_after_a_disconnect() {
    for db in Db::both("reading").await {
        let [begin, prepare, commit, _] = db.statements("'reading'");
        db.run_and_disconnect(&format!("{begin}; SELECT id FROM items; {prepare}")).await;
        let expected = if db.is_mariadb().await { "XA100" } else { OK };
        assert_eq!(state_of(&mut db.connect().await, &commit).await, expected);
        assert!(!is_prepared(&db, "reading").await);
    }
}

#[tokio::test]
async fn a_prepared_branch_survives_a_kill_of_its_server() {
    let (postgres, mysql) = tokio::join!(Server::postgres(), Server::mysql());
    for mut server in [postgres.unwrap(), mysql.unwrap()] {
        let db = Db::on(&server, "killed".to_owned()).await;
        let [begin, prepare, commit, _] = db.statements("'killed'");
        let mut connection = db.connect().await;
        run(&mut connection, &format!("{begin}; INSERT INTO items VALUES (1); {prepare}")).await;
        server.restart().await.unwrap();
        assert!(db.items().await.is_empty());
        db.run(&commit).await;
        assert_eq!(db.items().await, [1]);
    }
}

#[tokio::test]
async fn branches_have_limits_on_their_names_their_statements_and_who_ends_them() {
    let [pg, my] = Db::both("limits").await;
    for (bytes, is_accepted) in [(64, true), (65, false)] {
        let begin = format!("XA START '{}'", "x".repeat(bytes));
        assert_eq!(state_of(&mut my.connect().await, &begin).await == OK, is_accepted);
    }
    let [_, prepare, commit, _] = pg.statements("'limits'");
    let notify = format!("BEGIN; NOTIFY someone; {prepare}");
    assert_eq!(state_of(&mut pg.connect().await, &notify).await, "0A000");

    pg.run("CREATE ROLE stranger LOGIN").await;
    pg.run(&format!("BEGIN; INSERT INTO items VALUES (1); {prepare}")).await;
    let stranger = pg.url.replace("postgres@", "stranger@");
    for (url, expected) in [(pg.url.replace(&pg.name, "postgres"), "0A000"), (stranger, "42501")] {
        let other = Db { url, ..pg.clone() };
        assert_eq!(state_of(&mut other.connect().await, &commit).await, expected);
    }
}
