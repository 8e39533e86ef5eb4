//! Sends gRPC calls to the current leader, with retries and deduplication of commands.

use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use convoy_access::grpc::is_protocol_mismatch;
use convoy_common::address::CoordinatorAddress;
use convoy_proto::v1;
use convoy_proto::v1::coordinators_client::CoordinatorsClient;
use tonic::{Response, Status};

use crate::connection::{Connection, dial};
use crate::endpoints::Endpoints;
use crate::error::{ClientError, is_connection_loss};
use crate::find::{AttemptError, Operation, try_until_leader};
use crate::random::random_u64;

/// The idempotency key of a command. A retry carries the same key, so the command runs only once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// Randomly generated.
    pub client_id: String,
    /// Counts the commands of this client, from 1.
    pub sequence: u64,
}

/// Calls the current leader: follows redirects from followers, fails over when a coordinator is
/// down, and retries while there is no leader. Clones share one connection and one client id.
#[derive(Clone, Debug)]
pub struct Caller {
    endpoints: Endpoints,
    cache: ConnectionCache,
    client: Arc<ClientState>,
    /// The coordinators that have responded, and whose protocol was not refused.
    checked: Arc<Mutex<Vec<CoordinatorAddress>>>,
}

/// The id and counter by which the state machine deduplicates a client's commands.
#[derive(Debug)]
struct ClientState {
    id: String,
    /// The number of the last command, locked while a command is in flight. Coordinators cache only
    /// a client's latest response, so its commands must not overlap.
    sequence: tokio::sync::Mutex<u64>,
}

/// The most recently opened connection, with its address.
#[derive(Clone, Debug, Default)]
struct ConnectionCache(Arc<Mutex<Option<(CoordinatorAddress, Connection)>>>);

impl Caller {
    /// Connects to any coordinator, retrying until one responds.
    ///
    /// # Errors
    /// If none responds within `timeout`.
    pub async fn connect(endpoints: &Endpoints, timeout: Duration) -> Result<Self, ClientError> {
        let caller = Self::new(endpoints.clone());
        let cache = &caller.cache;
        let connect = |address: CoordinatorAddress| async move {
            let connection = dial(&address, endpoints).await?;
            cache.insert(&address, connection);
            Ok(())
        };
        let (address, ()) =
            try_until_leader(endpoints, Operation::query("connect"), timeout, connect).await?;
        // The search recorded this coordinator as the leader, but it may be a follower.
        endpoints.clear_leader(&address);
        Ok(caller)
    }

    /// Creates a caller that connects on its first call.
    #[must_use]
    pub fn new(endpoints: Endpoints) -> Self {
        Self {
            endpoints,
            cache: ConnectionCache::default(),
            checked: Arc::default(),
            client: ClientState::new(),
        }
    }

    /// A separate client on the same connection. Its commands can run concurrently with this
    /// client's.
    #[must_use]
    pub fn with_new_client_id(&self) -> Self {
        Self {
            client: ClientState::new(),
            ..self.clone()
        }
    }

