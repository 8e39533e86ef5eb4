//! Downloads a backup of the coordinators' replicated state from one coordinator.

use std::time::Duration;

use convoy_common::address::CoordinatorAddress;
use convoy_proto::v1;
use convoy_proto::v1::backups_client::BackupsClient;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use crate::caller::Caller;
use crate::error::ClientError;
use crate::find::Operation;

const OPERATION: &str = "take a backup";

/// Leaves time for an election.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Long, because a coordinator encodes its whole state before it sends the first part.
const PART_TIMEOUT: Duration = Duration::from_secs(120);

/// A backup file being streamed from one coordinator. The caller verifies the content.
#[derive(Debug)]
pub struct BackupDownload {
    address: CoordinatorAddress,
    parts: Streaming<v1::BackupPart>,
}

impl BackupDownload {
    /// Requests a backup from the leader or, with `stale`, from the first coordinator that
    /// responds.
    ///
    /// # Errors
    /// If the request is rejected or no coordinator is found.
    pub async fn start(caller: &Caller, stale: bool) -> Result<Self, ClientError> {
        let save = |connection| async move {
            let request = v1::SaveBackupRequest { stale };
            BackupsClient::new(connection).save(request).await
        };
        let call = caller.call(Operation::query(OPERATION), CALL_TIMEOUT, save);
        let (address, parts) = call.await?;
        Ok(Self { address, parts })
    }

    /// The next chunk, or `None` at the end.
    ///
    /// # Errors
    /// If the coordinator fails, or sends nothing for two minutes.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, ClientError> {
        let part = timeout(PART_TIMEOUT, self.parts.message()).await;
        let timeout_error =
            || Status::unavailable(format!("no data received for {PART_TIMEOUT:?}"));
        match part.unwrap_or_else(|_| Err(timeout_error())) {
            Ok(part) => Ok(part.map(|part| part.bytes)),
            Err(status) => Err(ClientError::from_status(&self.address, OPERATION, &status)),
        }
    }
}
