//! Reads requests such as "17 quote tea", asks a backend, and answers "17 PRICE". Each answer must come within 3 seconds.

use std::error::Error;

use prices::{QuoteRequest, prices_client::PricesClient};
use quorate_client::{Client, pb::discovery::v1::ResolveRequest};

mod prices {
    tonic::include_proto!("prices.v1");
}

async fn call(address: &str, item: &str) -> Result<String, Box<dyn Error>> {
    let mut backend = PricesClient::connect(format!("http://{address}")).await?;
    Ok(backend.quote(QuoteRequest { item: item.to_owned() }).await?.into_inner().price)
}

struct Caller {
    client: Client,
}

impl Caller {
    async fn quote(&mut self, number: usize, item: &str) -> Result<String, Box<dyn Error>> {
        let request = ResolveRequest { service: "prices".to_owned(), ..ResolveRequest::default() };
        let backends = self.client.discovery().resolve(request).await?.instances;
        call(&backends[number % backends.len()].address, item).await
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = std::env::var("QUORATE_ENDPOINTS")?;
    let client = Client::builder().endpoints(endpoints.split(',')).build()?;
    let mut caller = Caller { client };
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
