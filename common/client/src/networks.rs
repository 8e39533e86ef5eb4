//! Uploads users' network (model) files to the coordinators and downloads them to agents. This is
//! the fallback when no node's input store can take the file.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;

use convoy_common::address::CoordinatorAddress;
use convoy_proto::v1;
use convoy_proto::v1::networks_client::NetworksClient as Stub;
use futures::stream;
use tokio::time::timeout;

use crate::caller::Caller;
use crate::connection::{Connection, dial};
use crate::coordinators::CoordinatorsClient;
use crate::endpoints::Endpoints;
use crate::find::AttemptError;

const PART_BYTES: usize = 1 << 20;
/// An upload may take this long, plus the time that its size needs at `MIN_BYTES_PER_SECOND`.
const UPLOAD_BASE_TIMEOUT: Duration = Duration::from_secs(600);
const MIN_BYTES_PER_SECOND: u64 = 5_000_000;
/// How long to wait for the next chunk, or for the file to reach the disk.
const PART_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum NetworkTransferError {
    /// The local file can't be read or written.
    #[error("{0}")]
    File(#[from] io::Error),
    /// The list of coordinators can't be fetched.
    #[error(transparent)]
    Coordinators(#[from] crate::ClientError),
    /// Fewer than a majority of the coordinators stored the file.
    #[error("the model was uploaded to only {stored} of {total} coordinators, but a majority is required. Errors: {}", failures.join("; "))]
    NoQuorum {
        stored: usize,
        total: usize,
        /// The errors of the other coordinators.
        failures: Vec<String>,
    },
    #[error("no coordinator has the model file that the job was submitted with; submit the job again. Errors: {}", failures.join("; "))]
    Missing {
        /// The error of each coordinator.
        failures: Vec<String>,
    },
}

/// Uploads the file to all coordinators, so that it survives the loss of one.
///
/// # Errors
/// If fewer than a majority store it.
pub async fn upload_network(
    caller: &Caller,
    path: &Path,
    sha256: &str,
) -> Result<(), NetworkTransferError> {
    let status = CoordinatorsClient::new(caller.clone()).status().await?;
    let total = status.members.len();
    let mut failures = Vec::new();
    for member in status.members {
        let address: Result<CoordinatorAddress, _> = member.address.parse();
        let sent = match address {
            Ok(address) => send(&address, caller.endpoints(), path, sha256).await,
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = sent {
            failures.push(format!("{}: {error}", member.address));
        }
    }
    let stored = total - failures.len();
    match stored > total / 2 {
        true => Ok(()),
        false => Err(NetworkTransferError::NoQuorum {
            stored,
            total,
            failures,
        }),
    }
}

async fn send(
    address: &CoordinatorAddress,
    endpoints: &Endpoints,
    path: &Path,
    sha256: &str,
) -> Result<(), String> {
    let mut stub = connect(address, endpoints).await?;
    let file = File::open(path).map_err(|error| error.to_string())?;
    let bytes = file.metadata().map_err(|error| error.to_string())?.len();
    // Only the first part carries the hash. That part is sent even if the file is empty.
    let initial_state = (file, Some(sha256.to_owned()));
    let parts = stream::unfold(initial_state, move |(mut file, unsent_hash)| async move {
        let mut content = Vec::with_capacity(PART_BYTES);
        // A read error truncates the upload, which the receiver's hash check detects.
        let read = Read::by_ref(&mut file)
            .take(PART_BYTES as u64)
            .read_to_end(&mut content);
        let is_done = read.unwrap_or_default() == 0 && unsent_hash.is_none();
        let sha256 = unsent_hash.unwrap_or_default();
        let part = v1::NetworkPart {
            sha256,
            content,
            bytes,
        };
        (!is_done).then_some((part, (file, None)))
    });
    let result = timeout(
        UPLOAD_BASE_TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND),
        stub.keep(parts),
    )
    .await;
    let result = result.map_err(|_| "the upload timed out".to_owned())?;
    result
        .map(drop)
        .map_err(|status| status.message().to_owned())
}

/// Downloads a file from the first coordinator that has it. The caller must verify the hash.
///
/// # Errors
/// If no coordinator has the file, or writing fails.
pub async fn fetch_network(
    endpoints: &Endpoints,
    sha256: &str,
    writer: &mut dyn Write,
) -> Result<(), NetworkTransferError> {
    let mut failures = Vec::new();
    for address in endpoints.in_try_order() {
        match open_download(&address, endpoints, sha256).await {
            Ok(mut parts) => {
                loop {
                    match next_part(&mut parts).await {
                        Ok(Some(part)) => writer.write_all(&part.content)?,
                        Ok(None) => return Ok(()),
                        Err(error) => {
                            // Make a retry start with another coordinator.
                            endpoints.mark_unreachable(&address);
                            return Err(error.into());
                        }
                    }
                }
            }
            Err(error) => failures.push(format!("{address}: {error}")),
        }
    }
    Err(NetworkTransferError::Missing { failures })
}

async fn next_part(
    parts: &mut tonic::Streaming<v1::NetworkPart>,
) -> io::Result<Option<v1::NetworkPart>> {
    let part = timeout(PART_TIMEOUT, parts.message()).await;
    let part =
        part.map_err(|_| io::Error::other("timed out waiting for the next part of the model"))?;
    part.map_err(|status| io::Error::other(status.message().to_owned()))
}

async fn open_download(
    address: &CoordinatorAddress,
    endpoints: &Endpoints,
    sha256: &str,
) -> Result<tonic::Streaming<v1::NetworkPart>, String> {
    let mut stub = connect(address, endpoints).await?;
    let sha256 = sha256.to_owned();
    let read = timeout(PART_TIMEOUT, stub.read(v1::NetworkWanted { sha256 })).await;
    let read = read.map_err(|_| "no response in time".to_owned())?;
    let read = read.map_err(|status| status.message().to_owned())?;
    Ok(read.into_inner())
}

async fn connect(
    address: &CoordinatorAddress,
    endpoints: &Endpoints,
) -> Result<Stub<Connection>, String> {
    let connection = dial(address, endpoints).await;
    let connection = connection.map_err(|attempt_error| match attempt_error {
        AttemptError::NotListening { message } | AttemptError::ConnectionLost { message, .. } => {
            message
        }
        AttemptError::Fatal(error) => error.to_string(),
        AttemptError::Follower { .. } => "it is not the leader".to_owned(),
    })?;
    Ok(Stub::new(connection))
}
