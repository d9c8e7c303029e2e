//! Which connections leave the budget of the peer port.

use tokio_stream::StreamExt as _;
use tonic::Request;

use super::*;
use crate::lanes::NODE_METADATA;
use quorate_net::{Connection, ConnectionMemory, ListenOptions, Pool, incoming};
use quorate_runtime::tcp;

#[tokio::test]
async fn few_connections_leave_the_budget_by_naming_a_member_and_none_by_naming_another_node() {
    let (one, _two) = pair().await;
    let listener =
        tcp::TcpListener::bind(std::net::SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let options = ListenOptions {
        listener: "peer",
        pool: Pool::for_peers(100, &ConnectionMemory::unlimited()),
        handshake_timeout: DEADLINE,
        tls: None,
        meter: Arc::new(()),
    };
    let (sender, mut callers) = mpsc::unbounded_channel();
    let accepted =
        incoming(listener, options).map(move |connection: std::io::Result<Connection>| {
            connection.inspect(|connection| sender.send(connection.caller().clone()).unwrap())
        });
    let server = server_builder().add_routes(one.transport.routes());
    tokio::spawn(server.serve_with_incoming(accepted));
    let (mut streams, mut budgeted) = (Vec::new(), Vec::new());
    for node in [1_u64, 9, 2, 2, 2, 2] {
        let mut request = Request::new(tokio_stream::pending::<AppendEntriesRequest>());
        request.metadata_mut().insert(NODE_METADATA, node.into());
        let mut client = client(connect(&address, None).await.unwrap());
        streams.push((client.append_entries(request).await.unwrap(), client));
        budgeted.push(callers.recv().await.unwrap().is_budgeted());
    }
    assert_eq!(budgeted, [true, true, false, false, true, true]);
}
