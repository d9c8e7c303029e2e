//! The tour: places and ships orders, kills two clients, the leader and a database, and checks the books.

use quorate_proto::transaction::v1::State;
use quorate_saga::{Queue, Sagas, barrier};
use quorate_transaction::{
    Coordinator, Step,
    outbox::{Outbox, Relay},
};
use sqlx::Executor as _;
use tokio::{net::TcpListener, time::timeout};

use super::{
    books::{Books, Outcome},
    process::{Process, WAIT_TIMEOUT, eventually, output},
    system::{Halted, System},
};
use crate::{
    Result,
    shipping::{self, Parcel},
};

/// The number of orders that meet no fault.
const ORDERS: usize = 20;

/// Runs the tour, and prints what happens.
///
/// # Errors
/// If a server does not start, a fault is not repaired, or the books are wrong.
pub async fn tour() -> Result<()> {
    println!("Starting PostgreSQL, MariaDB, three nodes of Quorate, and two resolvers.");
    let mut system = System::start().await?;
    let result = visit(&mut system).await;
    system.keeping_logs(result)
}

async fn visit(system: &mut System) -> Result<()> {
    let orders = place(system).await?;
    let shipped = ship(system, &orders).await?;
    kill_client_after_prepare(system).await?;
    kill_client_after_decision(system).await?;
    kill_leader(system).await?;
    kill_database(system).await?;

    println!("\n7. The books");
    system.books.wait_until_resolved().await?;
    let count = system.books.check().await?;
    println!("   PostgreSQL, MariaDB, the keys and the events have the same {count} orders.");
    system.books.check_shipments(&shipped).await?;
    println!("   The parcels, the shipments and their events have the same {}.", shipped.len());
    println!("   The stock adds up, and no branch is prepared. The books balance.");
    Ok(())
}

async fn place(system: &System) -> Result<Vec<i64>> {
    println!("\n1. Orders, by two-phase commit");
    let Books { client, ledger, .. } = &*system.books;
    let shop = system.shop(Coordinator::new(client)).await?;
    let mut orders = Vec::new();
    for _ in 0..ORDERS {
        let (id, item) = ledger.next_order();
        shop.place(id, item).await?;
        ledger.record(id, Outcome::Placed);
        orders.push(id);
    }
    println!(
        "   Placed {ORDERS}. Each has a row in both databases, and a key and an event in Quorate."
    );
    let (id, _) = ledger.next_order();
    let error = shop.place(id, -1).await.err().ok_or("an item without stock was sold")?;
    ledger.record(id, Outcome::Aborted);
    println!("   Order {id} fails in MariaDB: {error}. Its row in PostgreSQL is rolled back.");
    shop.coordinator.close().await;
    Ok(orders)
}

/// Returns the orders whose sagas are completed.
async fn ship(system: &System, ids: &[i64]) -> Result<Vec<i64>> {
    println!("\n2. Shipping, by a saga and an outbox");
    let Books { client, orders, stock, .. } = &*system.books;
    orders.execute(shipping::POSTGRES_TABLES).await?;
    stock.execute(shipping::MYSQL_TABLES).await?;
    orders.execute(barrier::postgres::CREATE).await?;
    stock.execute(barrier::mysql::CREATE).await?;
    Outbox::from(orders.clone()).create().await?;

    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let base = format!("http://{}", listener.local_addr()?);
    tokio::spawn(
        axum::serve(listener, shipping::routes(stock.clone(), orders.clone())).into_future(),
    );
    let mut runner = system.quorate(&format!("saga run --allow {base}"));
    let _runner = Process::start(&mut runner, &system.file("runner.log"))?;

    let sagas = Sagas::new(client, Queue::default());
    let is_deliverable = |order: i64| order % 5 != 0;
    for &order in ids {
        let country = if is_deliverable(order) { "Portugal" } else { "Atlantis" };
        let saga = shipping::saga(&base, &Parcel { order, country: country.into() });
        sagas.start(&format!("ship-{order}"), &saga).await?;
    }
    let mut shipped = Vec::new();
    for &order in ids {
        let id = format!("ship-{order}");
        let ended = timeout(WAIT_TIMEOUT, sagas.wait(&id)).await;
        let ended =
            ended.map_err(|_| format!("saga {id} did not end within {WAIT_TIMEOUT:?}"))??;
        match (ended.state, is_deliverable(order)) {
            (quorate_saga::State::Completed, true) => shipped.push(order),
            (quorate_saga::State::Compensated, false) => {}
            (state, _) => return Err(format!("saga {id} is {state:?}: {}", ended.error).into()),
        }
    }
    let refused = ids.len() - shipped.len();
    println!(
        "   The carrier takes {} parcels and refuses {refused}, which are unpacked:",
        shipped.len()
    );
    show(system, "saga describe ship-5").await?;
    let relayed = Relay::new(client.clone(), orders.clone()).stream("shipments").drain().await?;
    println!(
        "   A relay moves {relayed} events from the carrier's outbox into the stream `shipments`."
    );
    Ok(shipped)
}

