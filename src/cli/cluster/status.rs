//! `quorate status`: the state of all nodes, in one response for the whole cluster.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use tokio::time::{Instant, interval_at};

use crate::cli::{
    Error, OutputFormat,
    cluster::members::state_name,
    common::DATA_LOST_HINT,
    context::Context,
    output::{Cell, Paint, Table, fields, id, optional, say, span_text},
};
use quorate_proto::{
    NODE_SERVICE,
    cluster::v1::{
        Alarm, FailingLink, ListMembersRequest, Member, MemberState, NodeStatus, Role,
        StatusRequest, StatusResponse,
    },
    discovery::v1::{Instance, ResolveRequest},
};
use quorate_state_machine::ApplyFailure;
use quorate_types::{Duration, LogTime};

/// The refresh interval of `--watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The share of the largest replaceable state from which on there is a warning, in percent.
const STATE_WARNING_PERCENT: u64 = 80;

/// A larger difference between two clocks causes a warning, as it does in the leader's log.
const CLOCK_DEVIATION_MAX: Duration = Duration::from_secs(5);

/// Clears a terminal and moves the cursor to the top.
const CLEAR: &[u8] = b"\x1b[2J\x1b[H";

/// Flags of `status`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quorate status\n  quorate status --watch\n\nBEHIND is the number of committed entries that a node has not applied. `quorate cluster describe ID`\nshows more of one node.\n\nExit code: 0 if there is a leader and all nodes answer, reach each other, can vote, keep up and have no urgent alarm, such as lost data or invalid settings; 1 if not; 78 if no node can be reached."
)]
pub struct StatusArgs {
    /// Refresh every second
    #[arg(long)]
    watch: bool,
}

impl StatusArgs {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        if !self.watch {
            let answer = context.client.cluster().status(StatusRequest::default()).await?;
            let roster = Roster::read(context).await;
            let shown = context.show.answer(&answer, |answer| table(answer, &roster).into());
            shown.and_then(|()| show_listeners(context, &answer)).or_else(Error::unless_closed)?;
            warn(&answer);
            return match trouble(&answer) {
                None => Ok(()),
                Some(what) if answer.nodes.iter().any(cannot_apply) => Err(Error::with_hint(
                    what,
                    "keep the data directories, and follow QuorateApplyFailed in docs/operations/runbook.md",
                )),
                Some(what) if answer.nodes.iter().any(has_lost_data) => {
                    Err(Error::with_hint(what, DATA_LOST_HINT))
                }
                Some(what) => Err(Error::failed(what)),
            };
        }
        let mut turns = interval_at(Instant::now(), WATCH_INTERVAL);
        loop {
            turns.tick().await;
            let answer = context.client.cluster().status(StatusRequest::default()).await;
            let roster =
                if answer.is_ok() { Roster::read(context).await } else { Roster::default() };
            if context.show.terminal && context.show.format == OutputFormat::Table {
                context.show.bytes(CLEAR)?;
            }
            match answer {
                Ok(answer) => {
                    context.show.message(&answer, |answer| table(answer, &roster).into())?;
                    show_listeners(context, &answer)?;
                    warn(&answer);
                }
                Err(error) => say(&format!("error: {error}")),
            }
        }
    }
}

/// Prints the other listeners of the nodes that answer. A row is a list of endpoints for a client.
fn show_listeners(context: &Context, answer: &StatusResponse) -> Result<(), Error> {
    let mut addresses: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for listener in answer.nodes.iter().flat_map(|node| &node.listeners) {
        addresses.entry(&listener.name).or_default().push(&listener.address);
    }
    if addresses.is_empty() || context.show.format != OutputFormat::Table {
        return Ok(());
    }
    let mut table = Table::new(&["LISTENER", "ADDRESSES"]);
    for (name, addresses) in addresses {
        table.row([optional(name).into(), optional(&addresses.join(",")).into()]);
    }
    context.show.line("")?;
    context.show.shown(&table.into())
}

