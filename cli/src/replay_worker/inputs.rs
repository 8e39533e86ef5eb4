//! Gets a job's inputs (its code or network, starting weights and data) onto this machine for a
//! replay. A job *pins* each input by recording the hashes of its files. The pinned files are taken
//! from an input store (a file cache) on this machine, or fetched from the nodes. Only if neither
//! has them are the files at the spec's paths used.

use std::ffi::OsString;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use convoy_cleanup::names::INPUTS_FOLDER;
use convoy_cli::display::TransferBar;
use convoy_cli::failure::emit;
use convoy_cli::formatting::one_line;
use convoy_cli::packages::LocalPython;
use convoy_client::AccountsClient;
use convoy_client::inputs::RemoteStore;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::inputs::{Digest, InputKind, InputSource};
use convoy_common::spec::{JobSpec, WeightsSource};
use convoy_data::stream::{BlockServer, SOCKET_VARIABLE};
use convoy_data::{DataSource, Delivery};
use convoy_inputs::{Claim, PinnedFiles, Progress, Store};
use tempfile::TempDir;

use super::{ReplayFlags, write_state};
use crate::checkpoints::{CheckpointChoice, from_job};
use crate::job_code;
use crate::job_locator::LocatedJob;

/// A job's inputs on this machine. They are protected from deletion until this value is dropped.
#[derive(Default)]
pub(crate) struct LocalInputs {
    /// The variables that point a worker to the code and the data.
    pub(crate) environment: Vec<(&'static str, OsString)>,
    /// The working directory, if the job has a script.
    pub(crate) script_folder: Option<PathBuf>,
    /// A warning for each input that may differ from what the job pinned.
    pub(crate) unpinned: Vec<String>,
    pub(crate) pinned_code: Option<Arc<PinnedFiles>>,
    /// Present if the job has a script.
    pub(crate) python: Option<LocalPython>,
    cache: Option<BlockServer>,
    claims: Vec<Arc<Claim>>,
    parent_state: Option<TempDir>,
}

/// An input whose files are all on this machine.
struct PinnedInput {
    claim: Arc<Claim>,
    files: Arc<PinnedFiles>,
    /// The folder against which the paths in the input's file list are resolved.
    base: PathBuf,
}

struct Stager<'a> {
    job: &'a LocatedJob,
    flags: &'a ReplayFlags,
    /// The spec as it was submitted, with its relative paths unresolved.
    submitted: JobSpec,
    /// The spec's folder, if the job or a flag names it.
    spec_folder: Option<PathBuf>,
    /// `spec_folder`, or else the working directory.
    base: PathBuf,
    progress: &'a Arc<Progress>,
    staged: LocalInputs,
}

impl LocalInputs {
    /// Fetches the inputs, and rewrites the relative paths in `spec` to point to them. If `code` is
    /// given, the script comes from that folder instead.
    pub(crate) async fn stage(
        job: &LocatedJob,
        flags: &ReplayFlags,
        code: Option<&Path>,
        spec: &mut JobSpec,
    ) -> anyhow::Result<Self> {
        let named_folder = flags.spec_folder.as_ref().map(absolute).transpose()?;
        let spec_folder = named_folder.or(job.spec_folder()?);
        let bar = TransferBar::start(false);
        let mut stager = Stager {
            job,
            flags,
            submitted: spec.clone(),
            base: spec_folder.clone().map_or_else(std::env::current_dir, Ok)?,
            spec_folder,
            progress: bar.progress(),
            staged: Self::default(),
        };
        spec.resolve_paths(&stager.base);
        spec.inputs.clear();
        for kind in spec.input_kinds() {
            if let Some(folder) = code.filter(|_| kind == InputKind::Network) {
                job_code::replace(spec, folder)?;
                stager.staged.script_folder = Some(absolute(folder)?);
                continue;
            }
            let (noun, id) = (kind.noun(spec), &job.id);
            let staged = stager.stage(kind, spec).await;
            staged.with_context(|| format!("the {noun} of job {id} can't be used"))?;
        }
        let mut staged = stager.staged;
        drop(bar);
        if spec.packages_file().is_some() && staged.pinned_code.is_none() {
            staged.unpinned.push(
                "the installed package versions may differ from those that the job used".to_owned(),
            );
        }
        if spec.python.is_some() {
            staged.python = Some(LocalPython::prepare(
                spec,
                flags.python.as_deref(),
                staged.pinned_code.as_ref(),
            )?);
        }
        Ok(staged)
    }
}

