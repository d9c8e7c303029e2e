//! SIGKILL and SIGSTOP for each victim, at each step of the client and of the resolver.
//!
//! One process halts at the step, the victim gets its signal, and the process continues. After the
//! fault, nothing may stay in doubt, and the order must be in all stores or in none. Other clients
//! place orders throughout. Each case prints `pass NAME` or `fail NAME`.

use std::{cell::Cell, env, rc::Rc, time::Duration};

use quorate_client::Append;
use quorate_proto::transaction::v1::State;
use quorate_transaction::Step;
use sqlx::{AssertSqlSafe, Executor as _};
use tokio::time::timeout;

use super::{
    books::{Books, Outcome},
    child::{ROUND_INTERVAL, STATEMENT_TIMEOUT, with_short_timeouts},
    process::{Process, WAIT_TIMEOUT, eventually, output, pause},
    system::{Halted, System},
};
use crate::{
    Result,
    orders::{Shop, is_unknown, placed},
};

/// The least number of placed orders in a whole matrix.
const ORDERS_MIN: usize = 2_000;
/// The pause of each background client after an order.
const PACE: Duration = Duration::from_millis(100);
/// How long a killed victim stays down: some rounds of the resolvers.
const DOWN_TIME: Duration = ROUND_INTERVAL.saturating_mul(3);
/// How long a victim stays frozen: beyond the time limit of statements.
const FROZEN_TIME: Duration = STATEMENT_TIMEOUT.saturating_add(ROUND_INTERVAL.saturating_mul(2));
/// The number of failures that ends a run, because each may wait for its deadline.
const FAILURES_MAX: usize = 3;

const RESTORE: &str = "restore";
const SELF_CHECK: &str = "self-check";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Client,
    Resolver,
    Leader,
    Postgres,
    Mariadb,
    /// The client is `place.py`.
    Python,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Signal {
    Kill,
    Stop,
}

#[derive(Clone, Copy)]
struct Case {
    step: Step,
    victim: Victim,
    signal: Signal,
}

impl Case {
    fn all() -> Vec<Self> {
        use Victim::{Client, Leader, Mariadb, Postgres, Python, Resolver};
        let mut cases = Vec::new();
        for step in Step::CLIENT.into_iter().chain(Step::RESOLVER) {
            for victim in [Client, Resolver, Leader, Postgres, Mariadb] {
                cases.extend([Signal::Kill, Signal::Stop].map(|signal| Self {
                    step,
                    victim,
                    signal,
                }));
            }
        }
        if env::var_os("SHOP_PYTHON").is_some() {
            let steps = [Step::Prepared, Step::Decided];
            cases.extend(steps.map(|step| Self { step, victim: Python, signal: Signal::Kill }));
        }
        cases
    }

    fn name(self) -> String {
        format!("{}/{:?}/{:?}", self.step, self.victim, self.signal).to_lowercase()
    }

    fn hits_client(self) -> bool {
        matches!(self.victim, Victim::Client | Victim::Python)
    }

    /// The outcome that the fault leaves no doubt about.
    fn expected(self) -> Outcome {
        match self.step {
            Step::Begun | Step::Preparing | Step::BranchPrepared | Step::Prepared => {
                if self.hits_client() { Outcome::Aborted } else { Outcome::Unknown }
            }
            Step::CommitSent => Outcome::Unknown,
            _ => Outcome::Placed,
        }
    }
}

/// The cases to run.
#[derive(Debug)]
pub struct Selection(Vec<String>);

impl Selection {
    /// Selects each case that has all parts of one filter, such as `decided/kill`; without filters, all.
    ///
    /// # Errors
    /// If a filter selects nothing.
    pub fn new(filters: &[&str]) -> std::result::Result<Self, String> {
        let mut names = Vec::from_iter(Case::all().into_iter().map(Case::name));
        names.extend([RESTORE, SELF_CHECK].map(String::from));
        match filters.iter().find(|filter| !names.iter().any(|name| selects(filter, name))) {
            Some(filter) => {
                Err(format!("no case matches {filter:?}; examples/shop/README.md lists the names"))
            }
            None => Ok(Self(filters.iter().map(|filter| (*filter).to_owned()).collect())),
        }
    }

