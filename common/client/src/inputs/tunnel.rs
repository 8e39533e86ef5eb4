//! Tunnels a connection to an agent through a coordinator, for clients that can't reach the node.

use std::time::Duration;

use convoy_access::tls::Opener;
use convoy_common::ids::NodeId;
use convoy_proto::v1;
use convoy_proto::v1::tunnels_client::TunnelsClient;
use futures::{StreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tonic::{Response, Status};

use crate::caller::Caller;
use crate::connection::Connection;

/// Small enough that tunnel messages don't hold up a coordinator's other messages.
const PART_BYTES: usize = 64 << 10;
/// Longer than the coordinator waits for the agent.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn opener(node: &NodeId, caller: &Caller) -> Opener {
    let (node, caller) = (node.to_string(), caller.clone());
    Opener::from_fn(move |_| {
        let (node, caller) = (node.clone(), caller.clone());
        async move {
            let call = move |connection| open_tunnel(connection, node.clone());
            caller.query("reach the node", OPEN_TIMEOUT, call).await
        }
    })
}

/// Returns the client's end of an in-memory pipe whose other end is connected to the gRPC stream.
/// The first message only names the node.
async fn open_tunnel(
    connection: Connection,
    node_id: String,
) -> Result<Response<DuplexStream>, Status> {
    let (client_end, tunnel_end) = tokio::io::duplex(4 * PART_BYTES);
    let (from_client, mut to_client) = tokio::io::split(tunnel_end);
    let first = v1::TunnelBytes {
        node_id,
        bytes: Vec::new(),
    };
    let rest = stream::unfold(from_client, |mut from_client| async {
        let mut part = v1::TunnelBytes::default();
        part.bytes.reserve(PART_BYTES);
        let read = from_client.read_buf(&mut part.bytes).await.ok()?;
        (read > 0).then_some((part, from_client))
    });
    let parts = stream::iter([first]).chain(rest);
    let mut incoming = TunnelsClient::new(connection)
        .open(parts)
        .await?
        .into_inner();
    tokio::spawn(async move {
        while let Ok(Some(part)) = incoming.message().await {
            if to_client.write_all(&part.bytes).await.is_err() {
                break;
            }
        }
        let _ = to_client.shutdown().await;
    });
    Ok(Response::new(client_end))
}
