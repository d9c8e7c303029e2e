//! `quorate status`: the state of all nodes and the problems, in one response for the whole cluster.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use tokio::time::{Instant, interval_at};

use super::problems;
use crate::cli::{
    Error, OutputFormat,
    cluster::members::state_name,
    context::Context,
    output::{Cell, Paint, Table, duration, fields, id, optional, say, time},
};
use quorate_proto::{
    NODE_SERVICE,
    cluster::v1::{
        Alarm, ListMembersRequest, ListProblemsResponse, Member, MemberState, NodeStatus, Role,
        StatusResponse,
    },
    discovery::v1::{Instance, ResolveRequest},
};
use quorate_types::Duration;

/// The refresh interval of `--watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Clears a terminal and moves the cursor to the top.
const CLEAR: &[u8] = b"\x1b[2J\x1b[H";

/// Flags of `status`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quorate status\n  quorate status --strict\n  quorate status --watch\n\nShows the nodes, and the problems of the cluster and of its applications, each with its entry in the\nrunbook. BEHIND is the number of committed entries that a node has not applied.\n`quorate cluster describe ID` shows more of one node.\n\nExit code: 1 if the cluster has a problem, such as no leader, a node that is down, behind or damaged, a\nfull disk, a wrong clock or an expiring certificate; otherwise 0, also with notices; 78 if no node can\nbe reached."
)]
pub struct StatusArgs {
    /// Refresh every second
    #[arg(long)]
    watch: bool,
    /// Also exit with 1 if an application has a problem, or if applications could not be checked
    #[arg(long)]
    strict: bool,
}

impl StatusArgs {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        if !self.watch {
            let (answer, list) = problems::read(context).await?;
            let roster = Roster::read(context).await;
            self.show(context, &answer, &list, &roster).or_else(Error::unless_closed)?;
            return problems::verdict(&list, self.strict);
        }
        let mut turns = interval_at(Instant::now(), WATCH_INTERVAL);
        loop {
            turns.tick().await;
            let answer = problems::read(context).await;
            let roster =
                if answer.is_ok() { Roster::read(context).await } else { Roster::default() };
            if context.show.terminal && context.show.format == OutputFormat::Table {
                context.show.bytes(CLEAR)?;
            }
            match answer {
                Ok((answer, list)) => self.show(context, &answer, &list, &roster)?,
                Err(error) => say(&format!("error: {error}")),
            }
        }
    }

    fn show(
        &self,
        context: &Context,
        answer: &StatusResponse,
        list: &ListProblemsResponse,
        roster: &Roster,
    ) -> Result<(), Error> {
        if context.show.is_json() {
            context.show.joined(answer, list, self.watch)?;
        } else {
            context.show.built(|| table(answer, roster).into())?;
        }
        show_listeners(context, answer)?;
        show_archives(context, answer)?;
        problems::show(context, list)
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

/// Prints the moments that each archive can restore, and its lag.
fn show_archives(context: &Context, answer: &StatusResponse) -> Result<(), Error> {
    if answer.archives.is_empty() || context.show.format != OutputFormat::Table {
        return Ok(());
    }
    let mut table = Table::new(&["ARCHIVE", "OLDEST", "NEWEST", "GAPS", "LAG"]);
    for status in &answer.archives {
        let Some(archive) = &status.archive else { continue };
        table.row([
            optional(&archive.name).into(),
            time(archive.first_time.as_ref()).into(),
            time(archive.last_time.as_ref()).into(),
            archive.gaps.len().to_string().into(),
            duration(status.lag.as_ref()).into(),
        ]);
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
        let cluster = context.client.cluster();
        // A full node refuses this call, and the status must not wait long for one column.
        let within = context.client.timeout().min(Duration::from_secs(3));
        let discovery = context.client.with_timeout(within).discovery();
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
    let (answer, list) = problems::read(context).await?;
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
        let object = node_id.to_string();
        let of_node = list
            .problems
            .iter()
            .filter(|problem| problem.object_kind == "node" && problem.object == object);
        let mut own = Vec::from_iter(of_node.map(|problem| problem.summary.as_str()));
        // The list has the lack of a leader or of commits only once, for the cluster.
        if !node.problem.is_empty() && !own.iter().any(|text| text.contains(&node.problem)) {
            own.push(&node.problem);
        }
        facts.extend([
            ("role", role(node, &roster.members).0),
            ("problem", own.join(", ")),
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
    let level = node.feature_level;
    let supported = node.supported_feature_level;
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
        _ if node.cannot_apply => {
            (format!("{text}, cannot apply entry {}", node.applied_index + 1), Paint::Bad)
        }
        Role::Follower | Role::Leader if is_unfit => (format!("{text}, not ready"), Paint::Bad),
        _ => (text.to_owned(), paint),
    };
    let problems = problem_labels(node);
    let paint = if problems.is_empty() { paint } else { Paint::Bad };
    let mut parts = vec![text];
    if node.draining {
        parts.push("draining".to_owned());
    }
    parts.extend(problems);
    (parts.join(", "), paint)
}

/// The problems that are shown after a node's role.
fn problem_labels(node: &NodeStatus) -> Vec<String> {
    let mut labels = Vec::new();
    let needed_mib = node.catch_up_needs_bytes.div_ceil(1 << 20);
    if needed_mib > 0 {
        labels.push(format!("needs {needed_mib} MiB free to catch up"));
    }
    let alarms = node.alarms().filter_map(|alarm| match alarm {
        Alarm::NoSpace => (needed_mib == 0).then_some("no space"),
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
    labels.extend(alarms.map(str::to_owned));
    if !node.repair.is_empty() && node.alarms().all(|alarm| alarm != Alarm::DataLost) {
        labels.push("repairing".to_owned());
    }
    labels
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
    }

    #[test]
    fn a_member_that_cannot_serve_is_marked() {
        let up = NodeStatus { reachable: true, ..Default::default() };
        let leader = NodeStatus { node_id: 1, role: Role::Leader.into(), ..up.clone() };
        let problem = "does not catch up".to_owned();
        let stuck = NodeStatus { node_id: 2, role: Role::Follower.into(), problem, ..up };
        let answer = StatusResponse { nodes: vec![leader, stuck], ..Default::default() };
        assert!(
            table(&answer, &Roster::default()).render(false).contains("2   follower, not ready")
        );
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
            cannot_apply: true,
            ..Default::default()
        };
        let answer = StatusResponse { nodes: vec![node], ..Default::default() };
        let text = table(&answer, &Roster::default()).render(false);
        assert!(text.contains("follower, cannot apply entry 8"), "{text}");
    }
}