    fn has(&self, name: &str) -> bool {
        self.0.is_empty() || self.0.iter().any(|filter| selects(filter, name))
    }
}

fn selects(filter: &str, name: &str) -> bool {
    filter.split('/').all(|wanted| name.split('/').any(|part| part == wanted))
}

/// Prints the result of each case, and counts the failures.
#[derive(Default)]
struct Report {
    failures: usize,
}

impl Report {
    fn add(&mut self, name: &str, result: Result<()>) {
        match result {
            Ok(()) => println!("pass {name}"),
            Err(error) => {
                println!("fail {name}\n  {error}");
                self.failures += 1;
            }
        }
    }
}

/// Runs the selected cases, and checks the books. `SHOP_PYTHON` adds the cases of the Python client.
///
/// # Errors
/// If a server does not start, or a case fails.
pub async fn matrix(selection: Selection) -> Result<()> {
    let mut system = System::start().await?;
    let result = run_all(&mut system, &selection).await;
    system.keeping_logs(result)
}

async fn run_all(system: &mut System, selection: &Selection) -> Result<()> {
    let books = Rc::clone(&system.books);
    let shop = system.shop(with_short_timeouts(&books.client).build()).await?;
    let mut report = Report::default();
    let pace = Cell::new(Some(PACE));
    let faults = async {
        let result = run_faults(system, selection, &mut report).await;
        if result.is_ok() && selection.0.is_empty() {
            pace.set(Some(Duration::ZERO));
            let enough = eventually(async || match books.ledger.placed() {
                ORDERS_MIN.. => Ok(()),
                count => Err(format!("only {count} orders are placed").into()),
            });
            report.add(&format!("{ORDERS_MIN}-orders"), enough.await);
        }
        pace.set(None);
        result
    };
    let (result, (), ()) =
        tokio::join!(faults, load(&shop, &books, &pace), load(&shop, &books, &pace));
    result?;
    shop.coordinator.close().await;

    report.add("books", check_books(&books).await);
    if selection.has(SELF_CHECK) {
        report.add(SELF_CHECK, find_torn_order(&books).await);
    }
    if selection.has(RESTORE) {
        report.add(RESTORE, restore(system).await);
    }
    match report.failures {
        0 => Ok(()),
        count => Err(format!("{count} cases failed").into()),
    }
}

/// A client that places orders, with pauses of `pace`, until that is `None`.
async fn load(shop: &Shop, books: &Books, pace: &Cell<Option<Duration>>) {
    while let Some(interval) = pace.get() {
        let (id, item) = books.ledger.next_order();
        // A statement can wait for the locks of a branch that a failed case has left prepared.
        let outcome = match timeout(WAIT_TIMEOUT, shop.place(id, item)).await {
            Ok(Ok(())) => Outcome::Placed,
            Ok(Err(error)) if !is_unknown(&error) => Outcome::Aborted,
            _ => Outcome::Unknown,
        };
        books.ledger.record(id, outcome);
        pause(interval).await;
    }
}

async fn run_faults(system: &mut System, selection: &Selection, report: &mut Report) -> Result<()> {
    for case in Case::all().into_iter().filter(|case| selection.has(&case.name())) {
        let result = run(system, case).await;
        let has_failed = result.is_err();
        report.add(&case.name(), result);
        if report.failures == FAILURES_MAX {
            return Err(format!("stopped after {FAILURES_MAX} failed cases").into());
        }
        if has_failed {
            // The case may have ended during its fault.
            system.resolvers.clear();
            system.heal_cluster().await;
            system.postgres.restart().await?;
            system.mariadb.restart().await?;
            system.heal_resolvers()?;
        }
    }
    Ok(())
}

