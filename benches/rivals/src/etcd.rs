//! Builds the etcd to compare with, once, and runs its members.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use tokio::time::{Instant, interval, timeout};

use crate::{
    connection::channel,
    error::Error,
    pb::etcdserverpb::{StatusRequest, maintenance_client::MaintenanceClient},
    process::Process,
};
use quorate_harness::addresses;

/// How long the members may take to agree on a leader.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a member may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

const VERSION: &str = "v3.7.3";

/// etcd's own module cannot be installed by name, so a module of ours imports it.
const MAIN: &str = r#"package main
import ("os"; "go.etcd.io/etcd/server/v3/etcdmain")
func main() { etcdmain.Main(os.Args) }
"#;

/// The program, in a folder below `target`. Needs Go unless it is there.
pub(crate) fn build(target: &Path) -> Result<PathBuf, Error> {
    let folder = target.join(format!("etcd-{VERSION}"));
    if !folder.join("etcd").exists() {
        eprintln!("building etcd {VERSION}");
        fs::create_dir_all(&folder)?;
        fs::write(folder.join("go.mod"), "module rival\n")?;
        fs::write(folder.join("main.go"), MAIN)?;
        let module = format!("go.etcd.io/etcd/server/v3@{VERSION}");
        for args in [&["get", &module][..], &["build", "-mod=mod", "-o", "etcd", "."]] {
            let status = Command::new("go").args(args).current_dir(&folder).status();
            if !status.is_ok_and(|status| status.success()) {
                return Err("cannot build etcd: install Go, or name a program with --etcd".into());
            }
        }
    }
    Ok(folder.join("etcd"))
}

/// The members of a cluster, numbered from 0. Dropping them kills them.
#[derive(Debug)]
pub(crate) struct Members {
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
        count: usize,
        program: &Path,
        flags: &[String],
        dir: &Path,
    ) -> Result<Self, Error> {
        let reserved = addresses::reserve(u8::try_from(count)?);
        let peers = reserved
            .iter()
            .enumerate()
            .map(|(number, own)| format!("m{number}=http://{}", own.peer));
        let peers = Vec::from_iter(peers).join(",");
        let members = reserved.iter().enumerate().map(|(number, own)| {
            let mut args = vec![
                format!("--name=m{number}"),
                format!("--data-dir={}", dir.join(number.to_string()).display()),
                format!("--listen-client-urls=http://{}", own.client),
                format!("--advertise-client-urls=http://{}", own.client),
                format!("--listen-peer-urls=http://{}", own.peer),
                format!("--initial-advertise-peer-urls=http://{}", own.peer),
                format!("--initial-cluster={peers}"),
                "--initial-cluster-state=new".to_owned(),
            ];
            args.extend_from_slice(flags);
            Member {
                endpoint: own.client,
                args,
                log: dir.join(format!("{number}.log")),
                process: None,
            }
        });
        let mut members = Self { program: program.to_owned(), members: members.collect() };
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

    /// Waits until every member names the same leader, and returns that.
    pub(crate) async fn wait_for_leader(&mut self) -> Result<usize, Error> {
        let (give_up, mut ticks) = (Instant::now() + READY_TIMEOUT, interval(POLL_INTERVAL));
        while ticks.tick().await < give_up {
            if let Some(leader) = self.leader().await {
                return Ok(leader);
            }
            for Member { process, log, .. } in &mut self.members {
                if process.as_mut().is_some_and(Process::has_ended) {
                    let log = fs::read_to_string(log).unwrap_or_default();
                    let last = log.lines().last().unwrap_or_default();
                    return Err(format!("a member of etcd ended: {last}").into());
                }
            }
        }
        Err(format!("etcd is not ready after {READY_TIMEOUT:?}").into())
    }

    async fn leader(&self) -> Option<usize> {
        let mut statuses = Vec::new();
        for member in &self.members {
            let status = async {
                let mut client = MaintenanceClient::new(channel(member.endpoint).await.ok()?);
                client.status(StatusRequest {}).await.ok()
            };
            statuses.push(timeout(STATUS_TIMEOUT, status).await.ok()??.into_inner());
        }
        let leader = statuses[0].leader;
        let is_agreed = statuses.iter().all(|status| status.leader == leader);
        let mut ids =
            statuses.iter().map(|status| status.header.as_ref().map(|header| header.member_id));
        ids.position(|id| is_agreed && id == Some(leader))
    }
}
