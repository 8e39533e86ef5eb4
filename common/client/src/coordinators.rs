//! Client for managing the coordinators' Raft group: status, membership and leadership.

use std::time::Duration;

use convoy_common::address::CoordinatorAddress;
use convoy_proto::v1;
use convoy_proto::v1::coordinators_client::CoordinatorsClient as Stub;

use crate::caller::Caller;
use crate::error::ClientError;

/// Allows for a leadership transfer and an election. The commit itself takes milliseconds.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// How long `status` searches for a leader before it falls back to any coordinator.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// All calls are idempotent.
#[derive(Clone, Debug)]
pub struct CoordinatorsClient {
    caller: Caller,
}

impl CoordinatorsClient {
    #[must_use]
    pub fn new(caller: Caller) -> Self {
        Self { caller }
    }

    /// The coordinators' status according to the leader or, without one, to any coordinator.
    ///
    /// # Errors
    /// If no coordinator responds.
    pub async fn status(&self) -> Result<v1::StatusReply, ClientError> {
        match self.query_status(false, LEADER_TIMEOUT).await {
            Err(ClientError::Unreachable(_)) => self.query_status(true, CALL_TIMEOUT).await,
            result => result,
        }
    }

    /// The status according to the first coordinator that responds, which may be a follower.
    ///
    /// # Errors
    /// If no coordinator responds.
    pub async fn local_status(&self) -> Result<v1::StatusReply, ClientError> {
        self.query_status(true, CALL_TIMEOUT).await
    }

    async fn query_status(
        &self,
        allow_follower: bool,
        timeout: Duration,
    ) -> Result<v1::StatusReply, ClientError> {
        let call = |connection| async move {
            Stub::new(connection)
                .status(v1::StatusRequest {
                    any: allow_follower,
                })
                .await
        };
        self.caller
            .query("show the coordinators", timeout, call)
            .await
    }

    /// Adds a coordinator, which votes as soon as it has caught up.
    ///
    /// # Errors
    /// If the leader rejects the request or can't be found.
    pub async fn add(&self, id: u64, address: &CoordinatorAddress) -> Result<(), ClientError> {
        let request = v1::AddRequest {
            id,
            address: address.to_string(),
        };
        let add = |connection| async { Stub::new(connection).add(request.clone()).await };
        self.caller
            .query("add a coordinator", CALL_TIMEOUT, add)
            .await?;
        Ok(())
    }

    /// Removes a coordinator permanently.
    ///
    /// # Errors
    /// If the leader rejects the request or can't be found.
    pub async fn remove(&self, id: u64) -> Result<(), ClientError> {
        let remove = |connection| async move {
            Stub::new(connection).remove(v1::RemoveRequest { id }).await
        };
        self.caller
            .query("remove a coordinator", CALL_TIMEOUT, remove)
            .await?;
        Ok(())
    }

    /// Performs the next step of replacing a coordinator. Returns what the replacement is waiting
    /// for, or `None` when it is complete.
    ///
    /// # Errors
    /// If the leader rejects the request or can't be found.
    pub async fn replace(
        &self,
        old_id: u64,
        new_id: u64,
        address: &CoordinatorAddress,
    ) -> Result<Option<String>, ClientError> {
        let request = v1::ReplaceRequest {
            old_id,
            new_id,
            address: address.to_string(),
        };
        let replace = |connection| async { Stub::new(connection).replace(request.clone()).await };
        let reply = self
            .caller
            .query("replace a coordinator", CALL_TIMEOUT, replace)
            .await?;
        Ok((!reply.is_done).then_some(reply.waits_for))
    }

    /// Transfers leadership to `to`, by default to the most up-to-date follower. Returns the new
    /// leader.
    ///
    /// # Errors
    /// If the leader rejects the request or can't be found, or no coordinator takes over.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, ClientError> {
        let transfer = |connection| async move {
            Stub::new(connection)
                .transfer_leader(v1::TransferLeaderRequest { to })
                .await
        };
        let reply = self
            .caller
            .query("transfer leadership", CALL_TIMEOUT, transfer)
            .await?;
        Ok(reply.leader)
    }

    /// Makes the leader send a test message to each of its webhooks.
    ///
    /// # Errors
    /// If the leader rejects the request or can't be found.
    pub async fn test_webhooks(&self) -> Result<v1::TestWebhooksReply, ClientError> {
        let test = |connection| async {
            let request = v1::TestWebhooksRequest {};
            Stub::new(connection).test_webhooks(request).await
        };
        // The call may be slow, since the leader may wait for a webhook to time out. The usual
        // leader search would then abandon it and retry, sending the messages twice. So find the
        // leader first, and call only that address.
        self.query_status(false, CALL_TIMEOUT).await?;
        let endpoints = self.caller.endpoints();
        let leader = endpoints.leader().map(|leader| endpoints.only(leader));
        let (caller, timeout) = (leader.map(Caller::new), 2 * CALL_TIMEOUT);
        let caller = caller.as_ref().unwrap_or(&self.caller);
        caller.query("test the webhooks", timeout, test).await
    }
}
