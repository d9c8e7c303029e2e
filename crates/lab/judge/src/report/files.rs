//! The history as a file for checks: one JSON object for each call and each fault, ordered by their starts.
//!
//! `docs/laboratory/your-program.md` describes the fields.

use std::{
    io::{self, Write},
    time::Duration,
};

use bytes::Bytes;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use serde::Serialize;
use serde_json::value::RawValue;

use crate::{
    call::{Actor, Call, Outcome},
    history::{Fault, History},
    plan::Kind,
    rpc,
};

/// Converts a message of the API to JSON on one line.
pub type ToJson = fn(&DynamicMessage) -> serde_json::Result<String>;

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Entry<'a> {
    Call {
        id: usize,
        /// 0 for the workload and the clients of an exercise.
        copy: u64,
        method: &'a str,
        text: String,
        start_ms: f64,
        end_ms: Option<f64>,
        outcome: &'static str,
        reason: Option<&'a str>,
        answered: bool,
        #[serde(flatten)]
        messages: Option<Messages>,
    },
    Fault {
        fault: Kind,
        copies: &'a [u64],
        text: &'a str,
        start_ms: f64,
        end_ms: Option<f64>,
    },
}

/// `None` stands for a message that cannot be decoded.
#[derive(Serialize)]
#[serde(untagged)]
enum Messages {
    Unary { request: Option<Box<RawValue>>, response: Option<Box<RawValue>> },
    Streaming { requests: Vec<Option<Box<RawValue>>>, responses: Vec<Option<Box<RawValue>>> },
}

pub(super) fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e3
}

pub(crate) fn write_history(
    history: &History,
    to_json: ToJson,
    mut out: impl Write,
) -> io::Result<()> {
    let mut write = |entry: Entry<'_>| {
        serde_json::to_writer(&mut out, &entry)?;
        writeln!(out)
    };
    let mut faults = history.faults.iter().peekable();
    for call in history.calls.iter().filter(|call| call.is_native()) {
        while let Some(fault) = faults.next_if(|fault| fault.start.time <= call.start) {
            write(fault_entry(fault))?;
        }
        write(call_entry(call, to_json))?;
    }
    faults.try_for_each(|fault| write(fault_entry(fault)))?;
    out.flush()
}

fn fault_entry(fault: &Fault) -> Entry<'_> {
    Entry::Fault {
        fault: fault.kind,
        copies: &fault.copies,
        text: &fault.start.text,
        start_ms: millis(fault.start.time),
        end_ms: fault.end.map(millis),
    }
}

fn call_entry(call: &Call, to_json: ToJson) -> Entry<'_> {
    let json = |kind: MessageDescriptor, bytes: &Bytes| {
        let message = DynamicMessage::decode(kind, bytes.clone()).ok()?;
        to_json(&message).and_then(RawValue::from_string).ok()
    };
    let messages = rpc::method(&call.method).map(|method| {
        let mut requests = call.requests.iter().map(|bytes| json(method.input(), bytes));
        let mut responses = call.responses.iter().map(|bytes| json(method.output(), bytes));
        if method.is_client_streaming() || method.is_server_streaming() {
            Messages::Streaming { requests: requests.collect(), responses: responses.collect() }
        } else {
            Messages::Unary {
                request: requests.next().flatten(),
                response: responses.next().flatten(),
            }
        }
    });
    let (outcome, reason) = match &call.outcome {
        Outcome::Ok => ("ok", None),
        Outcome::Refused(reason) => ("refused", Some(reason.as_str())),
        Outcome::Dropped => ("dropped", None),
        Outcome::Unknown => ("unknown", None),
    };
    Entry::Call {
        id: call.id,
        copy: if let Actor::Copy(copy) = call.actor { copy } else { 0 },
        method: call.short_method(),
        text: call.describe(),
        start_ms: millis(call.start),
        end_ms: call.end.map(millis),
        outcome,
        reason,
        answered: call.is_answered,
        messages,
    }
}
