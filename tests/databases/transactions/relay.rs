//! The relay's lock: behind PgBouncer, frozen, and without the rights that it needs.

use std::{
    fs,
    future::pending,
    net::TcpListener,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
    pin::pin,
    process::Stdio,
};

use quorate_transaction::outbox::{Error, Outbox, Relay};
use shop::servers::Server;
use sqlx::{
    AnyConnection, Connection as _, Executor as _, PgPool, Row as _, postgres::PgConnectOptions,
};
use tempfile::TempDir;
use tokio::{
    process::{Child, Command},
    sync::{oneshot, watch},
    task::JoinHandle,
    time::timeout,
};

use crate::rig::{Db, WAIT_TIMEOUT, client, events, eventually, run, state_of};

const INSERT: &str = "INSERT INTO quorate_outbox (event_type) VALUES ('Placed')";

/// How a relay with a session of its own takes its lock.
const SESSION_LOCK: &str =
    "SELECT pg_try_advisory_lock(20820, 'quorate_outbox'::regclass::oid::int)::int";

/// PgBouncer with its defaults, before one database.
pub struct Pooler {
    pub url: String,
    _process: Child,
    _folder: TempDir,
}

impl Pooler {
    pub async fn start(db: &Db, mode: &str, size: u32) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o755)).expect("it is ours");
        let server = db.url.parse::<PgConnectOptions>().expect("it is a URL").get_port();
        let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        let port = free.expect("a port").port();
        let settings = format!(
            "[databases]\n* = host=127.0.0.1 port={server} user=postgres\n[pgbouncer]\n\
             listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n\
             pool_mode = {mode}\ndefault_pool_size = {size}\n"
        );
        fs::write(folder.path().join("pgbouncer.ini"), settings).expect("it is written");
        let debian = Some("/usr/sbin/pgbouncer").filter(|path| Path::new(path).exists());
        let mut command = Command::new(debian.unwrap_or("pgbouncer"));
        if folder.path().metadata().expect("it exists").uid() == 0 {
            command.uid(65_534); // It does not run as root.
        }
        command.arg("pgbouncer.ini").current_dir(&folder).stderr(Stdio::null()).kill_on_drop(true);
        let process = command.spawn().expect("the package pgbouncer is installed");
        let url = format!("postgres://postgres@127.0.0.1:{port}/{}", db.name);
        let pooler = Self { url, _process: process, _folder: folder };
        eventually("PgBouncer", async || pooler.pool().acquire().await.is_ok()).await;
        pooler
    }

    fn pool(&self) -> PgPool {
        let options = self.url.parse::<PgConnectOptions>().expect("it is a URL");
        PgPool::connect_lazy_with(options.extra_float_digits(None))
    }
}

/// A relay in a task, and its last report.
struct Running {
    report: watch::Receiver<String>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Running {
    async fn start(outbox: impl Into<Outbox>, stream: &str) -> Self {
        let relay = Relay::new(client().await, outbox).stream(stream);
        let ((note, report), (stop, stopped)) = (watch::channel(String::new()), oneshot::channel());
        let note = move |outcome: Result<usize, &Error>| {
            note.send_replace(outcome.map_or_else(Error::to_string, |_| "relaying".to_owned()));
        };
        let task = tokio::spawn(async move { relay.run_until(stopped, note).await.unwrap_or(()) });
        Self { report, stop, task }
    }

    async fn reports(&mut self, part: &str) {
        let wait = timeout(WAIT_TIMEOUT, self.report.wait_for(|last| last.contains(part)));
        let is_reported = wait.await.is_ok_and(|report| report.is_ok());
        assert!(is_reported, "expected {part:?}: {}", *self.report.borrow());
    }

    async fn stop(self) {
        self.stop.send(()).expect("it runs");
        self.task.await.expect("it stops");
    }
}

async fn created(test: &str) -> [Db; 2] {
    let dbs = Db::both(test).await;
    for db in &dbs {
        db.outbox().create().await.expect("it is created");
    }
    dbs
}

async fn has_relay(outbox: &Outbox) -> bool {
    outbox.status().await.expect("it is read").has_relay
}

#[tokio::test]
async fn relays_take_turns_behind_a_pooler_and_leave_nothing_in_its_only_connection() {
    let [db, _] = created("pooled").await;
    let pooler = Pooler::start(&db, "transaction", 1).await;
    let mut first = Running::start(pooler.pool(), &db.name).await;
    first.reports("relaying").await;
    let mut second = Running::start(pooler.pool(), &db.name).await;
    second.reports("another relay").await;
    let direct = Relay::new(client().await, db.outbox());
    assert!(matches!(direct.drain().await, Err(Error::Busy)));
    let traces =
        "SELECT (SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid() AND classid > 0
        AND locktype = 'advisory') + (SELECT count(*) FROM pg_settings WHERE source = 'session'
        AND name NOT IN ('client_encoding', 'DateStyle', 'TimeZone'))";
    assert_eq!(pooler.pool().fetch_one(traces).await.unwrap().get::<i64, _>(0), 0);

