//! The commands of `quorate lab`, and those that inject faults into nodes that were started with `--lab`.
//!
//! Each node applies the faults of its own links, so a command first looks up the node concerned.
//! Any node that answers knows the addresses of the others, even of those it cannot reach.

use clap::{Args, Subcommand, ValueEnum};
use tonic::Code;

use crate::cli::{
    Error,
    common::parse_duration,
    context::Context,
    lab::{
        experiment::ExperimentCommand,
        page::{self, PlayArgs},
        test::{NewArgs, TestArgs},
    },
    output::{Shown, Table, say},
};
use quorate_client as client;
use quorate_proto::{
    cluster::v1::{NodeStatus, StatusRequest},
    lab::v1::{
        ClearLinkFaultsResponse, Direction, LinkFault, ListLinkFaultsResponse, MessageKind,
        NodeFault,
    },
};
use quorate_types::Duration;

/// `quorate lab`.
#[derive(Debug, Subcommand)]
pub enum LabCommand {
    #[command(flatten)]
    Experiment(ExperimentCommand),
    /// Run copies of your program under faults, and explain why it fails
    #[command(
        after_help = "Examples:\n  quorate lab test counter -- python main.py\n  quorate lab test --copies 3 --check ./verify.sh -- python worker.py\n  quorate lab test counter --plan lab-report/plan.jsonl --runs 5 -- python main.py\n\nThe program runs unconfined, with your rights. Exits with 0 if it passed, 1 if it failed, and 3 if\nthe run was inconclusive."
    )]
    Test(Box<TestArgs>),
    /// Write the first program of an exercise, which fails under faults
    #[command(
        after_help = "Examples:\n  quorate lab new counter --language python\n  quorate lab new raft --dir my-raft"
    )]
    New(NewArgs),
    /// Play a run of `lab test`, or another recording, in the browser
    #[command(after_help = "Example:\n  quorate lab play lab-report")]
    Play(PlayArgs),
    /// Kill a node, and start it again after a time
    #[command(after_help = "Example:\n  quorate lab kill --node 1 --for 10s")]
    Kill(Target),
    /// Freeze a node for a limited time
    #[command(after_help = "Example:\n  quorate lab pause --node 1 --for 10s")]
    Pause(Target),
    /// Cut all links between a node and its peers for a limited time
    #[command(after_help = "Example:\n  quorate lab isolate --node 1 --for 10s")]
    Isolate(Target),
    /// Inject a fault into the link from one node to another for a limited time
    #[command(
        after_help = "Examples:\n  quorate up --lab\n  quorate lab link --from 1 --to 2 --drop 1.0 --for 10s\n  quorate lab link --from 1 --to 2 --both --cut --for 10s\n  quorate lab link --from 3 --to 1 --kind append --delay 200ms --jitter 100ms --for 1m"
    )]
    Link(LinkArgs),
    /// Delay each sync of a node's log for a limited time
    #[command(after_help = "Example:\n  quorate lab disk --node 1 --delay 200ms --for 30s")]
    Disk(DiskArgs),
    /// Set a node's wall clock ahead or back for a limited time
    #[command(after_help = "Example:\n  quorate lab clock --node 1 --offset -5m --for 30s")]
    Clock(ClockArgs),
    /// Show active link faults and their effects so far
    #[command(after_help = "Example:\n  quorate lab links")]
    Links,
    /// Remove all faults of links, disks and clocks from all nodes
    #[command(after_help = "Example:\n  quorate lab heal")]
    Heal,
}

/// Flags of `lab link`.
#[derive(Debug, Args)]
pub struct LinkArgs {
    /// Node that sends
    #[arg(long, value_name = "ID")]
    from: u64,
    /// Node that receives
    #[arg(long, value_name = "ID")]
    to: u64,
    /// Apply the fault in the other direction too
    #[arg(long)]
    both: bool,
    /// Kinds of messages to affect; may be repeated [default: all]
    #[arg(long = "kind", value_name = "KIND", value_delimiter = ',')]
    kinds: Vec<KindArg>,
    /// Share of messages to drop, 0 to 1
    #[arg(long, value_name = "SHARE", default_value_t = 0.0, hide_default_value = true)]
    drop: f64,
    /// Delay added to each message
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    delay: Option<Duration>,
    /// Maximum random delay added on top of --delay
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    jitter: Option<Duration>,
    /// Share of Raft messages to deliver twice
    #[arg(long, value_name = "SHARE", default_value_t = 0.0, hide_default_value = true)]
    duplicate: f64,
    /// Share of Raft messages to reorder
    #[arg(long, value_name = "SHARE", default_value_t = 0.0, hide_default_value = true)]
    reorder: f64,
    /// Close connections and reject new ones, instead of dropping messages silently
    #[arg(long)]
    cut: bool,
    /// Duration of the fault, at most 10m; it then ends by itself
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
    lease: Duration,
    /// Seed for the random choices
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    seed: u64,
}

