//! The systems: their processes with empty data, and clients.

use std::{
    fs::{self, File},
    net::TcpListener,
    path::Path,
    process::{Child, Command, Stdio},
    sync::Arc,
    time::Duration,
};

use async_nats::{
    HeaderMap,
    jetstream::{self, consumer, stream},
};
use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate_harness::Cluster;
use quorate_proto::event::v1 as quorate;
use tempfile::TempDir;
use tokio::time::{Instant, interval};
use tonic::transport::Channel;

use crate::error::Error;

/// The protocol of UmaDB.
#[expect(unreachable_pub, reason = "it is generated")]
mod umadb {
    tonic::include_proto!("umadb.v1");
}

/// The size of a payload in bytes.
const PAYLOAD: usize = 256;
const STREAM: &str = "events";
const READY_LIMIT: Duration = Duration::from_secs(60);
const CONNECTIONS: usize = 8;

/// A system with its number of servers.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum System {
    Quorate,
    JetStream,
    QuorateAlone,
    UmaDb,
}

impl System {
    const fn servers(self) -> u8 {
        match self {
            Self::Quorate | Self::JetStream => 3,
            Self::QuorateAlone | Self::UmaDb => 1,
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Quorate => "Quorate, 3 nodes",
            Self::JetStream => "JetStream, 3 servers",
            Self::QuorateAlone => "Quorate, 1 node",
            Self::UmaDb => "UmaDB",
        }
    }
}

/// A running system. It is stopped and its data removed when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Running {
    clients: Arc<Vec<Client>>,
    servers: Arc<Servers>,
}

enum Client {
    Quorate(quorate::event_service_client::EventServiceClient<Channel>),
    JetStream(async_nats::Client, Box<jetstream::Context>),
    UmaDb(umadb::dcb_client::DcbClient<Channel>),
}

struct Servers {
    /// The servers of another system.
    children: Vec<Child>,
    _cluster: Option<Cluster>,
    data: TempDir,
}

impl Drop for Servers {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _gone = child.kill();
            let _status = child.wait();
        }
    }
}

impl Running {
    /// Starts a system over empty data and waits until it accepts an event.
    pub(crate) async fn start(system: System, programs: [&Path; 3]) -> Result<Self, Error> {
        // In this folder and not in /tmp, which may be in memory.
        let data = tempfile::tempdir_in(".")?;
        let [quorate, nats, umadb] = programs;
        let port = free_ports()?;
        let mut cluster = None;
        let children = match system {
            System::Quorate | System::QuorateAlone => {
                let nodes = Cluster::builder(system.servers()).program(quorate).dir(data.path());
                cluster = Some(nodes.start().await);
                Vec::new()
            }
            System::JetStream => {
                let members = 0..u16::from(system.servers());
                members
                    .map(|n| nats_server(nats, n, port, data.path()))
                    .collect::<Result<_, _>>()?
            }
            System::UmaDb => {
                let listen = format!("--listen=127.0.0.1:{port}");
                let path = format!("--db-path={}", data.path().join("db").display());
                vec![spawn(umadb, &[listen, path], &data.path().join("log"))?]
            }
        };
        let endpoints = match &cluster {
            Some(cluster) => cluster.endpoints(),
            None => Vec::from_iter(
                (port..).take(children.len()).map(|port| format!("127.0.0.1:{port}")),
            ),
        };
        let servers = Arc::new(Servers { children, _cluster: cluster, data });
        let give_up = Instant::now() + READY_LIMIT;
        let mut ticks = interval(Duration::from_millis(200));
        loop {
            ticks.tick().await;
            let ready = async {
                let clients = Arc::new(connect(system, &endpoints).await?);
                let running = Self { clients, servers: Arc::clone(&servers) };
                running.append(0, 0, 1).await?;
                Ok::<_, Error>(running)
            };
            match ready.await {
                Ok(running) => return Ok(running),
                Err(error) if Instant::now() > give_up => return Err(error),
                Err(_) => {}
            }
        }
    }

    /// The folder with the data of all servers.
    pub(crate) fn folder(&self) -> &Path {
        self.servers.data.path()
    }

    /// A client, if the system is Quorate.
    pub(crate) fn quorate(
        &self,
    ) -> Option<quorate::event_service_client::EventServiceClient<Channel>> {
        let Client::Quorate(client) = &self.clients[0] else { return None };
        Some(client.clone())
    }

