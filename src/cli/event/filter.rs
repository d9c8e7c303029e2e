//! `--type`, `--tag` and `--prefix`: which events a command selects.

use clap::Args;
use serde::{Deserialize, Serialize};

use crate::cli::event::advice::{Action, Target};
use quorate_proto::event::v1::EventFilter;

/// Flags that select events.
#[derive(Clone, Debug, Default, PartialEq, Args, Serialize, Deserialize)]
pub(crate) struct FilterArgs {
    /// Only events with this type; with several types, one of them
    #[arg(long = "type", value_name = "TYPE")]
    types: Vec<String>,
    /// Only events with this tag; with several tags, all of them
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// Only events of streams with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
}

impl FilterArgs {
    /// The target of a command that reads `stream` with this filter.
    pub(super) fn target(&self, stream: &str) -> Target {
        Target { prefix: self.prefix.clone(), ..Target::stream(stream, Action::Read) }
    }

    pub(crate) fn into_filters(self) -> Vec<EventFilter> {
        let Self { types, tags, prefix: stream_prefix } = self;
        let filter = EventFilter { stream_prefix, types, tags };
        if filter == EventFilter::default() { Vec::new() } else { vec![filter] }
    }
}
