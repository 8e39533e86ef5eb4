//! Fetches a backup of the replicated state.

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
const CALL_LIMIT: Duration = Duration::from_secs(15);

/// Before the first part a coordinator encodes its whole state.
const PART_LIMIT: Duration = Duration::from_secs(120);

/// The bytes of a backup file on their way from one coordinator. The caller verifies them.
#[derive(Debug)]
pub struct BackupDownload {
    address: CoordinatorAddress,
    parts: Streaming<v1::BackupPart>,
}

impl BackupDownload {
    /// Asks the leader; with `stale`, the first coordinator that answers.
    ///
    /// # Errors
    /// If it refuses, or nobody is found.
    pub async fn start(caller: &Caller, stale: bool) -> Result<Self, ClientError> {
        let save = |connection| async move {
            let request = v1::SaveBackupRequest { stale };
            BackupsClient::new(connection).save(request).await
        };
        let called = caller.call(Operation::reading(OPERATION), CALL_LIMIT, save);
        let (address, parts) = called.await?;
        Ok(Self { address, parts })
    }

    /// The next bytes; none after the last.
    ///
    /// # Errors
    /// If the coordinator fails, or sends nothing for two minutes.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, ClientError> {
        let part = timeout(PART_LIMIT, self.parts.message()).await;
        let silent = || Status::unavailable(format!("nothing came for {PART_LIMIT:?}"));
        match part.unwrap_or_else(|_| Err(silent())) {
            Ok(part) => Ok(part.map(|part| part.bytes)),
            Err(status) => Err(ClientError::from_status(&self.address, OPERATION, &status)),
        }
    }
}
