//! Views in SQLite and PostgreSQL. The second needs a server: `QUORATE_TEST_POSTGRES` is its URL.
#![cfg(test)]

#[path = "../../../crates/libs/eventsourcing/tests/with_cluster/bank/mod.rs"]
mod bank;
mod health;

use bank::{Account, Command};
use quorate_eventsourcing::{
    BoxError, MemoryStore, Projection, ProjectionError, Projector, Recorded, Repository, Selection,
    Store as _, Views as _,
    pb::{AppendRequest, Event},
};
use sqlx::{AssertSqlSafe, Executor, PgConnection, PgPool, SqliteConnection, SqlitePool};

/// The balances in a table for each version. Applications read the view `balances`.
struct Balances<const VERSION: u32> {
    fails: bool,
}

const CREATE: &str = "CREATE TABLE balances_1 (id TEXT PRIMARY KEY, balance BIGINT NOT NULL)";
const ADD: &str = "INSERT INTO balances_1 VALUES ($1, $2)
    ON CONFLICT (id) DO UPDATE SET balance = balances_1.balance + excluded.balance";

macro_rules! balances {
    ($connection:ty) => {
        impl<const VERSION: u32> Projection<$connection> for Balances<VERSION> {
            const NAME: &'static str = "balances";
            const VERSION: u32 = VERSION;

            fn events(&self) -> Selection {
                Selection::of::<Account>()
            }

            async fn prepare(&self, database: &mut $connection) -> Result<(), BoxError> {
                database.execute(AssertSqlSafe(versioned::<VERSION>(CREATE))).await?;
                Ok(())
            }

            async fn apply(
                &self,
                database: &mut $connection,
                event: &Recorded,
            ) -> Result<(), BoxError> {
                let id = event.id_of::<Account>().ok_or("not an account")?;
                for event in event.of::<Account>()? {
                    let sign = i64::from(VERSION);
                    let amount = i64::try_from(bank::after(0, &event))? * sign;
                    let add = versioned::<VERSION>(ADD);
                    sqlx::query(AssertSqlSafe(add))
                        .bind(id)
                        .bind(amount)
                        .execute(&mut *database)
                        .await?;
                    if self.fails && amount == 4 * sign {
                        return Err("planted".into());
                    }
                }
                Ok(())
            }

            async fn activate(&self, database: &mut $connection) -> Result<(), BoxError> {
                database.execute("DROP VIEW IF EXISTS balances").await?;
                let create =
                    versioned::<VERSION>("CREATE VIEW balances AS SELECT * FROM balances_1");
                database.execute(AssertSqlSafe(create)).await?;
                Ok(())
            }
        }
    };
}

balances!(PgConnection);
balances!(SqliteConnection);

fn versioned<const VERSION: u32>(statement: &str) -> String {
    statement.replace("balances_1", &format!("balances_{VERSION}"))
}

/// A failing event leaves no trace, each event counts once although two processes run the projection,
/// and the second version replaces the first. A view of release 0.1 continues, and one of another history stops.
macro_rules! check {
    ($pool:expr) => {{
        let (store, pool) = (MemoryStore::new(), $pool);
        let repository = Repository::new(store.clone());
        for amount in 1..=5 {
            let done = repository.execute::<Account>("a", Command::Deposit(amount)).await;
            done.expect("it is possible");
        }
        let sum = async || {
            let sum = sqlx::query_scalar::<_, i64>("SELECT balance FROM balances WHERE id = 'a'");
            sum.fetch_one(&pool).await
        };
        let failing = Projector::new(store.clone(), pool.clone(), Balances::<1> { fails: true });
        let ProjectionError::Event { position, .. } = failing.run().await else { panic!() };
        assert_eq!(position, 4);
        sum().await.expect_err("the view does not exist before the projection has caught up");

        let projector =
            || Projector::new(store.clone(), pool.clone(), Balances::<1> { fails: false });
        let (first, second) = (projector(), projector());
        let (first, second) = tokio::join!(first.catch_up(), second.catch_up());
        assert_eq!((first.expect("it works"), second.expect("it works")), (5, 5));
        assert_eq!(sum().await.expect("the view exists"), 15);

        let next = Projector::new(store.clone(), pool.clone(), Balances::<2> { fails: false });
        next.catch_up().await.expect("it works");
        assert_eq!(sum().await.expect("the view exists"), 30);
        projector().catch_up().await.expect("the old version still works");
        assert_eq!(sum().await.expect("the view exists"), 30, "but does not replace the new one");

        // As release 0.1 has left it: a position, and no other table.
        for statement in ["DROP TABLE quorate_view_origins", "DROP TABLE quorate_view_streams"] {
            pool.execute(statement).await.expect("it exists");
        }
        // The positions of this stream make a jump, so the view's versions are checked.
        let other = Event { r#type: "Made".into(), ..Event::default() };
        let other =
            AppendRequest { stream: "other".into(), events: vec![other], ..Default::default() };
        for expected in [50, 70] {
            store.append(other.clone()).await.expect("there is no condition");
            repository.execute::<Account>("a", Command::Deposit(10)).await.expect("it is possible");
            next.catch_up().await.expect("it continues");
            assert_eq!(sum().await.expect("the view exists"), expected);
        }
        let streams = sqlx::query_scalar::<_, String>("SELECT stream FROM quorate_view_streams");
        let streams = streams.fetch_all(&pool).await.expect("it exists");
        let versions = pool.stream_versions("balances", 2, &streams).await.expect("it exists");
        assert_eq!(Vec::from_iter(versions.into_values()), [7]);

        // Another history, although it has passed the position of the view.
        let restored = MemoryStore::new();
        for _ in 0..20 {
            let repository = Repository::new(restored.clone());
            repository.execute::<Account>("a", Command::Deposit(1)).await.expect("it is possible");
        }
        let kept = Projector::new(restored.clone(), pool.clone(), Balances::<2> { fails: false });
        assert!(matches!(kept.run().await, ProjectionError::Restored(_)));
        assert_eq!(sum().await.expect("the view exists"), 70);
        let rebuilt = Projector::new(restored, pool.clone(), Balances::<3> { fails: false });
        rebuilt.catch_up().await.expect("it is new");
        assert_eq!(sum().await.expect("the view exists"), 60);
    }};
}

#[tokio::test]
async fn a_view_in_sqlite_changes_together_with_its_position() {
    let folder = tempfile::tempdir().expect("a folder can be created");
    let file = format!("sqlite://{}?mode=rwc", folder.path().join("views").display());
    check!(SqlitePool::connect(&file).await.expect("it can be opened"));
}

#[tokio::test]
async fn a_view_in_postgresql_changes_together_with_its_position() {
    let url = std::env::var("QUORATE_TEST_POSTGRES").expect("QUORATE_TEST_POSTGRES is set");
    let pool = PgPool::connect(&url).await.expect("the server can be reached");
    pool.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public").await.expect("it is a test");
    check!(pool);
}
