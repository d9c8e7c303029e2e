//! The verbs for keys and sessions, and `list` and `describe` of the other nouns, on one cluster.

use quorate::testing::Cluster;

use crate::{PROGRAM, eventually, settle, shell::Shell};

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn each_verb_does_what_its_help_promises() {
    let cluster = settle(Cluster::processes(PROGRAM, 1).await).await;
    let shell = Shell::new(&cluster.endpoints());
    a_ttl_deletes_only_the_value_that_it_came_with(&shell).await;
    a_put_with_a_ttl_leaves_no_unused_lease(&shell).await;
    a_kept_session_outlives_its_ttl_and_ends_with_its_keys(&shell).await;
    check(&shell, KEYS).await;
    check(&shell, NOUNS).await;
    shell.ok("quorate status --strict").await;
}

/// Scripts, each with its exit code and a part of its output, in which blanks are squeezed.
type Cases = &'static [(&'static str, i32, &'static str)];

async fn check(shell: &Shell, cases: Cases) {
    for (script, code, text) in cases {
        shell.expect(&format!("{{ {script}\n}} 2>&1 | tr -s ' '"), *code, text).await;
    }
}

async fn wait_until_missing(shell: &Shell, key: &str) {
    let get = format!("quorate kv get {key}");
    eventually(&get, async || (shell.run(&get).await.0 == 69).then_some(())).await;
}

async fn a_ttl_deletes_only_the_value_that_it_came_with(shell: &Shell) {
    // `clock` expires after the TTLs of the first values.
    let puts = "quorate kv put plain 1 --ttl 2s; quorate kv put plain 2
        quorate kv put longer 1 --ttl 2s; quorate kv put longer 2 --ttl 1h
        quorate kv put clock 1 --ttl 2s";
    shell.ok(puts).await;
    wait_until_missing(shell, "clock").await;
    assert_eq!(shell.ok("quorate kv get plain; quorate kv get longer").await, "22");
    check(shell, &[("quorate kv describe longer", 0, "ttl 1h\ntime left 5")]).await;
}

async fn a_put_with_a_ttl_leaves_no_unused_lease(shell: &Shell) {
    const CASES: Cases = &[
        ("quorate kv put longer 3 --ttl 1h; quorate kv put longer 4 --ttl 1h", 0, ""),
        ("quorate kv put no 1 --ttl 1h --require-lock l --fencing-token 7", 73, "not held"),
        ("quorate kv put no 1 --ttl 0s", 67, "`ttl`"),
        ("quorate kv get no", 69, "not found"),
        ("echo leases $(quorate session list | grep -c ' 1h ').", 0, "leases 1."),
        ("quorate kv rename longer moved; quorate kv describe moved", 0, "ttl 1h"),
        ("quorate kv put kept 1; quorate kv describe kept", 0, "time left -"),
        (
            "lease=$(quorate kv describe moved | sed -n 's/^lease *//p')
            quorate session describe $lease --lease; quorate session close $lease --lease",
            0,
            "key moved",
        ),
        ("quorate kv get moved", 69, "not found"),
    ];
    check(shell, CASES).await;
}

async fn a_kept_session_outlives_its_ttl_and_ends_with_its_keys(shell: &Shell) {
    let script = "id=$(quorate session open --ttl 3s --as me); echo $id > id
        quorate kv put here 1 --session-id $id
        quorate session keep $id || echo exit $?";
    let keeper = shell.start(script);
    eventually("the key", async || keeper.output().contains("revision").then_some(())).await;
    shell.ok("quorate kv put clock 1 --ttl 3s").await;
    wait_until_missing(shell, "clock").await;
    shell
        .ok("quorate kv get here; quorate session renew $(<id); quorate session close $(<id)")
        .await;
    shell.expect("quorate kv get here", 69, "not found").await;
    eventually("its end", async || keeper.output().contains("exit 74").then_some(())).await;
}

