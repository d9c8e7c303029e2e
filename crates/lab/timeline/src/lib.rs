//! The events that the web page shows. Live clusters, the simulator and recorded files use the same
//! format: one JSON object per event, ordered by time, beginning with [`What::Start`].
//!
//! An event about a node, a fault or an operation replaces the earlier one with the same id. So the
//! picture at any time follows from the events up to it. Readers ignore what they do not know.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The version of the format.
pub const FORMAT: u32 = 1;

/// Something that was observed, such as `{"t":1.5,"type":"note","text":"n1 starts"}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// Milliseconds since the source began.
    pub t: f64,
    /// What happened.
    #[serde(flatten)]
    pub what: What,
}

/// Events as a recorded file has them: one line of JSON each.
#[must_use]
pub fn lines(events: &[Event]) -> String {
    let line = |event| serde_json::to_string(event).expect("all keys are strings") + "\n";
    events.iter().map(line).collect()
}

/// The kinds of events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum What {
    /// The reader forgets everything before it.
    Start(Start),
    /// The state of a node.
    Node(Node),
    /// Messages between two nodes.
    Message(Message),
    /// A fault begins, or its end has changed.
    Fault(Fault),
    /// A client's operation begins or ends.
    Op(Op),
    /// A point of a chart.
    Sample(Sample),
    /// A sentence for the reader.
    Note(Note),
    /// The result of a check.
    Verdict(Verdict),
}

/// The first event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Start {
    /// [`FORMAT`].
    pub format: u32,
    /// `live`, `simulation`, `experiment` or `test`.
    pub source: String,
    /// A heading.
    pub title: String,
    /// The wall clock at time 0, in milliseconds since 1970; 0 if the time is simulated.
    pub epoch_ms: u64,
    /// The planted bug, in a recording of the explorer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bug: Option<String>,
}

/// A member of a cluster, or another participant of an experiment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    /// From 1.
    pub id: u64,
    /// Its name if it is not a member. It then has no term and no log.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// For a member: `leader`, `follower`, `candidate`, `pre-candidate`, `learner`, `paused`, `down`
    /// or `removed`.
    pub role: String,
    /// Its term.
    pub term: u64,
    /// The leader that it knows; 0 if none.
    pub leader: u64,
    /// The last index of its log.
    pub last: u64,
    /// Its commit index.
    pub commit: u64,
    /// Its applied index.
    pub applied: u64,
    /// The end of its log, oldest first; at most 24 entries. `None` if it has not changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<Vec<Entry>>,
    /// The recent duration of a sync of its log, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_ms: Option<f64>,
    /// Its requests per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<f64>,
    /// More lines of its card, by their labels.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub details: BTreeMap<String, String>,
}

/// An entry of a log: index, term, and a short description.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry(pub u64, pub u64, pub String);

/// One message, or all of a kind since the last sample.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Message {
    /// The sender.
    pub from: u64,
    /// The receiver.
    pub to: u64,
    /// `vote`, `heartbeat`, `append`, `forward`, `snapshot`, `transfer` or `request`; an answer has
    /// the suffix `_answer`.
    pub kind: String,
    /// How many.
    pub count: u64,
    /// Whether they did not arrive.
    pub lost: bool,
    /// What a single message says.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub text: String,
}

/// An injected fault.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fault {
    /// Unique in its source.
    pub id: u64,
    /// Such as `kill`, `pause`, `isolate`, `cut`, `delay`, `slow_disk` or `clock`.
    pub kind: String,
    /// The affected nodes.
    pub nodes: Vec<u64>,
    /// The affected links, as sender and receiver.
    pub links: Vec<(u64, u64)>,
    /// When it ends, like [`Event::t`].
    pub until: f64,
    /// A description.
    pub text: String,
}

/// An operation of a client.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Op {
    /// Unique in its source.
    pub id: u64,
    /// The client, which names a lane of the timeline.
    pub client: String,
    /// When it began, like [`Event::t`]. It ended at the time of this event, unless it is open.
    pub since: f64,
    /// `open`, `ok`, `failed` or `unknown`.
    pub outcome: String,
    /// The request, and the response if there is one.
    pub text: String,
}

/// The values of a chart's lines at one time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// The chart's title, such as `Throughput` or `Latency`.
    pub chart: String,
    /// Such as `ops/s` or `ms`.
    pub unit: String,
    /// By the name of the line.
    pub values: BTreeMap<String, f64>,
}

/// A sentence for the reader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    /// The text.
    pub text: String,
    /// Whether an experiment stops here when it is shown step by step.
    pub step: bool,
}

/// Whether a guarantee held. It replaces the earlier verdict on the same rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdict {
    /// The name of the guarantee.
    pub rule: String,
    /// `None` if the check could not decide.
    pub held: Option<bool>,
    /// What was checked, or what went wrong.
    pub text: String,
    /// The ids of the operations that show the violation; first the one that broke the guarantee.
    pub ops: Vec<u64>,
}
