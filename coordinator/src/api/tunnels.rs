//! The `Tunnels` gRPC service: relays a TCP connection to an agent, for a CLI that can't reach the
//! agent directly. Uploads pass through memory only, and never enter the Raft log.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use convoy_proto::v1;
use convoy_proto::v1::tunnels_server::Tunnels;
use futures::stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use super::{Api, ResponseStream, convert};
use crate::leader::{Event, StateRead};

/// The limit on open tunnels per coordinator. One job submission uses up to 16 at once.
const MAX_TUNNELS: usize = 256;
/// Applies to the client's first message, and to connecting to the agent.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of each relayed chunk. It is small so that Raft messages, which share this thread,
/// never wait long behind one.
const PART_BYTES: usize = 64 << 10;

pub(super) struct TunnelService {
    api: Api,
    permits: Arc<Semaphore>,
}

impl TunnelService {
    pub(super) fn new(api: Api) -> Self {
        let permits = Arc::new(Semaphore::new(MAX_TUNNELS));
        Self { api, permits }
    }

    /// Connects only to the address that the node's agent advertised.
    async fn connect(&self, node_id: String) -> Result<TcpStream, Status> {
        let node = convert::node_id(node_id)?;
        let node_request = |reply| Event::StaleRead(StateRead::Node { node, reply });
        let view = self.api.call_leader(node_request).await?.view;
        let unreachable = |reason: String| {
            let (node, address) = (&view.id, &view.copies_address);
            Status::failed_precondition(format!(
                "the coordinator can't reach node {node} at {address:?}: {reason}"
            ))
        };
        let address = view.copies_address.parse::<SocketAddr>();
        let address = address.map_err(|error| unreachable(error.to_string()))?;
        let connected = timeout(OPEN_TIMEOUT, TcpStream::connect(address)).await;
        let connected = connected.map_err(|_| unreachable("no answer".to_owned()))?;
        let socket = connected.map_err(|error| unreachable(error.to_string()))?;
        let _ = socket.set_nodelay(true);
        Ok(socket)
    }
}

#[tonic::async_trait]
impl Tunnels for TunnelService {
    type OpenStream = ResponseStream<v1::TunnelBytes>;

    async fn open(
        &self,
        request: Request<Streaming<v1::TunnelBytes>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        let permit = permit.map_err(|_| {
            Status::resource_exhausted(format!(
                "the coordinator is already relaying {MAX_TUNNELS} file transfers to nodes, which is its limit; try again later"
            ))
        })?;
        let mut parts = request.into_inner();
        let first = timeout(OPEN_TIMEOUT, parts.message()).await;
        let first = first.map_err(|_| {
            Status::deadline_exceeded(
                "timed out waiting for the client to send the id of the node to connect to",
            )
        })??;
        let socket = self.connect(first.unwrap_or_default().node_id).await?;
        let (from_agent, to_agent) = socket.into_split();
        tokio::spawn(forward(parts, to_agent));
        // The response stream owns the permit, so the tunnel counts as open until that stream ends.
        let responses = stream::unfold((from_agent, permit), |(mut from_agent, permit)| async {
            let mut part = v1::TunnelBytes::default();
            part.bytes.reserve(PART_BYTES);
            let read = from_agent.read_buf(&mut part.bytes).await.ok()?;
            (read > 0).then_some((Ok(part), (from_agent, permit)))
        });
        Ok(Response::new(Box::pin(responses)))
    }
}

async fn forward(mut parts: Streaming<v1::TunnelBytes>, mut to_agent: OwnedWriteHalf) {
    while let Ok(Some(part)) = parts.message().await {
        if to_agent.write_all(&part.bytes).await.is_err() {
            return;
        }
        // Raft runs on this thread too, so give it a turn after each chunk.
        tokio::task::yield_now().await;
    }
}
