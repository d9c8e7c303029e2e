//! The commands of docs/guides/scripts.md, with real processes and signals.
//!
//! Each case is a bash script that ends at the first command that fails. It runs in a folder of its
//! own, and its names are unique in the shared cluster.
#![cfg(target_os = "linux")]

use futures_util::{StreamExt as _, stream};
use quorate::testing::Cluster;

use crate::{PROGRAM, shell::Shell};

/// `await` waits for a condition, within the time limit of the script.
const PRELUDE: &str = r#"
trap 'echo "failed: $BASH_COMMAND"; tail -n 20 ./*' ERR
await() { echo "awaiting $1"; until eval "$1" 2>/dev/null; do sleep 0.05; done; }
gone() { ! grep -qs '^State:.[^Z]' "/proc/$1/status"; }
exits() { local code=0; "${@:2}" || code=$?; [ "$code" = "$1" ]; }
queue() {
    printf '{"type":"Job","data":%s}\n' $(seq "$2") | quorate events append "$1"
    quorate events groups create "$1" --stream "$1" "${@:3}"
}
publish() { echo "$2" | quorate config publish "$1" - --format text; }
"#;

const EXIT_CODES_SETTLE: &str = r#"
queue codes 3 --max-attempts 2
cat >cmd <<'END'
n=$(cat); echo "$n $QUORATE_EVENT_VERSION $QUORATE_EVENT_TYPE $QUORATE_EVENT_ATTEMPT" >>runs
case $n in 2) seq 2000 >&2; exit 3 ;; 3) echo poison >&2; exit 65 ;; esac
END
quorate events consume codes --limit 4 --retry-delay 10ms -- sh cmd 2>log
[ "$(sort runs | xargs)" = '1 1 Job 1 2 2 Job 1 2 2 Job 2 3 3 Job 1' ]
quorate events groups parked codes >parked
[ "$(wc -l <parked)" = 2 ]
grep -q '"exit code 3: \.\.\..*2000"' parked
grep -q '"exit code 65: poison"' parked
grep -qx poison log
queue leftover 2 --max-attempts 1
quorate events consume leftover --limit 1 -- sh -c 'sleep 600 & echo $! >pid'
gone "$(cat pid)"
quorate events consume leftover --limit 1 --time-limit 900ms -- sh -c 'sleep 600 &'
[ -z "$(quorate events groups parked leftover)" ]
"#;

const A_BROKEN_COMMAND_SPARES_THE_OTHER_EVENTS: &str = r#"
queue broken 3 --max-attempts 1
exits 127 quorate events consume broken -- ./absent
[ -z "$(quorate events groups parked broken)" ]
exits 127 quorate events consume broken -- sh -c ./absent
[ "$(quorate events groups parked broken | wc -l)" = 1 ]
quorate events consume broken --limit 1 --time-limit 100ms -- sleep 600
quorate events groups parked broken >parked
grep -q time-limit parked
"#;

const A_LONG_RUN_KEEPS_ITS_EVENT_UNTIL_QUORATE_IS_SUSPENDED: &str = r#"
queue long 1 --ack-timeout 4s
quorate events consume long -- sh -c 'echo $$ >pid; sleep 5; touch outlasted; exec sleep 600' &
first=$!
await '[ -s pid ]'
quorate events consume long --limit 1 -- sh -c '[ -e /proc/$(cat pid) ] || touch alone' &
second=$!
await '[ -e outlasted ]'
kill -STOP $first
wait $second
[ -e alone ]
"#;

/// The first extension comes after 5s, and the first grace period is the whole new timeout.
const A_RUN_SURVIVES_A_SHORTER_TIMEOUT: &str = r#"
queue shorter 1 --ack-timeout 15s
quorate events consume shorter --limit 1 -- \
    sh -c 'quorate events groups update shorter --ack-timeout 3s; sleep 6; touch survived'
[ -e survived ]
"#;

const A_LOST_DELIVERY_STOPS_ITS_COMMAND: &str = r#"
queue lost 1 --ack-timeout 9s
quorate events consume lost -- sh -c 'echo $$ >pid; exec sleep 600' 2>log &
await '[ -s pid ]'
quorate events groups delete lost
exits 69 wait $!
gone "$(cat pid)"
grep -q 'the delivery was lost' log
"#;

const SIGTERM_FINISHES_AND_SIGKILL_STOPS: &str = r#"
queue ends 4
echo 'echo $$ >"pid$(cat)"; until [ -e finish ]; do sleep 0.05; done; echo >>finished' >cmd
quorate events consume ends --concurrency 2 -- sh cmd 2>log &
await '[ -s pid1 ] && [ -s pid2 ]'
kill $!
await 'grep -q finishing log'
touch finish
wait $!
[ "$(wc -l <finished)" = 2 ]
[ ! -e pid3 ]
rm finish
quorate events consume ends -- sh cmd &
await '[ -s pid3 ]'
kill -9 $!
await "gone $(cat pid3)"
[ "$(quorate events consume ends --limit 1 -- printenv QUORATE_EVENT_VERSION)" = 4 ]
"#;

