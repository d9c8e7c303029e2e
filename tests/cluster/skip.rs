//! Looks up optional programs, and reports the tests that cannot run on this machine.
//!
//! Each test that asks for a program is recorded, so that `.ci/bare` can run it again without any.

use std::{env, fs::File, io, io::Write as _, path::PathBuf, thread};

/// Says why the calling test is skipped. The test harness would hide what `eprintln!` prints.
pub(crate) fn because(reason: &str) {
    let line = format!("skipped {}: {reason}\n", test());
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Whether a program is on the search path, or where `go install` puts it. If not, the calling test
/// must skip what needs it.
pub(crate) fn installed(program: &str) -> bool {
    let [path, home] = ["PATH", "HOME"].map(|name| env::var_os(name).unwrap_or_default());
    let mut folders = env::split_paths(&path).chain([PathBuf::from(home).join("go/bin")]);
    unless_missing(program, folders.any(|folder| folder.join(program).exists()))
}

/// Returns `is_found`. With `QUORATE_REQUIRE_PROGRAMS`, which `.ci/run` sets, the test fails instead
/// of skipping.
pub(crate) fn unless_missing(program: &str, is_found: bool) -> bool {
    if let Some(list) = env::var_os("QUORATE_OPTIONAL_TESTS") {
        let [folder, tests] =
            [env::current_dir(), env::current_exe()].map(|path| path.expect("known"));
        let line = format!("{}\t{}\t{}\n", folder.display(), tests.display(), test());
        let list = File::options().append(true).create(true).open(list);
        list.and_then(|mut list| list.write_all(line.as_bytes())).expect("the list is writable");
    }
    if !is_found {
        assert!(env::var_os("QUORATE_REQUIRE_PROGRAMS").is_none(), "{program} is not installed");
        because(&format!("{program} is not installed"));
    }
    is_found
}

fn test() -> String {
    thread::current().name().unwrap_or("a test").to_owned()
}
