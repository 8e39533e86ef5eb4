//! The `Backups` gRPC service: streams a snapshot of the cluster state as a backup file.

use convoy_access::gate::Principal;
use convoy_proto::v1;
use convoy_proto::v1::backups_server::Backups;
use futures::{TryStreamExt, stream};
use tokio::task::spawn_blocking;
use tonic::{Request, Response, Status};

use super::events::ReadSource;
use super::{Api, ResponseStream};
use crate::backup::Backup;
use crate::recovery::unix_ms;

/// The size of each streamed part. It is small so that sending a part never holds up the sessions
/// on the same thread for long.
const PART_BYTES: usize = 256 << 10;

#[tonic::async_trait]
impl Backups for Api {
    type SaveStream = ResponseStream<v1::BackupPart>;

    async fn save(
        &self,
        request: Request<v1::SaveBackupRequest>,
    ) -> Result<Response<Self::SaveStream>, Status> {
        let (caller, request) = self.split_request(request)?;
        // Omit the certificate authority for a caller that has only the cluster key. That key is
        // used without TLS, so it must not give access to the authority's private key. Also omit it
        // in a multi-node `convoy run` (an allocation): that authority is temporary, and must not
        // end up in the run's archive.
        let authority = self
            .authority()
            .filter(|_| caller != Principal::Unrestricted && !self.gate.access().is_allocation());
        let source = match request.stale {
            true => ReadSource::Local,
            false => ReadSource::Leader,
        };
        let backup = Backup {
            cluster: self.state(source).await?,
            unix_ms: unix_ms(),
            authority,
        };
        // Encode inside the stream: a client tries another coordinator if the response is slow to
        // start.
        let parts = async move {
            let internal_error =
                |error: &dyn std::fmt::Display| Status::internal(error.to_string());
            let encoded = spawn_blocking(move || backup.encode()).await;
            let bytes = encoded.map_err(|error| internal_error(&error))?;
            let bytes = bytes.map_err(|error| internal_error(&error))?;
            let starts = (0..bytes.len()).step_by(PART_BYTES);
            Ok::<_, Status>(stream::iter(starts.map(move |start| {
                let end = bytes.len().min(start + PART_BYTES);
                let bytes = bytes[start..end].to_vec();
                Ok(v1::BackupPart { bytes })
            })))
        };
        Ok(Response::new(Box::pin(stream::once(parts).try_flatten())))
    }
}
