//! Passes a connection on to an agent, for a command line that can't reach it. Uploads go through
//! memory only, and never near the log.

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

use super::{Answers, Api, convert};
use crate::leader::{ClientRequest, Event};

/// Open at the same time: a submission takes up to 16.
const MAX_TUNNELS: usize = 256;
/// For the first message, and for the agent to accept.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Read at a time, so that the log's messages never wait long behind them.
const PART_BYTES: usize = 64 << 10;

/// The tunnels of one coordinator.
pub(super) struct TunnelService {
    api: Api,
    open: Arc<Semaphore>,
}

impl TunnelService {
    pub(super) fn new(api: Api) -> Self {
        let open = Arc::new(Semaphore::new(MAX_TUNNELS));
        Self { api, open }
    }

    /// Only to where an agent of the cluster said that it listens.
    async fn connect(&self, node_id: String) -> Result<TcpStream, Status> {
        let node = convert::node_id(node_id)?;
        let ask = |reply| Event::StaleRead(ClientRequest::Node { node, reply });
        let view = self.api.ask(ask).await?.view;
        let unreachable = |why: String| {
            let (node, address) = (&view.id, &view.copies_address);
            Status::failed_precondition(format!(
                "the coordinator can't reach node {node} at {address:?}: {why}"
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
    type OpenStream = Answers<v1::TunnelBytes>;

    async fn open(
        &self,
        request: Request<Streaming<v1::TunnelBytes>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        let permit = Arc::clone(&self.open).try_acquire_owned();
        let permit = permit.map_err(|_| {
            Status::resource_exhausted(format!("{MAX_TUNNELS} tunnels are open; try again later"))
        })?;
        let mut parts = request.into_inner();
        let first = timeout(OPEN_TIMEOUT, parts.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no node was named"))??;
        let socket = self.connect(first.unwrap_or_default().node_id).await?;
        let (from_agent, to_agent) = socket.into_split();
        tokio::spawn(forward(parts, to_agent));
        let back = stream::unfold((from_agent, permit), |(mut from_agent, permit)| async {
            let mut part = v1::TunnelBytes::default();
            part.bytes.reserve(PART_BYTES);
            let read = from_agent.read_buf(&mut part.bytes).await.ok()?;
            (read > 0).then_some((Ok(part), (from_agent, permit)))
        });
        Ok(Response::new(Box::pin(back)))
    }
}

async fn forward(mut parts: Streaming<v1::TunnelBytes>, mut to_agent: OwnedWriteHalf) {
    while let Ok(Some(part)) = parts.message().await {
        if to_agent.write_all(&part.bytes).await.is_err() {
            return;
        }
        // The log runs on this thread too.
        tokio::task::yield_now().await;
    }
}
