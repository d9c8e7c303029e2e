//! Random calls on a few shared names stop no real node, through the native, etcd and Kafka listeners at
//! once (`docs/internals/search.md`).
//!
//! The RPCs and their requests come from the descriptors. `QUORATE_SEARCH_SECONDS=60` calls for that long
//! with a random seed. `QUORATE_SEARCH_SEED=7` repeats a seed, but not the timing of its run.

use std::{cell::RefCell, collections::BTreeMap, env, fs, sync::LazyLock, time::Duration};

use bytes::{Buf as _, BufMut as _, Bytes};
use futures_util::future::join_all;
use prost_reflect::MethodDescriptor;
use quorate::testing::Cluster;
use quorate_search::requests::{Generator, Schema, TENANTS, chance, is_valid_request, pick};
use quorate_types::Rng;
use tokio::time::{Instant, timeout};
use tonic::{
    Code, Request, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    transport::Channel,
};

use crate::{PROGRAM, kafka::random::RandomClient, shell::Shell};

/// The calls of each client, at least.
const CALLS_MIN: usize = 150;
/// How long a call may wait for a lock or for the next message of a stream.
const WAIT: Duration = Duration::from_millis(200);
/// Services that change or break the members, or that only peers call.
const OMITTED: [&str; 3] = ["quorate.cluster.", "quorate.lab.", "quorate.raft."];

static ETCD: LazyLock<Schema> = LazyLock::new(|| Schema::new(quorate_etcd_proto::DESCRIPTORS));

/// What the clients share.
struct Search {
    cluster: Cluster,
    /// The tokens of the administrator and of the tenants.
    tokens: Vec<String>,
    seed: u64,
    end: Instant,
    /// By protocol, how many calls were made and how many succeeded.
    counts: RefCell<BTreeMap<&'static str, (u64, u64)>>,
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn random_calls_of_three_protocols_on_the_same_names_stop_no_node() {
    let number = |name| env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let seconds = number("QUORATE_SEARCH_SECONDS");
    let random = seconds.map(|_| uuid::Uuid::new_v4().as_u64_pair().1 % (1 << 48));
    let seed = number("QUORATE_SEARCH_SEED").or(random).unwrap_or_default();
    println!("QUORATE_SEARCH_SEED={seed}");

    let cluster = Cluster::builder(3).program(PROGRAM).auth().etcd().kafka().start().await;
    let shell = Shell::new(&cluster.endpoints());
    let admin = format!("export QUORATE_TOKEN_FILE='{}'", cluster.token_file().display());
    let mut tokens = vec![fs::read_to_string(cluster.token_file()).expect("it was written")];
    for tenant in TENANTS {
        shell.ok(&format!(
            "{admin}; quorate namespace create {tenant}; quorate user create {tenant}/app --role {tenant}/admin
            quorate token create {tenant}/app --expires 1d >{tenant}.token"
        ))
        .await;
        let file = shell.dir.path().join(format!("{tenant}.token"));
        tokens.push(fs::read_to_string(file).expect("it was written"));
    }
    let tokens = tokens.iter().map(|token| token.trim().to_owned()).collect();
    let end = Instant::now() + Duration::from_secs(seconds.unwrap_or_default());
    let search = Search { cluster, tokens, seed, end, counts: RefCell::default() };

    let generator =
        |schema, name| RefCell::new(Generator::new(schema, Rng::new(seed).stream(name)));
    let (native, etcd) = (generator(Schema::native(), "native"), generator(&ETCD, "etcd"));
    tokio::join!(
        join_all((0..9).map(|number| search.call_grpc("native", number, &native))),
        join_all((0..3).map(|number| search.call_grpc("etcd", number, &etcd))),
        search.call_kafka(1, ("admin", 0), &["solo"]),
        search.call_kafka(2, ("shop/app", 1), &["x", "ada"]),
        search.call_kafka(3, ("bank/app", 2), &["x"]),
    );

    let Search { cluster, counts, .. } = search;
    println!("calls, and those that succeeded: {:?}", counts.borrow());
    assert!(counts.borrow().values().all(|(_, succeeded)| *succeeded > 0));
    for id in cluster.ids() {
        let log = cluster.log(id);
        assert!(!log.contains("panicked"), "node {id}:\n{log}");
    }
    let script = format!("{admin}; quorate kv put last value; quorate cluster scrub");
    shell.expect(&script, 0, "nodes 1, 2, 3 have the same state").await;
}

impl Search {
    fn continues(&self, calls: usize) -> bool {
        calls < CALLS_MIN || Instant::now() < self.end
    }

