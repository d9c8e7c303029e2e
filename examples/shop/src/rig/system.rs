//! All processes of the shop: two databases, three nodes, a resolver for each database, and clients.

use std::{
    env,
    ffi::{OsStr, OsString},
    path::PathBuf,
    rc::Rc,
};

use quorate_harness::Cluster;
use quorate_proto::transaction::v1::State;
use quorate_transaction::{Coordinator, MySql, Postgres, Step};
use sqlx::{AssertSqlSafe, Executor as _};
use tempfile::TempDir;
use tokio::process::Command;

use super::{
    books::{Books, ITEMS, Ledger, Outcome, PIECES},
    child::{open, pool},
    process::{Process, eventually},
};
use crate::{
    Result,
    orders::{self, Shop},
    servers::Server,
};

/// A client that has halted within its order.
pub(crate) struct Halted {
    pub(crate) order: i64,
    pub(crate) transaction: String,
    pub(crate) process: Process,
}

/// The running shop. Dropping it kills all processes and deletes their files.
pub(crate) struct System {
    pub(crate) books: Rc<Books>,
    /// Empty while the resolvers are killed.
    pub(crate) resolvers: Vec<Process>,
    pub(crate) cluster: Cluster,
    pub(crate) postgres: Server,
    pub(crate) mariadb: Server,
    folder: TempDir,
}

