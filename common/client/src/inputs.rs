//! Client for a node's store of job inputs (networks, starting weights and data). Used by other
//! agents and by `convoy submit`.
//!
//! An input is a list of files with their hashes; its id is the hash of that list. A few gRPC names
//! differ from the ones here: `Look` is `lookup`, `Survey` is `scan`, and "wanted" files are
//! missing files.

mod error;
mod streams;
mod tunnel;

use std::sync::Arc;
use std::time::Duration;

use convoy_access::tls::{Credentials, Opener, Target};
use convoy_common::ids::NodeId;
use convoy_common::inputs::{Digest, InputKind, InputSource};
use convoy_common::relay::RelayRequest;
use convoy_inputs::{Claim, FileList, MissingFiles, PinnedFiles, Progress};
use convoy_proto::v1;
use convoy_proto::v1::inputs_client::InputsClient;
use convoy_wire::inputs as wire;
use convoy_wire::sources::with_sources;
use futures::future::{Either, select};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt;
use tonic::transport::Endpoint;
use tonic::{Status, Streaming};

use crate::caller::Caller;
use crate::connection::Connection;
use crate::endpoints::Endpoints;
use crate::relay;

pub use error::TransferError;
pub use streams::{
    WINDOW_BYTES, collect_chunks, receive, run_on_thread, stream_batches, stream_chunks,
    wanted_to_proto,
};

/// For connecting, and for calls that return immediately.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// After this delay, a tunnel through a coordinator is raced against the direct connection.
const TUNNEL_DELAY: Duration = Duration::from_millis(300);
/// Long, because a ping queues behind the data on a slow uplink.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// A transfer fails after this long without progress.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// A node may have to evict a million files first, or wait for another transfer that does.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(600);

/// A connection to the store of one node. Clones share it.
#[derive(Clone, Debug)]
pub struct RemoteStore {
    source: InputSource,
    stub: InputsClient<Connection>,
}

impl RemoteStore {
    /// Connects directly to the agent, using the credentials and the relay (if any) of `endpoints`.
    ///
    /// # Errors
    /// If the agent can't be reached or belongs to another node.
    pub async fn connect(
        source: &InputSource,
        endpoints: &Endpoints,
    ) -> Result<Self, TransferError> {
        let opener = match (endpoints.relay(), source.address.parse()) {
            (Some(relay), Ok(node)) => relay::opener(relay, RelayRequest::Worker(node)),
            (None, _) | (_, Err(_)) => Opener::tcp(),
        };
        Self::connect_and_verify(
            source,
            endpoint(&source.address)?,
            endpoints.credentials(),
            opener,
        )
        .await
    }

    /// Connects directly to the agent, or tunnels through a coordinator if that fails or is slow.
    ///
    /// # Errors
    /// If neither works.
    pub async fn connect_or_tunnel(
        source: &InputSource,
        caller: &Caller,
        credentials: &Credentials,
    ) -> Result<Self, TransferError> {
        let endpoint = endpoint(&source.address)?;
        let tunnelled = || {
            let endpoint = endpoint
                .clone()
                .connect_timeout(tunnel::OPEN_TIMEOUT + CONNECT_TIMEOUT);
            Self::connect_and_verify(
                source,
                endpoint,
                credentials,
                tunnel::opener(&source.node, caller),
            )
        };
        let mut direct = Box::pin(Self::connect_and_verify(
            source,
            endpoint.clone(),
            credentials,
            Opener::tcp(),
        ));
        match timeout(TUNNEL_DELAY, &mut direct).await {
            Ok(Ok(store)) => Ok(store),
            Ok(Err(_)) => tunnelled().await,
            // The direct connection is slow: race it against the tunnel. The first success wins.
            Err(_) => match select(direct, Box::pin(tunnelled())).await {
                Either::Left((Ok(store), _)) | Either::Right((Ok(store), _)) => Ok(store),
                Either::Left((Err(_), tunnelled)) => tunnelled.await,
                Either::Right((Err(_), direct)) => direct.await,
            },
        }
    }

