//! Consumer groups of every strategy and kind of filter, on streams that are trimmed and deleted.

use crate::{
    answers::span,
    invariants::{ACK_TIMEOUT_MS, Given},
};
use quorate_proto::{
    command::v1::command::Op,
    event::v1::{
        AppendRequest, DeleteStreamRequest, Event, EventFilter, SetPrefixLimitsRequest,
        SetStreamLimitsRequest, StreamLimits, TrimStreamRequest, trim_stream_request::Before,
    },
    group::v1::{
        Action, CreateRequest, DeleteRequest, ExtendRequest, Extension, FetchRequest, Group,
        ParkedAction, SeekRequest, SettleParkedRequest, SettleRequest, Settlement, UpdateRequest,
    },
};
use quorate_types::Rng;

const STREAMS: [&str; 3] = ["a-1", "a-2", "b"];
const GROUPS: [&str; 3] = ["x", "y", "z"];

pub(in crate::world) fn one_of<T: Clone>(all: &[T], rng: &mut Rng) -> T {
    all[rng.below(all.len() as u64) as usize].clone()
}

/// Draws the next command. The width of an arm's range is its weight; the rest are fetches.
pub(crate) fn command(given: &[Given], rng: &mut Rng) -> Op {
    let stream = one_of(&STREAMS, rng).to_owned();
    let group = one_of(&GROUPS, rng).to_owned();
    let request_id = String::new();
    match rng.below(200) {
        0..14 => Op::CreateGroup(CreateRequest::from(settings(group, rng))),
        14 => Op::DeleteGroup(DeleteRequest { group, request_id }),
        15..17 => Op::DeleteStream(DeleteStreamRequest { stream, ..Default::default() }),
        17..21 => {
            let before = Some(Before::BeforeVersion(1 + rng.below(200)));
            Op::TrimStream(TrimStreamRequest { stream, before, request_id })
        }
        21..24 => {
            let max_count = Some(one_of(&[0, 0, 2, 12], rng));
            let limits = Some(StreamLimits { max_count, ..StreamLimits::default() });
            Op::SetStreamLimits(SetStreamLimitsRequest { stream, limits, request_id })
        }
        24..54 => {
            // Sometimes there are more events than one command can sweep.
            let count = if rng.below(16) == 0 { 70 } else { 1 + rng.below(3) };
            let events = (0..count).map(|_| event(rng)).collect();
            Op::Append(AppendRequest { stream, events, ..AppendRequest::default() })
        }
        54..130 if !given.is_empty() => answer(given, rng),
        192..195 => {
            let (from, from_end) = one_of(&[(0, false), (0, true), (5, false), (40, false)], rng);
            Op::SeekGroup(SeekRequest { group, from, from_end, ..SeekRequest::default() })
        }
        195..198 => {
            let ack_timeout = span(one_of(&[ACK_TIMEOUT_MS, ACK_TIMEOUT_MS + 400], rng));
            let max_attempts = rng.below(4) as u32;
            Op::UpdateGroup(UpdateRequest { group, ack_timeout, max_attempts, request_id })
        }
        198.. => {
            // No other workload has streams with these prefixes.
            let prefix = one_of(&["a-", "a-", "a-1"], rng).to_owned();
            let max_count = Some(one_of(&[0, 3, 20], rng));
            let limits = Some(StreamLimits { max_count, ..StreamLimits::default() });
            Op::SetPrefixLimits(SetPrefixLimitsRequest { prefix, limits, request_id })
        }
        _ => {
            let consumer = one_of(&["c", "d"], rng).to_owned();
            let max = one_of(&[1, 3, 8], rng);
            Op::Fetch(FetchRequest { group, consumer, max, wait: None })
        }
    }
}

fn event(rng: &mut Rng) -> Event {
    Event {
        r#type: one_of(&["t", "u"], rng).to_owned(),
        tags: Vec::from_iter((rng.below(2) == 0).then(|| "red".to_owned())),
        key: Some(one_of(&["", "k", "l", "m"], rng).into()),
        ..Event::default()
    }
}

fn settings(name: String, rng: &mut Rng) -> Group {
    let filter = |rng: &mut Rng| EventFilter {
        stream_prefix: one_of(&["", "a-"], rng).to_owned(),
        types: Vec::from_iter((rng.below(2) == 0).then(|| one_of(&["t", "u"], rng).to_owned())),
        tags: Vec::from_iter((rng.below(3) == 0).then(|| "red".to_owned())),
    };
    Group {
        name,
        stream: one_of(&["", "", "a-1"], rng).to_owned(),
        filters: (0..rng.below(3)).map(|_| filter(rng)).collect(),
        // Any of the four strategies; 0 is unspecified.
        strategy: 1 + rng.below(4) as i32,
        ack_timeout: span(ACK_TIMEOUT_MS),
        max_attempts: 1 + rng.below(3) as u32,
    }
}

/// What a consumer or an operator does with an event that was delivered.
pub(in crate::world) fn answer(given: &[Given], rng: &mut Rng) -> Op {
    let Given { group, position, mut delivery_id } = one_of(given, rng);
    // Sometimes the answer names the wrong delivery.
    delivery_id -= u64::from(rng.below(16) == 0);
    let request_id = String::new();
    let (action, delay) = match rng.below(16) {
        0..3 => {
            let extensions = vec![Extension { position, delivery_id }];
            return Op::Extend(ExtendRequest { group, extensions });
        }
        3..5 => {
            let action = one_of(&[ParkedAction::Replay, ParkedAction::Drop], rng).into();
            let positions = vec![position];
            return Op::SettleParked(SettleParkedRequest { group, positions, action, request_id });
        }
        5 => (Action::Park, None),
        6 => (Action::Skip, None),
        7 => (Action::Retry, None),
        8 => (Action::Retry, span(300)),
        _ => (Action::Acknowledge, None),
    };
    let action = action.into();
    let reason = format!("delivery {delivery_id}");
    let settlements = vec![Settlement { position, delivery_id, action, delay, reason }];
    Op::Settle(SettleRequest { group, settlements, request_id })
}