/// Flags of `lab disk`.
#[derive(Debug, Args)]
pub struct DiskArgs {
    #[command(flatten)]
    target: Target,
    /// Delay added to each sync, at most 60s
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    delay: Duration,
}

/// Flags of `lab clock`.
#[derive(Debug, Args)]
pub struct ClockArgs {
    #[command(flatten)]
    target: Target,
    /// How far the clock is ahead, or behind with a minus sign; at most 24h
    #[arg(long, value_name = "DURATION", value_parser = parse_offset, allow_hyphen_values = true)]
    offset: i64,
}

/// The node and the duration of a fault.
#[derive(Debug, Args)]
pub struct Target {
    /// Node that has the fault
    #[arg(long, value_name = "ID")]
    node: u64,
    /// Duration of the fault, at most 10m; it then ends by itself
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
    lease: Duration,
}

/// A kind of message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum KindArg {
    Control,
    Vote,
    VoteAnswer,
    Heartbeat,
    HeartbeatAnswer,
    Append,
    AppendAnswer,
    Transfer,
    Forward,
    ForwardAnswer,
    Snapshot,
    SnapshotAnswer,
}

impl LabCommand {
    /// Returns the exit code.
    pub(crate) async fn run(self, context: &Context) -> Result<u8, Error> {
        let done = match self {
            Self::Experiment(command) => command.run(context.show),
            Self::Test(args) => return args.run(context.show).await,
            Self::New(args) => args.run(context.show),
            Self::Play(args) => args.run(context.show).await,
            Self::Kill(target) => target.ask_page(context, "kill").await,
            Self::Pause(target) => target.ask_page(context, "pause").await,
            Self::Isolate(target) => target.ask_page(context, "isolate").await,
            Self::Link(args) => args.run(context).await,
            Self::Disk(DiskArgs { target, delay }) => {
                let sync_delay_ms = delay.as_millis().try_into().unwrap_or(u64::MAX);
                let fault = NodeFault { sync_delay_ms, ..NodeFault::default() };
                target.inject(context, fault, &format!("sync delay {delay:?}")).await
            }
            Self::Clock(ClockArgs { target, offset }) => {
                let fault = NodeFault { clock_offset_ms: offset, ..NodeFault::default() };
                target.inject(context, fault, &format!("clock offset {offset:+}ms")).await
            }
            Self::Links => links(context).await,
            Self::Heal => heal(context).await,
        };
        done.map(|()| 0)
    }
}

impl LinkArgs {
    async fn run(self, context: &Context) -> Result<(), Error> {
        if self.from == self.to {
            return Err(Error::Usage("--from and --to are the same node".to_owned()));
        }
        let nodes = nodes(context).await?;
        let sender = find(&nodes, self.from)?;
        // The receiver must exist too, although only the sender is called.
        find(&nodes, self.to)?;
        let ways: &[_] = if self.both {
            &[Direction::ToPeer, Direction::FromPeer]
        } else {
            &[Direction::ToPeer]
        };
        let client = client_of(context, sender)?;
        for direction in ways {
            let added = client.lab().add_link_fault(self.fault(*direction), self.lease).await;
            let added = added.map_err(|error| not_a_lab(error, sender))?;
            context.show.answer(&added, |added| {
                let link = link(self.from, self.to, *direction);
                let what = what(&self.fault(*direction));
                format!("node {}, fault {}: {link}: {what}", added.node_id, added.fault_id).into()
            })?;
        }
        Ok(())
    }

    fn fault(&self, direction: Direction) -> LinkFault {
        LinkFault {
            peer_id: self.to,
            direction: direction.into(),
            kinds: self.kinds.iter().map(|kind| kind.wire().into()).collect(),
            drop: self.drop,
            delay: self.delay.and_then(|span| span.try_into().ok()),
            jitter: self.jitter.and_then(|span| span.try_into().ok()),
            duplicate: self.duplicate,
            reorder: self.reorder,
            cut: self.cut,
            seed: self.seed,
        }
    }
}

