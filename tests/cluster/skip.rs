//! Reports the tests that cannot run on this machine.

use std::{env, io, io::Write as _, thread};

/// Says why the calling test is skipped. The test harness would hide what `eprintln!` prints.
pub(crate) fn because(reason: &str) {
    let test = thread::current();
    let line = format!("skipped {}: {reason}\n", test.name().unwrap_or("a test"));
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Says that the calling test is skipped for lack of `program`. With `QUORATE_REQUIRE_PROGRAMS`,
/// which `.ci/run` sets, the test fails instead.
pub(crate) fn without(program: &str) {
    assert!(env::var_os("QUORATE_REQUIRE_PROGRAMS").is_none(), "{program} is not installed");
    because(&format!("{program} is not installed"));
}
