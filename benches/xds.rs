//! How long a change of an instance takes to reach many subscribers, by xDS and by native watches.
//!
//! Three real processes. Each subscriber has its own connection, and acknowledges like a real client.
//! Times count from the acknowledgement of the change, and beside that from its request.
//!
//! `cargo bench --bench xds -- --help`

#![allow(missing_docs)]

use std::{path::PathBuf, time::Duration};

use clap::Parser;
use quorate::{
    pb::discovery::v1::{
        RegisterRequest, WatchRequest, discovery_service_client::DiscoveryServiceClient,
    },
    testing::Cluster,
};
use quorate_xds::{
    Kind,
    pb::{
        DiscoveryRequest,
        aggregated_discovery_service_client::AggregatedDiscoveryServiceClient as Ads,
    },
};
use tokio::{
    sync::mpsc::{UnboundedSender, unbounded_channel},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::UnboundedReceiverStream;

const SERVICE: &str = "web";
/// The pause before each change.
const PAUSE: Duration = Duration::from_millis(200);
/// The time limit for each delivery.
const LIMIT: Duration = Duration::from_secs(60);

/// Takes the revision and the time of each delivery.
type Deliveries = UnboundedSender<(u64, Instant)>;

#[derive(Debug, Parser)]
struct Options {
    /// The program to measure
    #[arg(long, default_value = env!("CARGO_BIN_EXE_quorate"))]
    program: PathBuf,
    /// Subscribers, spread over the nodes; `ulimit -n` must be higher
    #[arg(long, default_value_t = 1_000)]
    subscribers: usize,
    /// Instances of the service
    #[arg(long, default_value_t = 20)]
    instances: u32,
    /// Changes to measure
    #[arg(long, default_value_t = 50)]
    changes: u32,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

#[tokio::main]
async fn main() {
    let options = Options::parse();
    println!("{options:?}");
    let cluster = Cluster::builder(3).program(&options.program).xds().start().await;
    let discovery = cluster.client().discovery();
    let register = async |number: u32, port: u32| {
        let request = RegisterRequest {
            service: SERVICE.into(),
            instance_id: number.to_string(),
            address: format!("10.0.{}.{}:{port}", number / 256, number % 256),
            ..Default::default()
        };
        discovery.register_instance(request).await.expect("it is valid").revision
    };
    for number in 0..options.instances {
        register(number, 1).await;
    }
    for protocol in ["xDS", "native"] {
        let ((sender, mut deliveries), mut subscribers) = (unbounded_channel(), JoinSet::new());
        let mut next = async || {
            timeout(LIMIT, deliveries.recv()).await.ok().flatten().expect("all subscribers get it")
        };
        for node in (1..=3).cycle().take(options.subscribers) {
            match protocol {
                "xDS" => {
                    subscribers.spawn(xds(cluster.xds_address(node).to_string(), sender.clone()))
                }
                _ => subscribers.spawn(native(cluster.endpoint(node), sender.clone())),
            };
            next().await;
        }
        let (mut each, mut last, mut whole) = (Vec::new(), Vec::new(), Vec::new());
        for change in 0..options.changes {
            sleep(PAUSE).await;
            let sent = Instant::now();
            let revision = register(0, 2 + change).await;
            let (acknowledged, mut times) = (Instant::now(), Vec::<Instant>::new());
            while times.len() < options.subscribers {
                let (delivered, at) = next().await;
                times.extend((delivered >= revision).then_some(at));
            }
            each.extend(times.iter().map(|at| at.saturating_duration_since(acknowledged)));
            let end = times.into_iter().max().expect("there is a subscriber");
            last.push(end.saturating_duration_since(acknowledged));
            whole.push(end - sent);
        }
        report(protocol, "acknowledged, to each subscriber", each);
        report(protocol, "acknowledged, to the last one", last);
        report(protocol, "requested, to the last one", whole);
    }
}

fn report(protocol: &str, what: &str, mut times: Vec<Duration>) {
    times.sort_unstable();
    let [median, p99] = [50, 99].map(|percent: usize| times[times.len() * percent / 100]);
    println!("{protocol:<7} {what:<33} median {median:>8.1?}  p99 {p99:>8.1?}");
}

async fn xds(address: String, deliveries: Deliveries) {
    let request = |kind: Kind, response_nonce: String| DiscoveryRequest {
        type_url: kind.type_url().into(),
        resource_names: vec![format!(
            "{SERVICE}{}",
            if kind == Kind::Listener { "" } else { "@*" }
        )],
        response_nonce,
        ..Default::default()
    };
    let (requests, queued) = unbounded_channel();
    for kind in [Kind::Listener, Kind::Cluster, Kind::Assignment] {
        requests.send(request(kind, String::new())).expect("it has a receiver");
    }
    let mut ads = Ads::connect(format!("http://{address}")).await.expect("it listens");
    let opened = ads.stream_aggregated_resources(UnboundedReceiverStream::new(queued)).await;
    let mut responses = opened.expect("the stream opens").into_inner();
    while let Ok(Some(response)) = responses.message().await {
        if response.type_url == Kind::Assignment.type_url() {
            let revision: u64 = response.version_info.parse().expect("a revision");
            let _ = deliveries.send((revision, Instant::now()));
            let _ = requests.send(request(Kind::Assignment, response.nonce));
        }
    }
}

async fn native(address: String, deliveries: Deliveries) {
    let connected = DiscoveryServiceClient::connect(format!("http://{address}")).await;
    let request = WatchRequest { service: SERVICE.into() };
    let opened = connected.expect("it listens").watch(request).await;
    let (mut responses, mut is_live) = (opened.expect("the stream opens").into_inner(), false);
    while let Ok(Some(response)) = responses.message().await {
        let is_delivery = if is_live { !response.events.is_empty() } else { response.caught_up };
        if is_delivery {
            let _ = deliveries.send((response.revision, Instant::now()));
            is_live = true;
        }
    }
}
