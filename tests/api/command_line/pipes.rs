//! Every file argument of the command line either works with `-`, or refuses it.

use std::{any::TypeId, collections::BTreeSet, fs, path::PathBuf};

use clap::CommandFactory as _;
use quorate::{cli::Cli, testing::Cluster};

use crate::{ports::free_base_port, shell::Shell};

/// The arguments that take `-`, each with a script that uses it and a text that the script prints.
/// Later scripts use the files of earlier ones. `marked` adds a byte order mark.
const CASES: &[(&[&str], &str, &str)] = &[
    (
        &["kv txn file"],
        r#"echo '{"success":[{"put":{"key":"k","value":"saved"}}]}' | marked | quorate kv txn -"#,
        "ran success",
    ),
    (
        &["kv load file"],
        r#"echo '{"key":"loaded","value":"v"}' | marked | quorate kv load -"#,
        "loaded 1 key",
    ),
    (
        &["kv import etcd_password_file"],
        "head -c 5000 /dev/zero | quorate kv import --from-etcd 127.0.0.1:1 --etcd-user u --etcd-password-file - 2>&1 || true",
        "standard input: it has more than 4096 bytes",
    ),
    (
        &["config publish file", "config publish schema", "config diff file"],
        r#"echo '{"n":1}' | marked | quorate config publish c - --format json
        echo 'n = 1' | marked | quorate config publish t - --format toml
        echo 'n: 1' | marked | quorate config publish y - --format yaml
        echo '{"n":2}' > c.json; echo '{}' | marked | quorate config publish c c.json --schema -
        echo '{"n":3}' | quorate config diff c --file -"#,
        "-{\"n\":2}\n+{\"n\":3}",
    ),
    (
        &["service register probe_tls_ca"],
        "echo none | quorate service register w --address h:1 --probe https --probe-tls-ca - 2>&1 || true",
        "certificate",
    ),
    (
        &["service xds-bootstrap client_token_file"],
        "head -c 40000 /dev/zero | quorate service xds-bootstrap --client-token-file - 2>&1 || true",
        "it has more than 32768 bytes",
    ),
    (
        &["issuer create jwks_file", "issuer create ca_file", "issuer update jwks_file", "issuer update ca_file"],
        "for flag in --jwks-file --ca-file; do for command in 'create i --url u --audience a' 'update i'; do
          printf '\\xff' | quorate issuer $command $flag - 2>&1 || true
        done; done | grep -c 'standard input: it is not UTF-8'",
        "4",
    ),
    (
        &["saga start file"],
        r#"echo '{"steps":[{"name":"a","action":"http://h"}]}' | marked | quorate saga start - --id s"#,
        "saga s started",
    ),
    (
        &["transactions write file", "transactions write keys"],
        r#"echo '{"success":[{"put":{"key":"both","value":"v"}}]}' > keys; echo '{"type":"T"}' > event
        marked < event | quorate transactions write both - --keys keys
        marked < keys | quorate transactions write both event --keys -"#,
        "both: version 2",
    ),
    (&["sql file"], "echo 'SELECT 7 AS n' | marked | quorate sql -", r#"{"n":7}"#),
    (
        &["events append file", "events export file", "events import file"],
        r#"echo '{"type":"T"}' | marked | quorate events append a -
        quorate events export /dev/stdout | cmp - <(quorate events read)
        quorate events export >(cat > copy); wait $!; test -s copy
        quorate events export - a | sed 's/"a"/"b"/' | marked | quorate events import -"#,
        "imported 1 events",
    ),
    (
        &["backup save file", "backup verify file"],
        "quorate backup save - | tee backup | quorate backup verify -",
        "standard input is complete",
    ),
    (
        &["up restore"],
        "cat backup | quorate up --nodes 1 --base-port $PORT --restore - & restored",
        "saved",
    ),
    (
        &["node restore"],
        "cat backup | quorate node --id 1 --data-dir node --bootstrap --restore - \
           --listen 127.0.0.1:$((PORT+1)) --peer-listen 127.0.0.1:$((PORT+11)) \
           --admin-listen 127.0.0.1:0 --initial-cluster 1=127.0.0.1:$((PORT+11)) & restored",
        "saved",
    ),
    (
        &["web login_file"],
        "echo user:0123456789abcdef | quorate web --listen 127.0.0.1:0 --login-file - > page &
        until grep Web page; do kill -0 $!; sleep 0.05; done; kill $!",
        "Web page: ",
    ),
    (
        &["lab run name", "lab run scene"],
        "quorate lab show split-vote | marked | quorate lab run - --variant fixed --scene - > piped
        quorate lab show split-vote > stdin.toml
        quorate lab run stdin.toml --variant fixed --scene named; cmp piped named",
        "HELD",
    ),
    (
        &["lab test plan", "lab test junit"],
        r#"echo '{"fault":"kill-writer"}' | marked | quorate lab test --plan - --junit - --check true \
          --copies 1 -- sh -c 'while :; do quorate kv put k v; sleep 0.2; done'"#,
        "</testsuite>",
    ),
    (
        &["sim save_plan", "sim plan", "sim history", "sim scene"],
        "quorate sim --seed 0 --save-plan - --history named | tee plan | marked |
          quorate sim --plan - --history - > history; cmp history named
        quorate sim --plan plan --scene - | cut -c1 | uniq | cmp - <(echo {)",
        "every rule held",
    ),
    (
        &["check files", "check html"],
        "marked < history | quorate check - --oracle witness --html - | tail -1 | grep '</html>'",
        "standard input: legal",
    ),
    (
        &["sim shrink file", "sim shrink out"],
        "for seed in {0..50}; do quorate sim --seed $seed --bug vote-not-persisted --save-plan plan || break; done
        cat plan | quorate sim shrink - --runs 1 > piped
        quorate sim shrink plan --runs 1 --out - | cmp - piped; grep -c quorate_plan piped",
        "saved to standard output",
    ),
];

const FUNCTIONS: &str = r#"marked() { printf '\xef\xbb\xbf'; cat; }
restored() {
  until quorate kv get k --endpoints 127.0.0.1:$((PORT+1)) --timeout 1s; do kill -0 $!; done
  kill $!; wait $!
}"#;

/// Collects the arguments that take `-`, and command lines with `-` for each plain path.
fn walk(
    command: &clap::Command,
    path: &str,
    piped: &mut BTreeSet<String>,
    named: &mut Vec<String>,
) {
    for arg in command.get_arguments() {
        let names = arg.get_value_names().unwrap_or_default();
        if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            let flag = arg.get_long().map(|long| format!("--{long}")).unwrap_or_default();
            named.push(format!("quorate {path}{flag} -"));
        } else if names.iter().any(|name| name.contains('=')) {
            // In a pair such as ORIGIN=FILE, a dash is only a name.
        } else if names.iter().any(|name| name.contains("FILE") || name.contains("DIR")) {
            piped.insert(format!("{path}{}", arg.get_id()));
        }
    }
    for sub in command.get_subcommands() {
        walk(sub, &format!("{path}{} ", sub.get_name()), piped, named);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn every_file_argument_takes_a_dash_or_refuses_it() {
    let (mut piped, mut named) = (BTreeSet::new(), Vec::new());
    walk(&Cli::command(), "", &mut piped, &mut named);
    let tested = CASES.iter().flat_map(|case| case.0).map(|name| (*name).to_owned());
    assert_eq!(piped, tested.collect(), "each argument that takes - needs a case");

    let cluster = Cluster::start(1).await;
    let shell = Shell::new(&cluster.endpoints());
    assert!(named.len() > 10, "{named:?}");
    for line in &named {
        shell.expect(line, 2, "needs a name").await;
    }
    for (_, script, text) in CASES {
        shell.expect(&format!("PORT={}\n{FUNCTIONS}\n{script}", free_base_port()), 0, text).await;
    }
    for (script, code, text) in [
        ("echo {} | quorate config publish c - --format json --schema -", 2, "only once"),
        ("quorate check - - --oracle witness < history", 2, "only once"),
        ("quorate sim --seed 0 --history - --scene /dev/stdout", 2, "both"),
        ("head -c 999 backup | quorate backup verify -", 1, "standard input"),
        ("exec > >(:); wait $! || true; quorate backup save -", 1, "cannot write"),
        ("quorate kv put k - < /dev/zero", 1, "more than"),
    ] {
        shell.expect(script, code, text).await;
    }
    for entry in fs::read_dir(&shell.dir).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let is_temporary = name.starts_with("quorate-") && name != "quorate-data";
        assert!(!name.starts_with('-') && !is_temporary, "{name} was left behind");
    }
}

#[tokio::test]
async fn a_backup_is_saved_behind_a_link_and_counts_no_deleted_stream() {
    let cluster = Cluster::start(1).await;
    let script = r#"for s in a a a b; do echo '{"type":"T"}' | quorate events append $s; done
        quorate events trim a --before 2; quorate events delete b --all
        mkdir links; ln -s ../backup links/latest
        quorate backup save links/latest; cp backup first; quorate kv put k v
        quorate backup save links/latest --force
        test -L links/latest; cmp -s first backup && exit 9
        quorate backup verify backup | tr -s ' '"#;
    Shell::new(&cluster.endpoints()).expect(script, 0, "streams 1\nevents 2\n").await;
}

#[tokio::test]
async fn only_a_successful_backup_deletes_the_oldest_ones_and_no_other_file() {
    let cluster = Cluster::start(1).await;
    let shell = Shell::new(&cluster.endpoints());
    let old = "mkdir b; touch b/quorate-{2001,2002,2999}0101T000000Z.qrb b/quorate-2000.qrb";
    let unreachable =
        "quorate backup save b --keep 1 --endpoints 127.0.0.1:1 --timeout 100ms 2>err";
    assert_eq!(shell.ok(&format!("{old}; {unreachable} || ls b | wc -l")).await.trim(), "4");
    let overlap = "flock b/.quorate-lock quorate backup save b --keep 1";
    shell.expect(overlap, 1, "another backup is being saved there").await;
    let after_kill = "touch b/.quorate-partial/left; quorate backup save b --keep 2";
    shell.expect(after_kill, 0, "deleted b/quorate-20010101T").await;
    let empty = shell.ok("find b -empty ! -name .quorate-lock | cut -c 11-14 | sort").await;
    assert_eq!(empty, "2000\n2002\n2999\n");
    let newest = "find b -type f ! -empty -delete; quorate backup save b --keep 1
        rm b/quorate-2000.qrb b/quorate-2999*; quorate backup verify b/*";
    shell.expect(newest, 0, "complete").await;
    let stopped = "quorate backup save c --keep 1 --endpoints 127.0.0.1:1 --timeout 1m &
        until test -d c/.quorate-partial; do sleep 0.05; done; kill $!; wait $!";
    shell.expect(stopped, 1, "interrupted").await;
    shell.expect("quorate backup save - --keep 1", 2, "needs a directory").await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_prefix_of_any_size_can_be_deleted_in_batches() {
    let cluster = Cluster::start(1).await;
    let puts = cluster.client().kv().put_stream();
    let large = (0..3).map(|n| (format!("large/{n}"), "x".repeat(1_000_000)));
    let small = (0..10_001).map(|n| format!("y/{n}")).chain(["y".to_owned(), "y0".to_owned()]);
    for (key, value) in large.chain(small.map(|key| (key, String::new()))) {
        puts.send(key, value).await.unwrap();
    }
    puts.finish().await.unwrap();
    let shell = Shell::new(&cluster.endpoints());
    assert!(shell.ok("quorate kv limits").await.contains("1048576  256MiB"));
    shell.expect("quorate kv limits --keys 0", 2, "1024..=16777216").await;
    shell.ok("quorate kv limits --keys 10000").await;
    let refused = shell.expect("quorate kv delete --prefix y/", 67, "more than 10000 keys").await;
    assert!(refused.contains("--in-batches"), "{refused}");
    shell.expect("quorate kv delete --prefix y/ --in-batches", 0, "deleted 10001 keys").await;
    let with_values = "quorate kv delete --prefix large/ --in-batches --prev | grep -c ^large/";
    assert_eq!(shell.ok(with_values).await, "3\n");
    assert_eq!(shell.ok("quorate kv list | cut -d' ' -f1").await, "KEY\ny\ny0\n");
}