    /// Appends events in one step and waits until they are durable.
    pub(crate) async fn append(
        &self,
        writer: usize,
        sequence: u64,
        events: usize,
    ) -> Result<(), Error> {
        let payload = Bytes::from(vec![b'x'; PAYLOAD]);
        match &self.clients[writer % self.clients.len()] {
            Client::Quorate(client) => {
                let event = quorate::Event {
                    r#type: "Made".to_owned(),
                    data: Some(payload),
                    ..Default::default()
                };
                let request = quorate::AppendRequest {
                    stream: format!("{STREAM}-{writer}"),
                    events: vec![event; events],
                    ..Default::default()
                };
                client.clone().append(request).await?;
            }
            Client::UmaDb(client) => {
                let event = umadb::Event {
                    event_type: "Made".to_owned(),
                    data: payload.to_vec(),
                    ..Default::default()
                };
                let request = umadb::AppendRequest { events: vec![event; events] };
                client.clone().append(request).await?;
            }
            Client::JetStream(_, context) if events == 1 => {
                context.publish(format!("{STREAM}.{writer}"), payload).await?.await?;
            }
            Client::JetStream(client, _) => {
                let (subject, batch) =
                    (format!("{STREAM}.{writer}"), format!("{writer}-{sequence}"));
                for number in 1..=events {
                    let mut headers = HeaderMap::new();
                    headers.insert("Nats-Batch-Id", batch.as_str());
                    headers.insert("Nats-Batch-Sequence", number.to_string().as_str());
                    if number < events {
                        let publish =
                            client.publish_with_headers(subject.clone(), headers, payload.clone());
                        publish.await?;
                        continue;
                    }
                    headers.insert("Nats-Batch-Commit", "1");
                    let commit =
                        client.request_with_headers(subject.clone(), headers, payload.clone());
                    let answer = commit.await?.payload;
                    if answer.windows(7).any(|part| part == b"\"error\"") {
                        return Err(String::from_utf8_lossy(&answer).into());
                    }
                }
            }
        }
        Ok(())
    }

    /// Reads the first events; returns how many there were.
    pub(crate) async fn read(&self, limit: u64) -> Result<u64, Error> {
        let mut read = 0;
        match &self.clients[0] {
            Client::Quorate(client) => {
                let request = quorate::ReadRequest { limit, ..Default::default() };
                let mut responses = client.clone().read(request).await?.into_inner();
                while let Some(response) = responses.message().await? {
                    read += response.events.len() as u64;
                }
            }
            Client::UmaDb(client) => {
                let request = umadb::ReadRequest {
                    start: None,
                    limit: Some(u32::try_from(limit)?),
                    batch_size: Some(1_000),
                };
                let mut responses = client.clone().read(request).await?.into_inner();
                while let Some(response) = responses.message().await? {
                    read += response.events.len() as u64;
                }
            }
            Client::JetStream(_, context) => {
                let config = consumer::pull::OrderedConfig::default();
                let consumer = context.get_stream(STREAM).await?.create_consumer(config).await?;
                let mut messages = consumer.messages().await?;
                while read < limit {
                    messages.next().await.ok_or("the stream ended")??;
                    read += 1;
                }
            }
        }
        if read == limit { Ok(read) } else { Err(format!("only {read} events exist").into()) }
    }
}

async fn connect(system: System, endpoints: &[String]) -> Result<Vec<Client>, Error> {
    let mut clients = Vec::new();
    for address in endpoints.iter().cycle().take(CONNECTIONS) {
        let channel = async || {
            let url = format!("http://{address}");
            Ok::<_, Error>(Channel::from_shared(url)?.connect().await?)
        };
        clients.push(match system {
            System::Quorate | System::QuorateAlone => {
                let client =
                    quorate::event_service_client::EventServiceClient::new(channel().await?);
                Client::Quorate(client.max_decoding_message_size(64 << 20))
            }
            System::UmaDb => {
                let client = umadb::dcb_client::DcbClient::new(channel().await?);
                Client::UmaDb(client.max_decoding_message_size(64 << 20))
            }
            System::JetStream => {
                let client = async_nats::connect(address).await?;
                let context = jetstream::new(client.clone());
                let config = stream::Config {
                    name: STREAM.to_owned(),
                    subjects: vec![format!("{STREAM}.>")],
                    num_replicas: 3,
                    storage: stream::StorageType::File,
                    allow_atomic_publish: true,
                    ..Default::default()
                };
                context.get_or_create_stream(config).await?;
                Client::JetStream(client, Box::new(context))
            }
        });
    }
    Ok(clients)
}

/// A server that syncs each message before it acknowledges it, as the others do.
fn nats_server(program: &Path, number: u16, port: u16, data: &Path) -> Result<Child, Error> {
    let route = |number: u16| format!("nats://127.0.0.1:{}", port + 10 + number);
    let config = format!(
        "server_name: n{number}\nlisten: 127.0.0.1:{}\n\
         jetstream {{ store_dir: \"{}\", sync_interval: always }}\n\
         cluster {{ name: c, listen: 127.0.0.1:{}, routes: [{}, {}, {}] }}\n",
        port + number,
        data.join(number.to_string()).display(),
        port + 10 + number,
        route(0),
        route(1),
        route(2),
    );
    let file = data.join(format!("{number}.conf"));
    fs::write(&file, config)?;
    spawn(program, &["-c".to_owned(), file.display().to_string()], &data.join("log"))
}

fn spawn(program: &Path, flags: &[String], log: &Path) -> Result<Child, Error> {
    let log = File::options().create(true).append(true).open(log)?;
    let mut command = Command::new(program);
    command.args(flags).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    command.spawn().map_err(|error| format!("{}: {error}", program.display()).into())
}

/// The first of 50 free ports.
fn free_ports() -> Result<u16, Error> {
    let free =
        |port: &u16| (*port..*port + 50).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok());
    (15_000..25_000).step_by(100).find(free).ok_or_else(|| "no ports are free".into())
}
