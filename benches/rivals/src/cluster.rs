//! Three members of either system, each a process of its own, on a loopback address of the run's
//! own, with default settings. Dropping it kills them and removes their data.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use crate::{
    connection::Connection,
    error::Error,
    etcd, machine,
    options::{Options, System},
    process,
};

/// How many members a cluster has.
pub(crate) const MEMBERS: usize = 3;

/// The program of a system and how its members are started.
#[derive(Clone, Debug)]
pub(crate) struct Recipe {
    pub(crate) system: System,
    pub(crate) program: PathBuf,
    pub(crate) flags: Vec<String>,
    /// Whether Quorate is called through its listener for etcd's API.
    pub(crate) etcd_api: bool,
}

impl Recipe {
    pub(crate) fn new(system: System, options: &Options) -> Result<Self, Error> {
        let (program, flags) = match system {
            System::Quorate => (quorate(options)?, &options.quorate_flags),
            System::Etcd => (
                options.etcd.clone().map_or_else(|| etcd::build(&target()), Ok)?,
                &options.etcd_flags,
            ),
        };
        let flags = flags.split_whitespace().map(str::to_owned).collect();
        Ok(Self { system, program, flags, etcd_api: options.etcd_api })
    }

    /// What the program says of its version, in one line.
    pub(crate) fn version(&self) -> Result<String, Error> {
        let said = std::process::Command::new(&self.program).arg("--version").output();
        let said = said.map_err(|error| format!("{}: {error}", self.program.display()))?;
        let said = String::from_utf8_lossy(&said.stdout).into_owned();
        Ok(said.lines().next().unwrap_or_default().to_owned())
    }
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or(repository().join("target"), PathBuf::from)
}

/// Builds this repository for release, unless a flag names a program.
fn quorate(options: &Options) -> Result<PathBuf, Error> {
    if let Some(given) = &options.quorate {
        return Ok(given.clone());
    }
    let target = std::path::absolute(target())?;
    let mut cargo = std::process::Command::new(env!("CARGO"));
    cargo.args(["build", "--release", "--target-dir"]).arg(&target).current_dir(repository());
    if !cargo.status()?.success() {
        return Err("cannot build quorate: name a program with --quorate".into());
    }
    Ok(target.join("release/quorate"))
}

/// A running cluster. Its members are numbered from 0.
#[derive(Debug)]
pub(crate) struct Cluster {
    members: Members,
    etcd_api: bool,
    /// After the members, which must end before their data is removed.
    _place: Place,
}

#[derive(Debug)]
enum Members {
    Quorate(Box<quorate_harness::Cluster>),
    Etcd(etcd::Members),
}

impl Cluster {
    /// Starts the members over empty data and waits until all know one leader.
    pub(crate) async fn start(recipe: &Recipe, dir: &Path) -> Result<Self, Error> {
        std::fs::create_dir_all(dir)?;
        let (place, Recipe { program, flags, .. }) = (Place(dir.to_owned()), recipe);
        let members = match recipe.system {
            System::Quorate => {
                let nodes = quorate_harness::Cluster::builder(MEMBERS as u8);
                let nodes = if recipe.etcd_api { nodes.etcd() } else { nodes };
                Members::Quorate(Box::new(
                    nodes.program(program).flags(flags).dir(dir).start().await,
                ))
            }
            System::Etcd => Members::Etcd(etcd::Members::start(MEMBERS, program, flags, dir)?),
        };
        let mut cluster = Self { members, etcd_api: recipe.etcd_api, _place: place };
        cluster.wait_until_ready().await?;
        Ok(cluster)
    }

    /// Where clients reach the system's own API at a member.
    pub(crate) fn endpoint(&self, member: usize) -> SocketAddr {
        match &self.members {
            Members::Quorate(nodes) => {
                nodes.endpoint(id(member)).parse().expect("it is an address")
            }
            Members::Etcd(members) => members.endpoint(member),
        }
    }

    /// Opens a connection to a member, for the API that is measured.
    pub(crate) async fn connect(&self, member: usize) -> Result<Connection, Error> {
        let (api, address) = match &self.members {
            Members::Quorate(nodes) if self.etcd_api => {
                (System::Etcd, nodes.etcd_address(id(member)))
            }
            Members::Quorate(_) => (System::Quorate, self.endpoint(member)),
            Members::Etcd(_) => (System::Etcd, self.endpoint(member)),
        };
        Connection::open(api, address).await
    }

    /// Starts a member over the data that it had.
    pub(crate) async fn start_member(&mut self, member: usize) -> Result<(), Error> {
        match &mut self.members {
            Members::Quorate(nodes) => nodes.restart(id(member)).await,
            Members::Etcd(members) => members.restart(member)?,
        }
        Ok(())
    }

    /// Kills a member with SIGKILL.
    pub(crate) async fn kill(&mut self, member: usize) {
        match &mut self.members {
            Members::Quorate(nodes) => nodes.kill(id(member)).await,
            Members::Etcd(members) => members.kill(member),
        }
    }

    /// Waits until all members are ready, and returns the leader.
    pub(crate) async fn wait_until_ready(&mut self) -> Result<usize, Error> {
        match &mut self.members {
            Members::Quorate(nodes) => {
                nodes.wait_until_ready().await;
                Ok(usize::try_from(nodes.wait_for_leader().await - 1)?)
            }
            Members::Etcd(members) => members.wait_for_leader().await,
        }
    }

    /// The ids of this process, of the leader, and of the followers.
    pub(crate) fn roles(&self, leader: usize) -> [Vec<u32>; 3] {
        let followers = (0..MEMBERS).filter(|member| *member != leader);
        let followers = followers.filter_map(|member| self.pid(member)).collect();
        [vec![std::process::id()], Vec::from_iter(self.pid(leader)), followers]
    }

    /// A line of `/proc/PID/status` of each member, in kilobytes.
    pub(crate) fn kilobytes(&self, name: &str) -> Vec<u64> {
        (0..MEMBERS).filter_map(|member| process::kilobytes(self.pid(member)?, name)).collect()
    }

    fn pid(&self, member: usize) -> Option<u32> {
        match &self.members {
            Members::Quorate(nodes) => nodes.pid(id(member)),
            Members::Etcd(members) => members.pid(member),
        }
    }
}

/// The node id of one of Quorate's members.
const fn id(member: usize) -> u64 {
    member as u64 + 1
}

/// The directory of a run or a cluster. Dropping it removes it with everything in it.
#[derive(Debug)]
pub(crate) struct Place(pub(crate) PathBuf);

impl Place {
    pub(crate) fn new(parent: &Path) -> Result<Self, Error> {
        let dir = parent.join(format!("rivals-data-{}", std::process::id()));
        std::fs::create_dir_all(&dir)?;
        let place = Self(dir.canonicalize()?);
        machine::require_disk(&place.0)?;
        Ok(place)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let _left = std::fs::remove_dir_all(&self.0);
    }
}