async fn kill_client_after_prepare(system: &System) -> Result<()> {
    println!("\n3. A client dies after the prepare");
    let mut client = system.halt_client(Step::Prepared, None).await?;
    println!("   Order {} is prepared in both databases, and holds its locks.", client.order);
    // While the client lives, the resolvers only report its branches.
    eventually(async || {
        let mut listed = system.books.listed().await?;
        listed.retain(|found| {
            found.branch.iter().any(|branch| branch.transaction_id == client.transaction)
        });
        let is_shown =
            listed.len() == 2 || listed.iter().any(|doubt| doubt.state() == State::Aborted);
        if is_shown { Ok(()) } else { Err("the resolvers have not reported the order".into()) }
    })
    .await?;
    show(system, "transactions list").await?;
    client.process.kill().await?;
    println!("   SIGKILL. The client's session expires, which aborts it; the resolvers roll back.");
    system.books.ledger.record(client.order, Outcome::Aborted);
    conclude(system, &client).await
}

async fn kill_client_after_decision(system: &mut System) -> Result<()> {
    println!("\n4. A client dies after the decision, and so do the resolvers");
    system.kill_resolvers().await?;
    let mut client = system.halt_client(Step::Decided, None).await?;
    client.process.kill().await?;
    println!(
        "   SIGKILL. Order {} is committed in Quorate's log, but in no database.",
        client.order
    );
    show(system, "transactions list").await?;
    println!("   New resolvers read the decision, and commit both branches.");
    system.heal_resolvers()?;
    system.books.ledger.record(client.order, Outcome::Placed);
    conclude(system, &client).await
}

async fn kill_leader(system: &mut System) -> Result<()> {
    println!("\n5. Quorate's leader dies during a commit");
    let mut client = system.halt_client(Step::Prepared, None).await?;
    let leader = system.leader().await;
    system.cluster.kill(leader).await;
    println!("   Order {} is prepared. SIGKILL for node {leader}, the leader.", client.order);
    client.process.send("continue").await?;
    let successor = system.leader().await;
    let outcome = system.outcome_of(&mut client).await?;
    println!("   Node {successor} takes over. The client reports: {outcome:?}.");
    system.heal_cluster().await;
    conclude(system, &client).await
}

async fn kill_database(system: &mut System) -> Result<()> {
    println!("\n6. MariaDB dies after the decision");
    let mut client = system.halt_client(Step::Decided, None).await?;
    system.mariadb.kill()?;
    client.process.send("continue").await?;
    let outcome = system.outcome_of(&mut client).await?;
    println!("   SIGKILL. The decision is stored, so the client reports: {outcome:?}.");
    show(system, "transactions list").await?;
    system.mariadb.restart().await?;
    println!("   MariaDB starts again with the prepared branch, and its resolver commits it.");
    system.books.ledger.record(client.order, Outcome::Placed);
    conclude(system, &client).await
}

/// Waits for the resolvers, and prints where the order is.
async fn conclude(system: &System, client: &Halted) -> Result<()> {
    system.books.wait_until_resolved().await?;
    let exists = system.books.check_orders(Some(client.order)).await? == 1;
    let stores = if exists { "all three stores" } else { "no store" };
    println!("   Order {} is in {stores}.", client.order);
    Ok(())
}

/// Prints a command of `quorate` and its output.
async fn show(system: &System, words: &str) -> Result<()> {
    let text = eventually(async || output(&mut system.quorate(words)).await).await?;
    println!("\n     $ quorate {words}");
    for line in text.lines() {
        println!("     {line}");
    }
    println!();
    Ok(())
}