    db.run(INSERT).await;
    first.stop().await;
    db.run(INSERT).await;
    let client = client().await;
    eventually("the rows", async || db.outbox().backlog().await.unwrap().rows == 0).await;
    assert_eq!(events(&client, &db.name).await.len(), 2);
    second.stop().await;
    let leased = "SELECT count(*) FROM quorate_outbox_relay WHERE renew_time > 'epoch'";
    assert_eq!(db.numbers(leased).await, [0]);
}

#[tokio::test]
async fn a_lease_yields_to_a_session_lock_only_while_that_has_a_beat() {
    let [db, _] = created("yielding").await;
    db.run("DROP TABLE quorate_outbox_relay CASCADE").await;
    let pooler = Pooler::start(&db, "session", 2).await;
    let mut relay = Running::start(pooler.pool(), &db.name).await;
    relay.reports("relaying").await;
    let mut other = db.connect().await;
    let beat = "20821, 'quorate_outbox'::regclass::oid::int";
    run(&mut other, SESSION_LOCK).await;
    run(&mut other, &format!("SELECT pg_try_advisory_lock_shared({beat})::int")).await;
    relay.reports("another relay").await;
    run(&mut other, &format!("SELECT pg_advisory_unlock_shared({beat})::int")).await;
    relay.reports("relaying").await;
    relay.stop().await;
    assert!(!has_relay(&db.outbox()).await);
}

#[tokio::test]
async fn status_shows_a_relay_until_it_is_frozen_and_its_lease_then_expires() {
    let ([pg, my], [behind, _]) = tokio::join!(created("frozen"), created("frozen_pooled"));
    let pooler = Pooler::start(&behind, "transaction", 1).await;
    let freeze = async |outbox: Outbox| {
        let relay = Relay::new(client().await, outbox.clone());
        let mut running = pin!(relay.run_until(pending::<()>(), |_| ()));
        tokio::select! {
            () = &mut running => unreachable!("it never stops"),
            () = eventually("a relay", async || has_relay(&outbox).await) => {}
        }
        // It is no longer polled, and its connection stays open. A last beat may be in flight.
        assert!(!has_relay(&outbox).await || !has_relay(&outbox).await);
    };
    tokio::join!(freeze(pg.outbox()), freeze(my.outbox()), freeze(pooler.pool().into()));
    behind.run("UPDATE quorate_outbox_relay SET renew_time = renew_time - interval '10s'").await;
    Relay::new(client().await, pooler.pool()).drain().await.unwrap();
}

