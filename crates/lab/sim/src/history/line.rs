//! The lines of a history, and recording and writing them.

use std::io::Write;

use serde::{Deserialize, Serialize};

use crate::history::{Call, Event, Outcome};

/// The version of the format.
pub const VERSION: u32 = 1;

/// The first line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The version of the format.
    pub quorate_history: u32,
    /// A description of its source.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub source: String,
    /// The expected verdict, if the file is an example: `legal` or `illegal`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// Whether history is also compacted automatically.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub compacts: bool,
}

/// All other lines. Times are nanoseconds since the start of the recorder; lines are in the order
/// in which the recorder saw them, and times never decrease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "line", rename_all = "snake_case")]
pub enum Line {
    /// A client calls.
    Call {
        /// When.
        time: u64,
        /// The call's number; each is used once.
        id: u64,
        /// The client; it has one call open at a time.
        client: u64,
        /// The node that it was sent to, if known.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<u64>,
        /// The call.
        #[serde(flatten)]
        call: Call,
    },
    /// A call returns. A call without a return has an unknown outcome.
    Return {
        /// When.
        time: u64,
        /// The call's number.
        id: u64,
        /// The outcome.
        #[serde(flatten)]
        outcome: Outcome,
    },
    /// A watch of keys begins, or begins again.
    WatchBegins {
        /// When.
        time: u64,
        /// Its number.
        watch: u64,
        /// The first key of the range.
        key: String,
        /// The end of the range, exclusive.
        range_end: String,
        /// The watch delivers changes after this revision.
        after: u64,
    },
    /// A watch delivers a change.
    #[serde(rename = "watch_told")]
    WatchDelivered {
        /// When.
        time: u64,
        /// Its number.
        watch: u64,
        /// The key.
        key: String,
        /// Its new value; `None` if it was deleted.
        value: Option<String>,
        /// The revision.
        revision: u64,
        /// Whether it is the last change of the revision in this message.
        last: bool,
    },
    /// A watch reports that it has delivered everything up to a revision.
    WatchProgress {
        /// When.
        time: u64,
        /// Its number.
        watch: u64,
        /// The revision.
        revision: u64,
    },
    /// A watch is rejected because its start was compacted.
    WatchCompacted {
        /// When.
        time: u64,
        /// Its number.
        watch: u64,
        /// The history up to this revision was discarded.
        through: u64,
    },
    /// A subscription begins, or begins again.
    SubscriptionBegins {
        /// When.
        time: u64,
        /// Its number.
        subscription: u64,
        /// The stream; empty for all.
        stream: String,
        /// The first version (for all streams: position) to deliver.
        from: u64,
    },
    /// A subscription delivers an event.
    #[serde(rename = "subscription_told")]
    SubscriptionDelivered {
        /// When.
        time: u64,
        /// Its number.
        subscription: u64,
        /// The event.
        #[serde(flatten)]
        event: Event,
    },
    /// An event in the cluster, for people and pictures.
    Note {
        /// When.
        time: u64,
        /// The affected node; `None` for all.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<u64>,
        /// A description.
        text: String,
    },
}

impl Line {
    /// When it was recorded.
    #[must_use]
    pub const fn time(&self) -> u64 {
        match self {
            Self::Call { time, .. }
            | Self::Return { time, .. }
            | Self::WatchBegins { time, .. }
            | Self::WatchDelivered { time, .. }
            | Self::WatchProgress { time, .. }
            | Self::WatchCompacted { time, .. }
            | Self::SubscriptionBegins { time, .. }
            | Self::SubscriptionDelivered { time, .. }
            | Self::Note { time, .. } => *time,
        }
    }
}

/// A history in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// The first line.
    pub header: Header,
    /// The others, in their order.
    pub lines: Vec<Line>,
}

impl History {
    /// Writes JSON lines.
    ///
    /// # Errors
    /// The error of the writer.
    pub fn write(&self, mut out: impl Write) -> std::io::Result<()> {
        serde_json::to_writer(&mut out, &self.header)?;
        writeln!(out)?;
        for line in &self.lines {
            serde_json::to_writer(&mut out, line)?;
            writeln!(out)?;
        }
        Ok(())
    }
}

/// Records a history.
#[derive(Debug)]
pub struct Recorder {
    history: History,
    next: u64,
}

impl Recorder {
    /// An empty history.
    #[must_use]
    pub fn new(source: impl Into<String>) -> Self {
        let header = Header {
            quorate_history: VERSION,
            source: source.into(),
            label: None,
            compacts: false,
        };
        Self { history: History { header, lines: Vec::new() }, next: 0 }
    }

    /// Sets that history is compacted automatically.
    #[must_use]
    pub const fn compacting(mut self) -> Self {
        self.history.header.compacts = true;
        self
    }

    /// Records a call; returns its number.
    pub fn call(&mut self, time: u64, client: u64, node: Option<u64>, call: Call) -> u64 {
        self.next += 1;
        self.history.lines.push(Line::Call { time, id: self.next, client, node, call });
        self.next
    }

    /// Records the return of a call.
    pub fn returned(&mut self, time: u64, id: u64, outcome: Outcome) {
        self.history.lines.push(Line::Return { time, id, outcome });
    }

    /// Records any other line.
    pub fn line(&mut self, line: Line) {
        self.history.lines.push(line);
    }

    /// The recorded history so far.
    #[must_use]
    pub const fn history(&self) -> &History {
        &self.history
    }

    /// Ends the recording.
    #[must_use]
    pub fn into_history(self) -> History {
        self.history
    }
}