    #[must_use]
    pub fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    /// Sends a request that is safe to repeat, retrying for up to `timeout`. `description`
    /// completes "refused to ..." in error messages.
    ///
    /// # Errors
    /// If the leader rejects the request or can't be found.
    pub async fn query<T, Fut>(
        &self,
        description: &'static str,
        timeout: Duration,
        request: impl Fn(Connection) -> Fut,
    ) -> Result<T, ClientError>
    where
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let result = self
            .call(Operation::query(description), timeout, request)
            .await;
        result.map(|(_, response)| response)
    }

    /// Sends a command that runs only once, however often it is retried. A client's commands run
    /// sequentially.
    ///
    /// # Errors
    /// As [`Caller::query`]. If the leader can't be found, or rejects the command for an unrelated
    /// reason, an earlier attempt may still have been applied; the error mentions this.
    pub async fn command<T, Fut>(
        &self,
        description: &'static str,
        timeout: Duration,
        request: impl Fn(Connection, Origin) -> Fut,
    ) -> Result<T, ClientError>
    where
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let result = self
            .command_with_address(description, timeout, request)
            .await;
        result.map(|(_, response)| response)
    }

    pub(crate) async fn command_with_address<T, Fut>(
        &self,
        description: &'static str,
        timeout: Duration,
        request: impl Fn(Connection, Origin) -> Fut,
    ) -> Result<(CoordinatorAddress, T), ClientError>
    where
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let mut sequence = self.client.sequence.lock().await;
        *sequence += 1;
        let origin = Origin {
            client_id: self.client.id.clone(),
            sequence: *sequence,
        };
        let request = |connection| request(connection, origin.clone());
        self.call(Operation::command(description), timeout, request)
            .await
    }

    pub(crate) async fn call<T, Fut>(
        &self,
        operation: Operation,
        timeout: Duration,
        request: impl Fn(Connection) -> Fut,
    ) -> Result<(CoordinatorAddress, T), ClientError>
    where
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let request = &request;
        try_until_leader(&self.endpoints, operation, timeout, |address| async move {
            let connection = match self.cache.get(&address) {
                Some(connection) => connection,
                None => {
                    let connection = dial(&address, &self.endpoints).await?;
                    self.cache.insert(&address, connection.clone());
                    connection
                }
            };
            // If this call is cancelled halfway, the connection may be dead and must not be reused.
            let mut guard = ConnectionGuard {
                cache: &self.cache,
                address: &address,
                is_healthy: false,
            };
            let result = match self.check_protocol(&address, &connection).await {
                Ok(()) => request(connection).await.map(Response::into_inner),
                Err(status) => Err(status),
            };
            let result = result.map_err(|status| {
                AttemptError::from_status(&address, operation.description, &status)
            });
            guard.is_healthy = !matches!(result, Err(AttemptError::ConnectionLost { .. }));
            result
        })
        .await
    }

    /// Precedes the first request to a coordinator with one that changes nothing. One with
    /// protocol 2 would perform a request before its response showed the mismatch.
    async fn check_protocol(
        &self,
        address: &CoordinatorAddress,
        connection: &Connection,
    ) -> Result<(), Status> {
        if self.checked().contains(address) {
            return Ok(());
        }
        let mut client = CoordinatorsClient::new(connection.clone());
        match client.status(v1::StatusRequest { any: true }).await {
            Err(status) if is_protocol_mismatch(&status) => return Err(status),
            Err(status) if is_connection_loss(&status) => {}
            // The request itself will get any other error too, if it applies to it.
            Ok(_) | Err(_) => self.checked().push(address.clone()),
        }
        Ok(())
    }

    fn checked(&self) -> MutexGuard<'_, Vec<CoordinatorAddress>> {
        self.checked.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClientState {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            id: format!("{:016x}", random_u64()),
            sequence: tokio::sync::Mutex::new(0),
        })
    }
}

impl ConnectionCache {
    fn get(&self, address: &CoordinatorAddress) -> Option<Connection> {
        let cached = self.lock();
        let (cached_address, connection) = cached.as_ref()?;
        (cached_address == address).then(|| connection.clone())
    }

    fn insert(&self, address: &CoordinatorAddress, connection: Connection) {
        *self.lock() = Some((address.clone(), connection));
    }

    fn remove(&self, address: &CoordinatorAddress) {
        self.lock()
            .take_if(|(cached_address, _)| cached_address == address);
    }

    fn lock(&self) -> MutexGuard<'_, Option<(CoordinatorAddress, Connection)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes the connection from the cache on drop, unless it was marked healthy.
struct ConnectionGuard<'a> {
    cache: &'a ConnectionCache,
    address: &'a CoordinatorAddress,
    is_healthy: bool,
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        if !self.is_healthy {
            self.cache.remove(self.address);
        }
    }
}
