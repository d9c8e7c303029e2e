//! `quorate up --auth`, its guide, and the commands on users, roles, tokens and namespaces.
#![cfg(target_os = "linux")]

use std::{fs, os::unix::fs::PermissionsExt as _};

use quorate::testing::Cluster;

use crate::{
    command_line::guides::type_page,
    eventually,
    ports::free_base_port,
    shell::{Job, Shell},
};

async fn up(shell: &Shell, flags: &str) -> Job {
    let up = shell.start(&format!("exec quorate up {flags}"));
    eventually("the cluster", async || up.output().contains("admin.token").then_some(())).await;
    up
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_guide_works_and_a_later_up_still_enforces_grants() {
    let (shell, port) = (Shell::new(&[]), free_base_port());
    let mut first = up(&shell, &format!("--auth --nodes 1 --base-port {port}")).await;
    let file = shell.dir.path().join("quorate-data/admin.token");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let token = fs::read_to_string(&file).unwrap();
    assert!(!first.output().contains(token.trim()));
    let shell = type_page(shell, port, "docs/operations/security.md#Users and permissions").await;

    a_writer_can_use_each_area(&shell).await;
    a_holder_survives_a_rotation_and_ends_at_a_revocation(&shell).await;

    shell.ok("kill $(cat quorate-data/up.lock)").await;
    eventually("the end of up", async || (!first.is_running()).then_some(())).await;
    let _second = up(&shell, &format!("--base-port {port}")).await;
    shell.expect("quorate kv get shop/greeting", 0, "hello").await;
    shell.expect("QUORATE_TOKEN= quorate kv get shop/greeting", 80, "--token-file").await;
}

async fn a_writer_can_use_each_area(shell: &Shell) {
    let script = r#"
        export QUORATE_TOKEN_FILE=web.token
        quorate status
        quorate kv put shop/a 1
        quorate kv list shop/
        quorate kv delete shop/a
        quorate lock acquire shop/job -- sh -c 'test -z "$QUORATE_TOKEN"'
        quorate elect shop/leader -- true
        quorate service register shop/web --address 127.0.0.1:9000 -- true
        echo '{"type":"Placed"}' | quorate events append shop/order-1
        quorate events subscribe shop/order-1 --from start --limit 1
        quorate events export orders.jsonl --prefix shop/
        quorate session list"#;
    shell.ok(script).await;
    for all in ["kv list", "events read"] {
        shell.expect(&format!("quorate --token-file web.token {all}"), 71, "or a prefix").await;
    }
}

async fn a_holder_survives_a_rotation_and_ends_at_a_revocation(shell: &Shell) {
    let rotate = "quorate token create job 2>&1 > job.new | cut -d ' ' -f 3; mv job.new job.token";
    let revoke = |id: &str| format!("quorate token revoke job {id}");
    shell.ok("quorate user create job --role shop/writer").await;
    let old = shell.ok(rotate).await;
    let start = |command: &str| shell.start(&format!("quorate --token-file job.token {command}"));
    let mut watch = start("kv watch shop/signal");
    let mut holder = start("lock acquire shop/held --ttl 9s -- sh -c 'echo started; sleep 600'");
    let sees = async |watch: &Job, value: &str| {
        eventually(value, async || {
            shell.ok(&format!("quorate kv put shop/signal {value}")).await;
            watch.output().contains(value).then_some(())
        })
        .await;
    };
    sees(&watch, "first-value").await;
    eventually("the lock", async || holder.output().contains("started").then_some(())).await;

    let new = shell.ok(rotate).await;
    shell.ok(&revoke(&old)).await;
    sees(&watch, "second-value").await;
    assert!(holder.is_running(), "{}", holder.output());

    shell.ok(&revoke(&new)).await;
    for job in [&mut watch, &mut holder] {
        eventually("the end", async || (!job.is_running()).then_some(())).await;
        let output = job.output();
        assert!(output.contains("revoked") && !output.contains("not renewed in time"), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/slow runs it"]
async fn an_open_cluster_gets_users_and_each_object_can_be_changed_and_deleted() {
    let cluster = Cluster::start(1).await;
    let shell = Shell::new(&cluster.endpoints());
    shell.expect("quorate user list", 73, "quorate auth init").await;
    shell.ok("QUORATE_TOKEN_FILE=admin.token quorate auth init > admin.token").await;
    shell.expect("quorate auth init", 70, "has an administrator").await;
    shell.expect("quorate auth mode enforce", 80, "no credential").await;
    shell.expect("quorate auth mode enforce", 80, "quorate auth recover").await;
    for (command, code, text) in [
        ("auth mode enforce", 0, "it was off"),
        ("namespace create shop --bytes 1536MiB --sessions 0", 0, "shop/writer"),
        ("namespace list", 0, "0B of 1.5GiB"),
        ("role create ops", 0, "created role ops"),
        ("role grant ops read,write key ops/ --prefix", 0, "write"),
        ("role grant ops reed key a", 2, "read,write"),
        ("user create ada --role ops --dns Ada.Example.org", 0, "created user ada"),
        ("auth can ada write key ops/a", 0, "yes: role ops"),
        ("role revoke ops write key ops/ --prefix", 0, "read"),
        ("auth can ada write key ops/a", 71, "no"),
        ("role describe ops -o jsonl", 0, "ACCESS_READ"),
        ("role describe op", 69, "does not exist"),
        ("role list shop/", 0, "shop/admin"),
        ("role delete ops", 73, ""),
        ("user update ada --role shop/reader --remove-role ops", 0, "shop/reader"),
        ("token create ada --label laptop -o jsonl", 0, r#""token":"qt_"#),
        ("token list", 0, "laptop"),
        ("user describe ada", 0, "ada.example.org"),
        ("user delete admin", 73, ""),
        ("user delete ada", 0, "deleted"),
        ("role delete ops", 0, "deleted"),
        ("namespace delete shop", 0, "deleted"),
    ] {
        shell.expect(&format!("quorate --token-file admin.token {command}"), code, text).await;
    }
    let help = shell.ok("QUORATE_TOKEN=$(cat admin.token) quorate --help").await;
    assert!(help.contains("--token-file") && !help.contains("qt_"), "{help}");
}
