//! The client and the resolver as processes that halt at a named step.
//!
//! At its step, a process prints `halted TRANSACTION` and waits for a line of input. A client ends by
//! printing its outcome. `QUORATE_ENDPOINTS`, `ORDERS_URL` and `STOCK_URL` locate the servers.

use std::{
    env, io,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use quorate_client::Client;
use quorate_transaction::{
    Coordinator, CoordinatorBuilder, Database, MySql, Postgres, Resolver, Step,
};
use sqlx::{MySqlPool, PgPool, pool::PoolOptions};

use crate::{
    Result,
    orders::{Shop, is_unknown},
};

// These times are far below the defaults, so that a fault and its repair take only seconds.

/// The TTL of a client's session.
const TTL: Duration = Duration::from_secs(2);
/// The time limit of a statement of the protocol.
pub(crate) const STATEMENT_TIMEOUT: Duration = Duration::from_millis(700);
/// The pause between two rounds of a resolver.
pub(crate) const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// The age at which a resolver reports a prepared branch.
const REPORT_AFTER: Duration = Duration::from_millis(300);

/// The settings of a client that is meant to meet faults.
pub(crate) fn with_short_timeouts(client: &Client) -> CoordinatorBuilder {
    Coordinator::builder(client).ttl(TTL).statement_timeout(STATEMENT_TIMEOUT)
}

/// A pool that connects when it is first used.
pub(crate) fn pool<DB: sqlx::Database>(url: &str) -> Result<sqlx::Pool<DB>> {
    Ok(PoolOptions::new().acquire_timeout(Duration::from_secs(5)).connect_lazy(url)?)
}

/// Checks both databases, and opens the shop.
pub(crate) async fn open(
    client: &Client,
    coordinator: Coordinator,
    orders: PgPool,
    stock: MySqlPool,
) -> Result<Shop> {
    let orders = Postgres::open(client, "orders", orders).await?;
    let stock = MySql::open(client, "stock", stock).await?;
    Ok(Shop { coordinator, orders, stock })
}

/// Places one order, and halts at the step with this name.
///
/// # Errors
/// If an argument or a variable is wrong, or the shop cannot be opened.
pub async fn place(id: &str, item: &str, step: &str) -> Result<()> {
    let (client, orders, stock) = connect()?;
    let halt = Halt::at(step)?;
    // With one branch after the other, a halt between them finds the second untouched.
    let builder =
        with_short_timeouts(&client).sequential().on_step(move |step, id| halt.reach(step, id));
    let shop = open(&client, builder.build(), orders, stock).await?;
    let result = shop.place(id.parse()?, item.parse()?).await;
    shop.coordinator.close().await;
    match result {
        Ok(()) => println!("placed"),
        Err(error) if is_unknown(&error) => println!("unknown"),
        Err(_) => println!("aborted"),
    }
    Ok(())
}

/// Runs the resolver of `orders` or `stock`. With `halt`, a step's name and a transaction that is in
/// doubt already, it halts when that transaction's branch passes the step.
///
/// # Errors
/// If an argument or a variable is wrong, or the database is not set up.
pub async fn resolve(resource: &str, halt: Option<(&str, &str)>) -> Result<()> {
    let (client, orders, stock) = connect()?;
    let database = match resource {
        "orders" => Database::postgres(resource, orders),
        _ => Database::mysql(resource, stock),
    };
    let mut resolver = Resolver::new(&client, database)
        .interval(ROUND_INTERVAL)
        .report_after(REPORT_AFTER)
        .statement_timeout(STATEMENT_TIMEOUT);
    if let Some((step, transaction)) = halt {
        let (halt, transaction) = (Halt::at(step)?, transaction.to_owned());
        let is_settled = AtomicBool::new(false);
        // The first list, scan and verdicts include the branch. Other branches may be settled earlier.
        resolver = resolver.on_step(move |step, id| {
            if step == Step::BranchSettled && id == transaction {
                is_settled.store(true, Ordering::Relaxed);
            }
            let is_late = matches!(step, Step::BranchSettled | Step::ResolverFinished);
            if !is_late || is_settled.load(Ordering::Relaxed) {
                halt.reach(step, &transaction);
            }
        });
    }
    let Err(error) = resolver.run().await;
    Err(error.into())
}

fn connect() -> Result<(Client, PgPool, MySqlPool)> {
    let variable = |name: &str| env::var(name).map_err(|_| format!("set the variable {name}"));
    let endpoints = variable("QUORATE_ENDPOINTS")?;
    let client = Client::builder().endpoints(endpoints.split(',')).build()?;
    Ok((client, pool(&variable("ORDERS_URL")?)?, pool(&variable("STOCK_URL")?)?))
}

/// Halts once. Other threads continue, so the session is still renewed.
struct Halt {
    step: Step,
    is_done: AtomicBool,
}

impl Halt {
    fn at(step: &str) -> Result<Self> {
        Ok(Self { step: step.parse()?, is_done: AtomicBool::new(false) })
    }

    fn reach(&self, step: Step, transaction: &str) {
        if step == self.step && !self.is_done.swap(true, Ordering::Relaxed) {
            println!("halted {transaction}");
            let wait = || io::stdin().read_line(&mut String::new());
            tokio::task::block_in_place(wait).expect("the parent writes text");
        }
    }
}
