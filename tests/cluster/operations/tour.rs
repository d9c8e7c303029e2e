//! One round of commands of every area, for the tests of upgrades. It ends with a comparison of the
//! members' states, so a difference shows before a snapshot can replace it.

use std::{path::Path, process::Stdio, sync::Arc};

use quorate::{
    shard::{Grant, Handler, Member},
    testing::Cluster,
};
use tokio::{process::Command, time::timeout};

use crate::{LIMIT, eventually};

/// `$0` is the program, and `$1` a name that no other round has. What has a TTL or a maximum age of
/// a second is left to the timers.
const SCRIPT: &str = r#"
n=$1
q() { echo "+ quorate $*" >&2; "$0" "$@"; }
event() { echo "{\"type\":\"Placed\",\"tags\":[\"$n\"],\"data\":{\"n\":$1}}"; }
[[ -e admin.token ]] || q auth init >admin.token
export QUORATE_TOKEN_FILE=admin.token

q kv put $n/a 1
echo "{\"success\":[{\"put\":{\"key\":\"$n/b\",\"value\":\"2\"}}]}" >keys.json
q kv txn <keys.json
q kv delete $n/a
session=$(q session open --ttl 1h)
q kv put $n/bound 1 --session-id $session
q session renew $session
q session close $session
q session open --ttl 1s
q lock acquire $n --ttl 1s --wait 0s
q lock acquire $n --ttl 1m --wait forever -- true
q lock acquire $n-shared --shared --ttl 1h
q elect $n --ttl 1m -- true
q service register $n --address 127.0.0.1:1 --as kept --ttl 1h
q service register $n --address 127.0.0.1:2 --as gone
q service deregister $n gone
q service forget $n
for workers in 1 2; do echo "{\"workers\":$workers}" | q config publish $n - --format json; done
q config rollback $n 1

for number in 1 2 3 4; do event $number; done | q events append $n
event 5 | q transactions write $n --keys keys.json
q events groups create $n --type Placed
q events consume $n --limit 2
q events groups seek $n --from end
q events redact $n 3
q events trim $n --before 2
q events limits $n --max-age 1s
event 6 | q events append $n-secret
q events delete $n-secret --all
q events erase $n-secret
echo '{"steps":[{"name":"pay","action":"http://bank/pay"}]}' | q saga start - --id $n

q namespace create $n --keys 1000
q user create $n/web --role $n/writer
q token create $n/web
q role create $n-reader
q role grant $n-reader read key --prefix $n/
q user create $n-gone --role $n-reader
q user delete $n-gone

q cluster scrub | tee /dev/stderr | grep 'nodes 1, 2, 3 have the same state'
"#;

type Done = Result<(), Box<dyn std::error::Error + Send + Sync>>;

struct Stateless;

impl Handler for Stateless {
    async fn acquire(&self, _: &Grant) -> Done {
        Ok(())
    }

    async fn release(&self, _: &Grant) -> Done {
        Ok(())
    }

    async fn discard(&self, _: u32) {}
}

/// Runs a round with the command line `program`. All rounds on a cluster need the same `folder`.
pub(crate) async fn run(cluster: &Cluster, program: &str, folder: &Path, name: &str) {
    let client = cluster.client().with_timeout(LIMIT);
    let join = async |address| {
        let member = Member::builder(&client, name, address).define(format!("{name}-shards"), 4);
        member.ttl(LIMIT).join(Arc::new(Stateless)).await.expect("it joins")
    };
    let (first, second) = (join("127.0.0.1:1").await, join("127.0.0.1:2").await);
    eventually("a hand-over", async || (second.shards().len() == 2).then_some(())).await;
    first.leave().await.expect("it leaves");

    let script = Command::new("bash")
        .args(["-e", "-o", "pipefail", "-c", SCRIPT, program, name])
        .current_dir(folder)
        .env("QUORATE_ENDPOINTS", cluster.endpoints().join(","))
        .env("QUORATE_TIMEOUT", "30s")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let ended = timeout(10 * LIMIT, script).await.expect("it ends").expect("bash starts");
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
}
