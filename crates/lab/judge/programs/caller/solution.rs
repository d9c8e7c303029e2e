//! Reads requests such as "17 quote tea", asks a backend, and answers "17 PRICE". Each answer must come within 3 seconds.

use std::{collections::HashMap, error::Error, time::Duration};

use prices::{QuoteRequest, prices_client::PricesClient};
use quorate_client::{
    Client,
    pb::discovery::v1::ResolveRequest,
    resilience::breaker::{Breaker, Config, Verdict},
};
use tokio::time::timeout;

mod prices {
    tonic::include_proto!("prices.v1");
}

/// The time limit of one call. A request has time for several.
const DEADLINE: Duration = Duration::from_millis(700);

async fn call(address: &str, item: &str) -> Result<String, Box<dyn Error>> {
    let mut backend = PricesClient::connect(format!("http://{address}")).await?;
    Ok(backend.quote(QuoteRequest { item: item.to_owned() }).await?.into_inner().price)
}

struct Caller {
    client: Client,
    /// By the address of the backend.
    breakers: HashMap<String, Breaker>,
}

impl Caller {
    async fn quote(&mut self, number: usize, item: &str) -> Result<String, Box<dyn Error>> {
        let request = ResolveRequest { service: "prices".to_owned(), ..ResolveRequest::default() };
        let backends = self.client.discovery().resolve(request).await?.instances;
        for attempt in 0..backends.len() {
            let address = &backends[(number + attempt) % backends.len()].address;
            let new = Breaker::new(
                address.as_str(),
                Config { consecutive_failures: Some(2), ..Config::default() },
            )?;
            // An open breaker refuses. After a pause, it lets one call through as a probe.
            let Ok(permit) = self.breakers.entry(address.clone()).or_insert(new).try_acquire()
            else {
                continue;
            };
            if let Ok(Ok(price)) = timeout(DEADLINE, call(address, item)).await {
                permit.record(Verdict::Success);
                return Ok(price);
            }
            permit.record(Verdict::Failure);
        }
        Err("no backend has answered".into())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = std::env::var("QUORATE_ENDPOINTS")?;
    let client = Client::builder().endpoints(endpoints.split(',')).build()?;
    let mut caller = Caller { client, breakers: HashMap::new() };
    for line in std::io::stdin().lines() {
        let line = line?;
        let (number, item) = line.split_once(" quote ").ok_or("not a request for a quote")?;
        match caller.quote(number.parse()?, item).await {
            Ok(price) => println!("{number} {price}"),
            Err(error) => println!("{number} failed: {error}"),
        }
    }
    Ok(())
}
