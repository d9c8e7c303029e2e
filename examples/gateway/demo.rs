//! The backends of the gateway, and the outages that it gets.

use std::{future::pending, net::SocketAddr, time::Duration};

use axum::{Router, body::Body, routing::get};
use futures_util::future::try_join_all;
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use quorate_examples::greeter::{
    GreetRequest, GreetResponse,
    greeter_service_server::{GreeterService, GreeterServiceServer},
};
use quorate_service::resilience::BoxError;
use tokio::{net::TcpListener, sync::watch, time::sleep};
use tonic::{
    Request, Response, Status,
    transport::{Server, server::TcpIncoming},
};

#[derive(Clone, Copy, PartialEq)]
enum Outage {
    None,
    WeatherHangs,
    GreeterIsSlow,
    GreeterIsDown,
}

pub(crate) struct Backends {
    pub(crate) greeter_address: String,
    pub(crate) weather_url: String,
    outage: watch::Sender<Outage>,
}

struct Greeter(watch::Receiver<Outage>);

#[tonic::async_trait]
impl GreeterService for Greeter {
    async fn greet(&self, _: Request<GreetRequest>) -> Result<Response<GreetResponse>, Status> {
        if *self.0.borrow() == Outage::GreeterIsDown {
            return Err(Status::unavailable("the database is down"));
        }
        let mut outage = self.0.clone();
        let _ = outage.wait_for(|outage| *outage != Outage::GreeterIsSlow).await;
        Ok(Response::new(GreetResponse { greeting: "hello".into() }))
    }
}

impl Backends {
    pub(crate) async fn start() -> Result<Self, BoxError> {
        let (outage, current) = watch::channel(Outage::None);
        let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
        let greeter_address = incoming.local_addr()?.to_string();
        let greeter = GreeterServiceServer::new(Greeter(current.clone()));
        tokio::spawn(Server::builder().serve_with_incoming(greeter, incoming));

        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let weather_url = format!("http://{}/", listener.local_addr()?);
        let weather = async move || {
            let hangs = *current.borrow() == Outage::WeatherHangs;
            if hangs { pending().await } else { "sunny" }
        };
        tokio::spawn(axum::serve(listener, Router::new().route("/", get(weather))).into_future());
        Ok(Self { greeter_address, weather_url, outage })
    }
}

pub(crate) async fn run(gateway: SocketAddr, backends: &Backends) -> Result<(), BoxError> {
    let client = Client::builder(TokioExecutor::new()).build_http::<Body>();
    let page = async |path: &str| {
        let response = client.get(format!("http://{gateway}{path}").parse()?).await?;
        let status = response.status().as_u16();
        let text = axum::body::to_bytes(Body::new(response.into_body()), usize::MAX).await?;
        Ok::<_, BoxError>(format!("{status} {}", String::from_utf8_lossy(&text).trim_end()))
    };
    let has_metric = async |line: &str| Ok::<_, BoxError>(page("/metrics").await?.contains(line));
    println!("all is well: {}", page("/hello").await?);

    backends.outage.send_replace(Outage::WeatherHangs);
    while !has_metric("quorate_client_breaker_open{service=\"weather\"} 1").await? {
        page("/hello").await?;
    }
    println!("the weather service hangs, and its breaker opens: {}", page("/hello").await?);

    backends.outage.send_replace(Outage::GreeterIsSlow);
    let overload = async {
        while !has_metric("quorate_server_limit_in_flight{service=\"gateway\"} 5").await? {
            sleep(Duration::from_millis(10)).await;
        }
        println!("five calls wait for the greeter: {}", page("/hello").await?);
        println!("the gateway is still alive: {}", &page("/livez").await?[..3]);
        backends.outage.send_replace(Outage::None);
        Ok::<_, BoxError>(())
    };
    tokio::try_join!(try_join_all((0..5).map(|_| page("/hello"))), overload)?;

    backends.outage.send_replace(Outage::GreeterIsDown);
    let refusal = loop {
        let answer = page("/hello").await?;
        if let Some((refusal, _)) = answer.split_once(", and the call was not started") {
            break refusal.to_owned();
        }
    };
    println!("the greeter is down: {refusal}");
    Ok(())
}
