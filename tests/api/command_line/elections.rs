//! Elections from the command line and with grpcurl.

use quorate::testing::Cluster;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{LIMIT, PROGRAM, cli::Cli, command_line::locks::described, grpcurl, settled};

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn observers_see_each_leader_and_a_killed_one_is_replaced_with_a_larger_token() {
    let mut cluster = settled().await;
    let cli = Cli::of(&cluster);
    let mut states = cluster.client().elections().observe("e");
    let mut next = async || {
        let state = timeout(LIMIT, states.next()).await.expect("a state comes in time");
        state.expect("the stream resumes").expect("it has no end").leader
    };
    assert_eq!(next().await, None);
    // Whichever node serves the observer, it resumes and repeats nothing.
    for id in cluster.ids() {
        cluster.kill(id).await;
        cluster.restart(id).await;
    }
    cluster.wait_until_ready().await;
    let candidate =
        |value| cli.start(&["elect", "e", "--ttl", "5s", "--value", value, "--", "sleep", "600"]);
    let one = candidate("one");
    let first = next().await.expect("it leads");
    assert_eq!(first.value, "one");
    let two = candidate("two");
    described(&cli, "election/e", "waiter 1").await;

    let proclaim =
        ["election", "proclaim", "e", "ready", "--fencing-token", &first.fencing_token.to_string()];
    cli.ok(&proclaim).await;
    let ready = next().await.expect("it still leads");
    assert_eq!((&*ready.value, ready.fencing_token), ("ready", first.fencing_token));

    one.signal(rustix::process::Signal::KILL);
    let second = next().await.expect("there is no gap");
    assert!(second.value == "two" && second.fencing_token > first.fencing_token, "{second:?}");
    cli.fails(&proclaim, 73).await;
    assert_eq!(cli.json(&["election", "describe", "e"]).await["lock"]["holder"]["value"], "two");
    drop(two);
}

#[tokio::test]
async fn grpcurl_campaigns_renews_and_resigns() {
    if !grpcurl::is_there() {
        return;
    }
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let call = async |method: &str, request: &Value, code: i32| -> Value {
        let method = format!("quorate.election.v1.ElectionService/{method}");
        let ended = grpcurl::run(&[
            "-plaintext",
            "-d",
            &request.to_string(),
            &cluster.endpoint(1),
            &method,
        ])
        .await;
        assert_eq!(ended.code, code, "{method}: {ended:?}");
        serde_json::from_str(&ended.stdout).unwrap_or_default()
    };
    call("Campaign", &json!({}), 67).await;
    let campaign = json!({"name": "e", "value": "v", "wait": "0s", "ttl": "600s"});
    let won = call("Campaign", &campaign, 0).await;
    assert_eq!(won["lock"], "election/e");
    call("Campaign", &campaign, 73).await;
    assert_eq!(call("Leader", &json!({"name": "e"}), 0).await["leader"]["value"], "v");
    let leadership = json!({"name": "e", "fencingToken": won["fencingToken"]});
    call("Renew", &leadership, 0).await;
    call("Resign", &leadership, 0).await;
    call("Renew", &leadership, 73).await;
    assert_eq!(call("Leader", &json!({"name": "e"}), 0).await["leader"], Value::Null);
}
