//! Calls each gRPC service at each port that does not have it.

use quorate::testing::Cluster;
use tonic::{Code, Request, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;

#[tokio::test]
async fn a_service_that_is_called_on_the_wrong_port_names_the_right_one() {
    let cluster = Cluster::builder(1).etcd().xds().flagd().http().start().await;
    let ads = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources";
    let listeners = [
        ("--listen", cluster.endpoint(1).parse().unwrap(), "/quorate.lock.v1.LockService/Acquire"),
        ("--peer-listen", cluster.peer_address(1), "/quorate.raft.v1.RaftService/RequestVote"),
        ("--etcd-listen", cluster.etcd_address(1), "/etcdserverpb.KV/Range"),
        ("--xds-listen", cluster.xds_address(1), ads),
        ("--flagd-listen", cluster.flagd_address(1), "/flagd.sync.v1.FlagSyncService/SyncFlags"),
    ];
    let http = ("--http-listen", cluster.http_address(1), "");
    for (wrong, address, _) in listeners.into_iter().chain([http]) {
        let channel = Channel::from_shared(format!("http://{address}")).unwrap().connect_lazy();
        let mut grpc = Grpc::new(channel);
        for (right, _, path) in listeners.into_iter().filter(|(flag, ..)| *flag != wrong) {
            grpc.ready().await.unwrap();
            let codec = ProstCodec::<(), ()>::default();
            let status =
                grpc.unary(Request::new(()), path.parse().unwrap(), codec).await.unwrap_err();
            assert_eq!(status.code(), Code::Unimplemented, "{path} at {wrong}");
            assert!(status.message().contains(&format!("at its {right},")), "{wrong}: {status}");
        }
    }
}
