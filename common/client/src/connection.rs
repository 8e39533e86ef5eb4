//! Opens a gRPC connection to one coordinator and classifies connection errors.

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
use crate::find::AttemptError;
use crate::{own_host, relay};

/// A TCP connect takes one round trip; after this timeout the attempt starts over.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Long, because thousands of agents queue for TLS handshakes at a new leader. Giving up early
/// would waste the leader's work.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A coordinator that has vanished is detected after `PING_PERIOD + PING_TIMEOUT`. That sum must
/// stay below the time that a new leader gives agents and workers to reconnect, which is twice its
/// configured `silence_ms`. If the coordinator was merely slow, the session is simply reopened.
const PING_PERIOD: Duration = Duration::from_millis(VANISHED_COORDINATOR_MS / 2);
const PING_TIMEOUT: Duration = Duration::from_millis(VANISHED_COORDINATOR_MS / 2);

/// A connection whose calls carry the credentials, if there are any. Clones share it.
pub type Connection = AuthenticatedChannel<Channel>;

/// Makes one connection attempt, using the credentials and the relay (if any) of `endpoints`.
pub(crate) async fn dial(
    address: &CoordinatorAddress,
    endpoints: &Endpoints,
) -> Result<Connection, AttemptError> {
    let endpoint = Endpoint::from_shared(address.socket_url())
        .map_err(|error| classify_error(address, error.into()))?
        .connect_timeout(HANDSHAKE_TIMEOUT)
        .http2_keep_alive_interval(PING_PERIOD * endpoints.timeout_multiplier())
        .keep_alive_timeout(PING_TIMEOUT * endpoints.timeout_multiplier())
        .keep_alive_while_idle(true);
    let target = Target::Coordinator(address);
    let connect = |opener: Opener| {
        (endpoints.credentials()).connect(&endpoint, target, opener.with_timeout(CONNECT_TIMEOUT))
    };
    let connected = match endpoints.relay() {
        None => match connect(Opener::tcp()).await {
            Ok(connection) => Ok(connection),
            // The name may be this host's own and resolve only to loopback. If so, try the host's
            // other addresses.
            Err(error) => match own_host::fallback_addresses(address).await {
                local_addresses if local_addresses.is_empty() => Err(error),
                local_addresses => {
                    let fallback = connect(Opener::from_fn(move |_| {
                        own_host::connect(local_addresses.clone())
                    }));
                    // The error for the configured name is more useful than the fallback's.
                    fallback.await.map_err(|_| error)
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
    let connection = connected.map_err(|error| classify_error(address, error))?;
    Ok(match endpoints.forwarding() {
        Some(flag) => connection.forwarding_while(Arc::clone(flag)),
        None => connection,
    })
}

fn classify_error(address: &CoordinatorAddress, error: ConnectError) -> AttemptError {
    let message = with_sources(&error);
    match error {
        ConnectError::Untrusted(_) => AttemptError::Fatal(ClientError::Untrusted {
            address: address.clone(),
            message,
        }),
        ConnectError::Transport(error) if is_connection_refused(&error) => {
            AttemptError::NotListening { message }
        }
        ConnectError::Transport(_) => AttemptError::ConnectionLost {
            message,
            sent: false,
        },
    }
}

fn is_connection_refused(error: &(dyn Error + 'static)) -> bool {
    let matches_kind = |cause: &io::Error| cause.kind() == io::ErrorKind::ConnectionRefused;
    let mut causes = std::iter::successors(Some(error), |&cause| cause.source());
    causes.any(|cause| cause.downcast_ref().is_some_and(matches_kind))
}
