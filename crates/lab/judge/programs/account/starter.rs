//! Reads requests such as "17 withdraw 80", and answers "17 done" or "17 declined". The balance must never be negative.

use std::{error::Error, time::Duration};

use quorate_client::{Append, Client, EventsOf};
use serde_json::{Value, json};

async fn withdraw(client: &Client, command: u64, amount: i64) -> Result<&str, Box<dyn Error>> {
    let mut balance = 0;
    let mut read = client.events().read(EventsOf::stream("account"));
    while let Some(batch) = read.next().await? {
        for event in batch.events {
            let data: Value = serde_json::from_slice(event.data())?;
            let change = data["amount"].as_i64().ok_or("no amount")?;
            balance += if event.r#type == "Deposited" { change } else { -change };
        }
    }
    if balance < amount {
        return Ok("declined");
    }
    let data = json!({"command": command, "amount": amount}).to_string();
    let append = Append::to("account").event("Withdrawn", data);
    client.events().append(append).await?;
    Ok("done")
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = std::env::var("QUORATE_ENDPOINTS")?;
    let builder = Client::builder().endpoints(endpoints.split(','));
    let client = builder.timeout(Duration::from_secs(2)).build()?;
    for line in std::io::stdin().lines() {
        let line = line?;
        let (command, amount) = line.split_once(" withdraw ").ok_or("not a withdrawal")?;
        loop {
            match withdraw(&client, command.parse()?, amount.parse()?).await {
                Ok(answer) => break println!("{command} {answer}"),
                Err(error) => eprintln!("trying again: {error}"),
            }
        }
    }
    Ok(())
}
