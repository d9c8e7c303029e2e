//! What commands need, and what a machine does with those that it does not know.

use std::sync::Arc;

use super::*;
use crate::{
    ApplyError, Machine, MachineConfig,
    testing::{Harness, put},
};
use quorate_proto::{
    command::v1::{Command, RaiseStateFormat, TestCommand},
    discovery::v1::SetInstanceStateRequest,
    event::v1::{AppendRequest, Event},
};
use quorate_raft::Payload;

const UNKNOWN_COMMAND: &[u8] = b"\x08\x01\xfa\x7f\x00";
const PUT_WITH_UNKNOWN_FIELD: &[u8] = b"\x08\x01\x52\x06\x0a\x01k\xf8\x7f\x01";

fn encode(op: Op) -> Vec<u8> {
    Command { version: 1, op: Some(op), ..Default::default() }.encode_to_vec()
}

fn raise(state_format: u32) -> Op {
    Op::RaiseStateFormat(RaiseStateFormat { state_format })
}

fn newer() -> MachineConfig {
    MachineConfig { supported_level: TEST_LEVEL, ..MachineConfig::default() }
}

#[test]
fn commands_fields_values_and_limits_each_have_their_level() {
    let later = "7 field command.v1.Command 2047 new_command\n\
                 8 field kv.v1.PutRequest 2047 new_field\n\
                 9 value discovery.v1.InstanceState 99 NEW_STATE\n\
                 10 limit kv.v1.PutRequest 2 size 3\n\
                 11 limit event.v1.AppendRequest 2 count 2\n";
    let features = Features::parse(format!("{LIST}{later}").leak());
    let needs =
        |data: &[u8]| features.required_level(data).map(|need| (need.level, need.feature)).unwrap();
    let append = |count| {
        let events = vec![Event::default(); count];
        encode(Op::Append(AppendRequest { events, ..Default::default() }))
    };
    let set_state =
        encode(Op::SetInstanceState(SetInstanceStateRequest { state: 99, ..Default::default() }));
    assert_eq!(needs(UNKNOWN_COMMAND), (7, "new_command"));
    assert_eq!(needs(PUT_WITH_UNKNOWN_FIELD), (8, "new_field"));
    assert_eq!(needs(&set_state), (9, "NEW_STATE"));
    assert_eq!(needs(&encode(put("k", "1234"))), (10, "value"));
    assert_eq!(needs(&append(3)), (11, "events"));
    assert_eq!([needs(&encode(put("k", "123"))).0, needs(&append(2)).0], [FIRST_LEVEL; 2]);
    assert_eq!(
        required_level(&set_state).unwrap_err().to_string(),
        "value 99 of discovery.v1.InstanceState"
    );
}

#[test]
fn a_committed_command_or_level_that_is_unknown_stops_the_machine() {
    for (data, part) in [
        (UNKNOWN_COMMAND.into(), "field 2047 of command.v1.Command"),
        (with_level(PUT_WITH_UNKNOWN_FIELD.into(), 8), "feature level 8"),
        (Bytes::from_static(b"\x08\x02"), "version 2 of commands"),
    ] {
        let mut h = Harness::new();
        h.apply(raise(FEATURE_LEVEL));
        let before = h.store.rows();
        let error = h.try_apply(Payload::Command(data)).unwrap_err().to_string();
        assert!(error.starts_with(&format!("entry 2 has {part}")), "{error}");
        assert_eq!(h.store.rows(), before);
    }
}

#[test]
fn a_command_above_the_level_of_the_cluster_stops_the_machine() {
    let command = with_level(encode(Op::TestCommand(TestCommand {})).into(), TEST_LEVEL);
    for (level, stops) in [(FEATURE_LEVEL, true), (TEST_LEVEL, false)] {
        let mut h = Harness::with(newer());
        h.apply(raise(level));
        let before = h.state();
        let result = h.try_apply(Payload::Command(command.clone()));
        assert_eq!(matches!(result, Err(ApplyError::Failed(_))), stops, "{result:?}");
        assert_eq!(h.state() == before, stops);
    }
}

#[test]
fn only_the_leader_may_record_a_level() {
    let command = with_level(encode(put("k", "v")).into(), TEST_LEVEL);
    assert!(required_level(&command).unwrap().sets_level);
}

#[test]
fn an_old_machine_stops_at_the_raise_and_continues_after_an_upgrade() {
    let mut h = Harness::new();
    let entry = Payload::Command(encode(raise(TEST_LEVEL)).into());
    assert!(matches!(h.try_apply(entry.clone()), Err(ApplyError::Unknown { .. })));
    h.machine = Machine::open(Arc::clone(&h.store) as _, newer()).unwrap();
    assert_eq!(h.apply_payload(entry).feature_level, TEST_LEVEL);
    assert_eq!(h.apply(raise(FEATURE_LEVEL)).feature_level, TEST_LEVEL, "it never falls");
    let error = Machine::open(h.store, MachineConfig::default()).unwrap_err();
    assert_eq!(error.message(), too_old(TEST_LEVEL, FEATURE_LEVEL));
}
