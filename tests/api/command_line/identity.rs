//! `quorate issuer`, and commands that run for longer than their JWTs are valid.
#![cfg(target_os = "linux")]

use std::{fs, os::unix::fs::symlink, path::Path, time::Duration};

use quorate::testing::Cluster;
use quorate_jwt::testing::TestIssuer;
use serde_json::json;

use crate::{
    eventually,
    shell::{Job, Shell},
};

const HOUR: Duration = Duration::from_secs(3_600);

/// The lifetime of a renewed token. A waiter loses its position if its process stalls for as long.
const LIFETIME: Duration = Duration::from_secs(8);

/// A shell in which commands run as the administrator, and a cluster with the namespace `shop`.
async fn start() -> (Cluster, Shell) {
    let cluster = Cluster::builder(1).auth().start().await;
    let shell = Shell::new(&cluster.endpoints());
    fs::copy(cluster.token_file(), shell.dir.path().join("admin")).expect("it was written");
    shell.ok("quorate --token-file admin namespace create shop").await;
    (cluster, shell)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/slow runs it"]
async fn an_administrator_manages_issuers_and_their_callers_see_their_rights() {
    let ((_cluster, shell), issuer) = (start().await, TestIssuer::start());
    let mut claims = issuer.claims("ada", HOUR);
    claims["teams"] = (0..400).map(|number| json!(format!("team-{number:015}"))).collect();
    let write = |name: &str, text: String| fs::write(shell.dir.path().join(name), text).unwrap();
    write("ada.id.jwt", issuer.sign(&claims));
    claims["exp"] = 1.into();
    write("old", issuer.sign(&claims));
    write("keys", issuer.jwks());
    let (admin, ada) = ("admin", "ada.id.jwt");
    for (caller, command, code, text) in [
        (admin, "issuer add company --url $URL --audience other", 0, "it has 1 key"),
        (ada, "kv put shop/a 1", 80, "another audience"),
        (ada, "auth whoami", 80, "quorate issuer list"),
        (admin, "issuer update company --audience quorate", 0, "updated"),
        (ada, "auth whoami", 80, "--groups-claim"),
        (admin, "issuer update company --groups-claim teams", 0, "updated"),
        (ada, "auth whoami", 80, "400 groups"),
        (admin, "issuer bind company --group $TEAM", 2, "--role"),
        (admin, "issuer bind company --group $TEAM --role shop/reader", 0, "shop/reader"),
        (admin, "issuer bind company --group $TEAM --role shop/writer", 0, "replaced shop/reader"),
        (admin, "issuer bind company --subject 'ci:*' --role shop/reader", 0, "no wildcard"),
        (admin, "issuer bind company --subject-prefix ci: --user admin", 0, "subject-prefix"),
        (admin, "issuer bindings company", 0, "team-000000000000399"),
        (ada, "kv put shop/a 1", 0, "revision"),
        (ada, "auth whoami", 0, "subject      ada"),
        (ada, "auth can - write key shop/a", 0, "yes: role shop/writer"),
        (ada, "auth can - write key bank/a", 71, "no"),
        (ada, "issuer list", 71, "ask an administrator"),
        (admin, "user delete company:ada", 67, "at the provider"),
        (admin, "auth can company:ada read key shop/a", 69, "issuer bindings company"),
        ("old", "kv put shop/a 1", 80, "get a new JWT"),
        ("$(cat ada.id.jwt)", "status", 2, "not the token"),
        (admin, "issuer update company --jwks-url $URL/none", 0, "warning: cannot fetch"),
        (admin, "issuer refresh company", 1, "404"),
        (admin, "issuer update company --jwks-file keys", 0, "it has 1 key"),
        (admin, "issuer list", 0, "keys given"),
        (admin, "issuer describe company", 0, "P-256"),
        (admin, "issuer unbind company --group $TEAM", 0, "unbound group"),
        (admin, "issuer delete company", 0, "deleted"),
        (admin, "issuer describe company", 69, "does not exist"),
        (ada, "kv put shop/a 1", 80, "issuer"),
    ] {
        let variables = format!("URL={} TEAM=team-000000000000399", issuer.url());
        let script = format!("{variables}; quorate --token-file {caller} {command}");
        shell.expect(&script, code, text).await;
    }
}

/// Keeps a short-lived token in `token`, as kubelet does: it swaps a symbolic link.
async fn renew(issuer: &TestIssuer, dir: &Path) {
    let mut ticks = tokio::time::interval(Duration::from_millis(500));
    for number in 0..u64::MAX {
        let name = format!("token-{number}");
        fs::write(dir.join(&name), issuer.token("web", LIFETIME)).expect("written");
        symlink(name, dir.join("link")).expect("linked");
        fs::rename(dir.join("link"), dir.join("token")).expect("renamed");
        ticks.tick().await;
    }
}

/// Waits until the token that the file has now is refused.
async fn outlive_a_token(shell: &Shell) {
    shell
        .ok("cp token copy; while quorate --token-file copy kv count shop/; do sleep 1; done")
        .await;
}

async fn prints(job: &Job, text: &str) {
    let what = format!("{text:?} after {:?}", job.output());
    eventually(&what, async || job.output().contains(text).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/slow runs it"]
async fn streams_locks_and_positions_in_a_queue_outlive_their_tokens_and_a_new_key() {
    let ((_cluster, shell), issuer) = (start().await, TestIssuer::start());
    let setup = format!(
        "export QUORATE_TOKEN_FILE=admin
        quorate issuer create pods --url {} --audience quorate
        quorate issuer bind pods --subject web --role shop/writer
        quorate events groups create shop/g --stream shop/s --from start",
        issuer.url()
    );
    shell.ok(&setup).await;
    tokio::select! {
        biased;
        () = renew(&issuer, shell.dir.path()) => {}
        () = run_across_tokens(&shell, &issuer) => {}
    }
}

async fn run_across_tokens(shell: &Shell, issuer: &TestIssuer) {
    let admin =
        async |script: &str| shell.ok(&format!("export QUORATE_TOKEN_FILE=admin; {script}")).await;
    let start = |command: &str| shell.start(&format!("quorate --token-file token {command}"));
    let publish = |round: u32| {
        format!(
            r#"quorate kv put shop/k round-{round}
            echo '{{"type":"T","data":{{"v":"round-{round}"}}}}' | quorate events append shop/s"#
        )
    };
    admin(&publish(0)).await;
    let readers = [
        "kv watch shop/k --from 1",
        "events subscribe shop/s --from start",
        "events consume shop/g",
        "sql -e 'SELECT v FROM `shop/s` EMIT CHANGES'",
    ]
    .map(start);
    let until_done = "until [ -e done ]; do sleep 0.5; done";
    let holder = start(&format!(
        "lock acquire shop/l --ttl 20s -- sh -c 'echo held; {until_done}'; echo ok"
    ));
    let loader = shell.start(&format!(
        r#"{{ {until_done}; echo '{{"key":"shop/late","value":"v"}}'; }} | quorate --token-file token kv load"#
    ));
    prints(&holder, "held").await;
    let queued = |name: &str| {
        format!("until quorate lock describe shop/l | grep {name}; do sleep 0.1; done")
    };
    let _first = start("lock acquire shop/l --as first -- sh -c 'echo first >> order'");
    admin(&queued("first")).await;
    let second = "quorate --token-file admin lock acquire shop/l --as second -- sh -c 'echo second >> order'";
    let second = shell.start(&format!("{second}; cat order"));
    admin(&queued("second")).await;

    for round in 1..=2 {
        outlive_a_token(shell).await;
        admin(&publish(round)).await;
        for reader in &readers {
            prints(reader, &format!("round-{round}")).await;
        }
    }
    admin("touch done").await;
    prints(&holder, "ok").await;
    prints(&loader, "loaded 1 key").await;
    prints(&second, "second\n").await;
    assert!(second.output().ends_with("first\nsecond\n"), "{}", second.output());

    for reader in &readers {
        assert!(!reader.output().contains("connection lost"), "{}", reader.output());
    }

    // A token of the new key makes the node fetch it, and that ends the tokens of the old one.
    shell.ok("cp token copy").await;
    issuer.rotate();
    admin("while quorate --token-file copy kv count shop/; do quorate --token-file token kv count shop/; done").await;
    admin(&publish(3)).await;
    for reader in &readers {
        prints(reader, "round-3").await;
        let counts =
            [0, 1, 2, 3].map(|round| reader.output().matches(&format!("round-{round}")).count());
        assert_eq!(counts, [1; 4], "{}", reader.output());
    }
}
