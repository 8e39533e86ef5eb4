//! Direct gRPC calls to a node's agent, such as clock and bandwidth probes. They use the address on
//! which the agent serves checkpoints.

use std::net::SocketAddr;
use std::time::Duration;

use convoy_access::grpc::AuthenticatedChannel;
use convoy_access::tls::{Credentials, Opener, Target};
use convoy_proto::v1;
use convoy_proto::v1::probes_client::ProbesClient;
use convoy_wire::sources::with_sources;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

/// The keep-alive ping interval, and the ping timeout, on both ends.
pub const PING_PERIOD: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Allows for a bandwidth measurement, including the agent's own connection attempt.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Connects to an agent of this cluster.
///
/// # Errors
/// If the address is invalid or the connection fails.
pub async fn connect(
    address: &str,
    credentials: &Credentials,
) -> Result<AuthenticatedChannel<Channel>, String> {
    let parsed: SocketAddr = address.parse().map_err(|_| {
        format!("{address:?} is not a valid agent address; the agent's copy_port may be in use")
    })?;
    let endpoint =
        Endpoint::from_shared(format!("http://{parsed}")).map_err(|error| error.to_string())?;
    let endpoint = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(PING_PERIOD)
        .keep_alive_timeout(PING_PERIOD);
    let connected = credentials
        .connect(&endpoint, Target::Node, Opener::tcp())
        .await;
    connected.map_err(|error| format!("{address} can't be reached: {}", with_sources(&error)))
}

/// Returns an agent's current time in Unix milliseconds.
///
/// # Errors
/// If the call fails.
pub async fn read_clock(address: &str, credentials: &Credentials) -> Result<u64, String> {
    let mut agent = ProbesClient::new(connect(address, credentials).await?);
    Ok(await_response(agent.clock(v1::ClockRequest {}))
        .await?
        .unix_ms)
}

/// Returns the bytes per second from agent `from` to agent `to`, as measured by `to`.
///
/// # Errors
/// If the measurement fails.
pub async fn measure_bandwidth(
    from: &str,
    to: &str,
    credentials: &Credentials,
) -> Result<f64, String> {
    let mut agent = ProbesClient::new(connect(to, credentials).await?);
    Ok(await_response(agent.measure(v1::MeasureRequest {
        from: from.to_owned(),
    }))
    .await?
    .bytes_per_second)
}

async fn await_response<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, String> {
    match timeout(RESPONSE_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err(format!("no answer within {} s", RESPONSE_TIMEOUT.as_secs())),
    }
}
