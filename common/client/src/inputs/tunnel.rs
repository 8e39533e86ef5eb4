//! A connection to an agent through a coordinator.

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

/// Sent at a time, so that a coordinator's other messages never wait long behind them.
const PART_BYTES: usize = 64 << 10;
/// Longer than the coordinator waits for the agent.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn opener(node: &NodeId, caller: &Caller) -> Opener {
    let (node, caller) = (node.to_string(), caller.clone());
    Opener::from_fn(move |_| {
        let (node, caller) = (node.clone(), caller.clone());
        async move {
            let call = move |connection| pipe(connection, node.clone());
            caller.ask("reach the node", OPEN_TIMEOUT, call).await
        }
    })
}

async fn pipe(connection: Connection, node_id: String) -> Result<Response<DuplexStream>, Status> {
    let (near, far) = tokio::io::duplex(4 * PART_BYTES);
    let (from_near, mut to_near) = tokio::io::split(far);
    let first = v1::TunnelBytes {
        node_id,
        bytes: Vec::new(),
    };
    let rest = stream::unfold(from_near, |mut from_near| async {
        let mut part = v1::TunnelBytes::default();
        part.bytes.reserve(PART_BYTES);
        let read = from_near.read_buf(&mut part.bytes).await.ok()?;
        (read > 0).then_some((part, from_near))
    });
    let parts = stream::iter([first]).chain(rest);
    let mut back = TunnelsClient::new(connection)
        .open(parts)
        .await?
        .into_inner();
    tokio::spawn(async move {
        while let Ok(Some(part)) = back.message().await {
            if to_near.write_all(&part.bytes).await.is_err() {
                break;
            }
        }
        let _ = to_near.shutdown().await;
    });
    Ok(Response::new(near))
}
