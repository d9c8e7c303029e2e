//! Fuzz tests of the command line's parsers, which read files, standard input and responses of
//! arbitrary servers.

use prost::Message as _;
use prost_reflect::DynamicMessage;

use crate::cli::output::{json, lines, plain};
use quorate_fuzz as fuzz;
use quorate_fuzz::Target;
use quorate_proto::{cluster, discovery, event, kv, lock};

#[test]
fn fuzz_event_lines() {
    let good = [
        r#"{"type":"T","data":{"z":1.10,"a":[1,"x \" y",null,true]},"id":"i"}"#,
        r#"{"stream":"s","version":1,"position":2,"record_time":"1970-01-01T00:00:00Z","id":"i","type":"T","data":"plain","metadata":{"a":"b"},"tags":["t"]}"#,
        r#"{"type":"T","data_base64":"//4="}"#,
    ];
    let target = Target::new("event lines", 3_000).allocating(512, 256 << 10);
    target.damaged_texts(&good, |text| {
        for line in text.lines() {
            let _ = lines::parse(line.trim(), "s");
        }
    });
}

#[test]
fn fuzz_events_shown() {
    let make = |rng: &mut quorate_types::Rng| fuzz::message("quorate.event.v1.RecordedEvent", rng);
    let target = Target::new("events shown", 3_000).allocating(512, 256 << 10);
    target.made(make, |input, _| {
        let event = event::v1::RecordedEvent::decode(input).expect("it was just written");
        let line = lines::render(&event);
        assert!(!line.contains('\n'), "one event, one line: {line}");
        let read = lines::parse(&line, "").unwrap_or_else(|error| panic!("{error}: {line}"));
        assert_eq!((read.r#type, read.tags, read.data), (event.r#type, event.tags, event.data));
    });
}

#[test]
fn fuzz_transactions() {
    let good = [
        r#"{"success":[{"put":{"key":"YQ==","value":"Yg=="}}],"compare":[{"key":"YQ==","version":"3"}]}"#,
        r#"{"failure":[{"range":{"key":"YQ==","rangeEnd":"AA==","limit":"5"}}],"requestId":"1:2:0"}"#,
        r#"{"success":[{"deleteRange":{"key":"YQ==","prevKv":true}}]}"#,
    ];
    let target = Target::new("transactions", 2_000).allocating(512, 512 << 10);
    target.damaged_texts(&good, |text| {
        let _ = plain::parse::<kv::v1::TxnRequest>(text);
        if let Ok(txn) = json::parse::<kv::v1::TxnRequest>(text) {
            let again =
                json::parse::<kv::v1::TxnRequest>(&json::line(&txn).expect("it has a form"));
            assert_eq!(again.expect("it was just written"), txn);
        }
    });
}

/// Any response of a server is either shown or rejected.
#[test]
fn fuzz_answers_shown() {
    macro_rules! shown {
        ($input:expr, $rng:expr, $($area:ident::$message:ident)+) => {
            $({
                let name = concat!("quorate.", stringify!($area), ".v1.", stringify!($message));
                let bytes = fuzz::message(name, $rng);
                let bytes = if $input.is_empty() { bytes } else { fuzz::mutate(&[bytes], $rng) };
                if let Ok(message) = $area::v1::$message::decode(bytes.as_slice()) {
                    let _ = (json::line(&message), plain::text(&message, true));
                }
            })+
        };
    }
    let make = |rng: &mut quorate_types::Rng| vec![0; rng.below(2) as usize];
    let target = Target::new("answers shown", 100).allocating(512, 64 << 20);
    target.made(make, |input, rng| {
        shown!(input, rng,
            kv::RangeResponse kv::PutResponse kv::DeleteRangeResponse kv::TxnResponse
            kv::GetRetentionResponse
            kv::CompactResponse kv::WatchResponse lock::AcquireResponse lock::RenewResponse
            lock::ReleaseResponse lock::DescribeResponse lock::ListResponse lock::WatchResponse
            discovery::RegisterResponse discovery::DeregisterResponse
            discovery::SetInstanceHealthResponse discovery::ListMaintenanceResponse
            discovery::SetInstanceStateResponse discovery::ResolveResponse
            discovery::ListServicesResponse discovery::WatchResponse event::AppendResponse
            event::ReadResponse event::SubscribeResponse event::ListStreamsResponse
            event::DescribeStreamResponse event::SetStreamLimitsResponse event::TrimStreamResponse
            event::RedactEventResponse event::DescribeErasureResponse
            event::DeleteStreamResponse cluster::StatusResponse cluster::StateHashResponse
            cluster::TransferLeadershipResponse cluster::RepairTimeResponse
            cluster::ListMembersResponse cluster::AddMemberResponse
            cluster::SnapshotSummary);
    });
}

/// Every message of every proto: from damaged bytes to JSON and back.
#[test]
fn fuzz_every_message() {
    let names = fuzz::every_message();
    let make = |rng: &mut quorate_types::Rng| {
        let name = rng.below(names.len() as u64) as usize;
        let good = fuzz::message(&names[name], rng);
        let mut input = (name as u16).to_be_bytes().to_vec();
        input.extend(fuzz::mutate(&[good], rng));
        input
    };
    let target = Target::new("every message", 2_000).allocating(1_024, 1 << 20);
    target.made(make, |input, _| {
        let name = &names[usize::from(u16::from_be_bytes([input[0], input[1]]))];
        let descriptor = fuzz::pool().get_message_by_name(name).expect("it is listed");
        let Ok(message) = DynamicMessage::decode(descriptor.clone(), &input[2..]) else { return };
        let Ok(text) = serde_json::to_string(&message) else { return };
        let mut input = serde_json::Deserializer::from_str(&text);
        let _ = DynamicMessage::deserialize(descriptor, &mut input);
    });
}
