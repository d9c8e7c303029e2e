//! `quorate events import`: appends the events of an export.
//!
//! After an interruption it sends everything again; the events' ids prevent duplicates.

use clap::Args;

use crate::cli::{
    Error,
    common::Input,
    context::Context,
    event::{
        batches::Batches,
        export::LineFormat,
        sender::{Existing, send},
    },
    output::{lines, say},
};
use quorate_client::cloudevents;
use quorate_proto::event::v1::{AppendRequest, Event};

/// Flags of `events import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The file, with one JSON object per line; - reads standard input
    file: Input,
    /// The stream for all events; omit it if each line names its stream, as in an export
    stream: Option<String>,
    /// The form of each line: as `events read` prints it, or the JSON of CloudEvents 1.0
    #[arg(long, value_enum, default_value_t)]
    format: LineFormat,
}

pub(crate) async fn import(context: &Context, args: ImportArgs) -> Result<(), Error> {
    let ImportArgs { file, stream, format } = args;
    let parse = move |line: &str| parse(line, format, stream.as_deref());
    let batches = Batches::open(&file, false, parse)?;
    let summary = send(context, batches, AppendRequest::default(), Existing::Any).await?;
    say(&format!("imported {} events; {} existed already", summary.appended, summary.existing));
    Ok(())
}

/// Parses a line. After an error it tries the other format, only to suggest the right flag.
fn parse(line: &str, format: LineFormat, stream: Option<&str>) -> Result<Event, String> {
    let mut event = match format {
        LineFormat::Native => {
            lines::parse_with_id(line).map_err(|why| match cloudevents::from_json(line) {
                Ok(_) => "this is a CloudEvent; pass --format cloudevents".to_owned(),
                Err(_) => why,
            })?
        }
        LineFormat::Cloudevents if line.starts_with('[') => {
            return Err("expected one event on each line; split a batch with `jq -c '.[]'`".into());
        }
        LineFormat::Cloudevents => {
            cloudevents::from_json(line).map_err(|why| match lines::parse_with_id(line) {
                Ok(event) if !event.stream.is_empty() => {
                    "this is no CloudEvent but a native export; omit --format".to_owned()
                }
                _ => why.to_string(),
            })?
        }
    };
    if let Some(stream) = stream {
        stream.clone_into(&mut event.stream);
    } else if event.stream.is_empty() {
        return Err("the event names no stream; use `events import FILE STREAM`".to_owned());
    }
    Ok(event)
}
