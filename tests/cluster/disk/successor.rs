//! Members that cannot start with their files: they repair them, or become their own successors.

use std::{fs, os::unix::fs::FileExt as _, path::Path};

use quorate::{
    client::Append,
    pb::{
        cluster::v1::{ListMembersRequest, MemberState, ReplaceMemberRequest},
        event::v1::{DeleteStreamRequest, EraseStreamRequest, ErasureState},
    },
    testing::Cluster,
};
use quorate_proto::raft::v1::{
    self as raft, JoinRequest, ReplaceSelfRequest, raft_service_client::RaftServiceClient,
};
use quorate_storage::Identity;
use quorate_store::files::UNREADABLE_SECTOR;

use crate::{
    LIMIT, PROGRAM,
    disk::{
        damage::read,
        erasure::{erasure, files_with},
    },
    eventually,
    failures::stored_log::metric,
    page,
};

const SECRET: &str = "the address of a customer";

fn identity(cluster: &Cluster, id: u64) -> Identity {
    Identity::read(cluster.data_dir(id)).expect("it is intact").expect("it exists")
}

fn overwrite(file: &Path, bytes: &[u8], offset: u64) {
    let file = fs::File::options().write(true).open(file).expect("it exists");
    file.write_all_at(bytes, offset).expect("it is writable");
}

/// Kills a node, and deletes its newest segment.
async fn lose_log(cluster: &mut Cluster, id: u64) {
    cluster.kill(id).await;
    let names = read(cluster.data_dir(id)).into_keys();
    let newest = names.rev().find(|name| name.ends_with(".wal")).expect("it has a log");
    fs::remove_file(cluster.data_dir(id).join(newest)).expect("it exists");
}

/// Deletes the stream with the secret, and begins erasure 1.
async fn erase(cluster: &Cluster) {
    let (events, stream) = (cluster.client().with_timeout(LIMIT).events(), || "customer".into());
    let delete = DeleteStreamRequest { stream: stream(), ..Default::default() };
    events.delete_stream(delete).await.expect("deleted");
    let erase = EraseStreamRequest { stream: stream(), ..Default::default() };
    events.erase_stream(erase).await.expect("begun");
}

async fn assert_waits(cluster: &Cluster, id: u64, reason: &str) {
    let ready = async || page(cluster.admin_address(id), "/readyz");
    let waits = async || ready().await.filter(|page| page.1.contains(reason));
    assert_eq!(eventually(reason, waits).await.0, 503);
    for probe in ["/livez", "/startupz"] {
        assert_eq!(page(cluster.admin_address(id), probe).expect("it runs").0, 200);
    }
}