    fn count(&self, protocol: &'static str, has_succeeded: bool) {
        let mut counts = self.counts.borrow_mut();
        let (calls, succeeded) = counts.entry(protocol).or_default();
        *calls += 1;
        *succeeded += u64::from(has_succeeded);
    }

    async fn call_kafka(&self, node: u64, user: (&str, usize), names: &'static [&'static str]) {
        let mut rng = Rng::new(self.seed).stream(user.0);
        let credential = (user.0, &*self.tokens[user.1]);
        let mut client = RandomClient::log_in((&self.cluster, node), credential, names).await;
        for _ in (0..).take_while(|calls| self.continues(*calls)) {
            self.count("kafka", client.call(&mut rng).await);
        }
    }

    async fn call_grpc(&self, protocol: &'static str, number: u64, generator: &RefCell<Generator>) {
        let mut rng = Rng::new(self.seed).stream(&format!("{protocol} {number}"));
        let (schema, address) = match (protocol, 1 + number % 3) {
            ("etcd", node) => (&*ETCD, self.cluster.etcd_address(node).to_string()),
            (_, node) => (Schema::native(), self.cluster.endpoint(node)),
        };
        let channel = Channel::from_shared(format!("http://{address}")).expect("an address");
        let channel = channel.connect().await.expect("it listens");
        let services = schema.pool().services();
        let services = services
            .filter(|service| !OMITTED.iter().any(|of| service.full_name().starts_with(of)));
        let methods =
            Vec::from_iter(services.flat_map(|service| Vec::from_iter(service.methods())));
        // SQL has one RPC for all its statements.
        let weight = |method: &MethodDescriptor| if method.name() == "Execute" { 8 } else { 1 };
        let methods =
            Vec::from_iter(methods.iter().flat_map(|method| vec![method; weight(method)]));
        for _ in (0..).take_while(|calls| self.continues(*calls)) {
            let method = pick(&mut rng, &methods);
            let (input, output) = (method.input(), method.output());
            let is_valid = |request: &[u8]| is_valid_request(input.full_name(), request);
            let request = generator.borrow_mut().generate(input.full_name(), is_valid);
            let text = prost_reflect::DynamicMessage::decode(input.clone(), &request[..])
                .map_or_else(|_| format!("{request:?}"), |message| message.to_text_format());
            // The clients must keep their own users, roles and tokens.
            let is_own = |name| method.full_name().contains(".auth.") && text.contains(name);
            if is_own("admin\"") || is_own("/app\"") {
                continue;
            }
            let focus = generator.borrow().focus();
            let tenant = TENANTS.iter().position(|tenant| focus.starts_with(tenant));
            let user = tenant.filter(|_| chance(&mut rng, 70)).map_or(0, |tenant| 1 + tenant);
            let result = call(channel.clone(), method, request.clone(), &self.tokens[user]).await;
            self.count(protocol, result.is_ok());
            match result {
                Ok(response) => {
                    let response = (output.full_name(), &response[..]);
                    generator.borrow_mut().learn((input.full_name(), &request), response);
                }
                Err(status) => {
                    let is_fault = matches!(status.code(), Code::Internal | Code::DataLoss);
                    assert!(!is_fault, "{} {text}: {status:?}", method.full_name());
                }
            }
        }
    }
}

/// Makes a call of any kind with one request. Returns the last response that comes soon.
async fn call(
    channel: Channel,
    method: &MethodDescriptor,
    request: Vec<u8>,
    token: &str,
) -> Result<Bytes, Status> {
    let mut request = Request::new(tokio_stream::once(request));
    let header = format!("Bearer {token}").parse().expect("a token is ASCII");
    request.metadata_mut().insert("authorization", header);
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let (mut grpc, mut last) = (Grpc::new(channel), None);
    let read = async {
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let response = grpc.streaming(request, path.parse().expect("a path"), Raw).await?;
        let mut responses = response.into_inner();
        while let Some(response) = responses.message().await? {
            last = Some(response);
        }
        Ok::<_, Status>(())
    };
    timeout(WAIT, read).await.unwrap_or(Ok(()))?;
    last.ok_or_else(|| Status::deadline_exceeded("no response came soon"))
}

/// Passes encoded messages through.
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
