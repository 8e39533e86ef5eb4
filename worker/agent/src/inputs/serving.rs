//! Answers other agents and `convoy submit` about the store.
//!
//! **Invariant:** only files that a list in the store names are read, and a list that is uploaded
//! names none outside the store. Members read only the lists of their own surveys, and no files.

#[cfg(test)]
mod tests;

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use convoy_client::inputs::{
    STALL_TIMEOUT, TransferError, collect_chunks, receive, run_on_thread, stream_batches,
    stream_chunks, wanted_to_proto,
};
use convoy_common::confinement::Confined;
use convoy_common::inputs::{Digest, InputKind};
use convoy_common::spec::JobSpec;
use convoy_inputs::{Claim, FileList, InputError, MissingFiles, PinnedFiles, Progress};
use convoy_proto::v1;
use convoy_proto::v1::inputs_server;
use convoy_wire::inputs as wire;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{interval, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::members::{Surveyed, Trust};
use super::staging::single_file;
use super::{Inputs, JobWork, Transfer};

/// Transfers and surveys at the same time, each with a file list in memory. More are told to ask
/// again, and may find another source by then.
const MAX_CALLS: usize = 8;
/// How often a caller learns how far its work is.
const WORK_PERIOD: Duration = Duration::from_millis(250);

type Answers<M> = Pin<Box<dyn Stream<Item = Result<M, Status>> + Send>>;

/// The gRPC service of a store.
pub(crate) struct StoreService {
    inputs: Arc<Inputs>,
    calls: Arc<Semaphore>,
    surveyed: Arc<Surveyed>,
}

impl StoreService {
    pub(crate) fn new(inputs: Arc<Inputs>) -> Self {
        let calls = Arc::new(Semaphore::new(MAX_CALLS));
        Self {
            inputs,
            calls,
            surveyed: Arc::default(),
        }
    }

    fn admit(&self) -> Result<OwnedSemaphorePermit, Status> {
        let permit = Arc::clone(&self.calls).try_acquire_owned();
        permit.map_err(|_| Status::aborted("busy"))
    }

    fn spec(
        &self,
        json: &str,
        kind: i32,
        caller: Trust,
    ) -> Result<(JobSpec, InputKind, Trust), Status> {
        let (trust, json) = caller.unmark(json);
        let spec = self
            .inputs
            .workplace
            .spec_as_written(&json)
            .map_err(invalid)?;
        let kind = wire::parse_kind(kind).ok_or_else(|| invalid("unknown kind of input"))?;
        Ok((spec, kind, trust))
    }

    async fn files(&self, id: &[u8]) -> Result<Arc<PinnedFiles>, Status> {
        let id = digest(id)?;
        let files = self.inputs.pinned_files(id).await.map_err(refused)?;
        files.ok_or_else(|| Status::not_found(format!("it lacks input {}", id.short())))
    }

    /// Makes room for an upload, and completes it if nothing is lacking.
    async fn reserve_upload(
        &self,
        files: &Arc<PinnedFiles>,
    ) -> Result<(Arc<Claim>, MissingFiles), Status> {
        let (store, files) = (self.inputs.store().clone(), Arc::clone(files));
        let reserve = move || {
            let (list, progress) = (files.list(), Progress::default());
            let claim = store.claim(list.id())?;
            let wanted = claim.reserve(list, &list.stored_indexes(), &progress)?;
            if wanted.is_empty() {
                claim.mark_complete()?;
            }
            Ok((Arc::new(claim), wanted))
        };
        let (claim, wanted) = run_on_thread(reserve).await.map_err(refused)?;
        self.inputs.lease(&claim);
        Ok((claim, wanted))
    }

    /// Runs `work` while its caller listens, and leases the input that comes of it.
    fn report_on<Work>(
        &self,
        work: impl FnOnce(Arc<Inputs>, Arc<Progress>) -> Work,
    ) -> Result<Response<Answers<v1::InputWork>>, Status>
    where
        Work: Future<Output = anyhow::Result<Arc<Claim>>> + Send + 'static,
    {
        let (permit, inputs, own) = (self.admit()?, Arc::clone(&self.inputs), JobWork::default());
        let work = work(Arc::clone(&inputs), Arc::clone(&own.progress));
        let (sender, states) = mpsc::channel(1);
        tokio::spawn(async move {
            let (_permit, own) = (permit, own);
            let (mut work, mut ticks) = (pin!(work), interval(WORK_PERIOD));
            let claim = loop {
                tokio::select! {
                    claim = &mut work => break claim,
                    () = sender.closed() => return,
                    _ = ticks.tick() => drop(state(&own.progress).map(|state| sender.try_send(Ok(state)))),
                }
            };
            let last = claim.map_err(failed).map(|claim| {
                inputs.lease(&claim);
                let id = claim.id().0.to_vec();
                v1::InputWork {
                    id,
                    ..Default::default()
                }
            });
            let _ = sender.send(last).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(states))))
    }
}