    /// Connects and checks the node's id, because an address such as 127.0.0.1 may reach a
    /// different node from here than inside the cluster.
    async fn connect_and_verify(
        source: &InputSource,
        endpoint: Endpoint,
        credentials: &Credentials,
        opener: Opener,
    ) -> Result<Self, TransferError> {
        let connection = credentials
            .connect(&endpoint, Target::Node, opener)
            .await
            .map_err(|error| {
                let (address, reason) = (&source.address, with_sources(&error));
                TransferError::Unreachable(format!("{address} can't be reached: {reason}"))
            })?;
        let store = Self {
            source: source.clone(),
            stub: InputsClient::new(connection),
        };
        // Every lookup reply contains the node's id, so any input id will do.
        let any_input = Digest([0; 32]);
        let actual_node = store.lookup(any_input).await?.node_id;
        match actual_node == source.node.as_str() {
            true => Ok(store),
            false => Err(TransferError::Unreachable(format!(
                "a different node, {actual_node:?}, answers at {}",
                source.address
            ))),
        }
    }

    #[must_use]
    pub fn node(&self) -> &NodeId {
        &self.source.node
    }

    /// The node's id and the address at which other nodes reach it.
    #[must_use]
    pub fn source(&self) -> &InputSource {
        &self.source
    }

    /// Queries how much of an input the node has.
    ///
    /// # Errors
    /// If the node does not respond.
    pub async fn lookup(&self, id: Digest) -> Result<v1::LookReply, TransferError> {
        call_with_timeout(
            CONNECT_TIMEOUT * 2,
            self.stub.clone().look(lookup_request(id)),
        )
        .await
    }

    /// Queries whether the node has the files that a spec refers to.
    ///
    /// # Errors
    /// If the node does not respond within `limit`.
    pub async fn find(
        &self,
        spec_json: &str,
        kind: InputKind,
        limit: Duration,
    ) -> Result<v1::FindReply, TransferError> {
        let (spec_json, kind) = (spec_json.to_owned(), wire::kind(kind));
        call_with_timeout(
            limit,
            self.stub.clone().find(v1::FindRequest { spec_json, kind }),
        )
        .await
    }

    /// Asks the node to list and hash the files that a spec refers to, and returns the id of the
    /// resulting input. `sources` are the nodes that hold the spec's network.
    ///
    /// # Errors
    /// If the node can't use the files, or stalls.
    pub async fn scan(
        &self,
        spec_json: &str,
        kind: InputKind,
        sources: &[InputSource],
        progress: &Progress,
    ) -> Result<Digest, TransferError> {
        let request = v1::SurveyRequest {
            spec_json: spec_json.to_owned(),
            kind: wire::kind(kind),
            sources: wire::sources(sources),
        };
        let updates = call_with_timeout(STALL_TIMEOUT, self.stub.clone().survey(request)).await?;
        self.follow_progress(updates, progress).await
    }

    /// Asks the node to download an input from `sources`.
    ///
    /// # Errors
    /// If the fetch fails or stalls.
    pub async fn fetch(
        &self,
        id: Digest,
        sources: &[InputSource],
        progress: &Progress,
    ) -> Result<(), TransferError> {
        let (id, sources) = (id.0.to_vec(), wire::sources(sources));
        let mut stub = self.stub.clone();
        let updates =
            call_with_timeout(STALL_TIMEOUT, stub.fetch(v1::FetchRequest { id, sources })).await?;
        self.follow_progress(updates, progress).await.map(drop)
    }

    /// Downloads the file list of an input, and verifies it against `id`.
    ///
    /// # Errors
    /// If the node lacks it.
    pub async fn read_list(
        &self,
        id: Digest,
        progress: &Progress,
    ) -> Result<FileList, TransferError> {
        let parts = call_with_timeout(
            STALL_TIMEOUT,
            self.stub.clone().read_list(lookup_request(id)),
        )
        .await?;
        let bytes = collect_chunks(parts, progress).await?;
        match run_on_thread(|| FileList::parse(bytes)).await {
            Ok(list) if list.id() == id => Ok(list),
            Ok(_) | Err(_) => Err(TransferError::Rejected(
                "the node sent the wrong file list".to_owned(),
            )),
        }
    }

    /// Downloads the node's cached file hashes, for
    /// [`Stamps::extend`](convoy_inputs::Stamps::extend). Empty on any error.
    pub async fn read_stamps(&self, key: Digest, progress: &Progress) -> Vec<u8> {
        let parts = call_with_timeout(
            STALL_TIMEOUT,
            self.stub.clone().read_stamps(lookup_request(key)),
        )
        .await;
        match parts {
            Ok(parts) => collect_chunks(parts, progress).await.unwrap_or_default(),
            Err(_) => Vec::new(),
        }
    }

