//! Stages a job's inputs (network or code, weights and data) on this node before its workers start.
//! An input is first *pinned*, which fixes its file list and hashes, and then fetched.

mod fetched;
mod origin;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use convoy_client::inputs::{RemoteStore, STALL_TIMEOUT, run_on_thread};
use convoy_common::ids::JobId;
use convoy_common::inputs::{Digest, InputKind, InputSource, JobInputOrder, StagingStep};
use convoy_common::job_kind::JobKind;
use convoy_common::spec::{JobSpec, PythonSpec, WeightsSource, is_remote};
use convoy_data::stream::SOCKET_VARIABLE;
use convoy_inputs::{Claim, PinnedFiles, StagedCode};
use convoy_session::agent::Assignment;
use tokio::time::timeout;

use self::fetched::discard_if_damaged;
pub(super) use self::fetched::single_file;
use super::fetching::{Fetch, FetchedInput, MissingInput};
use super::members::{Trust, check_operators};
use super::streaming::JobCache;
use super::{Inputs, StagingTask, locked};
use crate::errors::error_text;

/// Delay before unreachable sources are retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A job's staged inputs. They are not evicted until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct StagedInputs {
    network: Option<PathBuf>,
    pub(crate) code: Option<StagedCode>,
    /// The code as it was pinned. Scripts may have written to its copy.
    pub(crate) code_files: Option<Arc<PinnedFiles>>,
    /// The working directory of a script: its original folder if this node has it, else the copy.
    pub(crate) working_dir: Option<PathBuf>,
    weights: Option<PathBuf>,
    /// The variables that point a worker to the pinned code and data.
    pub(crate) environment: Vec<(&'static str, std::ffi::OsString)>,
    claims: Vec<Arc<Claim>>,
    cache: Option<Arc<JobCache>>,
}

impl StagedInputs {
    /// The paths that workers open, apart from the data files themselves.
    pub(crate) fn paths(&self) -> impl Iterator<Item = PathBuf> {
        let code = self.code.as_ref().map(|code| &*code.folder);
        let code_list = self.code.as_ref().map(StagedCode::list_file);
        let socket = self.cache.as_ref().map(|cache| &*cache.socket);
        let paths = [
            self.network.as_deref(),
            self.weights.as_deref(),
            code,
            socket,
        ];
        let paths = paths.into_iter().flatten().map(Path::to_owned);
        paths.chain(code_list)
    }

    /// Points `spec` to the staged files.
    pub(crate) fn apply(&self, spec: &mut JobSpec) {
        spec.inputs.clear();
        if let Some(network) = &self.network {
            spec.model.file = Some(network.clone());
        }
        if let (Some(python), Some(code)) = (&mut spec.python, &self.code) {
            code.apply(python);
        }
        if let Some(weights) = &self.weights {
            spec.model.init = Some(WeightsSource::File(weights.clone()));
        }
    }
}

/// One job that is being staged.
struct Stager<'a> {
    inputs: &'a Arc<Inputs>,
    job: &'a JobId,
    /// The spec with unresolved paths.
    spec: &'a JobSpec,
    trust: Trust,
    task: &'a StagingTask,
    staged: StagedInputs,
}

impl Inputs {
    /// Stages all inputs of the assigned worker. Dropping the future cancels the work, but keeps
    /// the files already fetched.
    pub(crate) async fn stage(
        self: &Arc<Self>,
        assignment: &Assignment,
        spec: &JobSpec,
    ) -> anyhow::Result<Arc<StagedInputs>> {
        let (job, token) = (&assignment.worker.job, assignment.owner.token);
        if assignment.is_confined {
            if spec.has_code()
                && let Err(reason) = &self.context.sandboxes
            {
                bail!(
                    "a non-admin user's script needs a sandbox, and this node has none ({reason})"
                );
            }
            let (context, job) = (Arc::clone(&self.context), job.clone());
            let spec = self.resolved_spec(spec);
            run_on_thread(move || context.confinement.check_job(&spec, &job, token)).await?;
        }
        let task = self.staging_task(job);
        let stager = Stager {
            inputs: self,
            job,
            spec,
            trust: Trust::new(assignment.is_confined),
            task: &task,
            staged: StagedInputs::default(),
        };
        // Only the first worker of the job runs the stager. The others wait for its result.
        let staged = task.staged.get_or_try_init(|| stager.run()).await.cloned();
        drop(task);
        self.changed.notify_one();
        staged
    }
}

