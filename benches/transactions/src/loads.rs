//! The loads: each client begins its next transaction or saga when the last one has ended.

use std::{
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate_harness::load::Drive;
use quorate_saga::{Definition, Sagas, State};
use quorate_transaction::{Coordinator, MySql, Postgres};
use sqlx::{AssertSqlSafe, Executor as _, MySqlPool, PgPool};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdout, Command},
};

pub(crate) type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const INSERT_POSTGRES: &str = "INSERT INTO items VALUES ($1)";
const INSERT_MYSQL: &str = "INSERT INTO items VALUES (?)";

/// One measurement. Its rows and sagas have the ids from `first_id` on.
#[derive(Clone, Copy)]
pub(crate) struct Run {
    pub(crate) clients: usize,
    pub(crate) seconds: u64,
    pub(crate) first_id: i64,
}

/// A load in this process.
pub(crate) enum Load {
    /// Prepares and commits both branches at once, and stores no decision.
    Uncoordinated(PgPool, MySqlPool),
    TwoPhase(Coordinator, Postgres, MySql),
    Saga(Sagas, Definition),
}

impl Load {
    async fn once(&self, id: i64) -> Result {
        match self {
            Self::Uncoordinated(postgres, mysql) => {
                let mut postgres = postgres.acquire().await?;
                postgres.execute("BEGIN").await?;
                sqlx::query(INSERT_POSTGRES).bind(id).execute(&mut *postgres).await?;
                let mut mysql = mysql.acquire().await?;
                mysql.execute(AssertSqlSafe(format!("XA START '{id}'"))).await?;
                sqlx::query(INSERT_MYSQL).bind(id).execute(&mut *mysql).await?;
                for [first, second] in [
                    [
                        format!("PREPARE TRANSACTION '{id}'"),
                        format!("XA END '{id}'; XA PREPARE '{id}'"),
                    ],
                    [format!("COMMIT PREPARED '{id}'"), format!("XA COMMIT '{id}'")],
                ] {
                    tokio::try_join!(
                        postgres.execute(AssertSqlSafe(first)),
                        mysql.execute(AssertSqlSafe(second))
                    )?;
                }
            }
            Self::TwoPhase(coordinator, postgres, mysql) => {
                let mut tx = coordinator.begin().await?;
                sqlx::query(INSERT_POSTGRES).bind(id).execute(tx.postgres(postgres).await?).await?;
                sqlx::query(INSERT_MYSQL).bind(id).execute(tx.mysql(mysql).await?).await?;
                tx.commit().await?;
            }
            Self::Saga(sagas, definition) => {
                let id = id.to_string();
                sagas.start(&id, definition).await?;
                let ended = sagas.wait(&id).await?;
                if ended.state != State::Completed {
                    return Err(format!("saga {id} did not complete: {}", ended.error).into());
                }
            }
        }
        Ok(())
    }
}

/// What is measured.
pub(crate) enum System {
    Own(Arc<Load>),
    /// A program that answers each line `CLIENTS SECONDS FIRST_ID` with a rate.
    Rival(Box<(Child, Lines<BufReader<ChildStdout>>)>),
}

impl System {
    pub(crate) fn own(load: Load) -> Self {
        Self::Own(Arc::new(load))
    }

    pub(crate) fn rival(command: &mut Command) -> Result<Self> {
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = piped.kill_on_drop(true).spawn()?;
        let output = BufReader::new(child.stdout.take().expect("it is a pipe"));
        Ok(Self::Rival(Box::new((child, output.lines()))))
    }

    /// Transactions or sagas per second.
    pub(crate) async fn rate(&mut self, Run { clients, seconds, first_id }: Run) -> Result<f64> {
        let load = match self {
            Self::Own(load) => load,
            Self::Rival(rival) => {
                let input = rival.0.stdin.as_mut().expect("it is a pipe");
                input.write_all(format!("{clients} {seconds} {first_id}\n").as_bytes()).await?;
                return Ok(rival.1.next_line().await?.ok_or("a rival has ended")?.parse()?);
            }
        };
        let (load, next) = (Arc::clone(load), Arc::new(AtomicI64::new(first_id)));
        let once = move |_, _| {
            let (load, id) = (Arc::clone(&load), next.fetch_add(1, Relaxed));
            async move { load.once(id).await }
        };
        let measured = Drive::new(Duration::from_secs(seconds), None).repeat(clients, once).await?;
        Ok(measured.rate_without_failures()?)
    }
}