async fn run(system: &mut System, case: Case) -> Result<()> {
    let in_resolver = Step::RESOLVER.contains(&case.step);
    let mut client = if in_resolver {
        halt_resolver(system, case).await?
    } else {
        let python = env::var_os("SHOP_PYTHON").filter(|_| case.victim == Victim::Python);
        system.halt_client(case.step, python.as_deref()).await?
    };
    system.books.ledger.record(client.order, case.expected());

    inject(system, case, &mut client).await?;
    let client_lives = if case.hits_client() { case.signal == Signal::Stop } else { !in_resolver };
    if client_lives {
        client.process.send("continue").await?;
    }
    if let Some(resolver) = system.resolvers.first_mut().filter(|_| in_resolver) {
        resolver.send("continue").await?;
    }
    hold(system, case, &client).await?;
    heal(system, case, &client).await?;

    if client_lives {
        system.outcome_of(&mut client).await?;
    }
    system.leader().await;
    system.books.wait_until_resolved().await?;
    system.books.check_orders(Some(client.order)).await.map(drop)
}

/// Leaves a committed order to new resolvers, and returns when the first has halted. The order's client
/// is dead, unless it is the victim.
async fn halt_resolver(system: &mut System, case: Case) -> Result<Halted> {
    system.kill_resolvers().await?;
    let mut client = system.halt_client(Step::Decided, None).await?;
    if !case.hits_client() {
        client.process.kill().await?;
    }
    // A living client holds its branch in MariaDB, so only the resolver of PostgreSQL passes all steps.
    let (halting, other) = match case.victim {
        Victim::Mariadb | Victim::Resolver => ("stock", "orders"),
        _ => ("orders", "stock"),
    };
    system.resolvers = vec![
        system.start_resolver(halting, &[case.step.name(), &client.transaction])?,
        system.start_resolver(other, &[])?,
    ];
    system.resolvers[0].expect_line(&format!("halted {}", client.transaction)).await?;
    Ok(client)
}

async fn inject(system: &mut System, case: Case, client: &mut Halted) -> Result<()> {
    use Signal::{Kill, Stop};
    let leader = system.leader().await;
    match (case.victim, case.signal) {
        (Victim::Client | Victim::Python, Kill) => client.process.kill().await,
        (Victim::Client | Victim::Python, Stop) => client.process.freeze(),
        (Victim::Resolver, Kill) => system.kill_resolvers().await,
        (Victim::Resolver, Stop) => system.resolvers.iter().try_for_each(Process::freeze),
        (Victim::Leader, Kill) => {
            system.cluster.kill(leader).await;
            Ok(())
        }
        (Victim::Leader, Stop) => {
            system.cluster.pause(leader);
            Ok(())
        }
        (Victim::Postgres, Kill) => Ok(system.postgres.kill()?),
        (Victim::Postgres, Stop) => Ok(system.postgres.pause()?),
        (Victim::Mariadb, Kill) => Ok(system.mariadb.kill()?),
        (Victim::Mariadb, Stop) => Ok(system.mariadb.pause()?),
    }
}

/// Lets the fault last until the others have noticed it.
async fn hold(system: &mut System, case: Case, client: &Halted) -> Result<()> {
    match (case.victim, case.signal) {
        (Victim::Leader, _) => {
            system.leader().await;
        }
        (Victim::Client, Signal::Stop) => {
            eventually(async || {
                // A transaction has an owner while its session is open.
                let owner = system.books.describe(&client.transaction).await?.owner;
                if owner.is_empty() {
                    Ok(())
                } else {
                    Err("the frozen session is still open".into())
                }
            })
            .await?;
        }
        (_, Signal::Stop) => pause(FROZEN_TIME - DOWN_TIME).await,
        (_, Signal::Kill) => {}
    }
    pause(DOWN_TIME).await;
    Ok(())
}

