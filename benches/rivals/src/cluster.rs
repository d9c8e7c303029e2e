//! The members of any system, each a process of its own, on a loopback address of the run's
//! own, with default settings. Dropping it kills them and removes their data.

use std::{
    fs,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Stdio,
};

use crate::{
    connection::{Connection, channel},
    error::Error,
    machine,
    options::{Options, System},
    process, rival,
};
use quorate_client::Client;

/// How many members a cluster has by default.
pub(crate) const MEMBERS: usize = 3;

/// How Quorate is called, and where the calls to a rival go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Api {
    /// Through the Rust client. It sends changes to the leader, so a rival's go there too.
    Client { batching: bool },
    /// Through generated stubs, to all members in turn.
    Stubs,
    /// The same through the listener for etcd's API.
    Etcd,
}

/// The program of a system and how its members are started.
#[derive(Clone, Debug)]
pub(crate) struct Recipe {
    pub(crate) system: System,
    pub(crate) program: PathBuf,
    pub(crate) members: usize,
    pub(crate) flags: Vec<String>,
    /// Further variables of Quorate's nodes, as `NAME=VALUE`.
    pub(crate) environment: Vec<String>,
    pub(crate) api: Api,
}

impl Recipe {
    /// Builds the program, unless a flag names it.
    pub(crate) fn new(system: System, options: &Options) -> Result<Self, Error> {
        let program = match system {
            System::Quorate => quorate(options),
            System::Etcd => options.etcd.clone().map_or_else(|| rival::build_etcd(&target()), Ok),
            System::JetStream => {
                options.nats.clone().map_or_else(|| rival::build_nats(&target()), Ok)
            }
            System::UmaDb => Ok(options.umadb.clone()),
        };
        Ok(Self::of_program(system, program?, options))
    }

    pub(crate) fn of_program(system: System, program: PathBuf, options: &Options) -> Self {
        let flags = match system {
            System::Quorate => options.quorate_flags.as_str(),
            System::Etcd => options.etcd_flags.as_str(),
            System::JetStream | System::UmaDb => "",
        };
        Self {
            system,
            program,
            members: if system == System::UmaDb { 1 } else { MEMBERS },
            flags: flags.split_whitespace().map(str::to_owned).collect(),
            environment: Vec::new(),
            api: if options.etcd_api {
                Api::Etcd
            } else {
                Api::Client { batching: !options.unary }
            },
        }
    }

