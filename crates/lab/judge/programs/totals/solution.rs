//! Adds each sale to the key "totals/ITEM". Each sale must count exactly once.

use std::{error::Error, time::Duration};

use quorate_client::{
    Client, Condition, Consumer, Put, Txn,
    pb::{event::v1::RecordedEvent, group::v1::Action},
};

async fn add(client: &Client, event: &RecordedEvent) -> Result<(), Box<dyn Error>> {
    let sale: serde_json::Value = serde_json::from_slice(event.data())?;
    let key = format!("totals/{}", sale["item"].as_str().ok_or("no item")?);
    let total: u64 = match client.kv().get(key.clone()).await? {
        Some(entry) => str::from_utf8(&entry.value)?.parse()?,
        None => 0,
    };
    let total = total + sale["quantity"].as_u64().ok_or("no quantity")?;
    // The mark and the total change together or not at all. The group hands out one sale of an item at a time, so only
    // another attempt at this sale can have changed the total, and that has set the mark.
    let mark = format!("counted/{}", event.version);
    let txn = Txn::new().when(Condition::missing(mark.clone())).then(Put::new(mark, ""));
    client.kv().txn(txn.then(Put::new(key, total.to_string()))).await?;
    Ok(())
}

/// An event that is not acknowledged is delivered again.
async fn consume(client: &Client, consumer: &Consumer) -> Result<(), Box<dyn Error>> {
    let deliveries = consumer.fetch().await?;
    for event in deliveries.iter().filter_map(|delivery| delivery.event.as_ref()) {
        add(client, event).await?;
    }
    consumer.settle(&deliveries, Action::Acknowledge).await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = std::env::var("QUORATE_ENDPOINTS")?;
    let builder = Client::builder().endpoints(endpoints.split(','));
    let client = builder.timeout(Duration::from_secs(2)).build()?;
    let consumer = client.groups().consumer("totals", std::env::var("QUORATE_COPY")?);
    loop {
        if let Err(error) = consume(&client, &consumer).await {
            eprintln!("trying again: {error}");
        }
    }
}