async fn heal(system: &mut System, case: Case, client: &Halted) -> Result<()> {
    match (case.victim, case.signal) {
        (Victim::Client, Signal::Stop) => client.process.thaw()?,
        (Victim::Postgres, Signal::Kill) => system.postgres.restart().await?,
        (Victim::Postgres, Signal::Stop) => system.postgres.resume()?,
        (Victim::Mariadb, Signal::Kill) => system.mariadb.restart().await?,
        (Victim::Mariadb, Signal::Stop) => system.mariadb.resume()?,
        _ => {}
    }
    system.heal_cluster().await;
    system.heal_resolvers()
}

async fn check_books(books: &Books) -> Result<()> {
    books.wait_until_resolved().await?;
    let count = books.check().await?;
    println!("all stores have the same {count} orders; {}", books.ledger.summary());
    Ok(())
}

/// Writes an order store by store, without a transaction. The books must fail until it is complete.
async fn find_torn_order(books: &Books) -> Result<()> {
    let (id, item) = books.ledger.next_order();
    let expect = async |problem: &str| -> Result<()> {
        match books.check().await {
            Err(error) if error.to_string().contains(problem) => Ok(()),
            other => Err(format!("expected {problem:?}, but the books gave {other:?}").into()),
        }
    };
    books.ledger.record(id, Outcome::Placed);
    expect(&format!("placed are missing: {id} ")).await?;
    books
        .stock
        .execute(AssertSqlSafe(format!("INSERT INTO reservations VALUES ({id}, {item})")))
        .await?;
    expect(&format!("missing in PostgreSQL: {id} ")).await?;
    books
        .orders
        .execute(AssertSqlSafe(format!("INSERT INTO orders VALUES ({id}, {item})")))
        .await?;
    expect(&format!("missing in the keys: {id} ")).await?;
    books.client.kv().set(format!("orders/{id}"), "placed").await?;
    expect(&format!("missing in the events: {id} ")).await?;
    books.client.events().append(Append::to("orders").push(placed(id, item))).await?;
    expect(&format!("the stock of item {item} ")).await?;
    let take = format!("UPDATE stock SET available = available - 1 WHERE item = {item}");
    books.stock.execute(AssertSqlSafe(take)).await?;
    books.check().await.map(drop)
}

/// A restore loses the decision of an order. Its branches wait for an operator (rule T6).
async fn restore(system: &mut System) -> Result<()> {
    let backup = system.file("backup.qrb");
    output(system.quorate("backup save").arg(&backup)).await?;
    system.kill_resolvers().await?;
    let mut client = system.halt_client(Step::Decided, None).await?;
    client.process.kill().await?;
    system.cluster.restore_backup(&backup).await;
    system.heal_resolvers()?;

    let (books, id) = (&system.books, client.transaction.as_str());
    eventually(async || {
        let mut listed = books.listed().await?;
        listed.retain(|found| found.branch.iter().any(|branch| branch.transaction_id == id));
        let states = Vec::from_iter(listed.iter().map(|found| found.state()));
        let is_listed = states == [State::Unknown; 2];
        if is_listed {
            Ok(())
        } else {
            Err(format!("the branches are listed as {states:?}").into())
        }
    })
    .await?;
    pause(DOWN_TIME).await;
    let prepared = books.prepared().await?;
    if prepared.iter().filter(|xid| xid.contains(id)).count() != 2 {
        return Err(format!("a branch of {id} was resolved; only {prepared:?} are prepared").into());
    }

    // The restore has lost the order's key and event, so the operator rolls back.
    let program = env::current_exe()?.with_file_name("quorate-db");
    for (name, server) in [("orders", &system.postgres), ("stock", &system.mariadb)] {
        let mut settle = system.command(&program);
        settle.args(["transactions", "settle", id, name, "--rollback", "--database"]);
        output(settle.arg(server.url(name))).await?;
    }
    books.ledger.record(client.order, Outcome::Aborted);
    check_books(books).await
}
