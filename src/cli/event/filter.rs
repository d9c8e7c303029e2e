//! `--type`, `--tag` and `--prefix`: which events a command selects.

use clap::Args;
use serde::{Deserialize, Serialize};

use crate::cli::event::advice::{Action, Named};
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
    /// What a command that reads `stream` with this filter names.
    pub(super) fn named(&self, stream: &str) -> Named {
        Named { prefix: self.prefix.clone(), ..Named::stream(stream, Action::Read) }
    }

    pub(crate) fn into_filters(self) -> Vec<EventFilter> {
        let Self { types, tags, prefix: stream_prefix } = self;
        let filter = EventFilter { stream_prefix, types, tags };
        if filter == EventFilter::default() { Vec::new() } else { vec![filter] }
    }
}
