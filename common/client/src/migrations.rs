//! Downloads the network files that earlier releases stored on coordinators.

use std::io;
use std::time::Duration;

use convoy_proto::v1;
use convoy_proto::v1::migrations_client::MigrationsClient;
use tokio::time::timeout;

use crate::connection::dial;
use crate::endpoints::Endpoints;

const PART_TIMEOUT: Duration = Duration::from_secs(60);

/// Passes the file to `write`, in parts. If a coordinator fails or lacks the file, the next one
/// continues. The caller must verify the hash.
///
/// # Errors
/// If no coordinator has the file, or `write` fails.
pub async fn fetch_network(
    endpoints: &Endpoints,
    sha256: &str,
    mut write: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut offset = 0;
    let mut failures = Vec::new();
    for address in endpoints.in_try_order() {
        let Ok(connection) = dial(&address, endpoints).await else {
            failures.push(format!("{address}: cannot connect"));
            continue;
        };
        let mut client = MigrationsClient::new(connection);
        let failure = loop {
            let sha256 = sha256.to_owned();
            let request = client.read_network(v1::NetworkWanted { sha256, offset });
            let content = match timeout(PART_TIMEOUT, request).await {
                Ok(Ok(part)) => part.into_inner().content,
                Ok(Err(status)) => break status.message().to_owned(),
                Err(_) => break "no response in time".to_owned(),
            };
            if content.is_empty() {
                return Ok(());
            }
            write(&content)?;
            offset += content.len() as u64;
        };
        failures.push(format!("{address}: {failure}"));
    }
    Err(io::Error::other(format!(
        "no coordinator has the model file that the job was submitted with; submit the job again. \
         Errors: {}",
        failures.join("; ")
    )))
}
