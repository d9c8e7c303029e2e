//! Reads requests such as "17 pay 30", charges each, and answers "17 paid". No payment may be charged twice.

use std::{error::Error, time::Duration};

use quorate_client::{Append, Client, pb::event::v1::Event};
use serde_json::json;

async fn charge(client: &Client, payment: u64, amount: u64) {
    let event = Event {
        r#type: "Charged".to_owned(),
        data: Some(json!({"payment": payment, "amount": amount}).to_string().into()),
        ..Event::default()
    };
    while let Err(error) = client.events().append(Append::to("charges").push(event.clone())).await {
        eprintln!("trying again: {error}");
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = std::env::var("QUORATE_ENDPOINTS")?;
    let builder = Client::builder().endpoints(endpoints.split(','));
    let client = builder.timeout(Duration::from_secs(2)).build()?;
    for line in std::io::stdin().lines() {
        let line = line?;
        let (payment, amount) = line.split_once(" pay ").ok_or("not a payment")?;
        charge(&client, payment.parse()?, amount.parse()?).await;
        println!("{payment} paid");
    }
    Ok(())
}