#[tonic::async_trait]
impl inputs_server::Inputs for StoreService {
    type SurveyStream = Answers<v1::InputWork>;
    type FetchStream = Answers<v1::InputWork>;
    type ReadListStream = Answers<v1::InputBytes>;
    type ReadStampsStream = Answers<v1::InputBytes>;
    type ReadStream = Answers<v1::FileBatch>;

    async fn look(
        &self,
        request: Request<v1::LookRequest>,
    ) -> Result<Response<v1::LookReply>, Status> {
        let (id, inputs) = (digest(&request.into_inner().id)?, Arc::clone(&self.inputs));
        let look = move || {
            // The caller may be about to submit a job with it.
            inputs.store().touch(&id);
            v1::LookReply {
                node_id: inputs.node.to_string(),
                has_list: inputs.store().has(&id),
                is_complete: inputs.store().is_complete(&id),
            }
        };
        Ok(Response::new(run_on_thread(look).await))
    }

    async fn find(
        &self,
        request: Request<v1::FindRequest>,
    ) -> Result<Response<v1::FindReply>, Status> {
        let (caller, request) = (trust(&request), request.into_inner());
        let (spec, kind, trust) = self.spec(&request.spec_json, request.kind, caller)?;
        let inputs = Arc::clone(&self.inputs);
        Ok(Response::new(
            run_on_thread(move || inputs.find(&spec, kind, trust)).await,
        ))
    }

