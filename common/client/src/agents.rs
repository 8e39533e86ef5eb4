//! Calls to agents themselves, at the address where they offer checkpoints.

use std::net::SocketAddr;
use std::time::Duration;

use convoy_access::grpc::AuthenticatedChannel;
use convoy_access::tls::{Credentials, Opener, Target};
use convoy_proto::v1;
use convoy_proto::v1::probes_client::ProbesClient;
use convoy_wire::sources::with_sources;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

/// Both ends ask so often whether the other is still there, and wait as long for the answer.
pub const PING_PERIOD: Duration = Duration::from_secs(5);
/// A node that does not answer within this is taken for one that can't be reached.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
/// For a measurement, with the agent's own try to connect.
const ANSWER_LIMIT: Duration = Duration::from_secs(15);

/// A connection to an agent of this cluster.
///
/// # Errors
/// Why there is none.
pub async fn connect(
    address: &str,
    credentials: &Credentials,
) -> Result<AuthenticatedChannel<Channel>, String> {
    let parsed: SocketAddr = address.parse().map_err(|_| {
        format!(
            "{address:?} is no address of an agent: is its copy_port in use, or its version older?"
        )
    })?;
    let endpoint =
        Endpoint::from_shared(format!("http://{parsed}")).map_err(|error| error.to_string())?;
    let endpoint = endpoint
        .connect_timeout(CONNECT_LIMIT)
        .http2_keep_alive_interval(PING_PERIOD)
        .keep_alive_timeout(PING_PERIOD);
    let connected = credentials
        .connect(&endpoint, Target::Node, Opener::tcp())
        .await;
    connected.map_err(|error| format!("{address} can't be reached: {}", with_sources(&error)))
}

/// An agent's time, in milliseconds of Unix time.
///
/// # Errors
/// Why it did not say.
pub async fn clock(address: &str, credentials: &Credentials) -> Result<u64, String> {
    let mut agent = ProbesClient::new(connect(address, credentials).await?);
    Ok(answer(agent.clock(v1::ClockRequest {})).await?.unix_ms)
}

/// Bytes a second from one agent to another, as the second measures them.
///
/// # Errors
/// Why they could not be measured.
pub async fn rate(from: &str, to: &str, credentials: &Credentials) -> Result<f64, String> {
    let mut agent = ProbesClient::new(connect(to, credentials).await?);
    Ok(answer(agent.measure(v1::MeasureRequest {
        from: from.to_owned(),
    }))
    .await?
    .bytes_per_second)
}

async fn answer<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, String> {
    match timeout(ANSWER_LIMIT, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) if status.code() == Code::Unimplemented => {
            Err("its agent is too old to measure links: upgrade it".to_owned())
        }
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err(format!("no answer within {} s", ANSWER_LIMIT.as_secs())),
    }
}