const KEYS: Cases = &[
    (
        r#"seq 3000 | sed 's|.*|{"key":"n/&","value":"&"}|' | quorate kv load"#,
        0,
        "loaded 3000 keys",
    ),
    (
        r#"printf '%s\n' '{"key":"n/a","value":"1"}' oops '{"key":"n/b"}' | quorate kv load"#,
        2,
        "error: line 2: ",
    ),
    ("quorate kv count --prefix n/", 0, "3001\n"),
    ("quorate kv count n/ --prefix", 0, "3001\n"),
    ("quorate kv delete n/", 0, "is the prefix of 3001 keys"),
    ("quorate kv delete --prefix", 2, "needs a value"),
    ("quorate kv delete n/1 --prefix n/2", 2, "not both"),
    ("quorate kv rename n/1 n/2", 70, "--force"),
    ("quorate kv rename n/1 n/2 --force; quorate kv get n/2; quorate kv count n/", 0, "\n13000\n"),
    ("quorate kv rename n/1 other", 69, "not found"),
    (
        "quorate kv put h one > first; quorate kv put h two; quorate kv delete h
        quorate kv rollback h $(cut -d' ' -f2 first)
        quorate kv history h | tr -s ' ' | cut -d' ' -f2- | paste -sd,",
        0,
        "put 1 one,delete - -,put 2 two,put 1 one\n",
    ),
    ("quorate kv history h --limit 1", 0, "not listed: 3"),
    ("quorate kv rollback h 2", 69, "did not exist at revision 2"),
    (
        "quorate kv compact $(quorate kv put other 1 | cut -d' ' -f2); quorate kv put h three
        quorate kv history h | tr -s ' ' | cut -d' ' -f2- | paste -sd,",
        0,
        "VALUE,put 2 three,put 1 one\n",
    ),
];

const NOUNS: Cases = &[
    (r#"echo '{"type":"T"}' | quorate events append s"#, 0, ""),
    ("quorate events export s", 2, "the file comes first"),
    ("quorate events export s.csv s", 2, "has JSON lines"),
    ("printf 'km\n1\nNA\n' > m.csv; quorate events append m --type T m.csv", 0, "\"km\" mixes text"),
    ("quorate kv get missing 2> /dev/full", 69, ""),
    ("quorate kv gett 2> /dev/full", 2, ""),
    ("quorate lock acquire l -- quorate kv put fenced 1 --require-lock l", 0, "revision"),
    ("quorate lock acquire l -- quorate kv put fenced 1 --require-lock other", 2, "needs --fencing"),
    ("quorate service register any --address 0.0.0.0:1", 0, "other hosts cannot call"),
    ("quorate service register any --address my_db.internal.:1", 0, ""),
    ("quorate service register any --address 10.0.0.1/24:80", 2, "network mask"),
    ("quorate service register any --address h:1 --probe tcp --probe-address h:0", 2, "1 to 65535"),
    ("quorate service xds-bootstrap --server dns:///h:0", 2, "HOST:PORT"),
    ("quorate cluster add 10.0.0.256:1", 2, "0 to 255"),
    ("quorate cluster replace 1 --peer-address '[::0]:1'", 2, "others can connect"),
    ("quorate kv get k --endpoints h:0", 2, "HOST:PORT"),
    ("quorate config watch c --write f --signal KILL -- true", 2, "no program can catch"),
    ("quorate events append --type T m.csv --format csv < /dev/null", 2, "stream comes first"),
    ("quorate events groups create g; quorate events groups update g --ack-timeout 45s", 0, ""),
    ("quorate events groups update g --max-attempts 3; quorate events groups create g", 0, "exists"),
    ("quorate events groups create g --ack-timeout 30s", 70, "ack_timeout is 45s"),
    ("quorate events delete s", 2, "add --all"),
    ("quorate events delete s --expect exists", 2, "add --all"),
    ("quorate events describe s", 0, "events 1\n"),
    (
        "quorate lock acquire plain > grant; quorate elect e --value v --as me -- quorate election list |
          tr -s ' ' | cut -d' ' -f1-3 | paste -sd,",
        0,
        "ELECTION VALUE OWNER,e v me\n",
    ),
    ("quorate elect e --value v --as me -- quorate election describe e", 0, "leader v me "),
    ("quorate service register w --as w1 --address h:1; quorate service describe w", 0, "passing 1"),
    ("quorate service describe w w1", 0, "address h:1"),
    ("quorate service describe w w2", 69, "no instance"),
    ("quorate cluster describe 1", 0, "role leader"),
    ("quorate cluster describe 9", 69, "not a member"),
    ("quorate help kv", 0, "Usage: quorate kv"),
    ("quorate version", 0, concat!("quorate ", env!("CARGO_PKG_VERSION"))),
];
