//! Builds the rivals that are written in Go, once, and runs the members of every rival.
//!
//! All have their default settings, except that JetStream syncs each message before it
//! acknowledges it, as the others do.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use async_nats::jetstream::{self, stream};
use tokio::time::{Instant, interval, timeout};

use crate::{
    connection::{STREAM, channel},
    error::Error,
    options::System,
    pb::etcdserverpb::{StatusRequest, maintenance_client::MaintenanceClient},
    process::Process,
};
use quorate_harness::addresses;

/// How long the members may take to agree on a leader.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the members may take to name their leader.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

const ETCD_VERSION: &str = "v3.7.3";
const NATS_VERSION: &str = "v2.15.3";

/// etcd's own module cannot be installed by name, so a module of ours imports it.
const MAIN: &str = r#"package main
import ("os"; "go.etcd.io/etcd/server/v3/etcdmain")
func main() { etcdmain.Main(os.Args) }
"#;

/// The program of etcd, in a folder below `target`. Needs Go unless it is there.
pub(crate) fn build_etcd(target: &Path) -> Result<PathBuf, Error> {
    let folder = target.join(format!("etcd-{ETCD_VERSION}"));
    if !folder.join("etcd").exists() {
        fs::create_dir_all(&folder)?;
        fs::write(folder.join("go.mod"), "module rival\n")?;
        fs::write(folder.join("main.go"), MAIN)?;
        go(&folder, &["get", &format!("go.etcd.io/etcd/server/v3@{ETCD_VERSION}")])?;
        go(&folder, &["build", "-mod=mod", "-o", "etcd", "."])?;
    }
    Ok(folder.join("etcd"))
}

/// The same for `nats-server`.
pub(crate) fn build_nats(target: &Path) -> Result<PathBuf, Error> {
    let folder = target.join(format!("nats-{NATS_VERSION}"));
    if !folder.join("nats-server").exists() {
        fs::create_dir_all(&folder)?;
        go(&folder, &["install", &format!("github.com/nats-io/nats-server/v2@{NATS_VERSION}")])?;
    }
    Ok(folder.join("nats-server"))
}

fn go(folder: &Path, args: &[&str]) -> Result<(), Error> {
    let line = format!("go {}", args.join(" "));
    eprintln!("{line}");
    let mut go = Command::new("go");
    let status = go.args(args).env("GOBIN", folder.canonicalize()?).current_dir(folder).status();
    if !status.is_ok_and(|status| status.success()) {
        return Err(format!("`{line}` failed: install Go, or use --etcd and --nats").into());
    }
    Ok(())
}

/// The members of a cluster, numbered from 0. Dropping them kills them.
#[derive(Debug)]
pub(crate) struct Members {
    system: System,
    program: PathBuf,
    members: Vec<Member>,
}

#[derive(Debug)]
struct Member {
    endpoint: SocketAddr,
    args: Vec<String>,
    log: PathBuf,
    process: Option<Process>,
}

impl Members {
    /// Starts the members with their data and logs in `dir`, without waiting for them.
    pub(crate) fn start(
        system: System,
        count: usize,
        program: &Path,
        flags: &[String],
        dir: &Path,
    ) -> Result<Self, Error> {
        let reserved = addresses::reserve(u8::try_from(count)?);
        let mut members = Vec::new();
        let peers = Vec::from_iter(reserved.iter().map(|own| own.peer));
        for (number, own) in reserved.iter().enumerate() {
            let data = dir.join(number.to_string());
            let mut args = match system {
                System::Etcd => etcd_args(number, own.client, &peers, &data),
                System::JetStream => nats_args(number, own.client, &peers, &data)?,
                System::UmaDb => {
                    vec![
                        format!("--listen={}", own.client),
                        format!("--db-path={}", data.display()),
                    ]
                }
                System::Quorate => unreachable!("the harness starts its nodes"),
            };
            args.extend_from_slice(flags);
            let log = data.with_extension("log");
            members.push(Member { endpoint: own.client, args, log, process: None });
        }
        let mut members = Self { system, program: program.to_owned(), members };
        (0..count).try_for_each(|member| members.restart(member))?;
        Ok(members)
    }

    pub(crate) fn endpoint(&self, member: usize) -> SocketAddr {
        self.members[member].endpoint
    }