/// What the tables show beside the status. A part that cannot be read is empty.
#[derive(Debug, Default)]
struct Roster {
    members: Vec<Member>,
    /// The URLs of etcd's API, by the addresses of the nodes for clients.
    etcd_urls: BTreeMap<String, String>,
}

impl Roster {
    async fn read(context: &Context) -> Self {
        let (cluster, discovery) = (context.client.cluster(), context.client.discovery());
        let nodes =
            ResolveRequest { service: NODE_SERVICE.into(), stale: true, ..Default::default() };
        let (list, nodes) = tokio::join!(
            cluster.members(ListMembersRequest { stale: true }),
            discovery.resolve(nodes)
        );
        let url = |mut node: Instance| Some((node.address, node.metadata.remove("etcd_url")?));
        Self {
            members: list.unwrap_or_default().members,
            etcd_urls: nodes.unwrap_or_default().instances.into_iter().filter_map(url).collect(),
        }
    }

    fn etcd_url(&self, node: &NodeStatus) -> &str {
        self.etcd_urls.get(&node.client_address).map_or("", String::as_str)
    }
}

/// `quorate cluster describe`.
pub(super) async fn describe(context: &Context, node_id: u64) -> Result<(), Error> {
    let answer = context.client.cluster().status(StatusRequest::default()).await?;
    let roster = Roster::read(context).await;
    let member = roster.members.iter().find(|member| member.node_id == node_id);
    let Some(node) = answer.nodes.iter().find(|node| node.node_id == node_id) else {
        let what = match member {
            Some(member) => {
                format!("node {node_id} is {}, and has no status", state_name(member.state()))
            }
            None => format!("node {node_id} is not a member"),
        };
        let missing = Error::Call(tonic::Status::not_found(what).into());
        return Err(missing.hinting("`quorate cluster members` lists the members"));
    };
    let mut facts = vec![
        ("id", node_id.to_string()),
        ("state", member.map_or("", |member| state_name(member.state())).to_owned()),
        ("priority", member.map(|member| member.priority.to_string()).unwrap_or_default()),
        ("client address", node.client_address.clone()),
        ("peer address", node.peer_address.clone()),
        ("etcd", roster.etcd_url(node).to_owned()),
    ];
    facts.extend(
        node.listeners.iter().map(|own| ("listener", format!("{} {}", own.name, own.address))),
    );
    if node.reachable {
        let own = Some(node.problem.clone()).filter(|problem| !problem.is_empty());
        let alarms = node.alarms().filter_map(|alarm| urgent(node, alarm));
        facts.extend([
            ("role", role(node, &roster.members).0),
            ("problem", Vec::from_iter(own.into_iter().chain(alarms)).join(", ")),
            ("repair", node.repair.clone()),
            ("version", node.version.clone()),
            ("feature level", level(node)),
            ("term", node.term.to_string()),
            ("log", format!("entries {} to {}", node.first_index, node.last_index)),
            ("committed entry", node.commit_index.to_string()),
            ("applied entry", node.applied_index.to_string()),
            ("revision of keys", id(node.revision)),
            ("coordination revision", id(node.coordination_revision)),
            ("position of events", id(node.position)),
            ("bytes of state", node.state_bytes.to_string()),
            ("free bytes on disk", node.disk_free_bytes.to_string()),
        ]);
    } else {
        facts.extend([("role", "unreachable".to_owned()), ("problem", node.error.clone())]);
    }
    context.show.answer(node, |_| fields(facts))
}

/// Describes an alarm that makes the exit code 1, unless [`trouble`] has another source for it.
fn urgent(node: &NodeStatus, alarm: Alarm) -> Option<String> {
    let id = node.node_id;
    Some(match alarm {
        Alarm::SettingsInvalid => {
            format!("node {id} would not start again: see `quorate node --check` there")
        }
        Alarm::RowsSaved => format!(
            "node {id} was outvoted, and has saved the rows that differed: examine and remove the files in saved-rows/ of its data directory"
        ),
        Alarm::NoSpace => format!("node {id} has too little disk space"),
        Alarm::NoSpaceForEvents => format!(
            "appends are rejected because the disk of node {id} is nearly full: trim or delete streams, or free space there"
        ),
        Alarm::CannotStore => format!("node {id} cannot store: {}", node.storage_problem),
        Alarm::ClockJump => format!(
            "the clocks have jumped ahead by {}: correct them, or run `quorate cluster repair-time --accept-jump`",
            crate::cli::output::duration(node.clock_jump.as_ref())
        ),
        _ => return None,
    })
}

