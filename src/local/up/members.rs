//! The members of the cluster of `up`, which change while it runs.
//!
//! A later `up` starts each node that has its data in the cluster's directory and was not removed.
//! Founders get their ports from the base port; nodes that joined keep those of their last start.

use std::{
    collections::BTreeSet,
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use crate::{
    local::up::{
        Error,
        directory::{self, Directory},
        screen::say,
    },
    server::Addresses,
};
use quorate_client::{Client, Tls};
use quorate_harness::node::{admin_token, certificates::Certificates, process::NodeSpec};
use quorate_proto::{
    auth::v1::StatusRequest,
    cluster::v1::{ListMembersRequest, Member, MemberState},
};
use quorate_storage::Identity;
use quorate_types::Duration;

/// The ids of the removed nodes that had their data here, one per line.
const REMOVED_FILE: &str = "removed";

/// The time limit for listing the members.
const LIST_LIMIT: Duration = Duration::from_secs(1);

/// The data directories in a cluster's directory, with the ids of their nodes, in the order of
/// their last starts.
fn directories(dir: &Path) -> Vec<(u64, PathBuf)> {
    let names = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let nodes = names.filter_map(|name| {
        // A copy such as `node-2.old` must never start.
        name.to_str()?.strip_prefix("node-")?.parse::<u64>().ok()?;
        let path = dir.join(name);
        Some((Identity::read(&path).ok()??.node_id.value(), path))
    });
    let mut nodes: Vec<_> = nodes.filter(|(id, _)| *id != 0).collect();
    nodes.sort_by_cached_key(|(id, dir)| {
        (fs::metadata(dir.join("addresses")).and_then(|file| file.modified()).ok(), *id)
    });
    nodes
}

fn removed(dir: &Path) -> BTreeSet<u64> {
    let text = fs::read_to_string(dir.join(REMOVED_FILE)).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// The nodes in the directory of an existing cluster, ordered by id.
pub(super) fn current(dir: &Path, founders: &[NodeSpec]) -> Result<Vec<NodeSpec>, Error> {
    let removed = removed(dir);
    let mut specs = Vec::<NodeSpec>::new();
    let directories = directories(dir);
    for (id, dir) in directories.iter().filter(|(id, _)| !removed.contains(id)).cloned() {
        if let Some((_, copy)) = directories.iter().find(|other| other.0 == id && other.1 != dir) {
            return Err(Error::new(
                format!("{} and {} both have the data of node {id}", dir.display(), copy.display()),
                "move the copy away: it may lack writes that the node has acknowledged",
            ));
        }
        let joined = || {
            let mut addresses = Addresses::read(&dir).ok()?;
            // An earlier `--expose` must not outlast its run.
            if !addresses.client.ip().is_loopback() {
                addresses = addresses.for_clients_at(Ipv4Addr::LOCALHOST.into());
            }
            Some(NodeSpec { id, addresses, dir, ..founders.first()?.clone() })
        };
        let Some(spec) = founders.iter().find(|spec| spec.id == id).cloned().or_else(joined) else {
            continue;
        };
        // A successor has taken the address of its predecessor.
        specs.retain(|earlier| earlier.addresses.peer != spec.addresses.peer);
        specs.push(spec);
    }
    specs.sort_by_key(|spec| spec.id);
    if specs.is_empty() {
        return Err(Error::new(
            format!("no member has its data in {}", dir.display()),
            "start the members with `quorate node`, or use another --data-dir",
        ));
    }
    for id in founders.iter().map(|founder| founder.id).filter(|id| !removed.contains(id)) {
        if specs.iter().all(|spec| spec.id != id) {
            say(format_args!("node {id} has lost its data; run `quorate cluster replace {id}`"));
        }
    }
    let members: Vec<_> = specs.iter().map(|spec| (spec.id, spec.addresses.peer)).collect();
    Ok(specs.into_iter().map(|spec| NodeSpec { members: members.clone(), ..spec }).collect())
}

/// Follows the members of the running cluster.
#[derive(Debug)]
pub(super) struct Members {
    pub(super) client: Client,
    founders: u64,
    list: Vec<Member>,
    removed: BTreeSet<u64>,
}

impl Members {
    pub(super) fn new(
        dir: &Path,
        founders: u8,
        specs: &[NodeSpec],
        tls: Option<&Certificates>,
    ) -> Result<Self, Error> {
        let failed =
            |why: String| Error::new(format!("cannot create a client: {why}"), "try again");
        let endpoints = specs.iter().map(|spec| spec.addresses.client.to_string());
        let mut builder = Client::builder().endpoints(endpoints);
        if let Some(tls) = tls {
            builder = builder
                .tls(Tls::trusting(fs::read(tls.ca()).map_err(|why| failed(why.to_string()))?));
        }
        if admin_token::file(dir).exists() {
            builder = builder.token_file(admin_token::file(dir));
        }
        let client = builder.build().map_err(|why| failed(why.to_string()))?;
        Ok(Self { client, founders: founders.into(), list: Vec::new(), removed: removed(dir) })
    }

    /// Warns if the cluster does not accept the token: it had users before, or the token is old.
    pub(super) async fn check_token(&self, file: &Path) {
        let status = self.client.auth().status(StatusRequest::default()).await;
        if status.is_ok_and(|status| status.initialized && status.user.is_none()) {
            say(format_args!(
                "the cluster does not accept {}; write an administrator's token into it, or run \
                 `quorate auth recover`",
                file.display()
            ));
        }
    }

    pub(super) fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// The ids of the members that have ever run.
    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        self.list.iter().map(|member| member.node_id)
    }

    /// Asks the cluster, and records what has changed. Does nothing without a quorum. Cancel-safe.
    pub(super) async fn refresh(&mut self, directory: &Directory) {
        // The directories are listed before the members, so that a node that joins meanwhile does
        // not look removed.
        let mut gone: BTreeSet<u64> = directories(directory.dir())
            .into_iter()
            .map(|(id, _)| id)
            .chain(1..=self.founders)
            .collect();
        let cluster = self.client.with_timeout(LIST_LIMIT).cluster();
        let Ok(answer) = cluster.members(ListMembersRequest::default()).await else {
            return;
        };
        let mut list = answer.members;
        list.retain(|member| member.state() != MemberState::Reserved);
        gone.retain(|id| !self.is_removed(*id) && list.iter().all(|member| member.node_id != *id));
        if list.is_empty() || (list == self.list && gone.is_empty()) {
            return;
        }
        self.list = list;
        if let Err(error) = self.record(directory, &gone) {
            say(error);
        }
    }

    fn record(&mut self, directory: &Directory, gone: &BTreeSet<u64>) -> Result<(), Error> {
        for id in gone {
            self.removed.insert(*id);
            let lines: Vec<String> = self.removed.iter().map(u64::to_string).collect();
            directory::replace(&directory.dir().join(REMOVED_FILE), &(lines.join("\n") + "\n"))?;
            say(format_args!("node {id} was removed from the cluster"));
        }
        let serving = self.list.iter().filter(|member| member.state() != MemberState::CatchingUp);
        let endpoints: Vec<&str> = serving
            .map(|node| &*node.client_address)
            .filter(|address| !address.is_empty())
            .collect();
        directory.update_endpoints(&endpoints.join(","))
    }
}
