//! `quorate kv load`: writes the keys of a file through one stream of puts, in constant memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use clap::Args;
use serde::de::IgnoredAny;
use tokio::{
    fs::File,
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
};

use crate::cli::{
    Error,
    common::{BYTE_ORDER_MARK, Input},
    context::Context,
    output::{Progress, plain},
};
use quorate_client::PutStream;
use quorate_proto::{
    command::v1::command::Op,
    kv::v1::{KeyValue, PutRequest, PutStreamResponse},
};
use quorate_state_machine::validate;

/// The longest line, in bytes: more than the largest value with every byte escaped.
const LINE_BYTES_MAX: u64 = 10 << 20;

/// How many keys are written between two updates of the progress.
const PROGRESS_KEYS: u64 = 10_000;

/// Flags of `kv load`.
#[derive(Debug, Args)]
pub struct LoadArgs {
    /// File with one key per line; - reads standard input
    #[arg(default_value = "-")]
    file: Input,
}

pub(super) async fn load(context: &Context, LoadArgs { file }: LoadArgs) -> Result<(), Error> {
    let input = file.open().map_err(|error| Error::Usage(format!("{file}: {error}")))?;
    let puts = context.client.kv().put_stream();
    let sent = send_lines(BufReader::new(File::from_std(input)), &puts).await;
    // The lines before a bad one are written too, so that its number is where to continue.
    let last = puts.finish().await.map_err(Error::Call).and_then(|last| sent.map(|()| last));
    let last = last.map_err(|error| {
        let count = puts.acknowledged().sequence;
        error.hinting(format!("the first {count} keys were written; repeating them is safe"))
    })?;
    let answer = PutStreamResponse {
        last_sequence: last.sequence,
        last_revision: last.revision.value(),
        ..Default::default()
    };
    context.show.answer(&answer, |_| match last.sequence {
        0 => "loaded 0 keys".to_owned().into(),
        1 => format!("loaded 1 key, revision {}", answer.last_revision).into(),
        count => format!("loaded {count} keys, revision {}", answer.last_revision).into(),
    })
}

async fn send_lines(mut input: BufReader<File>, puts: &PutStream) -> Result<(), Error> {
    let mut line = String::new();
    let mut number = 0_u64;
    let mut progress = Progress::every(PROGRESS_KEYS);
    loop {
        line.clear();
        number += 1;
        let wrong = |why: String| Error::Usage(format!("line {number}: {why}"));
        let read = (&mut input).take(LINE_BYTES_MAX).read_line(&mut line).await;
        match read.map_err(|error| wrong(error.to_string()))? as u64 {
            0 => return Ok(()),
            LINE_BYTES_MAX => return Err(wrong(format!("it exceeds {LINE_BYTES_MAX} bytes"))),
            _ => {}
        }
        let text = line.trim_start_matches(BYTE_ORDER_MARK).trim();
        if !text.is_empty() {
            let (key, value) = parse(text).map_err(wrong)?;
            let sent = puts.send(key, value).await?;
            progress.show(sent, || format!("{sent} keys"));
        }
    }
}

/// The key and the value of a line, which has the form of one of `kv list -o jsonl`. They are
/// validated here, because the server names no line.
fn parse(text: &str) -> Result<(Bytes, Bytes), String> {
    let line = plain::parse::<KeyValue>(text).map_err(|error| error.to_string())?;
    if line.session_id != 0 || line.lease_id != 0 {
        return Err("a loaded key has no session or TTL; remove `sessionId` and `leaseId`".into());
    }
    // The message cannot distinguish a missing value from an empty one, so the JSON is read again.
    let fields: BTreeMap<String, Option<IgnoredAny>> =
        serde_json::from_str(text).map_err(|error| error.to_string())?;
    if !fields.iter().any(|(name, value)| name.starts_with("value") && value.is_some()) {
        return Err(r#"the value is missing or null; for an empty one, write "value":"""#.into());
    }
    let put = PutRequest { key: line.key.clone(), value: line.value.clone(), ..Default::default() };
    validate(&Op::Put(put)).map_err(|refusal| refusal.message)?;
    Ok((line.key, line.value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_stored_as_it_is_written() {
        for (line, value) in [
            (r#"{"key":"k","value":"a\nb"}"#, &b"a\nb"[..]),
            (r#"{"key":"k","value":{"z":1.10,"a":[]}}"#, &br#"{"z":1.10,"a":[]}"#[..]),
            (r#"{"key":"k","value":[1],"valueText":"[ 1 ]"}"#, &b"[ 1 ]"[..]),
            (r#"{"keyBase64":"aw==","valueBase64":"/w==","version":3}"#, &b"\xff"[..]),
        ] {
            assert_eq!(parse(line), Ok((Bytes::from("k"), Bytes::from_static(value))), "{line}");
        }
        for line in [
            r#"{"key":"k","value":"1","ttl":5}"#,
            r#"{"key":"","value":"1"}"#,
            r#"{"key":"k","value":"1","leaseId":7}"#,
            r#"{"key":"k"}"#,
            r#"{"key":"k","value":null}"#,
            "k=1",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
