//! A saga: steps in several services, and compensation if one of them is refused.
//!
//! No transaction spans the stock, the payment and the shipping. So each step has another that
//! undoes it. The cluster stores the progress, so any runner can finish the saga after a crash.

use std::{
    collections::BTreeMap,
    error::Error,
    future::{pending, ready},
    sync::{Arc, Mutex},
};

use quorate_harness::Cluster;
use quorate_saga::{Definition, Operation, Outcome, Queue, Request, Runner, Sagas, State, Step};

/// The books of the three services: whether a step of a saga is in effect.
type Books = BTreeMap<(String, String), bool>;

/// A runner may repeat a call, and an action may even arrive after its compensation.
fn participate(books: &mut Books, request: Request) -> Outcome {
    let call = request.call;
    let key = (call.saga_id, call.step.clone());
    if call.operation == Operation::Compensate {
        println!("  {}: undone", call.step);
        books.insert(key, false);
    } else if call.step == "ship" && request.payload == r#""Atlantis""# {
        println!("  {}: refused", call.step);
        return Outcome::Refused("no parcel reaches that city".into());
    } else {
        println!("  {}: done", call.step);
        books.entry(key).or_insert(true);
    }
    Outcome::Succeeded
}

async fn order(sagas: &Sagas, id: &str, city: &str) -> Result<State, quorate_saga::Error> {
    // A target can also be the address of an HTTP or gRPC service.
    let definition = Definition::new([
        Step::new("reserve", "local://shop/reserve").compensation("local://shop/release"),
        Step::new("charge", "local://shop/charge").compensation("local://shop/refund"),
        Step::new("ship", "local://shop/ship").payload(city.into()),
    ]);
    sagas.start(id, &definition).await?;
    Ok(sagas.wait(id).await?.state)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client();
    let books = Arc::new(Mutex::new(Books::new()));
    let shared = Arc::clone(&books);

    let shop = move |request| ready(participate(&mut shared.lock().expect("no panic"), request));
    let runner = Runner::new(&client, Queue::default()).local("shop", shop);
    let running = tokio::spawn(runner.run(pending()));
    let sagas = Sagas::new(&client, Queue::default());

    let orders =
        [("order-1", "Oslo", State::Completed, 3), ("order-2", "Atlantis", State::Compensated, 0)];
    for (id, city, expected_state, expected_steps) in orders {
        println!("{id} goes to {city}");
        let state = order(&sagas, id, city).await?;
        let books = books.lock().expect("no panic");
        let steps = books.iter().filter(|((saga, _), in_effect)| saga == id && **in_effect).count();
        println!("  {state:?}, with {steps} steps in effect");
        assert_eq!((state, steps), (expected_state, expected_steps));
    }
    running.abort();
    cluster.stop_all().await;
    Ok(())
}