    async fn survey(
        &self,
        request: Request<v1::SurveyRequest>,
    ) -> Result<Response<Self::SurveyStream>, Status> {
        let (caller, request) = (trust(&request), request.into_inner());
        let (spec, kind, trust) = self.spec(&request.spec_json, request.kind, caller)?;
        let sources = wire::parse_sources(request.sources).map_err(invalid)?;
        let surveyed = Arc::clone(&self.surveyed);
        self.report_on(|inputs, progress| async move {
            let mut network = None;
            if kind == InputKind::Data && spec.model.file.is_some() {
                let listed;
                let id = match spec.inputs.get(&InputKind::Network) {
                    Some(id) => *id,
                    None => {
                        listed = inputs
                            .pin_here(&spec, InputKind::Network, trust, None, &progress)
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
                .pin_here(&spec, kind, trust, network, &progress)
                .await?;
            if caller == Trust::Confined {
                surveyed.insert(claim.id());
                if kind == InputKind::Data {
                    surveyed.insert(inputs.data(&spec).origin().key());
                }
            }
            Ok(Arc::new(claim))
        })
    }

    async fn reserve(
        &self,
        request: Request<Streaming<v1::InputBytes>>,
    ) -> Result<Response<v1::WantedFiles>, Status> {
        let _permit = self.admit()?;
        let bytes = collect_chunks(request.into_inner(), &Progress::default())
            .await
            .map_err(broken)?;
        let list = run_on_thread(|| FileList::parse(bytes))
            .await
            .map_err(refused)?;
        if list.has_files_in_place() {
            return Err(invalid("an upload names files outside the store"));
        }
        let files = PinnedFiles::new(list, self.inputs.store().clone(), Default::default());
        let (claim, wanted) = self.reserve_upload(&Arc::new(files)).await?;
        Ok(Response::new(wanted_to_proto(claim.id(), &wanted)))
    }

    async fn write(
        &self,
        request: Request<Streaming<v1::FileBatch>>,
    ) -> Result<Response<v1::WantedFiles>, Status> {
        let _permit = self.admit()?;
        let mut batches = request.into_inner();
        let first = timeout(STALL_TIMEOUT, batches.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no input was named"))??;
        let files = self.files(&first.unwrap_or_default().id).await?;
        let (claim, wanted) = self.reserve_upload(&files).await?;
        let (inputs, id) = (&*self.inputs, claim.id());
        let _transfer = Transfer { inputs, id };
        receive(batches, &claim, &files, wanted, &Arc::default())
            .await
            .map_err(broken)?;
        let (_, wanted) = self.reserve_upload(&files).await?;
        Ok(Response::new(wanted_to_proto(claim.id(), &wanted)))
    }

    async fn fetch(
        &self,
        request: Request<v1::FetchRequest>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let request = request.into_inner();
        let id = digest(&request.id)?;
        let sources = wire::parse_sources(request.sources).map_err(invalid)?;
        self.report_on(|inputs, progress| async move {
            let inputs = &inputs;
            let _transfer = Transfer { inputs, id };
            Ok(inputs.copy(id, &sources, &progress).await?.claim)
        })
    }

    async fn read_list(
        &self,
        request: Request<v1::LookRequest>,
    ) -> Result<Response<Self::ReadListStream>, Status> {
        let id = &request.get_ref().id;
        if !self.surveyed.allows(trust(&request), &digest(id)?) {
            return Err(not_for_members());
        }
        let owner = (self.admit()?, self.files(id).await?);
        let parts = stream_chunks(owner, |(_, files)| files.list().as_bytes());
        Ok(Response::new(Box::pin(parts.map(Ok))))
    }

    async fn read_stamps(
        &self,
        request: Request<v1::LookRequest>,
    ) -> Result<Response<Self::ReadStampsStream>, Status> {
        let key = digest(&request.get_ref().id)?;
        if !self.surveyed.allows(trust(&request), &key) {
            return Err(not_for_members());
        }
        let path = self.inputs.store().stamps_file(&key);
        let owner = (
            self.admit()?,
            run_on_thread(|| std::fs::read(path).unwrap_or_default()).await,
        );
        Ok(Response::new(Box::pin(
            stream_chunks(owner, |(_, bytes)| bytes).map(Ok),
        )))
    }

    async fn read(
        &self,
        request: Request<v1::WantedFiles>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        if trust(&request) == Trust::Confined {
            return Err(not_for_members());
        }
        let (permit, request) = (self.admit()?, request.into_inner());
        let files = self.files(&request.id).await?;
        let wanted =
            run_on_thread(move || MissingFiles::from_bitmap(&request.bitmap, &request.offsets))
                .await;
        let batches = stream_batches(files, wanted).map(move |batch| {
            let _held = &permit;
            Ok(batch)
        });
        Ok(Response::new(Box::pin(batches)))
    }
}

fn trust<M>(request: &Request<M>) -> Trust {
    match request.extensions().get::<Confined>() {
        Some(Confined) => Trust::Confined,
        None => Trust::Remote,
    }
}

fn not_for_members() -> Status {
    Status::permission_denied("members may not read what a node's input store holds; an admin may")
}

fn state(progress: &Progress) -> Option<v1::InputWork> {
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

fn invalid(error: impl ToString) -> Status {
    Status::invalid_argument(error.to_string())
}

fn refused(error: InputError) -> Status {
    failed(error.into())
}

fn failed(error: anyhow::Error) -> Status {
    match error
        .downcast_ref()
        .is_some_and(InputError::is_out_of_space)
    {
        true => Status::resource_exhausted(error.to_string()),
        false => Status::failed_precondition(super::sentence(&error)),
    }
}

fn broken(error: TransferError) -> Status {
    match error {
        TransferError::Local(error) => refused(error),
        TransferError::Unreachable(_)
        | TransferError::Busy
        | TransferError::NoSpace(_)
        | TransferError::Rejected(_) => Status::unavailable(error.to_string()),
    }
}
