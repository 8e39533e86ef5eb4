//! Brings all inputs of a job to this node, before a worker of it starts.

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use convoy_client::inputs::{RemoteStore, STALL_TIMEOUT, run_on_thread};
use convoy_common::ids::JobId;
use convoy_common::inputs::{Digest, InputKind, InputSource, JobInputOrder, StagingStep};
use convoy_common::spec::{JobSpec, WeightsSource, is_remote};
use convoy_inputs::{Claim, PinnedFiles, Progress, Stamps};
use convoy_session::agent::Assignment;
use tokio::time::timeout;

use super::fetching::{Fetch, Fetched, Lack};
use super::members::{Trust, check_operators};
use super::{Inputs, JobWork, locked};

/// Before sources that did not answer are asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The inputs of a job on this node, which stay until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Staged {
    network: Option<PathBuf>,
    weights: Option<PathBuf>,
    /// What tells a worker of the pinned data.
    pub(crate) environment: Vec<(&'static str, std::ffi::OsString)>,
    claims: Vec<Arc<Claim>>,
}

impl Staged {
    /// Makes `spec` name the staged files, in keys that workers of older builds know too.
    pub(crate) fn apply(&self, spec: &mut JobSpec) {
        spec.inputs.clear();
        spec.model.file = self.network.clone().or(spec.model.file.take());
        let weights = self.weights.clone().map(WeightsSource::File);
        spec.model.init = weights.or(spec.model.init.take());
    }
}

/// One job that is being staged.
struct Stager<'a> {
    inputs: &'a Arc<Inputs>,
    job: &'a JobId,
    /// With its paths as written.
    spec: &'a JobSpec,
    trust: Trust,
    work: &'a JobWork,
    staged: Staged,
}

impl Inputs {
    /// Returns when the worker can start. Dropping the future cancels the work, and what
    /// has arrived stays.
    pub(crate) async fn stage(
        self: &Arc<Self>,
        assignment: &Assignment,
        spec: &JobSpec,
    ) -> anyhow::Result<Arc<Staged>> {
        let (job, token) = (&assignment.worker.job, assignment.owner.token);
        if assignment.is_confined {
            let (workplace, job) = (Arc::clone(&self.workplace), job.clone());
            let spec = self.resolved(spec);
            run_on_thread(move || workplace.confinement.check_job(&spec, &job, token)).await?;
        }
        let work = self.work_on(job);
        let stager = Stager {
            inputs: self,
            job,
            spec,
            trust: Trust::new(assignment.is_confined),
            work: &work,
            staged: Staged::default(),
        };
        let staged = work.staged.get_or_try_init(|| stager.run()).await.cloned();
        drop(work);
        self.changed.notify_one();
        staged
    }
}