#[tokio::test]
async fn a_relay_that_cannot_see_or_change_all_rows_is_refused() {
    let [db, _] = created("unfit").await;
    let url = db.url.replace("postgres@", "unfit@");
    let mut admin = db.connect().await;
    run(
        &mut admin,
        "CREATE ROLE unfit LOGIN; GRANT SELECT, UPDATE, DELETE ON quorate_outbox TO unfit",
    )
    .await;
    let outbox = Outbox::from(PgPool::connect_lazy(&url).unwrap());
    let relay = Relay::new(client().await, outbox.clone());
    let status = outbox.status().await.unwrap();
    assert!(!status.is_current);
    assert!(outbox.unpark(1).await.unwrap_err().to_string().contains("grant this user"));
    assert!(outbox.create().await.unwrap_err().to_string().contains("run this as"));
    let hidden = Some("row-level security");
    // Each step builds on those before it. `#` is the table.
    for (change, refusal) in [
        (
            "REVOKE DELETE ON # FROM unfit",
            Some("GRANT SELECT, UPDATE, DELETE ON quorate_outbox TO unfit"),
        ),
        ("REVOKE UPDATE ON # FROM unfit", Some("not mark")),
        ("REVOKE SELECT ON # FROM unfit", Some("not read")),
        (
            "GRANT ALL ON # TO unfit; ALTER ROLE unfit SET search_path = pg_catalog",
            Some("search_path"),
        ),
        (
            "ALTER ROLE unfit SET default_transaction_read_only = on; ALTER ROLE unfit RESET search_path",
            Some("read-only"),
        ),
        ("ALTER ROLE unfit RESET ALL; ALTER TABLE # ENABLE ROW LEVEL SECURITY", hidden),
        (
            "CREATE POLICY few ON # USING (stream = 'a'); CREATE POLICY other ON # TO postgres USING (true)",
            hidden,
        ),
        ("CREATE POLICY reads ON # FOR SELECT USING (true)", hidden),
        ("CREATE POLICY relays ON # TO unfit USING (true)", None),
        ("CREATE POLICY narrow ON # AS RESTRICTIVE USING (id > 5)", hidden),
    ] {
        run(&mut admin, &change.replace('#', "quorate_outbox")).await;
        match (relay.drain().await, refusal) {
            (Err(error), Some(part)) if error.to_string().contains(part) => {}
            (Ok(0), None) => {}
            (outcome, _) => panic!("{change}: {outcome:?}"),
        }
    }
    assert!(matches!(outbox.status().await, Err(Error::Unfit(_))));
}

#[tokio::test]
async fn a_role_that_may_not_relay_can_release_its_lease_but_cannot_hold_up_a_relay() {
    let [db, _] = created("former").await;
    db.run("CREATE ROLE former LOGIN; GRANT ALL ON quorate_outbox TO former").await;
    let url = db.url.replace("postgres@", "former@");
    // The lock of a session that is no relay makes the relay take a lease.
    let mut stranger = AnyConnection::connect(&url).await.unwrap();
    run(&mut stranger, SESSION_LOCK).await;
    let mut relay = Running::start(PgPool::connect_lazy(&url).unwrap(), &db.name).await;
    relay.reports("relaying").await;
    let leased = "SELECT count(*) FROM quorate_outbox_relay WHERE renew_time > 'epoch'";
    assert_eq!(db.numbers(leased).await, [1]);
    db.run("REVOKE DELETE ON quorate_outbox FROM former").await;
    eventually("the release", async || db.numbers(leased).await == [0]).await;
    relay.stop().await;

    assert_eq!(state_of(&mut stranger, "TABLE quorate_outbox_relay FOR UPDATE").await, "42501");
    let hold_up =
        "SELECT pg_advisory_lock_shared(20821, 'quorate_outbox'::regclass::oid::int)::text;
        BEGIN; UPDATE quorate_outbox_lease SET renew_time = now();
        SELECT 1 FROM quorate_outbox_lease FOR UPDATE";
    run(&mut stranger, hold_up).await;
    db.run(INSERT).await;
    let relay = Relay::new(client().await, db.outbox()).stream(&db.name);
    assert_eq!(relay.drain().await.unwrap(), 1);
}

#[tokio::test]
async fn a_relay_with_an_empty_table_notices_that_it_lost_a_right() {
    let [db, _] = created("revoked").await;
    db.run("CREATE ROLE revoked LOGIN; GRANT ALL ON quorate_outbox TO revoked").await;
    let pool = PgPool::connect_lazy(&db.url.replace("postgres@", "revoked@")).unwrap();
    let mut relay = Running::start(pool, &db.name).await;
    relay.reports("relaying").await;
    db.run("ALTER TABLE quorate_outbox ENABLE ROW LEVEL SECURITY").await;
    relay.reports("row-level security").await;
    assert!(!has_relay(&db.outbox()).await);
    relay.stop().await;
}

#[tokio::test]
async fn a_relay_with_an_empty_table_notices_that_its_server_became_a_standby() {
    let mut server = Server::postgres().await.unwrap();
    let db = Db::on(&server, "demoted".to_owned()).await;
    db.outbox().create().await.unwrap();
    let mut relay = Running::start(db.outbox(), &db.name).await;
    relay.reports("relaying").await;
    db.run("COPY (SELECT) TO PROGRAM 'cat >standby.signal'").await;
    server.restart().await.unwrap();
    relay.reports("standby").await;
    assert!(matches!(db.outbox().check().await, Err(Error::Unfit(_))));
    relay.stop().await;
}
