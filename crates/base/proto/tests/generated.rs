//! The generated Rust code agrees with the protos. `UPDATE_EXPECT=1` renews it.

#[path = "../../../../proto/generate.rs"]
mod generate;

use std::{env, fs, path::Path, process::Command};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");

#[test]
fn the_generated_code_agrees_with_the_protos() {
    let fresh = tempfile::tempdir().expect("a folder can be created");
    let renew = env::var_os("UPDATE_EXPECT").is_some();
    generate::check(Path::new(ROOT), fresh.path(), renew)
        .unwrap_or_else(|reason| panic!("{reason}"));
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

#[test]
fn a_missing_option_is_an_error_that_names_the_rpc_or_the_reason() {
    let [root, fresh] = [(); 2].map(|()| tempfile::tempdir().expect("a folder can be created"));
    let mut copy = Command::new("cp");
    assert!(
        copy.arg("-R").arg(format!("{ROOT}/proto")).arg(root.path()).status().unwrap().success()
    );
    let define = "ShardService.Define needs";
    for (area, removed, expected) in [
        ("shard", "kind: CHANGE, ", format!("{define} the option `kind`")),
        ("shard", ", repeat: WITH_ID", format!("{define} either")),
        ("shard", "string request_id = 4;", "needs both `repeat: WITH_ID`".into()),
        (
            "command",
            "quorate.shard.v1.DefineResponse define_shards = 130;",
            format!("{define} fields"),
        ),
        (
            "command",
            ", finality: DONE",
            "REASON_RESULT_NOT_KEPT needs the option `finality`".into(),
        ),
    ] {
        let path = root.path().join(format!("proto/quorate/{area}/v1/{area}.proto"));
        let whole = fs::read_to_string(&path).expect("it was copied");
        fs::write(&path, whole.replacen(removed, "", 1)).expect("written");
        let error = generate::check(root.path(), fresh.path(), false).expect_err(removed);
        assert!(error.to_string().contains(&expected), "{error}");
        fs::write(&path, whole).expect("written");
    }
}