impl Target {
    async fn ask_page(self, context: &Context, kind: &str) -> Result<(), Error> {
        page::inject(context, &nodes(context).await?, kind, self.node, self.lease).await
    }

    async fn inject(self, context: &Context, fault: NodeFault, what: &str) -> Result<(), Error> {
        let nodes = nodes(context).await?;
        let node = find(&nodes, self.node)?;
        let added = client_of(context, node)?.lab().add_node_fault(fault, self.lease).await;
        context.show.answer(&added.map_err(|error| not_a_lab(error, node))?, |added| {
            format!("node {}, fault {}: {what}", added.node_id, added.fault_id).into()
        })
    }
}

/// A duration with an optional sign, in milliseconds.
fn parse_offset(text: &str) -> Result<i64, String> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let span = parse_duration(unsigned).map_err(|error| error.to_string())?;
    let millis = i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
    Ok(if text.starts_with('-') { -millis } else { millis })
}

impl KindArg {
    fn wire(self) -> MessageKind {
        match self {
            Self::Control => MessageKind::Control,
            Self::Vote => MessageKind::Vote,
            Self::VoteAnswer => MessageKind::VoteAnswer,
            Self::Heartbeat => MessageKind::Heartbeat,
            Self::HeartbeatAnswer => MessageKind::HeartbeatAnswer,
            Self::Append => MessageKind::Append,
            Self::AppendAnswer => MessageKind::AppendAnswer,
            Self::Transfer => MessageKind::Transfer,
            Self::Forward => MessageKind::Forward,
            Self::ForwardAnswer => MessageKind::ForwardAnswer,
            Self::Snapshot => MessageKind::Snapshot,
            Self::SnapshotAnswer => MessageKind::SnapshotAnswer,
        }
    }
}

/// All nodes known to the cluster, reachable or not.
async fn nodes(context: &Context) -> Result<Vec<NodeStatus>, Error> {
    let status = context.client.cluster().status(StatusRequest::default()).await?;
    Ok(status.nodes)
}

fn find(nodes: &[NodeStatus], id: u64) -> Result<&NodeStatus, Error> {
    nodes.iter().find(|node| node.node_id == id).ok_or_else(|| {
        Error::with_hint(format!("there is no node {id}"), "`quorate status` lists the nodes")
    })
}

fn client_of(context: &Context, node: &NodeStatus) -> Result<client::Client, Error> {
    if node.client_address.is_empty() {
        let what = format!("the client address of node {} is unknown", node.node_id);
        return Err(Error::with_hint(what, "put its address first in --endpoints"));
    }
    context.client_of(std::slice::from_ref(&node.client_address))
}

/// Explains the error of a node that does not have the lab service.
fn not_a_lab(error: client::Error, node: &NodeStatus) -> Error {
    if error.code() == Code::Unimplemented {
        let what = format!("node {} was started without --lab", node.node_id);
        return Error::with_hint(what, "start the cluster with `quorate up --lab`");
    }
    error.into()
}

async fn links(context: &Context) -> Result<(), Error> {
    let mut answers = Vec::new();
    let mut silent = None;
    for node in nodes(context).await? {
        match client_of(context, &node)?.lab().link_faults().await {
            Ok(answer) => answers.push(answer),
            Err(error) => {
                let error = not_a_lab(error, &node);
                if !matches!(error, Error::Call(_)) {
                    return Err(error);
                }
                silent = Some(node.node_id);
            }
        }
    }
    if context.show.is_json() {
        for answer in &answers {
            context.show.message(answer, |_| Shown::Lines(Vec::new()))?;
        }
    } else {
        context.show.built(|| faults_table(&answers).into())?;
        context.show.built(|| counts_table(&answers).into())?;
    }
    match silent {
        Some(node) => Err(Error::failed(format!("node {node} did not answer"))),
        None => Ok(()),
    }
}

async fn heal(context: &Context) -> Result<(), Error> {
    let mut silent = None;
    for node in nodes(context).await? {
        match clear(&client_of(context, &node)?.lab()).await {
            Ok(answer) => context.show.answer(&answer, |answer| {
                format!("node {}: {} faults cleared", answer.node_id, answer.cleared).into()
            })?,
            Err(error) => {
                let error = not_a_lab(error, &node);
                if !matches!(error, Error::Call(_)) {
                    return Err(error);
                }
                say(&format!("node {} did not answer: {error}", node.node_id));
                silent = Some(node.node_id);
            }
        }
    }
    match silent {
        Some(node) => Err(Error::with_hint(
            format!("node {node} did not answer"),
            "its faults end after their --for duration",
        )),
        None => Ok(()),
    }
}