    /// Asks the node to reserve space for an input. Returns the files that it lacks.
    ///
    /// # Errors
    /// If the node has too little free space.
    pub async fn reserve(&self, files: &Arc<PinnedFiles>) -> Result<MissingFiles, TransferError> {
        let list = stream_chunks(Arc::clone(files), |files| files.list().as_bytes());
        let reply = call_with_timeout(RESERVE_TIMEOUT, self.stub.clone().reserve(list)).await?;
        Ok(MissingFiles::from_bitmap(&reply.bitmap, &reply.offsets))
    }

    /// Uploads `missing_files`. Returns what the node still lacks.
    ///
    /// # Errors
    /// If the transfer is interrupted. Data already received is kept.
    pub async fn write(
        &self,
        files: &Arc<PinnedFiles>,
        missing_files: MissingFiles,
        progress: &Arc<Progress>,
    ) -> Result<MissingFiles, TransferError> {
        let header = v1::FileBatch {
            id: files.list().id().0.to_vec(),
            ..Default::default()
        };
        let send_progress = Arc::clone(progress);
        let batches = stream_batches(Arc::clone(files), missing_files).map(move |batch| {
            let _ = send_progress.advance(batch.data.len() as u64);
            batch
        });
        let mut stub = self.stub.clone();
        let upload = stub.write(tokio_stream::once(header).chain(batches));
        let reply = tokio::select! {
            reply = upload => reply?.into_inner(),
            () = wait_for_stall(progress) => return Err(stall_error()),
        };
        Ok(MissingFiles::from_bitmap(&reply.bitmap, &reply.offsets))
    }

    /// Downloads `missing_files` into the reservation `claim`, skipping any that the node lacks.
    ///
    /// # Errors
    /// If the transfer is interrupted. Data already received is kept.
    pub async fn read(
        &self,
        claim: &Arc<Claim>,
        files: &Arc<PinnedFiles>,
        missing_files: MissingFiles,
        progress: &Arc<Progress>,
    ) -> Result<(), TransferError> {
        let request = wanted_to_proto(claim.id(), &missing_files);
        let batches = call_with_timeout(STALL_TIMEOUT, self.stub.clone().read(request)).await?;
        receive(batches, claim, files, missing_files, progress).await
    }

    /// Copies the node's updates into `progress` until the node reports the finished input's id.
    async fn follow_progress(
        &self,
        mut updates: Streaming<v1::InputWork>,
        progress: &Progress,
    ) -> Result<Digest, TransferError> {
        let completion = async {
            let mut last_ticks = 0;
            while let Some(update) = updates.message().await? {
                if let Ok(id) = wire::parse_digest(&update.id) {
                    return Ok(id); // Only the final update has an id.
                }
                let (node, stage) = (self.node(), &update.stage);
                let description = format!("waiting for node {node}, which is {stage}");
                progress.mirror(&description, update.done_bytes, update.total_bytes);
                // `moves` is the node's `Progress::ticks`. If it changed, the node is still
                // working, so tick locally too, which holds off the stall timeout.
                if update.moves != last_ticks {
                    last_ticks = update.moves;
                    progress.advance(0)?;
                }
            }
            Err(TransferError::Unreachable(
                "the node's agent has stopped".to_owned(),
            ))
        };
        tokio::select! {
            id = completion => id,
            () = wait_for_stall(progress) => Err(stall_error()),
        }
    }
}

fn endpoint(address: &str) -> Result<Endpoint, TransferError> {
    let invalid_address = || {
        TransferError::Rejected(format!(
            "{address:?} is not a valid agent address; the agent's copy_port may be in use"
        ))
    };
    let address: std::net::SocketAddr = address.parse().map_err(|_| invalid_address())?;
    let endpoint =
        Endpoint::from_shared(format!("http://{address}")).map_err(|_| invalid_address())?;
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .http2_keep_alive_interval(crate::agents::PING_PERIOD)
        .keep_alive_timeout(PING_TIMEOUT))
}

fn lookup_request(id: Digest) -> v1::LookRequest {
    v1::LookRequest { id: id.0.to_vec() }
}

async fn call_with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, TransferError> {
    let timeout_error =
        |_| TransferError::Unreachable(format!("no answer within {} s", limit.as_secs()));
    Ok(timeout(limit, call)
        .await
        .map_err(timeout_error)??
        .into_inner())
}

/// Returns once `progress` has not advanced for [`STALL_TIMEOUT`].
async fn wait_for_stall(progress: &Progress) {
    loop {
        let ticks = progress.ticks();
        sleep(STALL_TIMEOUT).await;
        if progress.ticks() == ticks {
            return;
        }
    }
}

fn stall_error() -> TransferError {
    TransferError::Unreachable(format!("no progress for {} s", STALL_TIMEOUT.as_secs()))
}
