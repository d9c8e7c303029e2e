//! When the files of a state are compressed, and that the state does not depend on it.

use std::sync::Arc;

use super::*;
use crate::{Machine, MachineConfig};
use quorate_store::{Engine, EngineOptions, Reader as _, compressed_blocks, files::MemoryFiles};

#[test]
fn events_are_compressed_and_the_rows_stay_the_same() {
    let files = MemoryFiles::new();
    let engine = Arc::new(Engine::open(&files, "rows", EngineOptions::default()).unwrap());
    let machine = Machine::open(Arc::clone(&engine) as _, MachineConfig::default()).unwrap();
    let mut both = [Harness::new(), Harness { machine, ..Harness::new() }];
    for h in &mut both {
        ok(h, create("t", 1));
        let events = vec![Event { data: Some(vec![7; 1_000].into()), ..Event::default() }; 20];
        produce(h, ProduceRequest { events, ..batch("t", 0, 0) }).unwrap();
        h.machine.store().persist().unwrap();
    }
    let file = files.read("rows").unwrap();
    assert!(compressed_blocks(&file).next().is_some());
    // The first row is the head.
    assert!(engine.scan(&[], None).skip(1).map(Result::unwrap).eq(both[0].state()));
}