/// Waits until the node in a directory has taken over as `successor`, and has deleted the old files.
async fn await_successor(cluster: &Cluster, id: u64, successor: u64, state: MemberState) {
    let admin = cluster.client().cluster();
    eventually("the old files to be deleted", async || {
        let is_successor = identity(cluster, id).node_id.value() == successor;
        (is_successor && !cluster.data_dir(id).join("damaged").exists()).then_some(())
    })
    .await;
    let list = async || admin.members(ListMembersRequest::default()).await.ok();
    let members = eventually("the members", list).await.members;
    let member = members.iter().find(|member| member.node_id == successor);
    assert_eq!(member.map(|member| member.state()), Some(state), "they are deleted last");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_member_with_a_damaged_log_becomes_its_own_successor_with_a_quorum_and_at_a_limited_rate()
{
    let mut cluster = Cluster::builder(3).program(PROGRAM).tls().auth().start().await;
    let events = cluster.client_at(3).with_timeout(LIMIT).events();
    events.append(Append::to("customer").event("Moved", SECRET)).await.expect("appended");
    // The secret is in the state's file, which is set aside.
    cluster.stop(3).await;
    lose_log(&mut cluster, 3).await;
    erase(&cluster).await;
    let waits = async || erasure(&cluster, 1).await.filter(|found| found.waiting_node_ids == [3]);
    eventually("the others to purge their files", waits).await;

    cluster.kill(2).await;
    let before = identity(&cluster, 3);
    cluster.restart(3).await;
    assert_waits(&cluster, 3, "no quorum").await;
    assert_eq!(identity(&cluster, 3), before);
    assert_ne!(files_with(&cluster.data_dir(3).join("state"), SECRET), "");

    cluster.restart(2).await;
    eventually("the end of the erasure", async || {
        erasure(&cluster, 1).await.filter(|erasure| erasure.state() == ErasureState::Done)
    })
    .await;
    assert!(!cluster.data_dir(3).join("damaged").exists(), "the erasure waits for that");
    assert_eq!(files_with(cluster.data_dir(3), SECRET), "");
    await_successor(&cluster, 3, 4, MemberState::Voter).await;
    let counted =
        async || (metric(&cluster, 3, "repairs_total{kind=\"successor\"}") == 1).then_some(());
    eventually("the repair to be counted", counted).await;

    lose_log(&mut cluster, 3).await;
    cluster.restart(3).await;
    assert_waits(&cluster, 3, "replaced recently").await;
    let request = ReplaceMemberRequest { node_id: 4, ..Default::default() };
    cluster.client().with_timeout(LIMIT).cluster().replace_member(request).await.expect("reserved");
    await_successor(&cluster, 3, 5, MemberState::Voter).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_learner_becomes_its_own_successor_but_no_caller_evicts_a_member_that_runs() {
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    let learner = cluster.add_learner().await;
    let own = identity(&cluster, learner);
    let request = ReplaceSelfRequest {
        identity: Some(raft::Identity {
            cluster_id: own.cluster_id.expect("it has joined").to_string(),
            from_node: learner,
            incarnation: own.incarnation.to_string(),
            ..Default::default()
        }),
        join: Some(JoinRequest {
            node_id: 0,
            incarnation: "6f1d7b1e-0000-4000-8000-000000000001".into(),
            peer_address: "127.0.0.1:1".into(),
            client_address: "127.0.0.1:2".into(),
            feature_level: u32::MAX,
        }),
        only_if_reserved: false,
    };
    let address = format!("http://{}", cluster.peer_address(1));
    let channel = tonic::transport::Endpoint::from_shared(address).expect("valid").connect_lazy();
    let refusal = RaftServiceClient::new(channel).replace_self(request).await.expect_err("refused");
    assert!(refusal.message().contains("node 2"), "{refusal}");

    lose_log(&mut cluster, learner).await;
    cluster.restart(learner).await;
    await_successor(&cluster, learner, 3, MemberState::Learner).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn all_members_start_although_each_has_damage_in_entries_that_its_state_contains() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    for id in cluster.ids() {
        let kv = cluster.client_at(id).with_timeout(LIMIT).kv();
        kv.set(format!("key/{id}"), format!("{SECRET}{}", " ".repeat(4_000))).await.expect("set");
    }
    cluster.stop_all().await;
    for id in cluster.ids() {
        let segment = cluster.data_dir(id).join("wal/0000000000000001.wal");
        let bytes = fs::read(&segment).expect("it exists");
        let at = bytes.windows(SECRET.len()).position(|part| part == SECRET.as_bytes());
        let at = at.expect("it has the first put") as u64;
        match id {
            1 => overwrite(&segment, b"T", at),
            2 => overwrite(&segment, &UNREADABLE_SECTOR, at.next_multiple_of(512)),
            _ => overwrite(&segment, &[0; 4_096], 0),
        }
        cluster.restart(id).await;
    }
    cluster.wait_until_ready().await;
    for id in cluster.ids() {
        let kv = cluster.client_at(id).with_timeout(LIMIT).kv();
        assert_eq!(kv.list("key/").await.expect("read").len(), 3);
        assert_eq!(identity(&cluster, id).node_id.value(), id);
        assert_eq!(metric(&cluster, id, "repairs_total{kind=\"log\"}"), 1);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_member_that_has_lost_its_state_keeps_its_id_and_needs_no_quorum_of_the_others() {
    // The first member's settings name no other member.
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    cluster.add().await;
    let events = cluster.client().with_timeout(LIMIT).events();
    events.append(Append::to("customer").event("Moved", SECRET)).await.expect("appended");
    cluster.client().with_timeout(LIMIT).kv().set("kept", "1").await.expect("written");
    // The purge cuts the log.
    erase(&cluster).await;
    eventually("the end of the erasure", async || {
        erasure(&cluster, 1).await.filter(|erasure| erasure.state() == ErasureState::Done)
    })
    .await;
    cluster.kill(1).await;
    overwrite(&cluster.data_dir(1).join("state/rows"), &[7; 1 << 16], 0);
    cluster.restart(1).await;
    cluster.wait_until_ready().await;
    assert_eq!(
        cluster.client_at(1).with_timeout(LIMIT).kv().list("kept").await.expect("read").len(),
        1
    );
    assert_eq!(identity(&cluster, 1).node_id.value(), 1);
    assert_eq!(metric(&cluster, 1, "repairs_total{kind=\"state_file\"}"), 1);
}