/// Removes all faults of a node, and counts them together.
async fn clear(lab: &client::Lab) -> Result<ClearLinkFaultsResponse, client::Error> {
    let mut answer = lab.clear_link_faults(&[]).await?;
    answer.cleared += lab.clear_node_faults(&[]).await?.cleared;
    Ok(answer)
}

fn faults_table(answers: &[ListLinkFaultsResponse]) -> Table {
    let mut table = Table::new(&["FAULT", "AT", "LINK", "WHAT", "MESSAGES", "STILL"]);
    for answer in answers {
        for active in &answer.faults {
            let fault = active.fault.clone().unwrap_or_default();
            table.row([
                active.fault_id.into(),
                answer.node_id.into(),
                link(answer.node_id, fault.peer_id, fault.direction()).into(),
                what(&fault).into(),
                kinds(&fault).into(),
                seconds(active.remaining).into(),
            ]);
        }
    }
    table
}

fn counts_table(answers: &[ListLinkFaultsResponse]) -> Table {
    let mut table = Table::new(&[
        "AT",
        "LINK",
        "MESSAGES",
        "DROPPED",
        "DELAYED",
        "DUPLICATED",
        "REORDERED",
        "CUT",
    ]);
    for answer in answers {
        for count in &answer.counts {
            table.row([
                answer.node_id.into(),
                link(answer.node_id, count.peer_id, count.direction()).into(),
                name(count.kind()).into(),
                count.dropped.into(),
                count.delayed.into(),
                count.duplicated.into(),
                count.reordered.into(),
                count.cut.into(),
            ]);
        }
    }
    table
}

fn link(node: u64, peer: u64, direction: Direction) -> String {
    match direction {
        Direction::FromPeer => format!("{peer} to {node}"),
        _ => format!("{node} to {peer}"),
    }
}

/// A short description of a fault's effects.
fn what(fault: &LinkFault) -> String {
    let mut words = Vec::new();
    if fault.cut {
        words.push("cut".to_owned());
    }
    let mut share = |name: &str, share: f64| {
        if share > 0.0 {
            words.push(format!("{name} {share}"));
        }
    };
    share("drop", fault.drop);
    share("duplicate", fault.duplicate);
    share("reorder", fault.reorder);
    let mut span = |name: &str, span: Option<prost_types::Duration>| {
        let span = span.and_then(|span| Duration::try_from(span).ok()).unwrap_or_default();
        if !span.is_zero() {
            words.push(format!("{name} {span:?}"));
        }
    };
    span("delay", fault.delay);
    span("jitter", fault.jitter);
    words.join(", ")
}

fn kinds(fault: &LinkFault) -> String {
    let names: Vec<_> = fault.kinds().map(name).collect();
    if names.is_empty() { "all".to_owned() } else { names.join(", ") }
}

/// The name of a kind as the flag accepts it.
fn name(kind: MessageKind) -> String {
    let name = kind.as_str_name().trim_start_matches("MESSAGE_KIND_");
    name.to_lowercase().replace('_', "-")
}

fn seconds(span: Option<prost_types::Duration>) -> String {
    let span = span.and_then(|span| Duration::try_from(span).ok()).unwrap_or_default();
    format!("{:.1}s", span.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_described_by_its_flags() {
        let fault = LinkFault {
            drop: 0.5,
            delay: Some(prost_types::Duration { seconds: 0, nanos: 200_000_000 }),
            kinds: vec![MessageKind::Append.into(), MessageKind::VoteAnswer.into()],
            ..Default::default()
        };
        assert_eq!(what(&fault), "drop 0.5, delay 200ms");
        assert_eq!(kinds(&fault), "append, vote-answer");
        assert_eq!(kinds(&LinkFault::default()), "all");
        assert_eq!(link(1, 2, Direction::ToPeer), "1 to 2");
        assert_eq!(link(1, 2, Direction::FromPeer), "2 to 1");
    }

    #[test]
    fn every_kind_of_message_has_a_flag_of_its_name() {
        for kind in KindArg::value_variants() {
            let flag = kind.to_possible_value().expect("none is hidden");
            assert_eq!(flag.get_name(), name(kind.wire()));
        }
        assert_eq!(KindArg::value_variants().len(), 12);
    }
}
