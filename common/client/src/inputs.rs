//! Calls to the input store of a node, by other agents and by `convoy submit`.

mod error;
mod streams;
mod tunnel;

use std::sync::Arc;
use std::time::Duration;

use convoy_access::tls::{Credentials, Opener, Target};
use convoy_common::ids::NodeId;
use convoy_common::inputs::{Digest, InputKind, InputSource};
use convoy_common::relay::RelayRequest;
use convoy_inputs::{Claim, FileList, PinnedFiles, Progress, Wanted};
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
pub use streams::{WINDOW_BYTES, batches, collect, on_thread, parts, receive, wanted_files};

/// For a connection, and for an answer that needs no work.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// After this, a way through a coordinator is tried beside the direct one.
const HEAD_START: Duration = Duration::from_millis(300);
/// Long, because a ping queues behind the data on a slow uplink.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// For a transfer in which nothing moves.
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
    /// Connects to the agent itself, with the credentials of `endpoints` and through their relay, if any.
    ///
    /// # Errors
    /// If it can't be reached, or is that of another node.
    pub async fn connect(
        source: &InputSource,
        endpoints: &Endpoints,
    ) -> Result<Self, TransferError> {
        let opener = match endpoints.relay().zip(source.address.parse().ok()) {
            None => Opener::tcp(),
            Some((relay, node)) => relay::opener(relay, RelayRequest::Worker(node)),
        };
        Self::greet(
            source,
            endpoint(&source.address)?,
            endpoints.credentials(),
            opener,
        )
        .await
    }

    /// Connects to the agent, or through a coordinator where that fails or takes long.
    ///
    /// # Errors
    /// If neither works.
    pub async fn connect_any_way(
        source: &InputSource,
        caller: &Caller,
        credentials: &Credentials,
    ) -> Result<Self, TransferError> {
        let endpoint = endpoint(&source.address)?;
        let tunnelled = || {
            let endpoint = endpoint
                .clone()
                .connect_timeout(tunnel::OPEN_TIMEOUT + CONNECT_TIMEOUT);
            Self::greet(
                source,
                endpoint,
                credentials,
                tunnel::opener(&source.node, caller),
            )
        };
        let mut direct = Box::pin(Self::greet(
            source,
            endpoint.clone(),
            credentials,
            Opener::tcp(),
        ));
        match timeout(HEAD_START, &mut direct).await {
            Ok(Ok(store)) => Ok(store),
            Ok(Err(_)) => tunnelled().await,
            Err(_) => match select(direct, Box::pin(tunnelled())).await {
                Either::Left((Ok(store), _)) | Either::Right((Ok(store), _)) => Ok(store),
                Either::Left((Err(_), tunnelled)) => tunnelled.await,
                Either::Right((Err(_), direct)) => direct.await,
            },
        }
    }

    /// An address such as 127.0.0.1 may mean another node here than in the cluster.
    async fn greet(
        source: &InputSource,
        endpoint: Endpoint,
        credentials: &Credentials,
        opener: Opener,
    ) -> Result<Self, TransferError> {
        let connection = credentials
            .connect(&endpoint, Target::Node, opener)
            .await
            .map_err(|error| {
                let (address, why) = (&source.address, with_sources(&error));
                TransferError::Unreachable(format!("{address} can't be reached: {why}"))
            })?;
        let store = Self {
            source: source.clone(),
            stub: InputsClient::new(connection),
        };
        let other = store.look(Digest([0; 32])).await?.node_id;
        match other == source.node.as_str() {
            true => Ok(store),
            false => Err(TransferError::Unreachable(format!(
                "node {other:?} answers at {}",
                source.address
            ))),
        }
    }

    /// Whose store it is.
    #[must_use]
    pub fn node(&self) -> &NodeId {
        &self.source.node
    }

    /// How other nodes reach it.
    #[must_use]
    pub fn source(&self) -> &InputSource {
        &self.source
    }

    /// How much of an input it has.
    ///
    /// # Errors
    /// If it does not answer.
    pub async fn look(&self, id: Digest) -> Result<v1::LookReply, TransferError> {
        within(
            CONNECT_TIMEOUT * 2,
            self.stub.clone().look(look_request(id)),
        )
        .await
    }

    /// Whether the node has what a spec names.
    ///
    /// # Errors
    /// If it does not answer within `limit`.
    pub async fn find(
        &self,
        spec_json: &str,
        kind: InputKind,
        limit: Duration,
    ) -> Result<v1::FindReply, TransferError> {
        let (spec_json, kind) = (spec_json.to_owned(), wire::kind(kind));
        within(
            limit,
            self.stub.clone().find(v1::FindRequest { spec_json, kind }),
        )
        .await
    }

    /// Has the node list what a spec names there. `sources` hold the spec's network.
    ///
    /// # Errors
    /// If the node can't use it, or makes no progress.
    pub async fn survey(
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
        let work = within(STALL_TIMEOUT, self.stub.clone().survey(request)).await?;
        self.follow(work, progress).await
    }

    /// Has the node fetch an input from `sources`.
    ///
    /// # Errors
    /// If it can't, or makes no progress.
    pub async fn fetch(
        &self,
        id: Digest,
        sources: &[InputSource],
        progress: &Progress,
    ) -> Result<(), TransferError> {
        let (id, sources) = (id.0.to_vec(), wire::sources(sources));
        let mut stub = self.stub.clone();
        let work = within(STALL_TIMEOUT, stub.fetch(v1::FetchRequest { id, sources })).await?;
        self.follow(work, progress).await.map(drop)
    }

    /// The file list of an input.
    ///
    /// # Errors
    /// If the node lacks it.
    pub async fn read_list(
        &self,
        id: Digest,
        progress: &Progress,
    ) -> Result<FileList, TransferError> {
        let parts = within(STALL_TIMEOUT, self.stub.clone().read_list(look_request(id))).await?;
        let bytes = collect(parts, progress).await?;
        match on_thread(|| FileList::parse(bytes)).await {
            Ok(list) if list.id() == id => Ok(list),
            Ok(_) | Err(_) => Err(TransferError::Refused("it sent another list".to_owned())),
        }
    }

    /// What [`Stamps::extend`](convoy_inputs::Stamps::extend) takes; nothing if it can't be had.
    pub async fn read_stamps(&self, key: Digest, progress: &Progress) -> Vec<u8> {
        let parts = within(
            STALL_TIMEOUT,
            self.stub.clone().read_stamps(look_request(key)),
        )
        .await;
        match parts {
            Ok(parts) => collect(parts, progress).await.unwrap_or_default(),
            Err(_) => Vec::new(),
        }
    }

    /// Has the node make room for an input. Returns what it lacks of that.
    ///
    /// # Errors
    /// If it has too little room.
    pub async fn reserve(&self, files: &Arc<PinnedFiles>) -> Result<Wanted, TransferError> {
        let list = parts(Arc::clone(files), |files| files.list().as_bytes());
        let wanted = within(RESERVE_TIMEOUT, self.stub.clone().reserve(list)).await?;
        Ok(Wanted::from_bitmap(&wanted.bitmap, &wanted.offsets))
    }

    /// Sends the `wanted` files. Returns what the node still lacks.
    ///
    /// # Errors
    /// If the transfer breaks off; what has arrived stays.
    pub async fn write(
        &self,
        files: &Arc<PinnedFiles>,
        wanted: Wanted,
        progress: &Arc<Progress>,
    ) -> Result<Wanted, TransferError> {
        let first = v1::FileBatch {
            id: files.list().id().0.to_vec(),
            ..Default::default()
        };
        let sent = Arc::clone(progress);
        let rest = batches(Arc::clone(files), wanted).map(move |batch| {
            let _ = sent.advance(batch.data.len() as u64);
            batch
        });
        let mut stub = self.stub.clone();
        let written = stub.write(tokio_stream::once(first).chain(rest));
        let wanted = tokio::select! {
            wanted = written => wanted?.into_inner(),
            () = stalled(progress) => return Err(stall()),
        };
        Ok(Wanted::from_bitmap(&wanted.bitmap, &wanted.offsets))
    }

    /// Brings those of the `wanted` files into `claim` that the node has.
    ///
    /// # Errors
    /// If the transfer breaks off; what has arrived stays.
    pub async fn read(
        &self,
        claim: &Arc<Claim>,
        files: &Arc<PinnedFiles>,
        wanted: Wanted,
        progress: &Arc<Progress>,
    ) -> Result<(), TransferError> {
        let request = wanted_files(claim.id(), &wanted);
        let batches = within(STALL_TIMEOUT, self.stub.clone().read(request)).await?;
        receive(batches, claim, files, wanted, progress).await
    }

    /// Shows work on the node as `progress`, until it names its input.
    async fn follow(
        &self,
        mut work: Streaming<v1::InputWork>,
        progress: &Progress,
    ) -> Result<Digest, TransferError> {
        let followed = async {
            let mut moves = 0;
            while let Some(state) = work.message().await? {
                if let Ok(id) = wire::parse_digest(&state.id) {
                    return Ok(id);
                }
                let what = format!("waiting for node {}, which is {}", self.node(), state.stage);
                progress.mirror(&what, state.done_bytes, state.total_bytes);
                if std::mem::replace(&mut moves, state.moves) != moves {
                    progress.advance(0)?;
                }
            }
            Err(TransferError::Unreachable("its agent has ended".to_owned()))
        };
        tokio::select! {
            id = followed => id,
            () = stalled(progress) => Err(stall()),
        }
    }
}

fn endpoint(address: &str) -> Result<Endpoint, TransferError> {
    let wrong = || {
        TransferError::Refused(format!(
            "{address:?} is no address of an agent: is its copy_port in use?"
        ))
    };
    let address: std::net::SocketAddr = address.parse().map_err(|_| wrong())?;
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| wrong())?;
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .http2_keep_alive_interval(crate::agents::PING_PERIOD)
        .keep_alive_timeout(PING_TIMEOUT))
}

fn look_request(id: Digest) -> v1::LookRequest {
    v1::LookRequest { id: id.0.to_vec() }
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, TransferError> {
    let silent = |_| TransferError::Unreachable(format!("no answer within {} s", limit.as_secs()));
    Ok(timeout(limit, call).await.map_err(silent)??.into_inner())
}

/// Ends when `progress` has not moved for [`STALL_TIMEOUT`].
async fn stalled(progress: &Progress) {
    loop {
        let moves = progress.moves();
        sleep(STALL_TIMEOUT).await;
        if progress.moves() == moves {
            return;
        }
    }
}

fn stall() -> TransferError {
    TransferError::Unreachable(format!("nothing moved for {} s", STALL_TIMEOUT.as_secs()))
}
