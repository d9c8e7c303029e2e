//! The generated Rust code agrees with the protos. `UPDATE_EXPECT=1` renews it.

#[path = "../../../../proto/generate.rs"]
mod generate;

use std::{env, fs, path::Path};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");

#[test]
fn the_generated_code_agrees_with_the_protos() {
    let fresh = tempfile::tempdir().expect("a folder can be created");
    let renew = env::var_os("UPDATE_EXPECT").is_some();
    generate::check(Path::new(ROOT), fresh.path(), renew).unwrap_or_else(|why| panic!("{why}"));
}

#[test]
fn stale_code_is_reported_with_the_command_that_renews_it() {
    let [root, fresh] = [(); 2].map(|()| tempfile::tempdir().expect("a folder can be created"));
    std::os::unix::fs::symlink(format!("{ROOT}/proto"), root.path().join("proto")).expect("linked");
    for folder in generate::COMMITTED {
        fs::create_dir_all(root.path().join(folder)).expect("created");
    }
    let check = |renew| generate::check(root.path(), fresh.path(), renew);
    assert!(check(false).expect_err("there is no code").to_string().contains("UPDATE_EXPECT=1"));
    check(true).expect("it is written");
    check(false).expect("it is current");
    fs::write(root.path().join(generate::COMMITTED[1]).join("mvccpb.rs"), "").expect("written");
    assert!(check(false).expect_err("etcd's is stale").to_string().contains("mvccpb.rs"));
}
