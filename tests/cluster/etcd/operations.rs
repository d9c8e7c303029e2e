//! What operators use: the list of members, backups and metrics.

use std::{fs, path::Path};

use quorate::{pb::cluster::v1::ListMembersRequest, testing::Cluster};
use quorate_etcd_proto::etcdserverpb::{
    MemberListRequest, SnapshotRequest, cluster_client::ClusterClient,
    maintenance_client::MaintenanceClient,
};
use tonic::Code;

use super::client::{Etcd, put};
use crate::{PROGRAM, eventually, page};

async fn client_urls(etcd: &Etcd) -> Vec<String> {
    let list = ClusterClient::new(etcd.service()).member_list(MemberListRequest::default()).await;
    let members = list.map(|list| list.into_inner().members).unwrap_or_default();
    members.into_iter().flat_map(|member| member.client_ur_ls).collect()
}

/// Does what `etcdctl snapshot save` does.
async fn save_snapshot(etcd: &Etcd, file: &Path) {
    let parts = MaintenanceClient::new(etcd.service()).snapshot(SnapshotRequest {}).await;
    let (mut parts, mut bytes) = (parts.expect("it begins").into_inner(), Vec::new());
    while let Some(part) = parts.message().await.expect("it continues") {
        bytes.extend_from_slice(&part.blob);
    }
    assert_eq!(bytes.len() % 512, 32, "etcdctl refuses other sizes");
    fs::write(file, bytes).expect("it is written");
}

fn reports(cluster: &Cluster, id: u64, line: &str) -> Option<()> {
    let (_, text) = page(cluster.etcd_address(id), "/metrics")?;
    text.lines().any(|found| found == line).then_some(())
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_member_list_and_the_metrics_show_an_outage_and_a_snapshot_restores() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).etcd().start().await;
    let urls = [1, 2, 3].map(|id| format!("http://{}", cluster.etcd_address(id)));
    let etcd = Etcd::at(&cluster, 1);
    eventually("the URLs", async || (client_urls(&etcd).await == urls).then_some(())).await;
    let admin = cluster.client_at(1).cluster();
    eventually("the stored URLs", async || {
        let members = admin.members(ListMembersRequest::default()).await.ok()?.members;
        members.iter().map(|member| &member.etcd_url).eq(&urls).then_some(())
    })
    .await;

    let dir = tempfile::tempdir().expect("a directory");
    let (etcd, file) = (Etcd::at(&cluster, 1), dir.path().join("snapshot.db"));
    etcd.put(put("saved", &"x".repeat(600_000))).await;
    save_snapshot(&etcd, &file).await;
    let puts = r#"grpc_server_handled_total{grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary",grpc_code="OK"} 1"#;
    for line in [puts, "etcd_server_has_leader 1"] {
        eventually(line, async || reports(&cluster, 1, line)).await;
    }

    // A node that stops removes its registration.
    cluster.stop(3).await;
    assert_eq!(client_urls(&etcd).await, urls);
    cluster.kill(2).await;
    eventually("no leader", async || reports(&cluster, 1, "etcd_server_has_leader 0")).await;
    cluster.restart_as(1, PROGRAM, &[]).await;
    cluster.restart_as(2, PROGRAM, &[]).await;
    let etcd = Etcd::at(&cluster, 1);
    eventually("the URLs again", async || (client_urls(&etcd).await == urls).then_some(())).await;

    drop(cluster);
    let restored = Cluster::builder(1).program(PROGRAM).etcd().restore(file).start().await;
    assert_eq!(Etcd::at(&restored, 1).get("saved").await.expect("it is back").value.len(), 600_000);
}

#[tokio::test]
async fn the_member_list_of_an_unfounded_cluster_is_unavailable_and_not_empty() {
    let mut cluster = Cluster::builder(2).program(PROGRAM).etcd().start().await;
    for id in cluster.ids() {
        cluster.kill(id).await;
    }
    fs::remove_dir_all(cluster.data_dir(1)).expect("it is deleted");
    cluster.restart_as(1, PROGRAM, &["--bootstrap"]).await;
    eventually("the node", async || reports(&cluster, 1, "etcd_server_has_leader 0")).await;
    let mut client = ClusterClient::new(Etcd::at(&cluster, 1).service());
    let refused = client.member_list(MemberListRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    assert!(refused.message().contains("not founded"), "{refused}");
}
