//! `quorate events import`: appends the events of an export.
//!
//! After an interruption it sends everything again; the events' ids prevent duplicates.

use clap::Args;

use crate::cli::{
    Error,
    event::{
        batches::Batches,
        lines,
        sender::{Existing, send},
    },
    output::show::say,
    program::{context::Context, file::Input},
};
use quorate_proto::event::v1::AppendRequest;

/// Flags of `events import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The file, with one JSON object per line; - reads standard input
    file: Input,
}

pub(crate) async fn import(context: &Context, args: ImportArgs) -> Result<(), Error> {
    let batches = Batches::open(&args.file, false, lines::parse_with_id)?;
    let summary = send(context, batches, AppendRequest::default(), Existing::Any).await?;
    say(&format!("imported {} events; {} existed already", summary.appended, summary.existing));
    Ok(())
}
