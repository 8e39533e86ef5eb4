//! Opens gRPC connections to the Raft service of other coordinators.

use std::time::Duration;

use convoy_access::grpc::AuthenticatedChannel;
use convoy_access::tls::{Credentials, Opener, Target};
use convoy_common::address::CoordinatorAddress;
use convoy_proto::raft::v1::raft_client::RaftClient;
use convoy_wire::sources::with_sources;
use tonic::transport::{Channel, Endpoint};

/// Connecting is retried after this timeout. Only the messages for that host are lost meanwhile.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A peer that silently vanished is detected and redialled after `PING_PERIOD + PING_TIMEOUT`.
/// Without pings, a connection may hang after a partition for as long as the partition lasted.
const PING_PERIOD: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// The HTTP/2 flow control window: enough for a few messages full of log entries.
pub(super) const WINDOW_BYTES: u32 = 4 << 20;

pub(super) type Client = RaftClient<AuthenticatedChannel<Channel>>;

pub(super) async fn dial(
    address: &CoordinatorAddress,
    credentials: &Credentials,
) -> Result<Client, String> {
    let endpoint = Endpoint::from_shared(address.socket_url())
        .map_err(|error| with_sources(&error))?
        .connect_timeout(CONNECT_TIMEOUT)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .http2_keep_alive_interval(PING_PERIOD)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true);
    let connected = credentials
        .connect(&endpoint, Target::Raft, Opener::tcp())
        .await;
    connected
        .map(RaftClient::new)
        .map_err(|error| with_sources(&error))
}
