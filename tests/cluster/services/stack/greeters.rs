//! Two gRPC services with discovery, the ready-made channel and server, health and configuration.

use std::{error::Error, time::Duration};

use quorate_client::Client;
use quorate_config::Config;
use quorate_examples::greeter::{
    GreetRequest, GreetResponse,
    greeter_service_client::GreeterServiceClient,
    greeter_service_server::{GreeterService, GreeterServiceServer},
};
use quorate_health::{Health, Options, checks::ConfigLoaded};
use quorate_service::{Channel, Routes, Server, ServerLayer};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tonic::{Request, Response, Status};

type Answer = Result<Response<GreetResponse>, Status>;

/// Changes while the greeters run, with `quorate config publish greeter FILE`.
#[derive(Deserialize, Serialize)]
struct Settings {
    greeting: String,
}

struct Greeter {
    config: Config<Settings>,
}

#[tonic::async_trait]
impl GreeterService for Greeter {
    async fn greet(&self, request: Request<GreetRequest>) -> Answer {
        let greeting = format!("{}, {}", self.config.get().greeting, request.get_ref().name);
        Ok(Response::new(GreetResponse { greeting }))
    }
}

/// Tidies the name, and asks one of the greeters.
struct Gateway {
    greeters: GreeterServiceClient<Channel>,
}

#[tonic::async_trait]
impl GreeterService for Gateway {
    async fn greet(&self, request: Request<GreetRequest>) -> Answer {
        let name = request.get_ref().name.trim().to_owned();
        // This call inherits the deadline of the one that is being served.
        let answer = self.greeters.clone().greet(GreetRequest { name }).await?;
        Ok(Response::new(answer.into_inner()))
    }
}

/// Starts an instance of a service, and returns when it gets calls.
pub(crate) async fn start(client: &Client, service: &str) -> Result<Server, Box<dyn Error>> {
    let (health, each_second) = (Health::new(), Options::every(Duration::from_secs(1)));
    let routes = match service {
        "greeter" => {
            let config = Config::builder().defaults(Settings { greeting: "Hello".into() });
            let config = config.optional_document(client, service).start().await?;
            health.add("config", ConfigLoaded::new(&config), each_second)?;
            Routes::new(GreeterServiceServer::new(Greeter { config }))
        }
        "gateway" => {
            // A greeting changes nothing, so a failed one may be sent again.
            let channel = Channel::builder().repeatable(|_| true).discover(client, "greeter")?;
            health.add("greeters", channel.clone(), each_second.optional())?;
            let greeters = GreeterServiceClient::new(channel);
            Routes::new(GreeterServiceServer::new(Gateway { greeters }))
        }
        _ => return Err("name the service to run: greeter or gateway".into()),
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let server = Server::start(listener, ServerLayer::new("greeter", &health), routes)?;
    server.register(client, service).await?;
    Ok(server)
}
