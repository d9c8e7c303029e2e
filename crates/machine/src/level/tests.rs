//! What commands need, and what a machine does with those that it does not know.

use std::sync::Arc;

use super::*;
use crate::{
    ApplyError, Machine, MachineConfig,
    testing::{Harness, put},
};
use quorate_proto::{
    command::v1::{FoundCluster, RaiseStateFormat},
    discovery::v1::SetInstanceStateRequest,
    event::v1::{AppendRequest, Event},
};
use quorate_raft::Payload;

const UNKNOWN_COMMAND: &[u8] = b"\x08\x01\xfa\x7f\x00";
const PUT_WITH_UNKNOWN_FIELD: &[u8] = b"\x08\x01\x52\x06\x0a\x01k\xf8\x7f\x01";

fn encode(op: Op) -> Vec<u8> {
    Command { version: 1, origin: None, op: Some(op) }.encode_to_vec()
}

fn raise(state_format: u32) -> Op {
    Op::RaiseStateFormat(RaiseStateFormat { state_format })
}

#[test]
fn commands_fields_values_and_limits_each_have_their_level() {
    let later = "7 field command.v1.Command 2047 new_command\n\
                 8 field kv.v1.PutRequest 2047 new_field\n\
                 9 value discovery.v1.InstanceState 99 NEW_STATE\n\
                 10 limit kv.v1.PutRequest 2 size 3\n\
                 11 limit event.v1.AppendRequest 2 count 2\n";
    let features = Features::parse(format!("{LIST}{later}").leak());
    let needs = |data: &[u8]| features.need(data).map(|need| (need.level, need.feature)).unwrap();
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
    assert_eq!([needs(&encode(put("k", "123"))).0, needs(&append(2)).0], [BASE_LEVEL; 2]);
    assert_eq!(need(&set_state).unwrap_err(), "value 99 of discovery.v1.InstanceState");
}

#[test]
fn a_committed_command_or_field_that_is_unknown_stops_the_machine() {
    for (data, part) in [
        (UNKNOWN_COMMAND, "field 2047 of command.v1.Command"),
        (PUT_WITH_UNKNOWN_FIELD, "field 2047 of kv.v1.PutRequest"),
        (b"\x08\x02", "version 2 of commands"),
    ] {
        let mut h = Harness::new();
        h.apply(raise(BASE_LEVEL));
        h.try_apply(Payload::Command(data.into())).expect("as the release of this level does");
        h.apply(raise(FEATURE_LEVEL));
        let before = h.store.rows();
        let error = h.try_apply(Payload::Command(data.into())).unwrap_err().to_string();
        assert!(error.starts_with(&format!("entry 4 has {part}")), "{error}");
        assert_eq!(h.store.rows(), before);
    }
}

#[test]
fn a_command_above_the_level_is_refused_like_the_previous_release_does() {
    let mut h = Harness::new();
    h.apply(raise(BASE_LEVEL));
    assert_eq!(h.refused(Op::RetireMembers(Default::default())).message, "unknown command");
}

#[test]
fn an_old_machine_stops_at_the_raise_and_continues_after_an_upgrade() {
    let old = MachineConfig { supported_level: BASE_LEVEL, ..MachineConfig::default() };
    let mut h = Harness::with(old.clone());
    let entry = Payload::Command(encode(raise(FEATURE_LEVEL)).into());
    assert!(matches!(h.try_apply(entry.clone()), Err(ApplyError::Unknown { .. })));
    h.machine = Machine::open(Arc::clone(&h.store) as _, MachineConfig::default()).unwrap();
    assert_eq!(h.apply_payload(entry).feature_level, FEATURE_LEVEL);
    assert_eq!(h.apply(raise(BASE_LEVEL)).feature_level, FEATURE_LEVEL, "it never falls");
    let error = Machine::open(h.store, old).unwrap_err();
    assert_eq!(error.0, too_old(FEATURE_LEVEL, BASE_LEVEL));
}

#[test]
fn entries_that_leave_the_base_level_are_recognized() {
    let found =
        |state_format| Op::FoundCluster(FoundCluster { state_format, ..Default::default() });
    let ops = [raise(6), found(6), raise(5), found(5), put("k", "v")];
    assert_eq!(ops.map(|op| raised_level(&encode(op))), [Some(6), Some(6), None, None, None]);
}
