//! A service as an orchestrator wants it: configuration that reloads, probes, and metrics.
//!
//! A bad configuration must not stop the service. A lost database must take it out of the load
//! balancer (readiness), but not restart it (liveness), because a restart would not help.

use std::{error::Error, net::SocketAddr, time::Duration};

use quorate_client::{
    Client,
    pb::config::v1::{Format, PublishRequest},
};
use quorate_config::{Config, Event};
use quorate_harness::{Cluster, http::Request};
use quorate_health::{
    Health, Options, Probe, axum,
    checks::{EventLoopLag, Limits, Target, Tcp},
};
use tokio::net::TcpListener;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[derive(serde::Deserialize, serde::Serialize)]
struct Shop {
    workers: u32,
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut cluster = Cluster::start(1).await;
    configuration(&cluster.client()).await?;
    cluster.stop_all().await;
    probes().await
}

async fn configuration(client: &Client) -> Result<()> {
    let config = Config::<Shop>::builder()
        .defaults(Shop { workers: 4 })
        .env("SHOP_")
        .optional_document(client, "shop")
        .validate(|shop| if shop.workers > 0 { Ok(()) } else { Err("workers must not be 0") })
        .start()
        .await?;
    println!("the service starts with {} workers", config.get().workers);

    let mut observer = config.observe();
    for content in ["workers = 16", "workers = 0"] {
        let document = PublishRequest {
            name: "shop".into(),
            content: content.into(),
            format: Format::Toml.into(),
            ..Default::default()
        };
        client.configs().publish(document).await?;
        let verdict = match observer.next().await.ok_or("the configuration has ended")? {
            Event::Changed { .. } => "applied",
            Event::Rejected(_) => "rejected",
        };
        println!("  `{content}` is published and {verdict}: {} workers", config.get().workers);
        assert_eq!(config.get().workers, 16);
    }
    Ok(())
}

async fn probes() -> Result<()> {
    // An open port stands for the database.
    let database = TcpListener::bind("127.0.0.1:0").await?;
    let database_address = database.local_addr()?.to_string();

    let health = Health::new();
    let often = Options::every(Duration::from_millis(200));
    health.add("database", Tcp::new(Target::new(&database_address)?), often)?;
    let lag = Limits { degraded: Duration::from_secs(1), failing: Duration::from_secs(10) };
    health.add_liveness("event_loop", EventLoopLag::new(lag), often)?;

    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let pages = health.router().merge(health.metrics_router());
    tokio::spawn(axum::serve(listener, pages).into_future());
    health.watch().wait_for(|now| now.report(Probe::Readiness).ok).await?;
    assert_eq!(probe(address, "the database is up").await?, (200, 200));

    drop(database);
    health.watch().wait_for(|now| !now.report(Probe::Readiness).ok).await?;
    assert_eq!(probe(address, "the database is down").await?, (503, 200));
    let metrics = Request::new("GET /metrics").fetch(address).await?.body;
    let failing = r#"quorate_health_check_state{check="database",state="failing"} 1"#;
    assert!(metrics.contains(failing));
    println!("  /metrics has {failing}");

    let _database = TcpListener::bind(&database_address).await?;
    health.watch().wait_for(|now| now.report(Probe::Readiness).ok).await?;
    assert_eq!(probe(address, "the database is back").await?, (200, 200));

    health.drain();
    assert_eq!(probe(address, "the shutdown begins").await?, (503, 200));
    Ok(())
}

/// Asks for readiness and liveness, as Kubernetes does.
async fn probe(address: SocketAddr, situation: &str) -> Result<(u16, u16)> {
    let ready = Request::new("GET /readyz").fetch(address).await?.status;
    let live = Request::new("GET /livez").fetch(address).await?.status;
    println!("{situation}: /readyz {ready}, /livez {live}");
    Ok((ready, live))
}
