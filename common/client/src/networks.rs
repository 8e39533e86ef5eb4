//! Files of users' networks where no input store can take them: to the coordinators, and from there to agents.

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
use crate::find::Failure;

/// Sent at a time.
const PART_BYTES: usize = 1 << 20;
/// An upload that is slower than this times out.
const MIN_BYTES_PER_SECOND: u64 = 5_000_000;
/// For the next part of a file, and for a disk to take all of it.
const PART_LIMIT: Duration = Duration::from_secs(60);

/// Why a network did not come to its place.
#[derive(Debug, thiserror::Error)]
pub enum NetworkTransferError {
    /// The file can't be read or written here.
    #[error("{0}")]
    File(#[from] io::Error),
    /// The coordinators can't be asked who they are.
    #[error(transparent)]
    Coordinators(#[from] crate::ClientError),
    /// Too few have it.
    #[error("{taken} of {all} coordinators took the network, which tolerates no failure: {}", failures.join("; "))]
    TooFew {
        /// Those that have it.
        taken: usize,
        /// All there are.
        all: usize,
        /// What the others said.
        failures: Vec<String>,
    },
    /// Nobody has it.
    #[error("no coordinator has the network that the job was submitted with: submit the job again; {}", failures.join("; "))]
    Missing {
        /// What each said.
        failures: Vec<String>,
    },
}

/// Has most coordinators keep the file with this SHA-256, so that the loss of one loses nothing.
///
/// # Errors
/// If too few take it.
pub async fn keep_network(
    caller: &Caller,
    path: &Path,
    sha256: &str,
) -> Result<(), NetworkTransferError> {
    let status = CoordinatorsClient::of(caller.clone()).status().await?;
    let all = status.members.len();
    let mut failures = Vec::new();
    for member in status.members {
        let address: Result<CoordinatorAddress, _> = member.address.parse();
        let sent = match address {
            Ok(address) => send(&address, caller.endpoints(), path, sha256).await,
            Err(error) => Err(error.to_string()),
        };
        failures.extend(
            sent.err()
                .map(|error| format!("{}: {error}", member.address)),
        );
    }
    let taken = all - failures.len();
    match taken > all / 2 {
        true => Ok(()),
        false => Err(NetworkTransferError::TooFew {
            taken,
            all,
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
    let begin = (file, Some(sha256.to_owned()));
    let parts = stream::unfold(begin, move |(mut file, name)| async move {
        let mut content = Vec::with_capacity(PART_BYTES);
        // A part that can't be read ends the file, whose hash then tells.
        let read = Read::by_ref(&mut file)
            .take(PART_BYTES as u64)
            .read_to_end(&mut content);
        let is_over = read.unwrap_or_default() == 0 && name.is_none();
        let sha256 = name.unwrap_or_default();
        let part = v1::NetworkPart {
            sha256,
            content,
            bytes,
        };
        (!is_over).then_some((part, (file, None)))
    });
    let kept = timeout(
        PART_LIMIT * 10 + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND),
        stub.keep(parts),
    )
    .await;
    let kept = kept.map_err(|_| "it took too long".to_owned())?;
    kept.map(drop).map_err(|status| status.message().to_owned())
}

/// Writes a file that some coordinator keeps; whether it came whole, its hash tells.
///
/// # Errors
/// If nobody has it, or `into` can't be written.
pub async fn fetch_network(
    endpoints: &Endpoints,
    sha256: &str,
    into: &mut dyn Write,
) -> Result<(), NetworkTransferError> {
    let mut failures = Vec::new();
    for address in endpoints.in_turn() {
        match find(&address, endpoints, sha256).await {
            Ok(mut parts) => {
                loop {
                    match next(&mut parts).await {
                        Ok(Some(part)) => into.write_all(&part.content)?,
                        Ok(None) => return Ok(()),
                        Err(error) => {
                            // Whoever tries again asks another one first.
                            endpoints.lost(&address);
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

async fn next(
    parts: &mut tonic::Streaming<v1::NetworkPart>,
) -> io::Result<Option<v1::NetworkPart>> {
    let part = timeout(PART_LIMIT, parts.message()).await;
    let part = part.map_err(|_| io::Error::other("the next part of the network did not come"))?;
    part.map_err(|status| io::Error::other(status.message().to_owned()))
}

async fn find(
    address: &CoordinatorAddress,
    endpoints: &Endpoints,
    sha256: &str,
) -> Result<tonic::Streaming<v1::NetworkPart>, String> {
    let mut stub = connect(address, endpoints).await?;
    let sha256 = sha256.to_owned();
    let read = timeout(PART_LIMIT, stub.read(v1::NetworkWanted { sha256 })).await;
    let read = read.map_err(|_| "it does not answer".to_owned())?;
    let read = read.map_err(|status| status.message().to_owned())?;
    Ok(read.into_inner())
}

async fn connect(
    address: &CoordinatorAddress,
    endpoints: &Endpoints,
) -> Result<Stub<Connection>, String> {
    let connection = dial(address, endpoints).await;
    let connection = connection.map_err(|failure| match failure {
        Failure::Deserted { message } | Failure::Lost { message, .. } => message,
        Failure::Final(error) => error.to_string(),
        Failure::Follower { .. } => "it does not lead".to_owned(),
    })?;
    Ok(Stub::new(connection))
}