impl Stager<'_> {
    async fn run(mut self) -> anyhow::Result<Arc<Staged>> {
        for kind in self.spec.input_kinds() {
            let Some(id) = self.choose(kind).await? else {
                continue;
            };
            let fetched = self.fetch(kind, id).await?;
            if self.trust == Trust::Confined {
                let (files, progress) = (&fetched.files, &self.work.progress);
                self.inputs.check_member_files(files, progress).await?;
                if kind == InputKind::Network {
                    check_operators(single_file(&fetched).await?).await?;
                }
            }
            match kind {
                InputKind::Network => self.staged.network = Some(single_file(&fetched).await?),
                InputKind::Weights => self.staged.weights = Some(single_file(&fetched).await?),
                InputKind::Data => self.staged.environment = fetched.files.environment(),
            }
            self.staged.claims.push(fetched.claim);
        }
        Ok(Arc::new(self.staged))
    }

    /// Which input it is to be. None for files of this node that a worker reads unpinned.
    async fn choose(&mut self, kind: InputKind) -> anyhow::Result<Option<Digest>> {
        let mut last = None;
        loop {
            let is_new = |order: &JobInputOrder| Some(order.step(kind)) != last;
            let order = self.inputs.order(self.job, is_new).await;
            last = Some(order.step(kind));
            match order.step(kind) {
                StagingStep::Fetch(id) => return Ok(Some(id)),
                StagingStep::AwaitPin => self.work.progress.end_stage(),
                StagingStep::Pin => {
                    let id = self.pin(kind, &order.sources).await?;
                    locked(&self.work.proposed).insert(kind, id);
                    self.work.progress.end_stage();
                    self.inputs.changed.notify_one();
                }
                StagingStep::UseUnpinned => {
                    return match self.spec.inputs.get(&kind) {
                        Some(uploaded) => Ok(Some(*uploaded)),
                        // Only listing shows which files a member's tables name.
                        None if self.trust == Trust::Full && self.is_on_disk(kind) => Ok(None),
                        None => self.pin_here(kind).await.map(Some),
                    };
                }
            }
        }
    }

    /// Data that this node lacks are listed by another one that has them.
    async fn pin(&mut self, kind: InputKind, sources: &[InputSource]) -> anyhow::Result<Digest> {
        if kind == InputKind::Data && self.lacks_data().await {
            for source in sources
                .iter()
                .filter(|source| source.node != self.inputs.node)
            {
                if let Some(id) = self.pin_at(source).await? {
                    return Ok(id);
                }
            }
        }
        self.pin_here(kind).await
    }

    /// Whether a path of the data names nothing on this node.
    async fn lacks_data(&self) -> bool {
        let data = self.inputs.data(self.spec);
        run_on_thread(move || data.missing_on_node().is_some()).await
    }

    async fn pin_at(&self, source: &InputSource) -> anyhow::Result<Option<Digest>> {
        let mut spec = self.spec.clone();
        let order = self.inputs.order(self.job, |_| true).await;
        spec.inputs = order.pins;
        let (json, kind) = (self.trust.mark(spec.to_json()?), InputKind::Data);
        let Ok(remote) = RemoteStore::connect(source, &self.inputs.workplace.endpoints).await
        else {
            return Ok(None);
        };
        let found = remote.find(&json, kind, STALL_TIMEOUT).await;
        if !found.is_ok_and(|found| found.missing.is_empty()) {
            return Ok(None);
        }
        let own = [self.inputs.own_source()];
        let id = remote.scan(&json, kind, &own, &self.work.progress).await;
        id.map(Some)
            .with_context(|| format!("on node {}, which has the data", source.node))
    }

    async fn pin_here(&mut self, kind: InputKind) -> anyhow::Result<Digest> {
        let (network, progress) = (self.staged.network.as_deref(), &self.work.progress);
        let claim = self
            .inputs
            .pin_here(self.spec, kind, self.trust, network, progress)
            .await?;
        let id = claim.id();
        self.staged.claims.push(Arc::new(claim));
        Ok(id)
    }

    /// From other nodes, or else from where it was pinned. Waits while a node that may have it
    /// does not answer: the leader ends that wait, since nothing moves in it.
    async fn fetch(&mut self, kind: InputKind, id: Digest) -> anyhow::Result<Fetched> {
        let (inputs, progress) = (self.inputs, &self.work.progress);
        if kind != InputKind::Data {
            discard_if_damaged(inputs, id, progress).await?;
        }
        let mut fetch = Fetch::new(inputs, id, format!("the {kind}"), progress)
            .await?
            .for_workers();
        let mut has_tried_origin = false;
        loop {
            let order = inputs.order(self.job, |_| true).await;
            let lack = match fetch.round(&order.sources).await? {
                Ok(fetched) => return Ok(fetched),
                Err(lack) => lack,
            };
            let has_origin = kind != InputKind::Data || !self.spec.inputs.contains_key(&kind);
            if has_origin && !lack.is_in_place && !std::mem::replace(&mut has_tried_origin, true) {
                if let Err(error) = self.pin_here(kind).await {
                    tracing::warn!(job = %self.job, %kind, "not found where it came from: {error:#}");
                }
                continue;
            }
            // Data that only an absent node has may come back with it.
            let have_changed = lack.is_in_place && !self.lacks_data().await;
            if lack.unanswered.is_none() && (have_changed || order.all_nodes_reported) {
                return Err(gone(kind, &lack));
            }
            let why = lack
                .unanswered
                .unwrap_or_else(|| "not all nodes are connected".to_owned());
            let what = lack.what;
            progress.start_stage(
                format!("waiting for a node that has the {kind} ({what}; {why})"),
                0,
            );
            let changed = timeout(RETRY_PAUSE, inputs.order(self.job, |new| *new != order));
            if changed.await.is_ok() {
                fetch.forget_answers();
            }
        }
    }

    /// Whether a worker can read the input as the spec names it.
    fn is_on_disk(&self, kind: InputKind) -> bool {
        match kind {
            InputKind::Network => self.spec.model.network_sha256().is_none(),
            InputKind::Weights => matches!(self.spec.model.init, Some(WeightsSource::File(_))),
            InputKind::Data => !self
                .spec
                .data
                .files
                .locations()
                .iter()
                .any(|path| is_remote(path)),
        }
    }
}

fn gone(
    kind: InputKind,
    Lack {
        what, is_in_place, ..
    }: &Lack,
) -> anyhow::Error {
    match is_in_place {
        true => anyhow!(
            "the {kind} are not as the job pinned them, and no other node has the old files; put \
             them back and resume the job, or start a new one: {what}"
        ),
        false => anyhow!(
            "no node has the {kind} of the job any more ({what}); submit the same files again from \
             the same folder, which also lets this job resume"
        ),
    }
}

/// A network or weights are read whole by each worker anyway, so they are verified at each start.
async fn discard_if_damaged(
    inputs: &Inputs,
    id: Digest,
    progress: &Arc<Progress>,
) -> anyhow::Result<()> {
    let Some(files) = inputs.pinned_files(id).await? else {
        return Ok(());
    };
    let (store, progress) = (inputs.store().clone(), Arc::clone(progress));
    let check = move || {
        for content in files
            .list()
            .entries()
            .filter_map(|(_, entry)| entry.kind.content())
        {
            let path = store.object_path(&content.digest);
            let found = Stamps::default().hash_file(&path, "checking its inputs", &progress);
            if found.is_ok_and(|found| found != content) {
                store.discard(&content.digest);
            }
        }
    };
    run_on_thread(check).await;
    Ok(())
}

/// The one file of an input, by a path that ends in its name.
pub(super) async fn single_file(Fetched { claim, files }: &Fetched) -> anyhow::Result<PathBuf> {
    let (claim, files): (_, Arc<PinnedFiles>) = (Arc::clone(claim), Arc::clone(files));
    let link = move || {
        let (Some(entry), None) = (files.list().get(0), files.list().get(1)) else {
            bail!("input {} is not a single file", claim.id().short());
        };
        let link = claim.view(files.list(), Path::new(""))?.join(entry.name);
        // An uploaded list may have any name, also one that leads to a file of this node.
        let is_plain = |part| matches!(part, Component::Normal(_));
        match entry.name.components().all(is_plain) && link.is_file() {
            true => Ok(link),
            false => Ok(files.locate(entry.name)?),
        }
    };
    run_on_thread(link).await
}
