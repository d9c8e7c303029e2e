//! `quorate cluster`: members, leadership, comparison of the nodes' state, log time.

use core::slice::from_ref;

use clap::Subcommand;

use crate::cli::{
    Error,
    cluster::{members::MembersCommand, status},
    config,
    context::Context,
    output::{self, Cell, Paint, Shown, Table, say},
};
use quorate_proto::{
    cluster::v1::{
        NodeStatus, RepairTimeRequest, ScrubRequest, StateHashRequest, StateHashResponse,
        StatusRequest, TransferLeadershipRequest,
    },
    command::v1::Reason,
    kv::v1::CompactRequest,
};

/// `quorate cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// The commands that list and change the members.
    #[command(flatten)]
    Members(MembersCommand),
    /// Show one member: its addresses, its progress in the log, and its disk
    #[command(after_help = "Example:\n  quorate cluster describe 2")]
    Describe {
        /// The member
        id: u64,
    },
    /// List the settings of a running node with their sources; choose it with --endpoints
    #[command(after_help = "Example:\n  quorate cluster settings --endpoints 127.0.0.1:7402")]
    Settings,
    /// Transfer leadership to another node
    #[command(
        after_help = "Examples:\n  quorate cluster transfer\n  quorate cluster transfer --to 2"
    )]
    Transfer {
        /// Id of the new leader [default: the most up-to-date node]
        #[arg(long, value_name = "ID", default_value_t = 0, hide_default_value = true)]
        to: u64,
    },
    /// Compare the hashes of all nodes' state; exits with 1 if two differ
    #[command(after_help = "Example:\n  quorate cluster hash")]
    Hash {
        /// Revision of keys to hash at [default: the newest one that all nodes have]
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        revision: u64,
    },
    /// Verify and repair all members' files, and compare their states; exits with 1 if one stays damaged, differs or was not compared
    #[command(
        after_help = "Example:\n  quorate cluster scrub\n\nWrites continue meanwhile. It takes at least 100 seconds per GiB of state."
    )]
    Scrub,
    /// Discard the history of locks, instances and documents, to free disk space
    #[command(
        after_help = "Example:\n  quorate cluster compact\n\nThe last 100 versions of each document stay. For keys, use `quorate kv compact`."
    )]
    Compact,
    /// Repair log time after wrong clocks moved it ahead, or accept a jump of the clocks
    #[command(
        after_help = "Examples:\n  quorate cluster repair-time                 # the status shows `log time ahead`\n  quorate cluster repair-time --accept-jump   # it shows `clocks jumped`, and they are right\n\nCorrect the nodes' clocks first: the repair uses the clocks of a majority. It changes nothing unless\nlog time is ahead of them."
    )]
    RepairTime {
        /// Instead let log time follow clocks that have jumped ahead; all that is due by then expires
        #[arg(long)]
        accept_jump: bool,
    },
}

impl ClusterCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        match self {
            Self::Members(command) => command.run(context).await,
            Self::Describe { id } => status::describe(context, id).await,
            Self::Settings => config::effective(context).await,
            Self::Transfer { to } => transfer(context, to).await,
            Self::Hash { revision } => hash(context, revision).await,
            Self::Compact => compact(context).await,
            Self::Scrub => scrub(context).await,
            Self::RepairTime { accept_jump } => repair_time(context, accept_jump).await,
        }
    }
}

async fn transfer(context: &Context, to: u64) -> Result<(), Error> {
    let request = TransferLeadershipRequest { target_id: to };
    let answer = context.client.cluster().transfer_leadership(request).await?;
    context.show.answer(&answer, |answer| {
        format!("node {} is the leader in term {}", answer.leader_id, answer.term).into()
    })
}

async fn compact(context: &Context) -> Result<(), Error> {
    let request = CompactRequest { coordination: true, ..Default::default() };
    let answer = context.client.kv().compact(request).await?;
    context.show.answer(&answer, |answer| {
        format!("compacted up to coordination revision {}", answer.revision).into()
    })
}

async fn repair_time(context: &Context, accept_jump: bool) -> Result<(), Error> {
    let answer = context.client.cluster().repair_time(RepairTimeRequest { accept_jump }).await?;
    context.show.answer(&answer, |answer| {
        let lead = answer.lead.filter(|lead| *lead != prost_types::Duration::default());
        match (lead, answer.accepted_jump) {
            (_, Some(jump)) => {
                format!("log time has followed the jump of {}", output::duration(Some(&jump)))
            }
            (_, None) if accept_jump => "the clocks have not jumped, nothing to accept".to_owned(),
            (Some(lead), None) => format!(
                "repaired log time: it was {} ahead of the clocks",
                output::duration(Some(&lead))
            ),
            (None, None) => "log time is not ahead of the clocks, nothing to repair".to_owned(),
        }
        .into()
    })
}

