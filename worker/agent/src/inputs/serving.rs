//! The gRPC service through which other agents and `convoy submit` use this node's input store. A
//! *survey* lists and hashes the files that a spec names on this node. A *lease* protects an input
//! from eviction until its job is submitted.
//!
//! **Invariant:** only files named by a list in the store are served, and an uploaded list names no
//! file outside the store. Members (non-admins) can read only the lists from their own surveys, and
//! no files.

mod status;
#[cfg(test)]
mod tests;

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use convoy_client::inputs::{
    STALL_TIMEOUT, collect_chunks, receive, run_on_thread, stream_batches, stream_chunks,
    wanted_to_proto,
};
use convoy_common::confinement::Confined;
use convoy_common::inputs::{Digest, InputKind};
use convoy_common::spec::JobSpec;
use convoy_inputs::{Claim, FileList, MissingFiles, PinnedFiles, Progress};
use convoy_proto::v1;
use convoy_proto::v1::inputs_server;
use convoy_wire::inputs as wire;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{interval, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::indexing::{IndexStream, MAX_SCANS};
use super::members::{SurveyedIds, Trust};
use super::origins::DataListing;
use super::staging::single_file;
use super::{Inputs, StagingTask, UploadGuard};
use status::{error_status, input_status, invalid, transfer_status};

/// Limits concurrent transfers and surveys, each of which holds a file list in memory. Further
/// callers get a busy error and retry, possibly at another source.
const MAX_CONCURRENT_CALLS: usize = 8;
/// How often progress is streamed to a caller.
const PROGRESS_PERIOD: Duration = Duration::from_millis(250);

type ResponseStream<M> = Pin<Box<dyn Stream<Item = Result<M, Status>> + Send>>;

/// The gRPC service of a store.
pub(crate) struct StoreService {
    inputs: Arc<Inputs>,
    permits: Arc<Semaphore>,
    scans: Arc<Semaphore>,
    surveyed: Arc<SurveyedIds>,
}

impl StoreService {
    pub(crate) fn new(inputs: Arc<Inputs>) -> Self {
        let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_CALLS));
        Self {
            inputs,
            permits,
            scans: Arc::new(Semaphore::new(MAX_SCANS)),
            surveyed: Arc::default(),
        }
    }

    /// Takes one of the `MAX_CONCURRENT_CALLS` permits, or fails as busy.
    fn admit(&self) -> Result<OwnedSemaphorePermit, Status> {
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        permit.map_err(|_| Status::aborted("busy"))
    }

    fn parse_spec(
        &self,
        json: &str,
        kind: i32,
        caller: Trust,
    ) -> Result<(JobSpec, InputKind, Trust), Status> {
        let (trust, json) = caller.unmark(json);
        let spec = self
            .inputs
            .context
            .unresolved_spec(&json)
            .map_err(invalid)?;
        let kind = wire::parse_kind(kind).ok_or_else(|| invalid("unknown input type"))?;
        Ok((spec, kind, trust))
    }

    async fn files(&self, id: &[u8]) -> Result<Arc<PinnedFiles>, Status> {
        let id = digest(id)?;
        let files = self.inputs.pinned_files(id).await.map_err(input_status)?;
        files.ok_or_else(|| Status::not_found(format!("input {} not found", id.short())))
    }

    /// Reserves space for an upload, and marks it complete if no file is missing.
    async fn reserve_upload(
        &self,
        files: &Arc<PinnedFiles>,
    ) -> Result<(Arc<Claim>, MissingFiles), Status> {
        let (store, files) = (self.inputs.store().clone(), Arc::clone(files));
        let reserve = move || {
            let (list, progress) = (files.list(), Progress::default());
            let claim = store.claim(list.id())?;
            let missing = claim.reserve(list, &list.stored_indexes(), &progress)?;
            if missing.is_empty() {
                claim.mark_complete()?;
            }
            Ok((Arc::new(claim), missing))
        };
        let (claim, missing) = run_on_thread(reserve).await.map_err(input_status)?;
        self.inputs.lease(&claim);
        Ok((claim, missing))
    }

    /// Runs `work` and streams its progress, then leases the resulting input. Cancels the work if
    /// the caller disconnects.
    fn run_with_progress<Work>(
        &self,
        work: impl FnOnce(Arc<Inputs>, Arc<Progress>) -> Work,
    ) -> Result<Response<ResponseStream<v1::InputWork>>, Status>
    where
        Work: Future<Output = anyhow::Result<Arc<Claim>>> + Send + 'static,
    {
        let (permit, inputs, task) = (
            self.admit()?,
            Arc::clone(&self.inputs),
            StagingTask::default(),
        );
        let work = work(Arc::clone(&inputs), Arc::clone(&task.progress));
        let (sender, updates) = mpsc::channel(1);
        tokio::spawn(async move {
            // Hold both until the work ends. Dropping `task` cancels it.
            let (_permit, task) = (permit, task);
            let (mut work, mut ticks) = (pin!(work), interval(PROGRESS_PERIOD));
            let claim = loop {
                tokio::select! {
                    claim = &mut work => break claim,
                    () = sender.closed() => return,
                    _ = ticks.tick() => {
                        if let Some(update) = progress_update(&task.progress) {
                            // Skip this update if the caller has not read the previous one.
                            let _ = sender.try_send(Ok(update));
                        }
                    }
                }
            };
            let last = claim.map_err(error_status).map(|claim| {
                inputs.lease(&claim);
                let id = claim.id().0.to_vec();
                v1::InputWork {
                    id,
                    ..Default::default()
                }
            });
            let _ = sender.send(last).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(updates))))
    }
}

