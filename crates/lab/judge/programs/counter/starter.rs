//! Adds one to the key "counter", again and again. No increment may be lost.

use std::{error::Error, time::Duration};

use quorate_client::{Client, Put};

async fn increment(client: &Client) -> Result<(), Box<dyn Error>> {
    let lock = client.locks().lock("counter").ttl(Duration::from_secs(2)).await?;
    let value: u64 = match client.kv().get("counter").await? {
        Some(entry) => str::from_utf8(&entry.value)?.parse()?,
        None => 0,
    };
    let put = Put::new("counter", (value + 1).to_string());
    client.kv().put(put).await?;
    lock.release().await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = std::env::var("QUORATE_ENDPOINTS")?;
    let client = Client::builder().endpoints(endpoints.split(',')).build()?;
    loop {
        if let Err(error) = increment(&client).await {
            eprintln!("trying again: {error}");
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