const A_PIPE_ACKNOWLEDGES_ONLY_WHAT_WAS_READ: &str = r#"
queue piped 200
quorate events consume piped 2>log | { read -r one; await 'read -t 0'; }
grep -q 'note: ' log
quorate events consume piped --limit 199 >rest
[ "$(wc -l <rest)" = 199 ]
grep -q '"version":2,' rest
"#;

const A_FILE_FOLLOWS_ITS_DOCUMENT: &str = r#"
touch real; chmod 640 real; ln -s real link
exits 69 quorate config watch file --write link -- touch started
[ ! -e started ]
publish file one
echo 'trap "cat link >>seen" HUP; trap "exit 7" TERM; cat link >>seen
    while :; do sleep 0.05; done' >cmd
env --block-signal=HUP nohup quorate config watch file --write link -- sh cmd 2>log &
await 'grep -q one seen'
publish file two
await 'grep -q two seen'
quorate config delete file --all
await 'grep -q deleted log'
[ "$(cat link)" = two ]
publish file two
publish file three
await 'grep -q three seen'
kill $!
exits 7 wait $!
[ "$(xargs <seen)" = 'one two three' ]
[ "$(grep -c wrote log)" = 3 ]
[ -L link ]
[ "$(stat -c %a real)" = 640 ]
away='quorate config watch file --endpoints 127.0.0.1:1 --timeout 200ms --write'
[ "$($away link -- cat link)" = three ]
exits 99 $away absent -E 99 -- true
"#;

const A_CHANGE_RESTARTS_THE_COMMAND: &str = r#"
publish restart one
touch file; chmod 604 file
quorate config watch restart --write file --restart -- sh -c 'echo $$ >$(cat file); exec sleep 600' &
await '[ -s one ]'
rm file
publish restart two
await '[ -s two ]'
[ "$(stat -c %a file)" = 604 ]
gone "$(cat one)"
kill -9 $!
await "gone $(cat two)"
"#;

const A_SCHEDULE_RUNS_ONCE: &str = r#"
cron='quorate lock acquire cron --once-per 1h --ttl 5s --'
an_hour_passes() { quorate kv put cron/last-run "$(date -u -d '-1 hour' +%FT%TZ)"; }
exits 127 $cron ./absent
printf '#!/bin/sh\r\n' >crlf; echo '#!./crlf' >nested; chmod +x crlf nested
exits 127 $cron ./crlf 2>log
grep -q interpreter log
exits 127 $cron ./nested
for host in 1 2 3; do $cron echo ran >>out 2>&1 & hosts="$hosts $!"; done
for host in $hosts; do wait "$host"; done
$cron echo ran >>out 2>&1
[ "$(cat out)" = ran ]
an_hour_passes
last=$(quorate kv get cron/last-run)
exits 127 $cron ./nested
[ "$(quorate kv get cron/last-run)" = "$last" ]
$cron sh -c 'echo $$ >pid; exec sleep 600' &
winner=$!
await '[ -s pid ]'
$cron false
an_hour_passes
$cron sh -c '[ ! -e /proc/$(cat pid) ] && touch next' &
await 'quorate lock describe cron >lock && grep -q "waiter 1" lock'
kill -9 $winner
wait $!
[ -e next ]
"#;

const AN_INSTANCE_DRAINS_BEFORE_ITS_COMMAND_STOPS: &str = r#"
is() { quorate service resolve drained >found && grep -q "$1" found; }
start() {
    rm -f pid
    quorate service register drained --as one --address h:1 --drain "$1" -- \
        sh -c 'echo $$ >pid; exec sleep 600' 2>log &
    await '[ -s pid ]'
}
start 1h
kill $!
await 'is draining'
kill -0 "$(cat pid)"
kill $!
exits 143 wait $!
exits 1 is h:1
start 100ms
quorate service maintenance drained one
kill $!
exits 143 wait $!
quorate service register drained --as one --address h:1
is maintenance
"#;

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_program_without_a_client_consumes_reloads_drains_and_runs_once_per_schedule() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let cases = [
        A_LONG_RUN_KEEPS_ITS_EVENT_UNTIL_QUORATE_IS_SUSPENDED,
        A_RUN_SURVIVES_A_SHORTER_TIMEOUT,
        A_SCHEDULE_RUNS_ONCE,
        A_FILE_FOLLOWS_ITS_DOCUMENT,
        A_CHANGE_RESTARTS_THE_COMMAND,
        A_LOST_DELIVERY_STOPS_ITS_COMMAND,
        EXIT_CODES_SETTLE,
        A_BROKEN_COMMAND_SPARES_THE_OTHER_EVENTS,
        SIGTERM_FINISHES_AND_SIGKILL_STOPS,
        A_PIPE_ACKNOWLEDGES_ONLY_WHAT_WAS_READ,
        AN_INSTANCE_DRAINS_BEFORE_ITS_COMMAND_STOPS,
    ];
    let endpoints = cluster.endpoints();
    let run = |case| {
        let shell = Shell::new(&endpoints);
        async move { shell.ok(&format!("{PRELUDE}{case}")).await }
    };
    stream::iter(cases).map(run).buffer_unordered(4).count().await;
}