#[tonic::async_trait]
impl inputs_server::Inputs for StoreService {
    type SurveyStream = ResponseStream<v1::InputWork>;
    type FetchStream = ResponseStream<v1::InputWork>;
    type ReadListStream = ResponseStream<v1::InputBytes>;
    type ReadStampsStream = ResponseStream<v1::InputBytes>;
    type ReadStream = ResponseStream<v1::FileBatch>;
    type IndexStream = IndexStream;

    async fn look(
        &self,
        request: Request<v1::LookRequest>,
    ) -> Result<Response<v1::LookReply>, Status> {
        let (id, inputs) = (digest(&request.into_inner().id)?, Arc::clone(&self.inputs));
        let lookup = move || {
            // The caller may be about to submit a job with this input.
            inputs.store().touch(&id);
            v1::LookReply {
                node_id: inputs.node.to_string(),
                has_list: inputs.store().has(&id),
                is_complete: inputs.store().is_complete(&id),
            }
        };
        Ok(Response::new(run_on_thread(lookup).await))
    }

    async fn find(
        &self,
        request: Request<v1::FindRequest>,
    ) -> Result<Response<v1::FindReply>, Status> {
        let (caller, request) = (caller_trust(&request), request.into_inner());
        let (spec, kind, trust) = self.parse_spec(&request.spec_json, request.kind, caller)?;
        let inputs = Arc::clone(&self.inputs);
        Ok(Response::new(
            run_on_thread(move || inputs.find(&spec, kind, trust)).await,
        ))
    }

    async fn survey(
        &self,
        request: Request<v1::SurveyRequest>,
    ) -> Result<Response<Self::SurveyStream>, Status> {
        let (caller, request) = (caller_trust(&request), request.into_inner());
        let (spec, kind, trust) = self.parse_spec(&request.spec_json, request.kind, caller)?;
        let sources = wire::parse_sources(request.sources).map_err(invalid)?;
        let surveyed = Arc::clone(&self.surveyed);
        self.run_with_progress(|inputs, progress| async move {
            // A custom network determines which columns of the data are read, so fetch it first.
            let mut network = None;
            if kind == InputKind::Data && spec.model.file.is_some() {
                // Declared here, so that the claim protects the network until it has been copied.
                let listed;
                let id = match spec.inputs.get(&InputKind::Network) {
                    Some(id) => *id,
                    None => {
                        listed = inputs
                            .pin_locally(
                                &spec,
                                InputKind::Network,
                                trust,
                                None,
                                DataListing::default(),
                                &progress,
                            )
                            .await?;
                        listed.id()
                    }
                };
                let fetched = inputs.copy(id, &sources, &progress).await?;
                if trust == Trust::Confined {
                    inputs.check_member_files(&fetched.files, &progress).await?;
                }
                network = Some((single_file(&fetched).await?, fetched));
            }
            let network = network.as_ref().map(|(path, _)| path.as_path());
            let claim = inputs
                .pin_locally(
                    &spec,
                    kind,
                    trust,
                    network,
                    DataListing::default(),
                    &progress,
                )
                .await?;
            // Let the member read back the list and, for data, the cached file hashes (stamps).
            if caller == Trust::Confined {
                surveyed.insert(claim.id());
                if kind == InputKind::Data
                    && let Some(data) = inputs.data_source(&spec)
                {
                    surveyed.insert(data.origin().key());
                }
            }
            Ok(Arc::new(claim))
        })
    }

    async fn index(
        &self,
        request: Request<v1::IndexRequest>,
    ) -> Result<Response<IndexStream>, Status> {
        let (caller, request) = (caller_trust(&request), request.into_inner());
        let permit = Arc::clone(&self.scans).try_acquire_owned();
        let permit = permit.map_err(|_| Status::aborted("busy"))?;
        let parts = self.inputs.serve_index(request, caller, permit);
        Ok(Response::new(parts))
    }

