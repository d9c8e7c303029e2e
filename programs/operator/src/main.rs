//! `quorate-operator`: runs Quorate clusters on Kubernetes.
//!
//! Each round observes one `QuorateCluster`, asks `quorate-operator-plan` what to do, and carries out
//! at most one action. This program makes no decision itself, and remembers nothing between rounds.

mod accounts;
mod act;
mod certificate;
mod errors;
mod lease;
mod manifests;
mod names;
mod nodes;
mod observe;
mod platform;
mod round;
mod watched;

use std::{io::Write, net::SocketAddr, process::ExitCode, sync::Arc};

use anyhow::{Context as _, Result};
use axum::{Router, routing::get};
use clap::{Args, Parser};
use futures_util::StreamExt;
use kube::{
    Api, Client,
    runtime::{Controller, controller, watcher},
};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};
use tracing::{info, warn};

use crate::{errors::describe, lease::Leadership, platform::UserIds, round::Context};

const CRD: &str = include_str!("../../../deploy/helm/quorate-operator/crds/quorateclusters.yaml");

/// Runs Quorate clusters on Kubernetes.
#[derive(Parser)]
#[command(version)]
enum Command {
    /// Manages the QuorateClusters, with $KUBECONFIG or the pod's service account.
    Run(Options),
    /// Prints the CustomResourceDefinition.
    Crd,
}

#[derive(Args)]
struct Options {
    /// Manages only this namespace [default: all].
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Serves /livez on this address.
    #[arg(long, value_name = "IP:PORT", value_parser = parse_ip_port)]
    health_listen: Option<SocketAddr>,
    /// The repository of the nodes' image, for clusters without `image`.
    #[arg(long, value_name = "REPOSITORY", default_value = "quorate")]
    node_image_repository: String,
    /// Who chooses the user and group of the pods [default: platform on OpenShift, else fixed].
    #[arg(long, value_name = "WHO")]
    user_ids: Option<UserIds>,
    /// The name in the Lease. No other running operator may have it [default: random].
    #[arg(long, value_name = "NAME")]
    identity: Option<String>,
}

/// Also takes an IPv6 address without brackets, as `$(POD_IP):8080` has it.
fn parse_ip_port(text: &str) -> Result<SocketAddr, std::net::AddrParseError> {
    let (ip, port) = text.rsplit_once(':').unwrap_or_default();
    text.parse().or_else(|_| format!("[{ip}]:{port}").parse())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Run(options) => run(options).await,
        Command::Crd => std::io::stdout().write_all(CRD.as_bytes()).context("cannot print"),
    };
    result.map_or_else(
        |error| {
            eprintln!("error: {}", describe(&error));
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

async fn run(options: Options) -> Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let client = Client::try_default().await.context("cannot find Kubernetes; set KUBECONFIG")?;
    if let Some(address) = options.health_listen {
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| format!("cannot listen on {address}"))?;
        info!(address = %listener.local_addr()?, "serving probes");
        let router = Router::new().route("/livez", get(async || "ok\n"));
        tokio::spawn(axum::serve(listener, router).into_future());
    }
    let home = options.namespace.as_deref().unwrap_or(client.default_namespace());
    let leadership = Leadership::new(Api::namespaced(client.clone(), home), options.identity);
    let user_ids = match options.user_ids {
        Some(given) => given,
        None => UserIds::detect(&client).await?,
    };
    info!(?user_ids, "starting");
    let context =
        Arc::new(Context::new(client, leadership, options.node_image_repository, user_ids));
    let work = async {
        context.leadership.acquire().await;
        tokio::select! {
            lost = context.leadership.keep() => lost,
            () = control(context.clone(), options.namespace.as_deref()) => Ok(()),
        }
    };
    tokio::select! {
        result = work => return result,
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    context.leadership.release().await;
    Ok(())
}

/// Watches only the resources. A round must ask the nodes anyway, so it reads the rest afresh.
async fn control(context: Arc<Context>, namespace: Option<&str>) {
    let client = context.client.clone();
    let resource = names::resource();
    let api = match namespace {
        Some(namespace) => Api::namespaced_with(client, namespace, &resource),
        None => Api::all_with(client, &resource),
    };
    Controller::new_with(api, watcher::Config::default(), resource)
        .run(round::reconcile, round::retry, context)
        .for_each(async |result| {
            if let Err(controller::Error::QueueError(error)) = result {
                warn!(%error, "cannot watch the QuorateClusters");
            }
        })
        .await;
}
