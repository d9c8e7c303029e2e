//! A web service with configuration, health checks, discovery and an election; README.md is a tour.

mod report;

use std::{env, error::Error, process::ExitCode, time::Duration};

use axum::{Router, extract::State, http::StatusCode, routing::get};
use quorate_client::Client;
use quorate_config::{Config, Event};
use quorate_health::{
    Health, Options,
    checks::{ConfigLoaded, EventLoopLag, Limits, Sql},
};
use quorate_proto::discovery::v1::Probe;
use serde::{Deserialize, Serialize};
use sqlx::AnyPool;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    time::sleep,
};

/// The name of the service, of its configuration and of its election.
const NAME: &str = "shop";
/// How long the registration and the leadership outlive a crashed instance.
const TTL: Duration = Duration::from_secs(5);
const SECOND: Duration = Duration::from_secs(1);

/// What can change while the service runs.
#[derive(Deserialize, Serialize)]
struct Settings {
    greeting: String,
    report_seconds: u64,
}

impl Settings {
    fn check(&self) -> Result<(), &'static str> {
        if self.greeting.trim().is_empty() {
            return Err("greeting must not be blank");
        }
        if self.report_seconds == 0 {
            return Err("report_seconds must be at least 1");
        }
        Ok(())
    }
}

#[derive(Clone)]
struct Shop {
    address: String,
    client: Client,
    config: Config<Settings>,
    database: AnyPool,
}

#[tokio::main]
async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Result<(), Box<dyn Error>> {
    let variable = |name, default: &str| env::var(name).unwrap_or_else(|_| default.to_owned());
    let endpoints = variable("QUORATE_ENDPOINTS", "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403");
    let client = Client::builder().endpoints(endpoints.split(',')).build()?;

    let config = Config::<Settings>::builder()
        .defaults(Settings { greeting: "Hello".into(), report_seconds: 1 })
        .env("SHOP_")
        .optional_document(&client, NAME)
        .validate(Settings::check)
        .start()
        .await?;
    let database = report::open(&variable("DATABASE_URL", "sqlite:shop.db?mode=rwc")).await?;

    let health = Health::new();
    let query = Sql::new(database.clone()).query("SELECT id FROM report");
    health.add("database", query, Options::every(SECOND))?;
    health.add("config", ConfigLoaded::new(&config), Options::every(SECOND))?;
    let lag = EventLoopLag::new(Limits { degraded: SECOND, failing: 10 * SECOND });
    health.add_liveness("event_loop", lag, Options::every(SECOND))?;

    let listen = env::args().nth(1).unwrap_or_else(|| "127.0.0.1:8081".to_owned());
    let listener = TcpListener::bind(&listen)
        .await
        .map_err(|error| format!("cannot listen on {listen}: {error}"))?;
    let shop = Shop { address: listener.local_addr()?.to_string(), client, config, database };
    let pages = Router::new().route("/", get(greet)).with_state(shop.clone());
    let pages = pages.merge(health.router()).merge(health.metrics_router());

    // From here on, each request to stop leads to the deregistration below.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;

    // The nodes probe /readyz, so clients find this instance only while it is ready.
    let probe = Probe::http("/readyz").every(SECOND);
    let request = shop.client.discovery().register(NAME, &shop.address).ttl(TTL).probe(probe);
    // The server starts below, so the registration must not wait for its probe.
    let registration = request.ready_timeout(Duration::ZERO).await?;
    println!("serving http://{}", shop.address);

    let work = async move {
        tokio::select! {
            () = shop.campaign() => {}
            () = shop.log_changes() => {}
            _ = interrupt.recv() => {}
            _ = hangup.recv() => {}
            _ = terminate.recv() => {}
        }
        health.drain();
        if let Err(error) = registration.deregister().await {
            eprintln!("cannot deregister: {error}");
        }
    };
    Ok(axum::serve(listener, pages).with_graceful_shutdown(work).await?)
}

async fn greet(State(shop): State<Shop>) -> Result<String, (StatusCode, String)> {
    let report = report::read(&shop.database)
        .await
        .map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, format!("no database: {error}\n")))?;
    let report = report.unwrap_or_else(|| "no report yet".to_owned());
    Ok(format!("{} from {}; {report}\n", shop.config.get().greeting, shop.address))
}

impl Shop {
    async fn log_changes(&self) {
        let mut observer = self.config.observe();
        while let Some(event) = observer.next().await {
            match event {
                Event::Changed { fields, .. } if fields.is_empty() => {
                    println!("configuration valid again")
                }
                Event::Changed { fields, .. } => println!("configuration changed: {fields:?}"),
                Event::Rejected(error) => println!("configuration rejected: {error}"),
            }
        }
    }

    /// Stays a candidate, and writes the reports while it leads. Resigns when it is dropped.
    async fn campaign(&self) {
        loop {
            let campaign = self.client.elections().campaign(NAME, &self.address);
            match campaign.ttl(TTL).owner(format!("pid {}", std::process::id())).await {
                Ok(leadership) => {
                    let token = leadership.fencing_token().value();
                    println!("leading with token {token}");
                    match leadership.while_held(self.write_reports(token)).await {
                        Ok(()) => {
                            println!("no longer leading: the database has seen a larger token")
                        }
                        Err(loss) => println!("no longer leading: {loss}"),
                    }
                }
                Err(error) => eprintln!("cannot campaign: {error}"),
            }
            sleep(SECOND).await;
        }
    }

    /// Returns when the database rejects the token.
    async fn write_reports(&self, token: u64) {
        for number in 1_u64.. {
            let text = format!("report {number} by {} with token {token}", self.address);
            match report::write(&self.database, token, &text).await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => eprintln!("cannot write the report: {error}"),
            }
            sleep(Duration::from_secs(self.config.get().report_seconds)).await;
        }
    }
}