async fn scrub(context: &Context) -> Result<(), Error> {
    let answer = context.client.cluster().scrub(ScrubRequest {}).await?;
    let shown = context.show.answer(&answer, |answer| {
        let equal: Vec<_> = answer.equal_node_ids.iter().map(u64::to_string).collect();
        let nodes = equal.join(", ");
        let rows = answer.rows;
        let revision = answer.revision;
        let verdict = match equal.len() {
            0 => "too few members could be compared".to_owned(),
            1 => format!("node {nodes} has an intact state: {rows} rows, revision {revision}"),
            _ => format!("nodes {nodes} have the same state: {rows} rows, revision {revision}"),
        };
        let repaired = answer.damage.iter().filter(|found| found.repaired);
        let repaired = repaired
            .map(|found| format!("node {} has repaired {}\n", found.node_id, found.message));
        String::from_iter(repaired.chain([verdict])).into()
    });
    shown.or_else(Error::unless_closed)?;
    let skipped = answer.skipped.iter();
    let skipped = skipped.map(|node| (node.node_id, format!("was not compared: {}", node.reason)));
    let damaged = answer.damage.iter().filter(|found| !found.repaired);
    let damaged =
        damaged.map(|found| (found.node_id, format!("could not repair {}", found.message)));
    let differences = answer.differences.iter().map(|found| found.message.clone());
    let all =
        Vec::from_iter(status::grouped(damaged).chain(differences).chain(status::grouped(skipped)));
    if all.is_empty() { Ok(()) } else { Err(Error::failed(all.join("; "))) }
}

/// Compares the hashes of the reachable nodes at a revision; 0 chooses the newest.
async fn hash(context: &Context, revision: u64) -> Result<(), Error> {
    let status = context.client.cluster().status(StatusRequest::default()).await?;
    let (up, down): (Vec<_>, Vec<_>) = status.nodes.iter().partition(|node| node.reachable);
    let client_of = |node: &&NodeStatus| context.client_of(from_ref(&node.client_address));
    let clients = up.iter().map(client_of).collect::<Result<Vec<_>, _>>()?;
    let hashes_at = async |revision| {
        let mut hashes = Vec::new();
        for client in &clients {
            hashes.push(client.cluster().state_hash(StateHashRequest { revision }).await?);
        }
        Ok::<_, quorate_client::Error>(hashes)
    };
    let revisions = || up.iter().map(|node| node.revision);
    let newest = revisions().max().unwrap_or_default();
    let hashes = match hashes_at(if revision == 0 { newest } else { revision }).await {
        // A node has not reached the newest revision, so all are compared at the oldest.
        Err(error) if revision == 0 && error.reason() == Some(Reason::FutureRevision) => {
            hashes_at(revisions().min().unwrap_or_default()).await?
        }
        hashes => hashes?,
    };
    let shown = if context.show.is_json() {
        hashes.iter().try_for_each(|hash| context.show.message(hash, |_| Shown::Lines(Vec::new())))
    } else {
        context.show.built(|| hashes_table(&hashes).into())
    };
    shown.or_else(Error::unless_closed)?;
    if let Some((one, other)) = differing(&hashes) {
        return Err(Error::failed(format!("the states of nodes {one} and {other} differ")));
    }
    if let Some(node) = down.first() {
        return Err(Error::failed(format!("node {} did not answer", node.node_id)));
    }
    let are_apart = hashes.windows(2).any(|pair| pair[0].applied_index != pair[1].applied_index);
    if are_apart && !context.show.is_json() {
        say(
            "note: only the keys were compared, because the nodes have applied different entries; \
             `quorate cluster scrub` compares the whole state",
        );
    }
    Ok(())
}

fn hashes_table(hashes: &[StateHashResponse]) -> Table {
    let mut table = Table::new(&["ID", "REVISION", "COMPACTED", "HASH", "APPLIED", "WHOLE STATE"]);
    let bad = differing(hashes).is_some();
    let paint = if bad { Paint::Bad } else { Paint::Good };
    for hash in hashes {
        table.row([
            hash.node_id.into(),
            hash.revision.into(),
            hash.compact_revision.into(),
            Cell::painted(&hash.hash, paint),
            hash.applied_index.into(),
            Cell::painted(&hash.full_hash, paint),
        ]);
    }
    table
}

/// Two nodes whose states should be equal but differ.
fn differing(hashes: &[StateHashResponse]) -> Option<(u64, u64)> {
    let keys = |hash: &StateHashResponse| (hash.revision, hash.compact_revision);
    let differ = |one: &StateHashResponse, other: &StateHashResponse| {
        keys(one) == keys(other) && one.hash != other.hash
            || one.applied_index == other.applied_index && one.full_hash != other.full_hash
    };
    let pairs = hashes.iter().enumerate();
    let mut pairs = pairs.flat_map(|(at, one)| hashes[at + 1..].iter().map(move |two| (one, two)));
    pairs.find(|(one, two)| differ(one, two)).map(|(one, two)| (one.node_id, two.node_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(node_id: u64, revision: u64, hash: &str, applied_index: u64) -> StateHashResponse {
        let full_hash = format!("full {hash}");
        let hash = hash.to_owned();
        StateHashResponse {
            node_id,
            revision,
            hash,
            applied_index,
            full_hash,
            ..Default::default()
        }
    }

    #[test]
    fn only_what_must_be_equal_is_compared() {
        assert_eq!(differing(&[hash(1, 5, "a", 9), hash(2, 5, "a", 9)]), None);
        assert_eq!(differing(&[hash(1, 5, "a", 9), hash(2, 6, "b", 10)]), None);
        assert_eq!(
            differing(&[hash(1, 5, "a", 9), hash(2, 5, "a", 9), hash(3, 5, "b", 10)]),
            Some((1, 3))
        );
        assert_eq!(differing(&[hash(1, 5, "a", 9), hash(2, 6, "b", 9)]), Some((1, 2)));
    }
}
