//! The tour of README.md with real processes; `QUORATE_PROGRAM` is the path of `quorate`.

use std::{env, process::Command};

#[test]
fn the_books_balance_after_the_tour() {
    if env::var_os("QUORATE_PROGRAM").is_none() {
        return println!("skipped: QUORATE_PROGRAM is not set; .ci/run sets it");
    }
    let ended = Command::new(env!("CARGO_BIN_EXE_shop")).output().unwrap();
    let output = String::from_utf8_lossy(&ended.stdout);
    assert!(ended.status.success(), "{output}{}", String::from_utf8_lossy(&ended.stderr));
    assert!(output.contains("The books balance."), "{output}");
}