    pub(crate) fn pid(&self, member: usize) -> Option<u32> {
        self.members[member].process.as_ref().map(Process::id)
    }

    pub(crate) fn restart(&mut self, member: usize) -> Result<(), Error> {
        let Member { args, log, process, .. } = &mut self.members[member];
        *process = Some(Process::start(&self.program, args, log)?);
        Ok(())
    }

    pub(crate) fn kill(&mut self, member: usize) {
        self.members[member].process = None;
    }

    /// Waits until the members have a leader, and returns that.
    pub(crate) async fn wait_for_leader(&mut self) -> Result<usize, Error> {
        let name = self.system.name();
        let (give_up, mut ticks) = (Instant::now() + READY_TIMEOUT, interval(POLL_INTERVAL));
        while ticks.tick().await < give_up {
            if let Some(leader) = timeout(STATUS_TIMEOUT, self.leader()).await.ok().flatten() {
                return Ok(leader);
            }
            for Member { process, log, .. } in &mut self.members {
                if process.as_mut().is_some_and(Process::has_ended) {
                    let log = fs::read_to_string(log).unwrap_or_default();
                    let last = log.lines().last().unwrap_or_default();
                    return Err(format!("a member of {name} ended: {last}").into());
                }
            }
        }
        Err(format!("{name} is not ready after {READY_TIMEOUT:?}").into())
    }

    async fn leader(&self) -> Option<usize> {
        match self.system {
            System::Etcd => self.etcd_leader().await,
            System::JetStream => self.stream_leader().await,
            _ => channel(self.endpoint(0)).await.ok().map(|_| 0),
        }
    }

    /// Creates JetStream's stream, unless it exists.
    async fn stream_leader(&self) -> Option<usize> {
        let client = async_nats::connect(self.endpoint(0).to_string()).await.ok()?;
        let config = stream::Config {
            name: STREAM.to_owned(),
            subjects: vec![format!("{STREAM}.>")],
            num_replicas: self.members.len(),
            storage: stream::StorageType::File,
            allow_atomic_publish: true,
            ..Default::default()
        };
        let stream = jetstream::new(client).get_or_create_stream(config).await.ok()?;
        let leader = stream.cached_info().cluster.as_ref()?.leader.as_ref()?;
        leader.strip_prefix('m')?.parse().ok()
    }

    /// The leader, if every member names the same.
    async fn etcd_leader(&self) -> Option<usize> {
        let mut statuses = Vec::new();
        for member in &self.members {
            let mut client = MaintenanceClient::new(channel(member.endpoint).await.ok()?);
            statuses.push(client.status(StatusRequest {}).await.ok()?.into_inner());
        }
        let leader = statuses[0].leader;
        let is_agreed = statuses.iter().all(|status| status.leader == leader);
        let mut ids =
            statuses.iter().map(|status| status.header.as_ref().map(|header| header.member_id));
        ids.position(|id| is_agreed && id == Some(leader))
    }
}

fn etcd_args(number: usize, client: SocketAddr, peers: &[SocketAddr], data: &Path) -> Vec<String> {
    let all = peers.iter().enumerate().map(|(number, peer)| format!("m{number}=http://{peer}"));
    vec![
        format!("--name=m{number}"),
        format!("--data-dir={}", data.display()),
        format!("--listen-client-urls=http://{client}"),
        format!("--advertise-client-urls=http://{client}"),
        format!("--listen-peer-urls=http://{}", peers[number]),
        format!("--initial-advertise-peer-urls=http://{}", peers[number]),
        format!("--initial-cluster={}", Vec::from_iter(all).join(",")),
        "--initial-cluster-state=new".to_owned(),
    ]
}

/// Also writes the file that the arguments name.
fn nats_args(
    number: usize,
    client: SocketAddr,
    peers: &[SocketAddr],
    data: &Path,
) -> Result<Vec<String>, Error> {
    let routes = Vec::from_iter(peers.iter().map(|peer| format!("nats://{peer}"))).join(", ");
    let config = format!(
        "server_name: m{number}\nlisten: {client}\n\
         jetstream {{ store_dir: \"{}\", sync_interval: always }}\n\
         cluster {{ name: c, listen: {}, routes: [{routes}] }}\n",
        data.display(),
        peers[number],
    );
    let file = data.with_extension("conf");
    fs::write(&file, config)?;
    Ok(vec!["-c".to_owned(), file.display().to_string()])
}