/// The problems that make the exit code 1: no leader, or nodes that do not answer, cannot serve
/// or are damaged.
fn trouble(answer: &StatusResponse) -> Option<String> {
    let answering = || answer.nodes.iter().filter(|node| node.reachable);
    let term = answering().map(|node| node.term).max();
    let is_led = answering().any(|node| node.role() == Role::Leader && Some(node.term) == term);
    let silent = answer.nodes.iter().filter(|node| !node.reachable);
    let silent = silent.map(|node| format!("node {} does not answer", node.node_id));
    let leaderless = (!is_led).then(|| "the cluster has no leader".to_owned());
    let damaged =
        answering().map(|node| node.state_difference.clone()).filter(|text| !text.is_empty());
    // Without a leader no node can serve, and that is reported once.
    let unfit =
        answering().filter(|node| (is_led && !node.problem.is_empty()) || cannot_apply(node));
    let unfit = unfit.map(|node| format!("node {} {}", node.node_id, node.problem));
    let alarms = answering().flat_map(|node| node.alarms().filter_map(|alarm| urgent(node, alarm)));
    let lost = answering().filter(|node| has_lost_data(node));
    let all = leaderless
        .into_iter()
        .chain(silent)
        .chain(separated(answer))
        .chain(unfit)
        .chain(damaged)
        .chain(alarms)
        .chain(grouped(lost.map(|node| (node.node_id, node.repair.clone()))));
    let all = Vec::from_iter(all);
    (!all.is_empty()).then(|| all.join(", "))
}

/// Puts the nodes' names before texts. A text that several nodes have appears once.
pub(super) fn grouped(texts: impl Iterator<Item = (u64, String)>) -> impl Iterator<Item = String> {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for (node_id, text) in BTreeSet::from_iter(texts) {
        nodes.entry(text).or_default().push(node_id.to_string());
    }
    nodes.into_iter().map(|(text, ids)| {
        let subject = if ids.len() == 1 { "node" } else { "each of the nodes" };
        format!("{subject} {} {text}", ids.join(", "))
    })
}

/// The pairs of answering nodes that have no connection in either direction.
fn separated(answer: &StatusResponse) -> impl Iterator<Item = String> {
    let missing = || failing_links(answer).filter(|(_, link)| !link.connected);
    let mutual = missing().filter(move |(from, link)| {
        *from < link.node_id
            && missing().any(|(other, back)| (other, back.node_id) == (link.node_id, *from))
    });
    mutual.map(|(from, link)| format!("nodes {from} and {} cannot reach each other", link.node_id))
}

/// Each node's failures to resolve or dial a peer that runs. Other peers are listed as unreachable.
fn failing_links(answer: &StatusResponse) -> impl Iterator<Item = (u64, &FailingLink)> {
    let links = answer
        .nodes
        .iter()
        .flat_map(|node| node.failing_links.iter().map(|link| (node.node_id, link)));
    let runs = |id| answer.nodes.iter().any(|node| node.node_id == id && node.reachable);
    links.filter(move |(_, link)| link.connected || runs(link.node_id))
}

/// Prints what needs attention, and does not fit into the table.
fn warn(answer: &StatusResponse) {
    let links = failing_links(answer).map(|(from, FailingLink { node_id, connected, reason })| {
        let what = if *connected { "is connected to" } else { "has no connection to" };
        let but = if *connected { ", but cannot dial its address" } else { "" };
        format!("warning: node {from} {what} node {node_id}{but}: {reason}")
    });
    let sizes = answer.nodes.iter().filter_map(size_warning);
    sizes.chain(links).chain(clock_warnings(&answer.nodes)).for_each(|warning| say(&warning));
    if let count @ 1.. = answer.namespaces_rejecting_events {
        say(&format!(
            "warning: appends are rejected in {count} full namespace(s): see `quorate namespace list`"
        ));
    }
    answer.nodes.iter().filter_map(repair_note).for_each(|note| say(&note));
}