    async fn reserve(
        &self,
        request: Request<Streaming<v1::InputBytes>>,
    ) -> Result<Response<v1::WantedFiles>, Status> {
        let _permit = self.admit()?;
        let bytes = collect_chunks(request.into_inner(), &Progress::default())
            .await
            .map_err(transfer_status)?;
        let list = run_on_thread(|| FileList::parse(bytes))
            .await
            .map_err(input_status)?;
        if list.has_files_in_place() {
            return Err(invalid("an upload must not refer to files on the node"));
        }
        let files = PinnedFiles::new(list, self.inputs.store().clone(), Default::default());
        let (claim, missing) = self.reserve_upload(&Arc::new(files)).await?;
        Ok(Response::new(wanted_to_proto(claim.id(), &missing)))
    }

    async fn write(
        &self,
        request: Request<Streaming<v1::FileBatch>>,
    ) -> Result<Response<v1::WantedFiles>, Status> {
        let _permit = self.admit()?;
        let mut batches = request.into_inner();
        let first = timeout(STALL_TIMEOUT, batches.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("the upload timed out"))??;
        let files = self.files(&first.unwrap_or_default().id).await?;
        let (claim, missing) = self.reserve_upload(&files).await?;
        let (inputs, id) = (&*self.inputs, claim.id());
        let _transfer = UploadGuard { inputs, id };
        receive(batches, &claim, &files, missing, &Arc::default())
            .await
            .map_err(transfer_status)?;
        // Reserving again marks the upload complete, or finds the files that are still missing.
        let (_, missing) = self.reserve_upload(&files).await?;
        Ok(Response::new(wanted_to_proto(claim.id(), &missing)))
    }

    async fn fetch(
        &self,
        request: Request<v1::FetchRequest>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let request = request.into_inner();
        let id = digest(&request.id)?;
        let sources = wire::parse_sources(request.sources).map_err(invalid)?;
        self.run_with_progress(|inputs, progress| async move {
            let inputs = &inputs;
            let _transfer = UploadGuard { inputs, id };
            Ok(inputs.copy(id, &sources, &progress).await?.claim)
        })
    }

    async fn read_list(
        &self,
        request: Request<v1::LookRequest>,
    ) -> Result<Response<Self::ReadListStream>, Status> {
        let id = &request.get_ref().id;
        if !self.surveyed.allows(caller_trust(&request), &digest(id)?) {
            return Err(member_denied());
        }
        let permit_and_files = (self.admit()?, self.files(id).await?);
        let parts = stream_chunks(permit_and_files, |(_, files)| files.list().as_bytes());
        Ok(Response::new(Box::pin(parts.map(Ok))))
    }

    async fn read_stamps(
        &self,
        request: Request<v1::LookRequest>,
    ) -> Result<Response<Self::ReadStampsStream>, Status> {
        let key = digest(&request.get_ref().id)?;
        if !self.surveyed.allows(caller_trust(&request), &key) {
            return Err(member_denied());
        }
        let path = self.inputs.store().stamps_file(&key);
        let permit_and_bytes = (
            self.admit()?,
            run_on_thread(|| std::fs::read(path).unwrap_or_default()).await,
        );
        Ok(Response::new(Box::pin(
            stream_chunks(permit_and_bytes, |(_, bytes)| bytes).map(Ok),
        )))
    }

    async fn read(
        &self,
        request: Request<v1::WantedFiles>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        if caller_trust(&request) == Trust::Confined {
            return Err(member_denied());
        }
        let (permit, request) = (self.admit()?, request.into_inner());
        let files = self.files(&request.id).await?;
        let requested =
            run_on_thread(move || MissingFiles::from_bitmap(&request.bitmap, &request.offsets))
                .await;
        let batches = stream_batches(files, requested).map(move |batch| {
            // The stream owns the permit, so it is released when the transfer ends.
            let _permit = &permit;
            Ok(batch)
        });
        Ok(Response::new(Box::pin(batches)))
    }
}

fn caller_trust<M>(request: &Request<M>) -> Trust {
    match request.extensions().get::<Confined>() {
        Some(Confined) => Trust::Confined,
        None => Trust::Remote,
    }
}

fn member_denied() -> Status {
    Status::permission_denied("only admins may read a node's cached input files")
}

fn progress_update(progress: &Progress) -> Option<v1::InputWork> {
    let status = progress.status()?;
    Some(v1::InputWork {
        stage: status.stage,
        done_bytes: status.done_bytes,
        total_bytes: status.total_bytes,
        moves: progress.ticks(),
        id: Vec::new(),
    })
}

fn digest(bytes: &[u8]) -> Result<Digest, Status> {
    wire::parse_digest(bytes).map_err(invalid)
}
