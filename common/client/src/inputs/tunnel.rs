//! A connection to an agent through a coordinator.

use std::io;
use std::time::Duration;

use convoy_common::ids::NodeId;
use convoy_proto::v1;
use convoy_proto::v1::tunnels_client::TunnelsClient;
use convoy_wire::sources::with_sources;
use futures::{StreamExt, stream};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};
use tower::service_fn;

use super::TransferError;
use crate::caller::Caller;
use crate::connection::Connection;

/// Sent at a time, so that a coordinator's other messages never wait long behind them.
const PART_BYTES: usize = 64 << 10;
/// Longer than the coordinator waits for the agent.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// A channel with the settings of `endpoint`. Once broken it stays so.
pub(super) async fn open(
    node: &NodeId,
    endpoint: Endpoint,
    caller: &Caller,
) -> Result<Channel, TransferError> {
    let call = |connection| pipe(connection, node.to_string());
    let pipe = caller.ask("reach the node", OPEN_TIMEOUT, call).await;
    let mut pipe = Some(pipe.map_err(|error| TransferError::Unreachable(error.to_string()))?);
    let connect = move |_| {
        let pipe = pipe
            .take()
            .ok_or_else(|| io::Error::other("the tunnel broke"));
        std::future::ready(pipe.map(TokioIo::new))
    };
    let channel = endpoint.connect_with_connector(service_fn(connect)).await;
    channel.map_err(|error| TransferError::Unreachable(with_sources(&error)))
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
