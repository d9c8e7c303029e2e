//! The health checks against real databases. The tests start `redis-server`, which must be on the
//! search path, and MariaDB.

use std::{
    fs,
    process::{Child, Command, Stdio},
    time::Duration,
};

use quorate_health::{
    Check, Health, Options, Outcome, Probe, Snapshot, State, Verdict,
    checks::{Redis, Sql},
};
use sqlx::{Executor as _, MySqlPool, PgPool, SqlitePool};
use tokio::time::timeout;

const LIMIT: Duration = Duration::from_secs(60);

/// Kills a server when it is dropped.
struct Server(Child);

impl Server {
    fn start(command: &mut Command) -> Self {
        Self(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it is installed"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn follow(check: impl Check) -> Health {
    let health = Health::new();
    let options =
        Options { timeout: Duration::from_secs(1), ..Options::every(Duration::from_millis(20)) };
    health.add("database", check, options).unwrap();
    health
}

async fn reaches(health: &Health, state: State) {
    let reached = |snapshot: &Snapshot| snapshot.report(Probe::Readiness).state == state;
    let in_time = timeout(LIMIT, health.watch().wait_for(reached)).await.is_ok();
    assert!(in_time, "not {state}: {:?}", health.report(Probe::Readiness));
}

/// Starts, kills and restarts a server.
async fn outage(check: impl Check, command: &mut Command) -> Server {
    let health = follow(check);
    let server = Server::start(command);
    reaches(&health, State::Passing).await;
    drop(server);
    reaches(&health, State::Failing).await;
    let server = Server::start(command);
    reaches(&health, State::Passing).await;
    server
}

#[tokio::test]
async fn the_redis_check_follows_an_outage_and_needs_the_password() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("redis+unix://{}/socket", folder.path().display());
    let mut command = Command::new("redis-server");
    command.args("--port 0 --unixsocket socket --requirepass secret".split(' '));
    let check = Redis::new(format!("{url}?pass=secret")).unwrap();
    let _server = outage(check, command.current_dir(&folder)).await;
    let outcome = Redis::new(url).unwrap().run_within(LIMIT).await;
    assert!(
        outcome.verdict == Verdict::Failing && outcome.detail.contains("NOAUTH"),
        "{outcome:?}"
    );
}

#[tokio::test]
async fn the_mysql_check_follows_an_outage_of_mariadb() {
    let mut server = shop::servers::Server::mysql().await.unwrap();
    let health = follow(Sql::new(MySqlPool::connect_lazy(&server.url("")).unwrap()));
    reaches(&health, State::Passing).await;
    server.kill().unwrap();
    reaches(&health, State::Failing).await;
    server.restart().await.unwrap();
    reaches(&health, State::Passing).await;
}

#[tokio::test]
async fn the_postgresql_check_follows_the_loss_of_its_database() {
    let url = std::env::var("QUORATE_TEST_POSTGRES").expect("QUORATE_TEST_POSTGRES is set");
    let admin = PgPool::connect(&url).await.unwrap();
    let options = (*admin.connect_options()).clone().database("quorate_health");
    let health = follow(Sql::new(PgPool::connect_lazy_with(options)));
    for _ in 0..2 {
        admin.execute("CREATE DATABASE quorate_health").await.unwrap();
        reaches(&health, State::Passing).await;
        admin.execute("DROP DATABASE quorate_health WITH (FORCE)").await.unwrap();
        reaches(&health, State::Failing).await;
    }
}

#[tokio::test]
async fn the_sqlite_check_finds_a_damaged_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let pool = SqlitePool::connect(&format!("sqlite://{}", file.path().display())).await.unwrap();
    pool.execute("CREATE TABLE orders (id)").await.unwrap();
    let check = Sql::new(pool).query("SELECT 1 FROM orders LIMIT 1");
    assert_eq!(check.run_within(LIMIT).await, Outcome::passing());
    fs::write(&file, [7; 8192]).unwrap();
    assert_eq!(check.run_within(LIMIT).await.verdict, Verdict::Failing);
}
