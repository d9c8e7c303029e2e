//! `quorate transactions write`: keys as for `kv txn` and events as for `events append`, in one
//! request. It never splits its input into batches, because they would not be atomic.

use clap::Args;
use tonic::Code;

use crate::cli::{
    Error,
    common::{Fence, Input},
    context::Context,
    event::{Expect, batches::content, parse_expect, range},
    output::{Shown, json, lines, plain, printable},
};
use quorate_client::Write;
use quorate_proto::{
    event::v1::AppendRequest,
    kv::v1::{HeldLock, TxnRequest},
    transaction::v1::WriteResponse,
};

/// The most bytes that are read of a file; more than any request has, even as JSON.
const INPUT_BYTES_MAX: u64 = 16 << 20;

/// The end of `transactions write --help`.
pub(super) const HELP: &str = r#"Example:
  echo '{"success":[{"put":{"key":"orders/7","value":"placed"}}]}' > keys.json
  echo '{"type":"Placed","data":{"order":7}}' | quorate transactions write orders --keys keys.json

If a comparison fails, nothing is written, and the exit code is 73."#;

/// Flags of `transactions write`.
#[derive(Debug, Args)]
pub struct WriteArgs {
    /// The stream of the events; omit it if each line names its stream
    #[arg(default_value = "", hide_default_value = true)]
    stream: String,
    /// File with at most 1000 events, as for `events append`; - is standard input
    #[arg(default_value = "-")]
    file: Input,
    /// File with `compare` and `success`, as for `kv txn`; - is standard input
    #[arg(long, value_name = "FILE")]
    keys: Input,
    /// The form of --keys; in proto-json, all keys and values are base64
    #[arg(long, default_value = "json", value_parser = ["json", "proto-json"])]
    format: String,
    /// Required state of the stream: any, exists, no-stream, or its last version
    #[arg(long, default_value = "any", value_name = "any|exists|no-stream|N")]
    #[arg(value_parser = parse_expect)]
    expect: Expect,
    #[command(flatten)]
    fence: Fence,
}

impl WriteArgs {
    /// The request, or what is wrong with the files.
    fn request(self, require_lock: Option<HeldLock>) -> Result<Write, String> {
        let Self { stream, file, keys, format, expect: Expect(expected), fence: _ } = self;
        let read =
            |file: &Input| file.text(INPUT_BYTES_MAX).map_err(|why| format!("{file}: {why}"));
        let text = read(&keys)?;
        let txn: Result<TxnRequest, Error> =
            if format == "json" { plain::parse(&text) } else { json::parse(&text) };
        let txn = txn.map_err(|why| format!("{keys}: {why}"))?;
        let mut events = Vec::new();
        for (at, line) in read(&file)?.lines().enumerate() {
            let Some(line) = content(line) else { continue };
            let event = lines::parse(line, &stream);
            events.push(event.map_err(|why| format!("{file}, line {}: {why}", at + 1))?);
        }
        // A program that fails before a pipe must not cause keys without their events.
        if events.is_empty() {
            return Err(format!("{file} has no events; to write only keys, use `quorate kv txn`"));
        }
        let append = AppendRequest { stream, events, expected, require_lock, ..Default::default() };
        Ok(Write::new().keys(txn).events(append))
    }

    pub(super) async fn run(self, context: &Context) -> Result<(), Error> {
        let lock = self.fence.lock()?;
        let request = self.request(lock).map_err(Error::Usage)?;
        let answer = context.client.transactions().write(request).await?;
        context.show.answer(&answer, written).or_else(Error::unless_closed)?;
        if answer.succeeded {
            return Ok(());
        }
        let error = Error::failed("a comparison of --keys did not match; nothing was written");
        Err(error.with_status(Code::FailedPrecondition))
    }
}

fn written(answer: &WriteResponse) -> Shown {
    let (Some(keys), Some(events)) = (&answer.keys, &answer.events) else {
        return Shown::Lines(Vec::new());
    };
    let place = match events.streams.len() {
        0 | 1 => {
            let versions = range("version", events.first_version, events.last_version);
            format!("{}: {versions}", printable(&events.stream))
        }
        count => format!("{count} streams"),
    };
    let positions = range("position", events.first_position, events.last_position);
    Shown::Lines(vec![format!("revision {}", keys.revision), format!("{place}, {positions}")])
}
