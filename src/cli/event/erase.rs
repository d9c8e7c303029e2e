//! `quorate events redact|erase|erasure`: removes the content of events, also from the members' files.
//!
//! Progress goes to standard error. An erasure continues if the command that waits for it ends.

use std::time::Duration;

use clap::Args;
use tokio::time::{MissedTickBehavior, interval};

use crate::cli::{
    Error,
    context::Context,
    output::{Shown, fields, printable, say, time},
};
use quorate_proto::event::v1::{
    DescribeErasureRequest, DescribeErasureResponse, EraseStreamRequest, Erasure, ErasureState,
    RedactEventRequest,
};

/// How often a running erasure is asked for its state.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Flags of `events redact`.
#[derive(Debug, Args)]
pub struct RedactArgs {
    /// The stream's name
    pub(super) stream: String,
    /// The event's version
    #[arg(id = "event_version", value_name = "VERSION")]
    version: u64,
}

/// Flags of `events erase`.
#[derive(Debug, Args)]
pub struct EraseArgs {
    /// The stream's name
    pub(super) stream: String,
    /// Print the erasure once it has started, without waiting for its end
    #[arg(long)]
    no_wait: bool,
}

/// Flags of `events erasure`.
#[derive(Debug, Args)]
pub struct ErasureArgs {
    /// The number that `events erase` printed
    id: u64,
    /// Wait until it is done
    #[arg(long)]
    until_done: bool,
}

pub(crate) async fn redact(context: &Context, args: RedactArgs) -> Result<(), Error> {
    let RedactArgs { stream, version } = args;
    let name = printable(&stream);
    let request = RedactEventRequest { stream, version, request_id: String::new() };
    let answer = context.client.events().redact_event(request).await?;
    context.show.answer(&answer, |answer| {
        format!("{name}: redacted version {version}, position {}", answer.position).into()
    })
}

pub(crate) async fn erase(context: &Context, args: EraseArgs) -> Result<(), Error> {
    let request = EraseStreamRequest { stream: args.stream, request_id: String::new() };
    let erasure = context.client.events().erase_stream(request).await?.erasure;
    report(context, erasure.unwrap_or_default(), !args.no_wait).await
}

pub(crate) async fn erasure(context: &Context, args: ErasureArgs) -> Result<(), Error> {
    let request = DescribeErasureRequest { erasure_id: args.id, stale: false };
    let erasure = context.client.events().describe_erasure(request).await?.erasure;
    report(context, erasure.unwrap_or_default(), args.until_done).await
}

/// Prints an erasure; with `waits`, once it is done. Waiting outlasts an outage of the cluster.
async fn report(context: &Context, mut erasure: Erasure, waits: bool) -> Result<(), Error> {
    let erasure_id = erasure.erasure_id;
    let mut said = String::new();
    let mut polls = interval(POLL_INTERVAL);
    let mut status = state(&erasure);
    polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while waits && erasure.state() != ErasureState::Done {
        if said != status {
            say(&format!("erasure {erasure_id}: {status}"));
            said = status;
        }
        polls.tick().await;
        let request = DescribeErasureRequest { erasure_id, stale: false };
        status = match context.client.events().describe_erasure(request).await {
            Err(error) if error.is_outage() => "the cluster does not answer; still waiting".into(),
            answer => {
                erasure = answer?.erasure.unwrap_or_default();
                state(&erasure)
            }
        };
    }
    let answer = DescribeErasureResponse { erasure: Some(erasure.clone()) };
    context.show.answer(&answer, |_| shown(&erasure))
}

fn state(erasure: &Erasure) -> String {
    let nodes = Vec::from_iter(erasure.waiting_node_ids.iter().map(|id| format!("node {id}")));
    match erasure.state() {
        ErasureState::Unspecified => "unknown".into(),
        ErasureState::Removing => "removing rows".into(),
        ErasureState::Purging => format!("purging files; waiting for {}", nodes.join(", ")),
        ErasureState::Done => "done".into(),
    }
}

fn shown(erasure: &Erasure) -> Shown {
    let name = match (erasure.erases_name, erasure.remainders.is_empty()) {
        (true, true) => "erased",
        (true, false) => "erased, except from what is listed below",
        (false, _) => "kept, as the stream is not deleted",
    };
    let facts = [
        ("erasure", erasure.erasure_id.to_string()),
        ("state", state(erasure)),
        ("stream's name", name.to_owned()),
        ("stream's hash", printable(&erasure.stream_hash)),
        ("started", time(erasure.start_time.as_ref())),
        ("ended", time(erasure.end_time.as_ref())),
    ];
    let remainders = erasure.remainders.iter();
    let remainders =
        remainders.map(|left| printable(&format!("{} {}: {}", left.kind, left.name, left.detail)));
    let copies = erasure.archives.iter().map(|copy| {
        let until = match &copy.until {
            Some(until) => format!("until {}", time(Some(until))),
            None if erasure.end_time.is_none() => "beyond the end of the erasure".to_owned(),
            None => "until `quorate archive purge` removes it".to_owned(),
        };
        let name = if copy.archive.is_empty() { "an archive" } else { &copy.archive };
        ("archived", printable(&format!("{name} has the data {until}")))
    });
    fields(facts.into_iter().chain(copies).chain(remainders.map(|text| ("not erased", text))))
}
