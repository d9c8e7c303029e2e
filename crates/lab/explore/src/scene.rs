//! Turns the path to a failure into a scenario: numbered lines for a terminal, and a recording that
//! the laboratory's page plays step by step.

use std::fmt;

use crate::{
    bounds::Event,
    checks::Violation,
    member::{Content, Member, Packet},
    notation::{describe, describe_entry, membership},
    world::{Move, State, Stimulus, World},
};
use quorate_timeline::{self as timeline, FORMAT, Node, Note, Start, Verdict, What};
use quorate_types::{NodeId, Planted};

/// The time between two steps of a recording. The search itself has no common clock.
const STEP_MS: f64 = 100.0;

/// A shortest path to a violation. It displays as numbered lines.
#[derive(Debug)]
pub struct Failure {
    /// The name of the violated property.
    pub rule: &'static str,
    /// The number of steps after the script.
    pub steps: usize,
    /// The events of its recording.
    pub events: Vec<timeline::Event>,
}

impl Failure {
    /// The first `scripted` moves are those of the script; the last one has the violation.
    pub(crate) fn new(
        world: &World,
        new: State,
        path: &[Move],
        scripted: usize,
        bug: Option<Planted>,
    ) -> Self {
        let violation = path.last().and_then(|last| last.violation.clone());
        let Violation { rule, text } = *violation.expect("the path ends in a violation");
        let bug = bug.map(|bug| format!("{bug:?}"));
        let with = bug.as_ref().map(|bug| format!(", with the bug {bug}")).unwrap_or_default();
        let title = format!("The shortest failure in {}{with}", world.bounds.name);
        let start =
            Start { format: FORMAT, source: "experiment".to_owned(), title, epoch_ms: 0, bug };
        let mut events = vec![timeline::Event { t: 0.0, what: What::Start(start) }];
        let mut add =
            |step: usize, what| events.push(timeline::Event { t: step as f64 * STEP_MS, what });
        let card =
            |state: &State, id: u64| card(id, &world.members[state.members[id as usize - 1]]);
        (1..=world.bounds.members).for_each(|id| add(0, What::Node(card(&new, id))));
        let mut before = new;
        for (step, &Move { at, stimulus, sent, next, .. }) in (1..).zip(path) {
            let mut text = match stimulus {
                Stimulus::Event(event, _) => format!("n{at} {}.", describe_event(event)),
                Stimulus::Packet(packet) => {
                    let message = message(&world.packets[packet.into()], false);
                    let text = format!("n{} -> n{at} {}.", message.from, message.text);
                    add(step, What::Message(message));
                    text
                }
            };
            let old = card(&before, at);
            let node = card(&next, at);
            if (&old.role, old.term) != (&node.role, node.term) {
                text += &format!(" n{at} is {} in t{}.", node.role, node.term);
            }
            if node.commit > old.commit {
                text += &format!(" n{at} commits i{}.", node.commit);
            }
            add(step, What::Node(node));
            // The packets that are in flight after sending, but not in the next state, were lost.
            let mut kept = next.packets().iter().peekable();
            for packet in sent.packets().iter().filter(|packet| kept.next_if_eq(packet).is_none()) {
                add(step, What::Message(message(&world.packets[(*packet).into()], true)));
            }
            if step <= scripted {
                text.insert_str(0, "Script: ");
            }
            add(step, What::Note(Note { text, step: step >= scripted }));
            before = next;
        }
        let held = Some(false);
        let text = format!("{text}.");
        add(
            path.len(),
            What::Verdict(Verdict { rule: rule.to_owned(), held, text, ops: Vec::new() }),
        );
        Self { rule, steps: path.len() - scripted, events }
    }

    /// The content of a file for **Open…** in the page's Simulator tab.
    #[must_use]
    pub fn recording(&self) -> String {
        timeline::lines(&self.events)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.events.iter().try_for_each(|event| match &event.what {
            What::Note(note) => writeln!(f, "{:>3} {}", event.t / STEP_MS, note.text),
            What::Verdict(verdict) => write!(f, "Violated: {}: {}", verdict.rule, verdict.text),
            _ => Ok(()),
        })
    }
}

fn describe_event(event: Event) -> String {
    match event {
        Event::Sync => "syncs a write".to_owned(),
        Event::Apply => "applies".to_owned(),
        Event::Timeout => "times out".to_owned(),
        Event::Heartbeat => "sends heartbeats".to_owned(),
        Event::Propose => "gets a command".to_owned(),
        Event::Read => "gets a read".to_owned(),
        Event::Crash => "restarts without its unsynced writes".to_owned(),
        Event::PowerLoss => "restarts without its unsynced writes and its state".to_owned(),
        Event::LoseEnd => "restarts without the last entry of its log".to_owned(),
        Event::Change(voters) => format!("is asked for the voters {voters:?}"),
        Event::Transfer(to) => format!("is asked to transfer leadership to n{to}"),
        Event::Purge => "purges its log".to_owned(),
    }
}

fn message(Packet { from, to, content }: &Packet, lost: bool) -> timeline::Message {
    let (kind, text) = match content {
        Content::Message(message) => (message.kind_name(), describe(message)),
        Content::Read(_, term) => ("forward", format!("read, forwarded in {term:?}")),
        Content::Snapshot(_, snapshot) => {
            ("snapshot", format!("snapshot of {:?}", snapshot.start.index))
        }
        Content::SnapshotInstalled(index) => {
            ("snapshot_answer", format!("has the snapshot of {index:?}"))
        }
    };
    timeline::Message {
        from: from.value(),
        to: to.value(),
        kind: kind.to_owned(),
        count: 1,
        lost,
        text,
    }
}

fn card(id: u64, member: &Member) -> Node {
    let status = member.raft.status();
    let log = member.raft.entries().map(|entry| {
        timeline::Entry(entry.index.value(), entry.term.value(), describe_entry(entry))
    });
    let vote = member.raft.hard_state().vote.map_or("none".to_owned(), |vote| format!("{vote:?}"));
    let details = [
        ("vote", vote),
        ("members", membership(&status.membership)),
        ("unsynced writes", member.writes.len().to_string()),
    ];
    Node {
        id,
        role: status.role_name(NodeId::new(id)).to_owned(),
        term: status.term.value(),
        leader: status.leader.map_or(0, NodeId::value),
        last: status.last.value(),
        commit: status.commit.value(),
        applied: status.applied.value(),
        log: Some(log.collect()),
        details: details.map(|(label, text)| (label.to_owned(), text)).into(),
        ..Node::default()
    }
}
