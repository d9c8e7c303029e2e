//! A newcomer's first clusters: by hand, in a container, and on another machine.
#![cfg(target_os = "linux")]

use crate::{
    command_line::guides::{commands, matches, with_base_port},
    eventually,
    ports::free_base_port,
    shell::Shell,
    skip,
};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn an_exposed_trial_serves_other_networks_but_not_its_peer_ports_or_a_page_without_its_token()
{
    if !["curl", "ip", "kcat", "nsenter", "socat", "unshare"].into_iter().all(skip::installed) {
        return;
    }
    let shell = Shell::new(&[]);
    let unshare = "unshare --map-root-user --net";
    if shell.run(&format!("{unshare} ip link add type veth")).await.0 != 0 {
        return skip::because("this user may not create network namespaces");
    }
    let script = format!("'{ROOT}/tests/api/command_line/trial.sh' '{ROOT}/deploy/compose.yaml'");
    shell.ok(&format!("{unshare} bash {script} || {{ cat log; false; }}")).await;
}

#[tokio::test]
async fn three_nodes_by_hand_answer_grpcurl_as_their_page_shows() {
    if !skip::installed("grpcurl") {
        return;
    }
    let base_port = free_base_port();
    let page = with_base_port(include_str!("../../../docs/laboratory/by-hand.md"), base_port);
    let blocks = page.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    let steps = Vec::from_iter(blocks.flat_map(|block| commands(block, true)));

    // One shell types them all, because they share its functions and variables.
    let mut script = "set +e; steps=$PWD\n".to_owned();
    for (number, (command, _)) in steps.iter().enumerate() {
        let typed = if command.ends_with("/Subscribe") {
            format!(
                "{command} & until grep -q caughtUp $steps/{number}; do sleep 0.1; done; kill $!; wait $!; true"
            )
        } else if command.starts_with("kill -9") {
            // Otherwise bash reports the dead jobs in the output of the next step.
            format!("{command} && {{ wait $(cat node-[12]/lock); true; }}")
        } else if command.contains("status --strict") {
            format!("until {command}; do sleep 0.2; done")
        } else {
            command.clone()
        };
        script +=
            &format!("{{ {typed}\n}} > $steps/{number} 2>&1; echo $? > $steps/{number}.code\n");
    }
    let shell = Shell::new(&[1, 2, 3].map(|id| format!("127.0.0.1:{}", base_port + id)));
    let _typing = shell.start(&script);

    let read = |name: String| std::fs::read_to_string(shell.dir.path().join(name)).ok();
    for (number, (command, shown)) in steps.iter().enumerate() {
        let exit_code = async || read(format!("{number}.code"))?.trim().parse::<u8>().ok();
        let code = eventually(command, exit_code).await;
        let output = read(number.to_string()).unwrap();
        let report = format!("$ {command}\n{output}\nexit code {code}; the page has:\n{shown}");
        assert_eq!(code != 0, shown.starts_with("error:"), "{report}");
        assert!(shown.is_empty() || matches(shown, &output, true), "{report}");
    }
}

#[tokio::test]
async fn a_new_cluster_names_the_founder_for_which_it_waits() {
    let base_port = free_base_port();
    let shell = Shell::new(&[format!("127.0.0.1:{}", base_port + 1)]);
    let nodes = "for n in 1 2; do
        quorate node --id $n --data-dir $n --bootstrap --admin-listen 127.0.0.1:0 \
            --listen 127.0.0.1:$((7400 + n)) --peer-listen 127.0.0.1:$((7410 + n)) \
            --initial-cluster 1=127.0.0.1:7411,2=127.0.0.1:7412,3=127.0.0.1:7413 &
        done; wait";
    let _nodes = shell.start(&with_base_port(nodes, base_port));
    eventually("the advice", async || {
        let (_, output) = shell.run("quorate kv put a b --timeout 2s").await;
        output.contains("before it meets node 3\nhint: a new cluster needs all").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_node_without_settings_names_the_command_of_a_trial() {
    Shell::new(&[]).expect("quorate node", 2, "`quorate up --expose`").await;
}

#[tokio::test]
async fn a_benchmark_warns_of_this_build_and_deregisters_after_each_signal() {
    let cluster = quorate::testing::Cluster::start(1).await;
    let shell = Shell::new(&cluster.endpoints());
    for signal in ["INT", "TERM", "HUP"] {
        let script = format!(
            "quorate bench discovery --instances 2 --clients 1 --duration 1h &
            until [[ $(quorate service list) == *bench/* ]]; do sleep 0.1; done
            kill -{signal} $!; wait $! || true
            [[ $(quorate service list) != *bench/* ]]
            quorate status --strict"
        );
        let has_warned = shell.ok(&script).await.contains("the cluster runs an unoptimised build");
        assert_eq!(has_warned, quorate::server::IS_UNOPTIMIZED);
    }
}
