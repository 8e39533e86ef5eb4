//! One connection to one coordinator.

use std::error::Error;
use std::io;
use std::time::Duration;

use convoy_access::grpc::Authenticated;
use convoy_common::address::CoordinatorAddress;
use convoy_common::limits::VANISHED_COORDINATOR_MS;
use convoy_common::relay::Opening;
use convoy_wire::sources::with_sources;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use crate::endpoints::Endpoints;
use crate::find::Failure;
use crate::{own_host, relay};

/// Opening a connection takes one round trip; a host that doesn't answer within this is tried again from the start.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A coordinator whose host vanished without a word is noticed after both together. That is less than the time that the next
/// leader gives agents and workers to come to it, twice its `silence_ms`, which its configuration must see to; with a
/// coordinator that is merely slow, a session that was given up is opened again.
const PING_PERIOD: Duration = Duration::from_millis(VANISHED_COORDINATOR_MS / 2);
const PING_TIMEOUT: Duration = Duration::from_millis(VANISHED_COORDINATOR_MS / 2);

/// A connection whose calls prove the cluster key, if there is one. Clones share it.
pub type Connection = Authenticated<Channel>;

/// One try to open a connection to a coordinator, with the key of `endpoints` and as these are reached.
pub(crate) async fn dial(
    address: &CoordinatorAddress,
    endpoints: &Endpoints,
) -> Result<Connection, Failure> {
    let lost = |error: tonic::transport::Error| Failure::Lost {
        message: with_sources(&error),
        sent: false,
    };
    let endpoint = Endpoint::from_shared(address.to_string())
        .map_err(lost)?
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(PING_PERIOD)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true);
    let connected = match endpoints.relay() {
        None => match endpoint.connect().await {
            Ok(channel) => Ok(channel),
            Err(error) => match own_host::other_addresses(address).await {
                others if others.is_empty() => Err(error),
                others => {
                    let connect = move |_| own_host::connect(others.clone());
                    let elsewhere = endpoint.connect_with_connector(service_fn(connect)).await;
                    // What its name led to says more than what was guessed.
                    elsewhere.map_err(|_| error)
                }
            },
        },
        Some(relay) => {
            let coordinator = address.clone();
            let connect = move |_| relay::connect(relay, Opening::Coordinator(coordinator.clone()));
            endpoint.connect_with_connector(service_fn(connect)).await
        }
    };
    let channel = connected.map_err(|error| match is_refused(&error) {
        true => Failure::Deserted {
            message: with_sources(&error),
        },
        false => lost(error),
    })?;
    Ok(Authenticated::new(channel, endpoints.key().cloned()))
}

/// Whether the host answers that nobody listens there.
fn is_refused(error: &(dyn Error + 'static)) -> bool {
    let is_refusal = |cause: &io::Error| cause.kind() == io::ErrorKind::ConnectionRefused;
    let mut next = Some(error);
    while let Some(cause) = next {
        if cause.downcast_ref().is_some_and(is_refusal) {
            return true;
        }
        next = cause.source();
    }
    false
}
