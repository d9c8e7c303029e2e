//! `quorate events consume`: prints the events of a consumer group, or runs a command for each.
//!
//! A printed event is acknowledged once it is written, and in a pipe once the reader has taken it.
//! Only a command can report that it has processed an event; see `handler`.

mod fetch;
mod handler;
mod process;

use std::{ffi::OsString, io, os::fd::AsFd as _};

use clap::Args;
use nix::poll::{PollFd, PollFlags, poll};
use rustix::{
    fs::{FileType, fstat},
    io::ioctl_fionread,
};
use uuid::Uuid;

use self::{
    fetch::Fetcher,
    handler::{Handler, HandlerArgs},
};
use crate::cli::{
    Error,
    common::{blocking, whoami},
    context::Context,
    output::{Shown, lines, say},
};
use quorate_proto::group::v1::{Action, FetchResponse};

/// The default number of events that are printed at once, except to a pipe.
const BATCH_SIZE: u32 = 100;

/// The longest pause between two checks of a pipe, in milliseconds.
const PIPE_PAUSE_MAX_MS: u8 = 50;

/// Flags of `events consume`.
#[derive(Debug, Args)]
pub struct ConsumeArgs {
    /// The group's name
    group: String,
    /// This consumer's name, unique in the group [default: the host, the process and a random part]
    #[arg(long = "as", value_name = "NAME", default_value_t = default_name())]
    #[arg(hide_default_value = true)]
    name: String,
    /// Stop after this number of deliveries; 0 to continue indefinitely
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    limit: u64,
    /// Without CMD: most events to print and acknowledge at once [default: 100; to a pipe: 1]
    #[arg(long, value_name = "N", conflicts_with = "command", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    batch_size: Option<u32>,
    #[command(flatten)]
    handler: HandlerArgs,
    /// Command to run for each event
    #[arg(last = true, value_name = "CMD")]
    command: Vec<OsString>,
}

/// The random part distinguishes containers that share a host's name and a process id.
fn default_name() -> String {
    format!("{}, {:08x}", whoami(), Uuid::new_v4().as_fields().0)
}

pub(super) async fn consume(context: &Context, args: ConsumeArgs) -> Result<(), Error> {
    let ConsumeArgs { group, name, limit, batch_size, handler, command } = args;
    let mut fetcher = Fetcher::new(context, &group, &name, limit)?;
    if !command.is_empty() {
        return Handler::new(context, &fetcher, handler, command).run(fetcher).await;
    }
    let is_pipe = fstat(io::stdout())
        .is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo);
    let mut needs_note = is_pipe && limit != 1;
    let batch_size = batch_size.unwrap_or(if is_pipe { 1 } else { BATCH_SIZE });
    let consumer = context.client.groups().consumer(group, name);
    while let Some(deliveries) = fetcher.next(batch_size).await? {
        if std::mem::take(&mut needs_note) {
            say(
                "note: an event is acknowledged when it is read from the pipe, even if it is never \
                 processed; `-- CMD` acknowledges it after the work",
            );
        }
        let answer = FetchResponse { deliveries };
        let mut printed = context.show.message(&answer, |answer: &FetchResponse| {
            let events = answer.deliveries.iter().filter_map(|delivery| delivery.event.as_ref());
            Shown::Lines(events.map(lines::render).collect())
        });
        if is_pipe && printed.is_ok() {
            printed = blocking(wait_until_read).await?.map_err(|error| Error::output(&error));
        }
        if printed.is_err() {
            // If this fails too, the events are delivered again after their timeout.
            let _ = consumer.settle(&answer.deliveries, Action::Retry).await;
            return printed;
        }
        let expired = consumer.settle(&answer.deliveries, Action::Acknowledge).await?;
        if let Some(first) = expired.first() {
            say(&format!(
                "{} events, from position {first}, were acknowledged too late and may be processed \
                 twice; use `-- CMD`, a smaller --batch-size, or a longer --ack-timeout",
                expired.len()
            ));
        }
    }
    Ok(())
}

/// Blocks until the pipe of standard output is empty; fails if its reader leaves before that.
fn wait_until_read() -> io::Result<()> {
    let pipe = io::stdout();
    // At the writing end, Linux reports the unread bytes only in the first way, and macOS in the second.
    let is_empty = || io::Result::Ok(ioctl_fionread(&pipe)? == 0 && fstat(&pipe)?.st_size == 0);
    let mut pause_ms = 0_u8;
    loop {
        let was_empty = is_empty()?;
        let mut state = [PollFd::new(pipe.as_fd(), PollFlags::POLLOUT)];
        let _ = poll(&mut state, 0_u8);
        let closed = PollFlags::POLLERR | PollFlags::POLLHUP;
        if state[0].revents().is_some_and(|events| events.intersects(closed)) {
            // macOS discards the unread bytes with the reader, so the event counts as unread.
            let is_read = cfg!(target_os = "linux") && is_empty()?;
            return if is_read { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) };
        }
        if was_empty {
            return Ok(());
        }
        // No event reports an empty pipe. Without flags, `poll` waits only for a closed one.
        pause_ms = (pause_ms + 1).min(PIPE_PAUSE_MAX_MS);
        let _ = poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::empty())], pause_ms);
    }
}