impl Stager<'_> {
    async fn stage(&mut self, kind: InputKind, spec: &mut JobSpec) -> anyhow::Result<()> {
        let reason = match self.fetch(kind).await? {
            Ok(input) => return self.use_pinned(kind, input, spec),
            Err(reason) => one_line(&reason),
        };
        // No pinned copy is available, so fall back to the files on this machine.
        let is_pinned = self.use_local(kind, spec).await.with_context(|| {
            let flag = match kind {
                InputKind::Network if spec.python.is_none() => "the file with --network",
                InputKind::Weights => "the file with --init",
                InputKind::Network | InputKind::Data => "the spec's folder with --spec-folder",
            };
            format!("the job's saved copy is not available ({reason}); to use a local copy, specify {flag}")
        })?;
        if !is_pinned {
            let noun = kind.noun(spec);
            let doubt = format!("the {noun} on this machine may not be what the job used");
            emit(&Diagnostic::note(format!(
                "{doubt}, because the job's saved copy is not available ({reason})"
            )));
            self.staged.unpinned.push(doubt);
        }
        Ok(())
    }

    /// Returns the id of the job's pinned input of this kind, and the nodes that hold it.
    fn pin(&self, kind: InputKind) -> Option<(Digest, Vec<String>)> {
        let views = self.job.view.inputs.iter().cloned();
        let mut inputs = views.map(convoy_status::Input::from);
        let input = inputs.find(|input| input.kind == kind.to_string())?;
        Some((input.id.parse().ok()?, input.nodes))
    }

    /// Finds or downloads the pinned copy of an input. The inner error says why no copy is
    /// available, in which case the caller can fall back to local files.
    async fn fetch(&self, kind: InputKind) -> anyhow::Result<Result<PinnedInput, String>> {
        let Some((id, holders)) = self.pin(kind) else {
            return Ok(Err("the job has none that you may read".to_owned()));
        };
        // Use a local run's own store if it has the input, and otherwise the user's.
        let run_folder = self.job.work_dir.as_ref().map(absolute).transpose()?;
        let run_store = run_folder.map(|folder| Store::new(folder.join(INPUTS_FOLDER), None));
        let store = run_store.filter(|store| store.has(&id));
        let store = store.unwrap_or_else(Store::for_user);
        // `reason` always holds the latest failure, and is returned if no copy can be obtained.
        let mut reason = "it is no longer in any cache".to_owned();
        let remotes = self.connect(&holders, &mut reason).await?;
        // Get the input's file list from the store, or else from the first node that can send it.
        let mut list = store.list(&id)?;
        for remote in &remotes {
            if list.is_none() {
                let read = remote.read_list(id, self.progress).await;
                list = read.map_err(|error| reason = error.to_string()).ok();
            }
        }
        let Some(list) = list else {
            return Ok(Err(reason));
        };
        // On a shared file system, the data is at the same path where the nodes found it.
        let origin = Some(list.origin().base.clone()).filter(|base| base.is_dir());
        let base = self.spec_folder.clone().or(origin);
        let base = base.unwrap_or_else(|| self.base.clone());
        // The claim protects the input from deletion. `stamps` is a cache of the hashes of local
        // files.
        let (claim, stamps) = (store.claim(id)?, store.stamps(&list.origin().key()));
        let (claim, files) = (Arc::new(claim), PinnedFiles::new(list, store, base.clone()));
        let needed = files.needed_from_store(&stamps, self.progress)?;
        stamps.finish();
        let files = Arc::new(files);
        // `reserve` returns the needed files that the store still lacks. Ask the nodes in turn, and
        // compute that set again after each.
        let mut missing = claim.reserve(files.list(), &needed, self.progress)?;
        for remote in &remotes {
            if !missing.is_empty() {
                let stage = format!("fetching the {kind} from node {}", remote.node());
                let bytes = missing.bytes(files.list());
                self.progress.start_stage(stage, bytes);
                if let Err(error) = remote.read(&claim, &files, missing, self.progress).await {
                    reason = error.to_string();
                }
                missing = claim.reserve(files.list(), &needed, self.progress)?;
            }
        }
        self.progress.end_stage();
        if missing.is_empty() {
            return Ok(Ok(PinnedInput { claim, files, base }));
        }
        // Files that the job read in place are missing or changed. That is an error, since a
        // fallback to local files would read the same paths.
        ensure!(
            !files.list().has_files_in_place(),
            "the files have changed since the job started: {}. Restore the original files, or set --spec-folder to the folder of the job's spec",
            files.mismatches(missing.indexes())
        );
        Ok(Err(reason))
    }

    /// Connects to the input stores of the nodes in `holders`. If a node can't be reached, its
    /// error is written to `reason`.
    async fn connect(
        &self,
        holders: &[String],
        reason: &mut String,
    ) -> anyhow::Result<Vec<RemoteStore>> {
        // A local run's inputs are already on this machine.
        if self.job.work_dir.is_some() {
            return Ok(Vec::new());
        }
        let caller = self.job.jobs.caller();
        let accounts = AccountsClient::new(caller.clone());
        let credentials = &accounts.node_credentials().await?;
        let mut nodes = self.job.jobs.list_nodes().await?;
        nodes.retain(|node| node.lost.is_none() && holders.contains(&node.node_id));
        let mut remotes = Vec::new();
        for node in nodes {
            let (node, address) = (node.node_id.try_into()?, node.copies_address);
            let source = InputSource { node, address };
            match RemoteStore::connect_or_tunnel(&source, caller, credentials).await {
                Ok(remote) => remotes.push(remote),
                Err(error) => *reason = format!("node {}: {error}", source.node),
            }
        }
        Ok(remotes)
    }

    fn use_pinned(
        &mut self,
        kind: InputKind,
        PinnedInput { claim, files, base }: PinnedInput,
        spec: &mut JobSpec,
    ) -> anyhow::Result<()> {
        // For an input that is a single file: verifies its stored copy, and returns that path.
        let only_file = || {
            let entry = files
                .list()
                .get(0)
                .context("the stored copy contains no files")?;
            let content = entry
                .kind
                .content()
                .context("the stored copy is not a regular file")?;
            claim
                .store()
                .discard_if_damaged(&content.digest, self.progress);
            let path = claim.store().object_path(&content.digest);
            ensure!(
                path.is_file(),
                "the cached copy was damaged, and has been deleted: try again"
            );
            Ok(path)
        };
        match (kind, &mut spec.python) {
            (InputKind::Network, Some(python)) => {
                // The script may read files beside it that were not pinned, such as its data.
                let original = match self.spec_folder {
                    Some(_) => python.code_folder().to_owned(),
                    None => files.list().origin().base.clone(),
                };
                let present = Some(original.clone()).filter(|folder| folder.is_dir());
                let copy = claim.stage_code(&files, present.as_deref(), self.progress)?;
                copy.apply(python);
                self.staged.pinned_code = Some(Arc::clone(&files));
                self.staged.environment.extend(copy.environment(&original));
                self.staged.script_folder = present.or(Some(copy.folder));
            }
            (InputKind::Network, None) => spec.model.file = Some(only_file()?),
            (InputKind::Weights, _) => spec.model.init = Some(WeightsSource::File(only_file()?)),
            (InputKind::Data, _) => {
                // Resolve only the data's paths against `base`, which may differ from `self.base`.
                let mut resolved = self.submitted.clone();
                resolved.resolve_paths(&base);
                spec.data = resolved.data;
                self.staged.environment.extend(files.environment());
                let data = self.data_source(&base)?;
                self.staged.cache = data.serve(&files, claim.store())?;
                if let Some(cache) = &self.staged.cache {
                    cache.wait_for_store(self.progress)?;
                    let socket = (SOCKET_VARIABLE, cache.socket().into());
                    self.staged.environment.push(socket);
                }
            }
        }
        self.progress.end_stage();
        self.staged.claims.push(claim);
        Ok(())
    }

    /// Uses the files that the spec or a flag names. Returns whether they match the job's.
    async fn use_local(&mut self, kind: InputKind, spec: &mut JobSpec) -> anyhow::Result<bool> {
        match (kind, &spec.python) {
            (InputKind::Network, Some(python)) => {
                existing_file(&python.script)?;
                self.staged.script_folder = Some(absolute(python.code_folder())?);
                Ok(false)
            }
            (InputKind::Network, None) => {
                let path = self.flags.network.as_ref().or(spec.model.file.as_ref());
                let path = existing_file(path.context("the spec does not set model.file")?)?;
                let (found, pinned) = (convoy_files::sha256_of(&path)?, &self.submitted.model);
                let is_pinned = pinned.network_sha256().map(|sha256| sha256 == found);
                ensure!(
                    is_pinned != Some(false),
                    "{} is a different model from the one that the job trained",
                    path.display()
                );
                spec.model.file = Some(path);
                Ok(is_pinned.is_some())
            }
            (InputKind::Weights, _) => {
                let path = match (&self.flags.init, &spec.model.init, &spec.fork) {
                    (Some(path), _, _) => existing_file(path)?,
                    (None, Some(WeightsSource::File(path)), _) if path.is_file() => path.clone(),
                    (None, _, Some(fork)) => {
                        self.parent_state(&fork.job, fork.parent_step()).await?
                    }
                    (None, _, None) => bail!("the model.init file is not on this machine"),
                };
                spec.model.init = Some(WeightsSource::File(path));
                Ok(false)
            }
            (InputKind::Data, _) => {
                let input = self.list_data(spec)?;
                let is_pinned = self.pin(kind).is_some_and(|(id, _)| id == input.claim.id());
                self.use_pinned(kind, input, spec)?;
                Ok(is_pinned)
            }
        }
    }

    /// Writes the parent job's checkpoint, from which a fork started, to a temporary file. Returns
    /// its path.
    async fn parent_state(&mut self, parent: &str, step: u64) -> anyhow::Result<PathBuf> {
        let id = parent.to_owned().try_into()?;
        let parent = LocatedJob {
            view: self.job.jobs.describe(&id).await?,
            id,
            jobs: self.job.jobs.clone(),
            work_dir: self.job.work_dir.clone(),
            bucket_address: None,
        };
        let folder = self.staged.parent_state.insert(tempfile::tempdir()?);
        let file = folder.path().join("state.safetensors");
        let checkpoint = from_job::read(&parent, CheckpointChoice::at(step), |_| Ok(())).await?;
        write_state(&checkpoint, &file)?;
        Ok(file)
    }

    /// Builds the data's file list as a node does for a new job. This downloads or indexes remote
    /// data.
    fn list_data(&mut self, spec: &JobSpec) -> anyhow::Result<PinnedInput> {
        let (data, store) = (self.data_source(&self.base)?, Store::for_user());
        let task = convoy_network::model_task(&spec.model)?;
        let (stamps, progress) = (store.stamps(&data.origin().key()), self.progress);
        let listed = data.list(task.as_ref(), Delivery::InPlace, &store, &stamps, progress)?;
        stamps.finish();
        let list = listed.list;
        let claim = store.claim(list.id())?;
        claim.reserve(&list, &list.stored_indexes(), progress)?;
        // The new claim now protects the downloaded files, so the downloads' own claims can go.
        listed.downloads.into_iter().try_for_each(Claim::release)?;
        Ok(PinnedInput {
            claim: Arc::new(claim),
            files: Arc::new(PinnedFiles::new(list, store, self.base.clone())),
            base: self.base.clone(),
        })
    }

    fn data_source(&self, base: &Path) -> anyhow::Result<DataSource> {
        DataSource::new(&self.submitted, base).context("the spec has no data path")
    }
}

fn existing_file(path: &Path) -> anyhow::Result<PathBuf> {
    ensure!(path.is_file(), "there is no file {}", path.display());
    Ok(absolute(path)?)
}