/// Names the clocks that are far from the middle one, and log time if it is ahead.
fn clock_warnings(nodes: &[NodeStatus]) -> Vec<String> {
    let clock = |node: &NodeStatus| Some((LogTime::from_timestamp(node.clock?), node.node_id));
    let clocks = BTreeSet::from_iter(nodes.iter().filter_map(clock));
    let Some(&(middle, other)) = clocks.iter().nth(clocks.len() / 2) else { return Vec::new() };
    let wrong = clocks.iter().filter_map(|&(clock, id)| {
        let deviation = clock.since(middle).max(middle.since(clock));
        let (span, side) =
            (span_text(deviation), if clock > middle { "ahead of" } else { "behind" });
        (deviation > CLOCK_DEVIATION_MAX).then(|| {
            format!("warning: the clock of node {id} is {span} {side} that of node {other}")
        })
    });
    let is_ahead =
        nodes.iter().flat_map(NodeStatus::alarms).any(|alarm| alarm == Alarm::LogTimeAhead);
    let ahead =
        "warning: log time is ahead: correct the clocks, then run `quorate cluster repair-time`";
    wrong.chain(is_ahead.then(|| ahead.to_owned())).collect()
}

/// Describes a repair that needs no operator.
fn repair_note(node: &NodeStatus) -> Option<String> {
    (!node.repair.is_empty() && !has_lost_data(node))
        .then(|| format!("note: node {} {}", node.node_id, node.repair))
}

fn has_lost_data(node: &NodeStatus) -> bool {
    node.alarms().any(|alarm| alarm == Alarm::DataLost)
}

/// Whether a node has stopped at an entry.
pub(super) fn cannot_apply(node: &NodeStatus) -> bool {
    node.problem.starts_with(ApplyFailure::PREFIX)
}

/// The warning for a node whose state is nearly too large for a successor with the same disk.
fn size_warning(node: &NodeStatus) -> Option<String> {
    let (state, largest) = (node.state_bytes, node.replaceable_state_bytes);
    (largest > 0 && state >= largest / 100 * STATE_WARNING_PERCENT).then(|| {
        format!(
            "warning: node {} has {} MiB of state, and a replacement with a disk of its size can \
             receive {} MiB at most: enlarge the disks, or delete data",
            node.node_id,
            state >> 20,
            largest >> 20
        )
    })
}

fn table(answer: &StatusResponse, roster: &Roster) -> Table {
    let mut table = Table::new(&[
        "ID", "ROLE", "TERM", "CLIENT", "PEER", "ETCD", "BEHIND", "REVISION", "VERSION",
    ]);
    let committed = answer.nodes.iter().map(|node| node.commit_index).max().unwrap_or(0);
    for node in &answer.nodes {
        if !node.reachable {
            let why = if node.error.is_empty() { "no answer" } else { &node.error };
            let dash = || Cell::from("-");
            table.row([
                node.node_id.into(),
                Cell::painted("unreachable", Paint::Bad),
                dash(),
                optional(&node.client_address).into(),
                optional(&node.peer_address).into(),
                optional(roster.etcd_url(node)).into(),
                dash(),
                dash(),
                optional(why).into(),
            ]);
            continue;
        }
        let (role, paint) = role(node, &roster.members);
        let mut version = optional(&node.version);
        if node.feature_level < node.supported_feature_level {
            version = format!("{version}, level {}", level(node));
        }
        table.row([
            node.node_id.into(),
            Cell::painted(role, paint),
            node.term.into(),
            optional(&node.client_address).into(),
            optional(&node.peer_address).into(),
            optional(roster.etcd_url(node)).into(),
            committed.saturating_sub(node.applied_index).into(),
            id(node.revision).into(),
            version.into(),
        ]);
    }
    table
}

