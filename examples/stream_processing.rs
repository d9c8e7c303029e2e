//! Stream processing: backpressure, windows with statistics, and the same result by SQL.
//!
//! A fast producer would fill the memory, and events out of order would miss their windows.
//! A bounded channel prevents the first, and a watermark the second.

use std::{cell::Cell, error::Error, time::Duration};

use quorate_client::{Append, Client};
use quorate_dataflow::{Count, Flow, Record, Reduce, Sum, WindowAggregate, Windows, channel};
use quorate_harness::Cluster;
use serde_json::json;
use tokio_stream::{Stream, StreamExt as _};

/// The key is the shop, the time is in milliseconds, and the value in cents.
type Order = Record<String, i64>;

/// The statistics of one minute.
#[derive(Debug, PartialEq, serde::Deserialize)]
struct Minute {
    orders: u64,
    revenue: i64,
    largest: i64,
}

/// One order a second for three minutes. Every other one arrives three seconds late.
fn orders() -> impl Iterator<Item = Order> {
    let mut seconds = Vec::from_iter(0..180);
    seconds.sort_by_key(|second| second + second % 2 * 3);
    seconds.into_iter().map(|second| Record::new("oslo".into(), second * 1_000, 100 + second))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (sender, receiver) = channel::<Order>(1_000);
    let in_flight = Cell::new(0);
    let source = orders().inspect(|_| in_flight.update(|count| count + 1));
    // This reads its source only while the channel has less than 1,000 bytes.
    let producer = sender.send_all(tokio_stream::iter(source));

    let mut peak = 0;
    let slow_consumer = receiver.throttle(Duration::from_millis(2)).map(|order| {
        peak = in_flight.get().max(peak);
        in_flight.update(|count| count - 1);
        order
    });
    let (sent, minutes) = tokio::join!(producer, by_operators(Box::pin(slow_consumer)));
    sent?;

    println!("180 orders went to a slow consumer, and the producer was at most {peak} ahead");
    assert!(peak < 60, "the producer must wait");
    println!("half of them were out of order, and each counts in its own minute:");
    for minute in &minutes {
        println!("  {minute:?}");
        assert_eq!(minute.orders, 60);
    }

    let mut cluster = Cluster::start(1).await;
    assert_eq!(by_sql(&cluster.client()).await?, minutes);
    println!("SQL over an event stream gives the same {} rows", minutes.len());
    cluster.stop_all().await;
    Ok(())
}

async fn by_operators(orders: impl Stream<Item = Order> + Unpin) -> Vec<Minute> {
    let statistics = (Count, (Sum, Reduce(i64::max)));
    orders
        .watermarks(Duration::from_secs(5), |order| order.time)
        .pipe(WindowAggregate::new(Windows::tumbling(Duration::from_secs(60)), statistics))
        .events()
        .map(|change| {
            let (orders, (revenue, largest)) = change.row.value;
            Minute { orders, revenue, largest }
        })
        .collect()
        .await
}

async fn by_sql(client: &Client) -> Result<Vec<Minute>, quorate_client::Error> {
    let mut append = Append::to("orders");
    for order in orders() {
        let data = json!({"shop": order.key, "ts": order.time, "cents": order.value});
        append = append.event("Placed", data.to_string());
    }
    client.events().append(append).await?;

    let source = "
        CREATE SOURCE orders (
            shop STRING, cents BIGINT, ts TIMESTAMP(3),
            WATERMARK FOR ts AS ts - INTERVAL '5' SECOND
        ) FROM STREAM 'orders'";
    client.sql(source).await?;
    // With EMIT CHANGES, the query would continue with new events.
    let query = "
        SELECT COUNT(*) AS orders, SUM(cents) AS revenue, MAX(cents) AS largest
        FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(ts), INTERVAL '1' MINUTE))
        GROUP BY window_start, window_end, shop";
    client.sql(query).await?.rows().await
}
