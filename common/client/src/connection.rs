//! One connection to one coordinator.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use convoy_access::grpc::AuthenticatedChannel;
use convoy_access::tls::{ConnectError, Opener, Target};
use convoy_common::address::CoordinatorAddress;
use convoy_common::limits::VANISHED_COORDINATOR_MS;
use convoy_common::relay::RelayRequest;
use convoy_wire::sources::with_sources;
use tonic::transport::{Channel, Endpoint};

use crate::endpoints::Endpoints;
use crate::error::ClientError;
use crate::find::Failure;
use crate::{own_host, relay};

/// Opening a connection takes one round trip; a host that doesn't answer within this is tried again from the start.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Thousands of agents that turn to a new leader queue for its handshakes. Giving up early would waste what it has done for them.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A coordinator whose host vanished without a word is noticed after both together. That is less than the time that the next
/// leader gives agents and workers to come to it, twice its `silence_ms`, which its configuration must see to; with a
/// coordinator that is merely slow, a session that was given up is opened again.
const PING_PERIOD: Duration = Duration::from_millis(VANISHED_COORDINATOR_MS / 2);
const PING_TIMEOUT: Duration = Duration::from_millis(VANISHED_COORDINATOR_MS / 2);

/// A connection whose calls carry the credentials, if there are any. Clones share it.
pub type Connection = AuthenticatedChannel<Channel>;

/// One try to open a connection to a coordinator, with the credentials of `endpoints` and as these are reached.
pub(crate) async fn dial(
    address: &CoordinatorAddress,
    endpoints: &Endpoints,
) -> Result<Connection, Failure> {
    let endpoint = Endpoint::from_shared(address.socket_url())
        .map_err(|error| failure(address, error.into()))?
        .connect_timeout(HANDSHAKE_TIMEOUT)
        .http2_keep_alive_interval(PING_PERIOD * endpoints.slowdown())
        .keep_alive_timeout(PING_TIMEOUT * endpoints.slowdown())
        .keep_alive_while_idle(true);
    let target = Target::Coordinator(address);
    let connect = |opener: Opener| {
        (endpoints.credentials()).connect(&endpoint, target, opener.with_timeout(CONNECT_TIMEOUT))
    };
    let connected = match endpoints.relay() {
        None => match connect(Opener::tcp()).await {
            Ok(connection) => Ok(connection),
            Err(error) => match own_host::other_addresses(address).await {
                others if others.is_empty() => Err(error),
                others => {
                    let elsewhere =
                        connect(Opener::from_fn(move |_| own_host::connect(others.clone())));
                    // What its name led to says more than what was guessed.
                    elsewhere.await.map_err(|_| error)
                }
            },
        },
        Some(relay) => {
            connect(relay::opener(
                relay,
                RelayRequest::Coordinator(address.clone()),
            ))
            .await
        }
    };
    let connection = connected.map_err(|error| failure(address, error))?;
    Ok(match endpoints.forwarding() {
        Some(flag) => connection.forwarding_while(Arc::clone(flag)),
        None => connection,
    })
}

fn failure(address: &CoordinatorAddress, error: ConnectError) -> Failure {
    let message = with_sources(&error);
    match error {
        ConnectError::Untrusted(_) => Failure::Final(ClientError::Untrusted {
            address: address.clone(),
            message,
        }),
        ConnectError::Transport(error) if is_refused(&error) => Failure::Deserted { message },
        ConnectError::Transport(_) => Failure::Lost {
            message,
            sent: false,
        },
    }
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