impl Stager<'_> {
    async fn run(mut self) -> anyhow::Result<Arc<StagedInputs>> {
        for kind in self.spec.input_kinds() {
            let Some(id) = self.resolve_input(kind).await? else {
                continue;
            };
            let fetched = self.fetch(kind, id).await?;
            if self.trust == Trust::Confined {
                let (files, progress) = (&fetched.files, &self.task.progress);
                self.inputs.check_member_files(files, progress).await?;
                if let (InputKind::Network, Err(reason)) = (kind, &self.inputs.context.sandboxes) {
                    let checked = check_operators(single_file(&fetched).await?).await;
                    checked.with_context(|| {
                        format!(
                            "model.file can't be used on this node, which has no sandbox ({reason})"
                        )
                    })?;
                }
            }
            match kind {
                InputKind::Network => match self.spec.kind() {
                    JobKind::Training => match self.inputs.resolved_spec(self.spec).python {
                        Some(python) => self.stage_code(&python, &fetched).await?,
                        None => self.staged.network = Some(single_file(&fetched).await?),
                    },
                    JobKind::Command(_) => self.stage_command(&fetched).await?,
                },
                InputKind::Weights => self.staged.weights = Some(single_file(&fetched).await?),
                InputKind::Data => self.stage_data(&fetched.files).await?,
            }
            self.staged.claims.push(fetched.claim);
        }
        Ok(Arc::new(self.staged))
    }

    async fn stage_data(&mut self, files: &Arc<PinnedFiles>) -> anyhow::Result<()> {
        self.staged.environment.extend(files.environment());
        let progress = Arc::clone(&self.task.progress);
        let order = self.inputs.wait_for_order(self.job, |_| true).await;
        let (job, spec, has_trained) = (self.job, self.spec, order.has_trained);
        let cache = (self.inputs).cache(job, spec, self.trust, files, has_trained, progress);
        self.staged.cache = cache.await?;
        if let Some(cache) = &self.staged.cache {
            let socket = cache.socket.clone().into();
            self.staged.environment.push((SOCKET_VARIABLE, socket));
        }
        Ok(())
    }

    /// Stages the folder of a job that runs an arbitrary command. Unlike a script's copy, it has no
    /// links to the original folder, since the command could write there through them.
    async fn stage_command(&mut self, code: &FetchedInput) -> anyhow::Result<()> {
        let claim = Arc::clone(&code.claim);
        let files = Arc::clone(&code.files);
        let progress = Arc::clone(&self.task.progress);
        let stage = move || claim.stage_code(&files, None, &progress);
        self.staged.code_files = Some(Arc::clone(&code.files));
        self.staged.code = Some(run_on_thread(stage).await?);
        Ok(())
    }

    /// Stages the code of a Python script. The paths in `python` must already be resolved for this
    /// node.
    async fn stage_code(&mut self, python: &PythonSpec, code: &FetchedInput) -> anyhow::Result<()> {
        let claim = Arc::clone(&code.claim);
        let files = Arc::clone(&code.files);
        let original = if self.spec.inputs.contains_key(&InputKind::Network) {
            files.list().origin().base.clone()
        } else {
            python.code_folder().to_owned()
        };
        let progress = Arc::clone(&self.task.progress);
        let context = Arc::clone(&self.inputs.context);
        let is_trusted = self.trust == Trust::Full;
        let stage = move || {
            // Link to the original folder only for an admin. A member (non-admin) can name any
            // folder as the original, and links would reveal its entries.
            let linked = is_trusted.then_some(&*original);
            let copy = claim.stage_code(&files, linked, &progress)?;
            let is_open = is_trusted || context.confinement.paths().check_read(&original).is_ok();
            // The folder may exist and be closed to the agent's user.
            let is_readable = is_open && original.read_dir().is_ok();
            anyhow::Ok((copy, original, is_readable))
        };
        let (copy, original, is_readable) = run_on_thread(stage).await?;
        self.staged.environment.extend(copy.environment(&original));
        let working_dir = if is_readable { &original } else { &copy.folder };
        self.staged.working_dir = Some(working_dir.clone());
        self.staged.code_files = Some(Arc::clone(&code.files));
        self.staged.code = Some(copy);
        Ok(())
    }

    /// Follows the leader's orders until the input's id is known. Returns `None` for local files
    /// that the worker reads without pinning.
    async fn resolve_input(&mut self, kind: InputKind) -> anyhow::Result<Option<Digest>> {
        let mut last_step = None;
        loop {
            // Each step is carried out once: wait until the leader orders another one.
            let is_new = |order: &JobInputOrder| Some(order.step(kind)) != last_step;
            let order = self.inputs.wait_for_order(self.job, is_new).await;
            last_step = Some(order.step(kind));
            match order.step(kind) {
                StagingStep::Fetch(id) => return Ok(Some(id)),
                StagingStep::AwaitPin => self.task.progress.end_stage(),
                StagingStep::Pin => {
                    let id = self.pin(kind, &order.sources).await?;
                    locked(&self.task.proposed).insert(kind, id);
                    self.task.progress.end_stage();
                    self.inputs.changed.notify_one();
                }
                StagingStep::UseUnpinned => {
                    return match self.spec.inputs.get(&kind) {
                        Some(uploaded) => Ok(Some(*uploaded)),
                        // Only an admin's local files may be read without a list. For a member, the
                        // list is the only way to check the files that the data's tables refer to.
                        None if self.trust == Trust::Full && self.is_on_disk(kind) => Ok(None),
                        None => self.pin_locally(kind).await.map(Some),
                    };
                }
            }
        }
    }

    /// Pins the input. Data that this node lacks is listed by another node that has it.
    async fn pin(&mut self, kind: InputKind, sources: &[InputSource]) -> anyhow::Result<Digest> {
        if kind == InputKind::Data && self.lacks_data().await {
            for source in sources
                .iter()
                .filter(|source| source.node != self.inputs.node)
            {
                if let Some(id) = self.pin_remotely(source).await? {
                    return Ok(id);
                }
            }
        }
        self.pin_locally(kind).await
    }

    /// Whether any of the data paths is missing on this node.
    async fn lacks_data(&self) -> bool {
        let data = self.inputs.data_source(self.spec);
        run_on_thread(move || data.is_some_and(|data| data.missing_on_node().is_some())).await
    }

    /// Asks `source` to list the data. Returns `None` if it is unreachable or lacks the data too.
    async fn pin_remotely(&self, source: &InputSource) -> anyhow::Result<Option<Digest>> {
        let mut spec = self.spec.clone();
        let order = self.inputs.wait_for_order(self.job, |_| true).await;
        spec.inputs = order.pins;
        let (json, kind) = (self.trust.mark(&spec)?, InputKind::Data);
        let Ok(remote) = RemoteStore::connect(source, &self.inputs.context.endpoints).await else {
            return Ok(None);
        };
        let reply = remote.find(&json, kind, STALL_TIMEOUT).await;
        if !reply.is_ok_and(|reply| reply.missing.is_empty()) {
            return Ok(None);
        }
        let sources = [self.inputs.own_source()];
        let id = remote
            .scan(&json, kind, &sources, &self.task.progress)
            .await;
        id.map(Some)
            .with_context(|| format!("on node {}, which has the data", source.node))
    }

    /// Fetches the input from other nodes, the job's bucket or its origin. Keeps retrying while a
    /// node that may have it is unreachable; the leader ends a wait without progress.
    async fn fetch(&mut self, kind: InputKind, id: Digest) -> anyhow::Result<FetchedInput> {
        let (inputs, progress) = (self.inputs, &self.task.progress);
        if kind != InputKind::Data {
            discard_if_damaged(inputs, id, progress).await?;
        }
        let noun = kind.noun(self.spec);
        let mut fetch = Fetch::new(inputs, id, format!("the {noun}"), progress)
            .await?
            .for_workers();
        let mut has_tried_bucket = false;
        let mut bucket_error = None;
        let mut has_tried_origin = false;
        // Each round asks the other nodes. If files are still missing, the bucket and then the
        // origin are tried, once each. Both only fill the store, so the next round finds out
        // whether they helped.
        loop {
            let order = inputs.wait_for_order(self.job, |_| true).await;
            let missing = match fetch.try_sources(&order.sources).await? {
                Ok(fetched) => return Ok(fetched),
                Err(missing) => missing,
            };
            if order.has_trained && !has_tried_bucket {
                has_tried_bucket = true;
                bucket_error = self.download_from_bucket(kind, id).await.err();
                continue;
            }
            // Uploaded data and code have no origin that this node could read again.
            let is_code = kind == InputKind::Network && self.spec.has_code();
            let is_one_file = kind != InputKind::Data && !is_code;
            let has_origin = is_one_file || !self.spec.inputs.contains_key(&kind);
            if has_origin && !missing.is_in_place && !has_tried_origin {
                has_tried_origin = true;
                if let Err(error) = self.read_origin_again(kind, id).await {
                    tracing::warn!(job = %self.job, %kind, "cannot read the job's input files from their original location: {}", error_text(&error));
                }
                continue;
            }
            // Give up only if waiting can't help. That requires that every source responded, and
            // that either the local files exist but differ from the pinned ones, or all nodes have
            // reported their inputs, so that no further source can appear.
            let files_changed = missing.is_in_place && !self.lacks_data().await;
            if missing.source_error.is_none() && (files_changed || order.all_nodes_reported) {
                if let Some(error) = bucket_error {
                    return Err(error.context(format!("cannot read the {noun} from the bucket")));
                }
                if kind == InputKind::Data && self.spec.streaming().is_some() {
                    return Err(self.lost_objects_error());
                }
                return Err(missing_input_error(noun, &missing));
            }
            let reason = missing
                .source_error
                .unwrap_or_else(|| "not all nodes are connected".to_owned());
            let description = missing.description;
            progress.start_stage(
                format!("waiting for a node that has the {noun} ({description}; {reason})"),
                0,
            );
            // New orders may mean that a source has gained the files, so ask all of them again.
            let changed = timeout(
                RETRY_DELAY,
                inputs.wait_for_order(self.job, |new| *new != order),
            );
            if changed.await.is_ok() {
                fetch.reset_sources();
            }
        }
    }

    /// Whether a worker can read the input directly from the path in the spec.
    fn is_on_disk(&self, kind: InputKind) -> bool {
        match kind {
            InputKind::Network => {
                !self.spec.has_code() && self.spec.model.network_sha256().is_none()
            }
            InputKind::Weights => matches!(self.spec.model.init, Some(WeightsSource::File(_))),
            InputKind::Data => !self
                .spec
                .data_locations()
                .iter()
                .any(|path| is_remote(path)),
        }
    }
}

fn missing_input_error(
    noun: &str,
    MissingInput {
        description,
        is_in_place,
        ..
    }: &MissingInput,
) -> anyhow::Error {
    match is_in_place {
        true => anyhow!(
            "the {noun} changed after the job started ({description}). No other node has the \
             original files; restore them and resume the job, or start a new job"
        ),
        false => anyhow!(
            "no node has the {noun} of the job any more ({description}). To restore the files, \
             submit them again from the same folder; this job can then resume"
        ),
    }
}
