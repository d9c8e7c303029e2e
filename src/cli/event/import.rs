//! `quorate events import`: appends the events of an export.
//!
//! After an interruption it sends everything again; the events' ids prevent duplicates.

use clap::Args;

use crate::cli::{
    Error,
    event::{
        batches::{Batches, is_too_large},
        lines,
    },
    output::show::{Progress, say},
    program::{context::Context, file::Input},
};
use quorate_client::Reason;
use quorate_proto::event::v1::AppendRequest;

/// After how many events the progress is updated.
const PROGRESS_EVENTS: u64 = 1_000;

/// Flags of `events import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The file, with one JSON object per line; - reads standard input
    file: Input,
}

pub(crate) async fn import(context: &Context, args: ImportArgs) -> Result<(), Error> {
    let mut batches = Batches::open(&args.file, false, lines::parse_with_id)?;
    let (mut new, mut existing, mut progress) = (0, 0, Progress::every(PROGRESS_EVENTS));
    while let Some(batch) = batches.next().await? {
        let mut stack = vec![batch];
        while let Some(batch) = stack.pop() {
            let request = AppendRequest { events: batch.events(), ..Default::default() };
            match context.client.events().append(request).await {
                Ok(answer) if answer.duplicate => existing += batch.len(),
                Ok(_) => new += batch.len(),
                // Some events exist because the file has grown since an earlier import, or one is
                // in the batch twice.
                Err(error)
                    if is_too_large(&error)
                        || matches!(
                            error.reason(),
                            Some(Reason::EventIdExists | Reason::InvalidArgument)
                        ) =>
                {
                    batch.split(error, &mut stack)?;
                }
                Err(error) => return Err(batch.failed(error)),
            }
        }
        let percent = batches.percent().map(|percent| format!(", {percent} %")).unwrap_or_default();
        progress.show(new + existing, || format!("{} events{percent}", new + existing));
    }
    drop(progress);
    say(&format!("imported {new} events; {existing} existed already"));
    Ok(())
}