impl System {
    /// Starts everything, creates the tables, and registers the databases.
    pub(crate) async fn start() -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("shop-").tempdir()?;
        let cluster = Cluster::builder(3).program(program()).dir(folder.path()).start().await;
        let (postgres, mariadb) = tokio::try_join!(Server::postgres(), Server::mysql())?;
        let books = Rc::new(Books {
            client: cluster.client(),
            orders: pool(&postgres.create_database("orders").await?)?,
            stock: pool(&mariadb.create_database("stock").await?)?,
            ledger: Ledger::default(),
        });
        let mut system = Self { books, resolvers: Vec::new(), cluster, postgres, mariadb, folder };
        let result = system.set_up().await;
        system.keeping_logs(result)?;
        Ok(system)
    }

    async fn set_up(&mut self) -> Result<()> {
        let Books { client, orders, stock, .. } = &*self.books;
        orders.execute(orders::POSTGRES_TABLES).await?;
        stock.execute(orders::MYSQL_TABLES).await?;
        let rows = Vec::from_iter((0..ITEMS).map(|item| format!("({item}, {PIECES})")));
        stock
            .execute(AssertSqlSafe(format!("INSERT INTO stock VALUES {}", rows.join(", "))))
            .await?;
        Postgres::init(client, "orders", orders.clone()).await?;
        MySql::init(client, "stock", stock.clone()).await?;
        self.heal_resolvers()
    }

    /// After an error, keeps the logs and the nodes' data, and names their folder.
    pub(crate) fn keeping_logs(&mut self, result: Result<()>) -> Result<()> {
        self.folder.disable_cleanup(result.is_err());
        Ok(result.map_err(|error| format!("{error}; see {}", self.folder.path().display()))?)
    }

    /// The path of a file among the logs.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Opens the shop in this process.
    pub(crate) async fn shop(&self, coordinator: Coordinator) -> Result<Shop> {
        let Books { client, orders, stock, .. } = &*self.books;
        open(client, coordinator, orders.clone(), stock.clone()).await
    }

    /// Waits until all nodes that are neither killed nor frozen are ready, and returns their leader.
    pub(crate) async fn leader(&mut self) -> u64 {
        self.cluster.wait_until_ready().await;
        self.cluster.wait_for_leader().await
    }

    /// Continues frozen nodes and starts killed ones.
    pub(crate) async fn heal_cluster(&mut self) {
        for id in self.cluster.ids() {
            if self.cluster.is_paused(id) {
                self.cluster.resume(id);
            } else if !self.cluster.is_running(id) {
                self.cluster.restart(id).await;
            }
        }
    }

    /// The command `quorate` with these words, which are separated by spaces.
    pub(crate) fn quorate(&self, words: &str) -> Command {
        let mut command = self.command(program());
        command.args(words.split(' '));
        command
    }

    /// A command that finds the cluster and the databases, and inherits no other settings of Quorate.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        for (name, _) in env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"QUORATE_") {
                command.env_remove(name);
            }
        }
        command.env("QUORATE_ENDPOINTS", self.cluster.endpoints().join(","));
        command.env("ORDERS_URL", self.postgres.url("orders"));
        command.env("STOCK_URL", self.mariadb.url("stock"));
        command
    }

    /// Starts a client with a new order, and returns when it has halted at `step`. With `python`, an
    /// interpreter, the client is `place.py`. From [`Step::Decided`] on, the order is committed.
    ///
    /// An order can abort before its step, as on a busy machine; then another client tries.
    pub(crate) async fn halt_client(&self, step: Step, python: Option<&OsStr>) -> Result<Halted> {
        let own = env::current_exe()?;
        let (program, first) = match python {
            Some(python) => (python, concat!(env!("CARGO_MANIFEST_DIR"), "/place.py")),
            None => (own.as_os_str(), "place"),
        };
        eventually(async || {
            let (order, item) = self.books.ledger.next_order();
            let mut command = self.command(program);
            command.arg(first).arg(order.to_string()).arg(item.to_string()).arg(step.name());
            let mut process = Process::start(&mut command, &self.file("clients.log"))?;
            let line = process.receive().await?;
            let Some(transaction) = line.strip_prefix("halted ") else {
                self.books.ledger.record(order, outcome(&line)?);
                return Err(format!("the client ended before the step {step}: {line}").into());
            };
            if step == Step::Decided {
                let decision =
                    self.books.describe(transaction).await?.transaction.unwrap_or_default();
                if decision.state() != State::Committed {
                    return Err(format!("the order was aborted: {}", decision.reason).into());
                }
            }
            Ok(Halted { order, transaction: transaction.to_owned(), process })
        })
        .await
    }

    /// Waits for the outcome of a client that continues, and records it.
    pub(crate) async fn outcome_of(&self, client: &mut Halted) -> Result<Outcome> {
        let outcome = outcome(&client.process.receive().await?)?;
        self.books.ledger.record(client.order, outcome);
        Ok(outcome)
    }

    /// Starts a resolver; `halt` is empty, or a step and a transaction.
    pub(crate) fn start_resolver(&self, resource: &str, halt: &[&str]) -> Result<Process> {
        let mut command = self.command(env::current_exe()?);
        Process::start(command.args(["resolve", resource]).args(halt), &self.file("resolvers.log"))
    }

    /// Sends SIGKILL to the resolvers.
    pub(crate) async fn kill_resolvers(&mut self) -> Result<()> {
        for mut resolver in std::mem::take(&mut self.resolvers) {
            resolver.kill().await?;
        }
        Ok(())
    }

    /// Continues the resolvers, or starts them. It fails if one has ended by itself.
    pub(crate) fn heal_resolvers(&mut self) -> Result<()> {
        if self.resolvers.is_empty() {
            self.resolvers =
                vec![self.start_resolver("orders", &[])?, self.start_resolver("stock", &[])?];
        }
        for resolver in &mut self.resolvers {
            resolver.check_running().map_err(|error| format!("a resolver: {error}"))?;
            resolver.thaw()?;
        }
        Ok(())
    }
}

/// The outcome in a client's last line.
fn outcome(line: &str) -> Result<Outcome> {
    match line {
        "placed" => Ok(Outcome::Placed),
        "aborted" => Ok(Outcome::Aborted),
        "unknown" => Ok(Outcome::Unknown),
        _ => Err(format!("the client printed {line:?}, which is no outcome").into()),
    }
}

/// The path of `quorate`.
fn program() -> OsString {
    env::var_os("QUORATE_PROGRAM").unwrap_or("quorate".into())
}