    /// The program, or a script in `dir` that replaces itself with it and sets its environment.
    fn launcher(&self, dir: &Path) -> Result<PathBuf, Error> {
        if self.environment.is_empty() {
            return Ok(self.program.clone());
        }
        let words = self.environment.iter().cloned().chain([self.program.display().to_string()]);
        let words = Vec::from_iter(words.map(|word| format!("'{}'", word.replace('\'', r"'\''"))));
        let file = dir.join("launcher");
        fs::write(&file, format!("#!/bin/sh\nexec env {} \"$@\"\n", words.join(" ")))?;
        fs::set_permissions(&file, fs::Permissions::from_mode(0o700))?;
        Ok(file)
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

/// Builds this repository as a release does, unless a flag names a program.
fn quorate(options: &Options) -> Result<PathBuf, Error> {
    if let Some(given) = &options.quorate {
        return Ok(given.clone());
    }
    let target = std::path::absolute(target())?;
    let mut build = std::process::Command::new("bash");
    build.arg(".ci/pgo").env("CARGO_TARGET_DIR", &target).current_dir(repository());
    if !build.stdout(Stdio::null()).status()?.success() {
        return Err("cannot build quorate: name a program with --quorate".into());
    }
    Ok(target.join("pgo/quorate"))
}

/// A running cluster. Its members are numbered from 0.
#[derive(Debug)]
pub(crate) struct Cluster {
    members: Members,
    pub(crate) recipe: Recipe,
    /// After the members, which must end before their data is removed.
    _place: Place,
}

#[derive(Debug)]
enum Members {
    Quorate(Box<quorate_harness::Cluster>),
    Rival(rival::Members),
}

impl Cluster {
    /// Starts the members over empty data and waits until all know one leader.
    pub(crate) async fn start(recipe: &Recipe, dir: &Path) -> Result<Self, Error> {
        fs::create_dir_all(dir)?;
        let (place, Recipe { members: count, flags, .. }) = (Place(dir.to_owned()), recipe);
        let program = recipe.launcher(dir)?;
        let members = if recipe.system == System::Quorate {
            let nodes = quorate_harness::Cluster::builder(u8::try_from(*count)?);
            let nodes = if recipe.api == Api::Etcd { nodes.etcd() } else { nodes };
            Members::Quorate(Box::new(nodes.program(program).flags(flags).dir(dir).start().await))
        } else {
            Members::Rival(rival::Members::start(recipe.system, *count, &program, flags, dir)?)
        };
        let mut cluster = Self { members, recipe: recipe.clone(), _place: place };
        cluster.wait_until_ready().await?;
        Ok(cluster)
    }

    /// Where clients reach the system's own API at a member.
    pub(crate) fn endpoint(&self, member: usize) -> SocketAddr {
        match &self.members {
            Members::Quorate(nodes) => {
                nodes.endpoint(id(member)).parse().expect("it is an address")
            }
            Members::Rival(members) => members.endpoint(member),
        }
    }

    /// Opens a connection to one member, which retries nothing.
    pub(crate) async fn connect(&self, member: usize) -> Result<Connection, Error> {
        let address = self.endpoint(member);
        Ok(match (&self.members, self.recipe.system) {
            (Members::Quorate(nodes), _) if self.recipe.api == Api::Etcd => {
                Connection::Etcd(channel(nodes.etcd_address(id(member))).await?)
            }
            (_, System::Quorate) => Connection::Stubs(channel(address).await?, None),
            (_, System::Etcd) => Connection::Etcd(channel(address).await?),
            (_, System::JetStream) => Connection::jet_stream(address).await?,
            (_, System::UmaDb) => Connection::UmaDb(channel(address).await?),
        })
    }

    /// Quorate's client with its default settings, for all nodes.
    pub(crate) fn client(&self, batching: bool) -> Result<Client, Error> {
        let endpoints = (0..self.recipe.members).map(|member| self.endpoint(member).to_string());
        Ok(Client::builder().endpoints(endpoints).batching(batching).build()?)
    }

    /// Starts a member over the data that it had.
    pub(crate) async fn start_member(&mut self, member: usize) -> Result<(), Error> {
        match &mut self.members {
            Members::Quorate(nodes) => nodes.restart(id(member)).await,
            Members::Rival(members) => members.restart(member)?,
        }
        Ok(())
    }

    /// Kills a member with SIGKILL.
    pub(crate) async fn kill(&mut self, member: usize) {
        match &mut self.members {
            Members::Quorate(nodes) => nodes.kill(id(member)).await,
            Members::Rival(members) => members.kill(member),
        }
    }

    /// Waits until all members are ready, and returns the leader.
    pub(crate) async fn wait_until_ready(&mut self) -> Result<usize, Error> {
        match &mut self.members {
            Members::Quorate(nodes) => {
                nodes.wait_until_ready().await;
                Ok(usize::try_from(nodes.wait_for_leader().await - 1)?)
            }
            Members::Rival(members) => members.wait_for_leader().await,
        }
    }

    /// The ids of this process, of the leader, and of the followers.
    pub(crate) fn roles(&self, leader: usize) -> [Vec<u32>; 3] {
        let followers = (0..self.recipe.members).filter(|member| *member != leader);
        let followers = followers.filter_map(|member| self.pid(member)).collect();
        [vec![std::process::id()], Vec::from_iter(self.pid(leader)), followers]
    }

    /// A line of `/proc/PID/status` of each member, in kilobytes.
    pub(crate) fn kilobytes(&self, name: &str) -> Vec<u64> {
        (0..self.recipe.members)
            .filter_map(|member| process::kilobytes(self.pid(member)?, name))
            .collect()
    }

    fn pid(&self, member: usize) -> Option<u32> {
        match &self.members {
            Members::Quorate(nodes) => nodes.pid(id(member)),
            Members::Rival(members) => members.pid(member),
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
        fs::create_dir_all(&dir)?;
        let place = Self(dir.canonicalize()?);
        machine::require_disk(&place.0)?;
        Ok(place)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let _left = fs::remove_dir_all(&self.0);
    }
}