/// The feature level of a node's state, and what the node would allow beyond it.
fn level(node: &NodeStatus) -> String {
    let (level, supported) = (node.feature_level, node.supported_feature_level);
    match supported {
        0 => "-".to_owned(),
        _ if level == supported => level.to_string(),
        _ if node.allowed_feature_level <= level => format!("{level} of {supported}, held"),
        _ => format!("{level} of {supported}"),
    }
}

fn role(node: &NodeStatus, members: &[Member]) -> (String, Paint) {
    let state = members.iter().find(|member| member.node_id == node.node_id).map(Member::state);
    let special = state.filter(|state| *state != MemberState::Voter);
    let (text, paint) = match node.role() {
        Role::Leader => ("leader", Paint::Good),
        Role::Follower => (special.map_or("follower", state_name), Paint::Plain),
        Role::PreCandidate => ("pre-candidate", Paint::Bad),
        Role::Candidate => ("candidate", Paint::Bad),
        Role::Unspecified => ("unknown", Paint::Bad),
    };
    let is_unfit = !node.problem.is_empty() && node.catch_up_needs_bytes == 0;
    let (text, paint) = match node.role() {
        _ if cannot_apply(node) => {
            (format!("{text}, {}{}", ApplyFailure::PREFIX, node.applied_index + 1), Paint::Bad)
        }
        Role::Follower | Role::Leader if is_unfit => (format!("{text}, not ready"), Paint::Bad),
        _ => (text.to_owned(), paint),
    };
    let short = node.catch_up_needs_bytes.div_ceil(1 << 20);
    let short = (short > 0).then(|| format!("needs {short} MiB free to catch up"));
    let alarms = node.alarms().filter_map(|alarm| match alarm {
        Alarm::NoSpace => short.is_none().then_some("no space"),
        Alarm::NoSpaceForEvents => Some("no space for events"),
        Alarm::IndexFull => Some("index full"),
        Alarm::LogTimeAhead => Some("log time ahead"),
        Alarm::StateDiffers => Some("state differs"),
        Alarm::RowsSaved => Some("rows saved"),
        Alarm::SettingsInvalid => Some("settings invalid"),
        Alarm::ClockJump => Some("clocks jumped"),
        Alarm::CannotStore => Some("cannot store"),
        Alarm::DataLost => Some("data lost"),
        Alarm::Unspecified => None,
    });
    let alarms = alarms.chain(repair_note(node).map(|_| "repairing"));
    let problems = Vec::from_iter(short.as_deref().into_iter().chain(alarms));
    let paint = if problems.is_empty() { paint } else { Paint::Bad };
    let parts = [&*text].into_iter().chain(node.draining.then_some("draining")).chain(problems);
    let text = Vec::from_iter(parts).join(", ");
    (text, paint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_level_shows_whether_a_node_could_follow_a_higher_one() {
        let shown = |[feature_level, supported_feature_level, allowed_feature_level]: [u32; 3]| {
            level(&NodeStatus {
                feature_level,
                supported_feature_level,
                allowed_feature_level,
                ..Default::default()
            })
        };
        let nodes = [[0, 0, 0], [5, 6, 6], [5, 6, 5], [6, 6, 5]];
        assert_eq!(nodes.map(shown), ["-", "5 of 6", "5 of 6, held", "6"]);
    }

    #[test]
    fn a_node_that_does_not_answer_is_listed_with_the_reason() {
        let leader = NodeStatus {
            node_id: 1,
            client_address: "127.0.0.1:7401".to_owned(),
            reachable: true,
            role: Role::Leader.into(),
            term: 3,
            version: "0.1.0".to_owned(),
            ..Default::default()
        };
        let gone =
            NodeStatus { node_id: 2, error: "connection refused".to_owned(), ..Default::default() };
        let answer = StatusResponse { nodes: vec![leader, gone], ..Default::default() };
        let text = table(&answer, &Roster::default()).render(false);
        let lines: Vec<_> = text.lines().collect();
        assert!(lines[1].starts_with("1   leader       3     127.0.0.1:7401"), "{text}");
        assert!(lines[2].contains("unreachable") && lines[2].ends_with("connection refused"));
        assert_eq!(trouble(&answer).as_deref(), Some("node 2 does not answer"));
    }

    #[test]
    fn a_member_that_cannot_serve_is_marked_and_named() {
        let up = NodeStatus { reachable: true, ..Default::default() };
        let leader = NodeStatus { node_id: 1, role: Role::Leader.into(), ..up.clone() };
        let problem = "does not catch up".to_owned();
        let stuck = NodeStatus { node_id: 2, role: Role::Follower.into(), problem, ..up };
        let answer = StatusResponse { nodes: vec![leader, stuck], ..Default::default() };
        assert!(
            table(&answer, &Roster::default()).render(false).contains("2   follower, not ready")
        );
        assert_eq!(trouble(&answer).as_deref(), Some("node 2 does not catch up"));
    }

    #[test]
    fn an_entry_that_cannot_be_applied_is_named_also_without_a_leader() {
        let problem = "cannot apply entry 8: the timer erasure panicked".to_owned();
        let (node_id, role, applied_index) = (1, Role::Follower.into(), 7);
        let node = NodeStatus {
            node_id,
            reachable: true,
            role,
            applied_index,
            problem,
            ..Default::default()
        };
        let answer = StatusResponse { nodes: vec![node], ..Default::default() };
        let text = table(&answer, &Roster::default()).render(false);
        assert!(text.contains("follower, cannot apply entry 8"), "{text}");
        let expected =
            "the cluster has no leader, node 1 cannot apply entry 8: the timer erasure panicked";
        assert_eq!(trouble(&answer).as_deref(), Some(expected));
    }

    #[test]
    fn followers_without_any_connection_between_them_are_trouble() {
        let of = |links: [&[(u64, bool)]; 3]| {
            let nodes = (1..).zip(links).map(|(node_id, links)| {
                let link = |&(node_id, connected)| FailingLink {
                    node_id,
                    connected,
                    ..Default::default()
                };
                let role = if node_id == 1 { Role::Leader } else { Role::Follower }.into();
                let failing_links = links.iter().map(link).collect();
                NodeStatus { node_id, role, reachable: true, failing_links, ..Default::default() }
            });
            trouble(&StatusResponse { nodes: nodes.collect(), ..Default::default() })
        };
        assert_eq!(of([&[], &[(3, true)], &[(2, true)]]), None);
        let separated = of([&[], &[(3, false)], &[(2, false)]]);
        assert_eq!(separated.as_deref(), Some("nodes 2 and 3 cannot reach each other"));
    }

    #[test]
    fn a_wrong_clock_is_named_and_lost_rows_are_named_once() {
        let node = |(node_id, seconds)| NodeStatus {
            node_id,
            reachable: true,
            role: Role::Leader.into(),
            clock: Some(prost_types::Timestamp { seconds, nanos: 0 }),
            alarms: vec![Alarm::DataLost.into()],
            repair: "has lost rows".to_owned(),
            ..Default::default()
        };
        let nodes = Vec::from([(1, 3_700), (2, 100), (3, 99)].map(node));
        let expected = "warning: the clock of node 1 is 1h ahead of that of node 2";
        assert_eq!(clock_warnings(&nodes), [expected]);
        let lost = trouble(&StatusResponse { nodes, ..Default::default() });
        assert_eq!(lost.as_deref(), Some("each of the nodes 1, 2, 3 has lost rows"));
    }

    #[test]
    fn a_cluster_without_a_leader_is_in_trouble() {
        let node = |node_id, role: Role, term| NodeStatus {
            node_id,
            reachable: true,
            role: role.into(),
            term,
            ..Default::default()
        };
        let of = |nodes| trouble(&StatusResponse { nodes, ..Default::default() });
        let (leader, follower) = (node(1, Role::Leader, 3), node(2, Role::Follower, 3));
        assert_eq!(of(vec![leader.clone(), follower.clone()]), None);
        assert_eq!(of(vec![follower]).as_deref(), Some("the cluster has no leader"));
        let deposed = of(vec![leader, node(2, Role::Candidate, 4)]);
        assert_eq!(deposed.as_deref(), Some("the cluster has no leader"));
    }
}
