//! Creates an input (a content-addressed file list) from the origin that a spec names: local files,
//! a bucket or the Hugging Face Hub.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use convoy_client::inputs::run_on_thread;
use convoy_common::inputs::{Digest, InputKind};
use convoy_common::job_kind::JobKind;
use convoy_common::spec::{JobSpec, ModelSpec, WeightsSource};
use convoy_data::stream::IndexPeer;
use convoy_data::{DataSource, Delivery, path_identity};
use convoy_files::sha256_of;
use convoy_inputs::{Claim, CodeFiles, FileList, Progress, digest_of};
use convoy_packages::SharedLocks;
use convoy_proto::v1;

use super::Inputs;
use super::members::Trust;
use super::streaming::wait_for_store;
use crate::migrations;

const NO_DATA: &str = "the job spec has no [data] section";

/// Optional help for listing a job's data.
#[derive(Default)]
pub(super) struct DataListing {
    /// Other nodes that can help to index streamed data.
    pub(super) peers: Vec<IndexPeer>,
    /// The file list of the training that this job continues. Files added since then are ignored.
    pub(super) earlier_list: Option<FileList>,
}

impl Inputs {
    /// Lists and hashes the files of the input `kind`, and copies them into the store unless
    /// workers read them in place. The paths in `spec` must be unresolved. `network` is the path of
    /// the staged network file, if any.
    pub(super) async fn pin_locally(
        self: &Arc<Self>,
        spec: &JobSpec,
        kind: InputKind,
        trust: Trust,
        network: Option<&Path>,
        listing: DataListing,
        progress: &Arc<Progress>,
    ) -> anyhow::Result<Claim> {
        let (inputs, raw_spec) = (Arc::clone(self), spec.clone());
        let spec = &run_on_thread(move || inputs.authorize_input(&raw_spec, kind, trust)).await?;
        // The input's digest is not known yet, so lock on a key derived from its origin.
        let origin_key = match (kind, &spec.model.init) {
            (InputKind::Data, _) => self.data_source(spec).context(NO_DATA)?.origin().key(),
            (InputKind::Weights, Some(init)) => digest_of(init.to_string().as_bytes()),
            (InputKind::Weights | InputKind::Network, _) => {
                digest_of(spec.model.network_sha256().unwrap_or_default().as_bytes())
            }
        };
        let _guard = self.locks.acquire(origin_key, progress).await?;
        let (inputs, spec, progress) = (Arc::clone(self), spec.clone(), Arc::clone(progress));
        let network = network.map(Path::to_path_buf);
        let pin = move || match kind {
            InputKind::Network => match spec.kind() {
                JobKind::Training if spec.python.is_some() => inputs
                    .pin_code(&spec, trust, &progress)
                    .context("python.script can't be used"),
                JobKind::Training => inputs
                    .pin_network(&spec, &progress)
                    .context("model.file can't be used"),
                JobKind::Command(_) => Err(anyhow::anyhow!(
                    "the folder with the command's code was not uploaded; submit the job with \
                     `convoy submit`"
                )),
            },
            InputKind::Weights => inputs
                .pin_weights(&spec, &progress)
                .context("model.init can't be used"),
            InputKind::Data => inputs.pin_data(&spec, trust, network, listing, &progress),
        };
        let claim = run_on_thread(pin).await?;
        tracing::info!(%kind, input = claim.id().short(), "listed");
        Ok(claim)
    }

    /// Whether this node has the input `kind` of a spec. Blocks.
    pub(super) fn find(&self, spec: &JobSpec, kind: InputKind, trust: Trust) -> v1::FindReply {
        let found = |found: String, identity| v1::FindReply {
            found,
            identity,
            missing: String::new(),
        };
        let missing = |missing: String| v1::FindReply {
            missing,
            ..Default::default()
        };
        let absent = |path: &Path| missing(format!("{} does not exist", path.display()));
        let file = |path: &Path| match path.is_file() {
            true => found(path.display().to_string(), path_identity(path)),
            false => absent(path),
        };
        // Report denied files as missing, so that `convoy submit` uploads them.
        let spec = &match self.authorize_input(spec, kind, trust) {
            Ok(authorized) => authorized,
            Err(confinement_error) => return missing(confinement_error.to_string()),
        };
        let model = self.resolved_spec(spec).model;
        match (kind, &model.init) {
            (InputKind::Network, _) => file(model.file.as_deref().unwrap_or(Path::new(""))),
            (InputKind::Weights, None) => {
                missing("the job spec does not set model.init".to_owned())
            }
            (InputKind::Weights, Some(WeightsSource::File(path))) => file(path),
            (InputKind::Weights, Some(WeightsSource::Hub(address))) => {
                match convoy_hub::for_job(spec).pin(address) {
                    Ok(pinned) => found(pinned.to_string(), Vec::new()),
                    Err(error) => missing(error.to_string()),
                }
            }
            (InputKind::Data, _) => {
                let Some(data) = self.data_source(spec) else {
                    return missing(NO_DATA.to_owned());
                };
                let first = data.local_paths().next().unwrap_or(Path::new(""));
                let present = || found(first.display().to_string(), data.identity());
                let explain_missing = |path: &Path| match path.exists() {
                    true => missing(format!("no dataset found in {}", path.display())),
                    false => absent(path),
                };
                data.missing_on_node().map_or_else(present, explain_missing)
            }
        }
    }

    pub(super) fn data_source(&self, spec: &JobSpec) -> Option<DataSource> {
        DataSource::new(spec, &self.context.spec_base_dir)
    }

    /// Imports the network file that a spec names by its hash, and that no node has.
    fn network_by_sha256(&self, sha256: &str, progress: &Progress) -> anyhow::Result<Claim> {
        let name = ModelSpec::content_address(sha256);
        let import = |path: &Path| {
            let claim = self
                .store()
                .import(path, &name, "reading the model", progress)?;
            Ok(claim)
        };
        let Some(path) = &self.context.network_file else {
            return migrations::import_network(&self.context, sha256, progress, import);
        };
        ensure!(
            sha256_of(path)? == sha256,
            "{} has changed since the run started; restore it, or start a new run",
            path.display()
        );
        import(path)
    }

    fn pin_network(&self, spec: &JobSpec, progress: &Progress) -> anyhow::Result<Claim> {
        match (
            spec.model.network_sha256(),
            self.resolved_spec(spec).model.file,
        ) {
            (Some(sha256), _) => self.network_by_sha256(sha256, progress),
            (None, Some(path)) => self.import(&path, "reading the model", progress),
            (None, None) => bail!("it is not set in the spec"),
        }
    }

    fn pin_code(&self, spec: &JobSpec, trust: Trust, progress: &Progress) -> anyhow::Result<Claim> {
        let mut code = CodeFiles::find(&self.resolved_spec(spec), &self.non_code_folders(trust)?)?;
        if let Some(file) = spec.packages_file() {
            progress.start_stage(format!("resolving {}", file.display()), 0);
            // Any other agent lives too long to reuse a resolution.
            let shared =
                SharedLocks::inherited().filter(|_| self.context.folders.is_under_convoy_run);
            if let Some(warning) = convoy_packages::pin(&mut code, spec, shared.as_ref(), progress)?
            {
                tracing::warn!("{warning}");
            }
        }
        let (_, claim) = code.import(self.store(), progress)?;
        Ok(claim)
    }

    /// Tries to rebuild the code input `id` from this node's files; see
    /// [`CodeFiles::restore_former`]. Blocks.
    pub(super) fn restore_former_code(
        &self,
        spec: &JobSpec,
        trust: Trust,
        id: Digest,
        progress: &Progress,
    ) -> anyhow::Result<Option<Claim>> {
        let spec = self.resolved_spec(spec);
        let excluded = self.non_code_folders(trust)?;
        Ok(CodeFiles::restore_former(
            &spec,
            &excluded,
            id,
            self.store(),
            progress,
        )?)
    }

    /// The folders to leave out of a listing of code. Fails if `trust` allows no listing.
    fn non_code_folders(&self, trust: Trust) -> anyhow::Result<[&Path; 2]> {
        // Only a fully trusted spec may list a whole folder, because the folder may hold
        // credentials that another host must not get this node to read.
        ensure!(
            trust == Trust::Full,
            "the job's code was not uploaded, and this node may not read it from its own disk: run `convoy submit --upload` on a machine that has the code"
        );
        Ok([self.context.work_dir.as_path(), self.store().folder()])
    }

    fn pin_weights(&self, spec: &JobSpec, progress: &Progress) -> anyhow::Result<Claim> {
        let stage = "reading the weights";
        match self
            .resolved_spec(spec)
            .model
            .init
            .context("it is not set in the spec")?
        {
            WeightsSource::File(path) => self.import(&path, stage, progress),
            WeightsSource::Hub(address) => {
                let (pinned, path) =
                    convoy_hub::pin_and_download(&convoy_hub::for_job(spec), &address, progress)?;
                tracing::info!(%pinned, "using this commit of the weights from the Hugging Face Hub");
                Ok(self.store().import(
                    &path,
                    &PathBuf::from(pinned.to_string()),
                    stage,
                    progress,
                )?)
            }
        }
    }

    fn import(&self, path: &Path, stage: &str, progress: &Progress) -> anyhow::Result<Claim> {
        let name = Path::new(path.file_name().unwrap_or_default());
        Ok(self.store().import(path, name, stage, progress)?)
    }

    /// Lists and hashes the dataset. `network` determines which of its columns are read.
    fn pin_data(
        &self,
        spec: &JobSpec,
        trust: Trust,
        network: Option<PathBuf>,
        listing: DataListing,
        progress: &Arc<Progress>,
    ) -> anyhow::Result<Claim> {
        let mut model = self.resolved_spec(spec).model;
        model.file = network.or(model.file);
        let task = convoy_network::model_task(&model).context("model.file can't be used")?;
        let (mut data, store) = (self.data_source(spec).context(NO_DATA)?, self.store());
        match trust {
            Trust::Confined => data.restrict(Arc::new(self.context.confinement.paths())),
            Trust::Remote => data.restrict(Arc::new(self.context.credential_files.clone())),
            Trust::Full => {}
        }
        let stamps = store.stamps(&data.origin().key());
        data.share_indexing(listing.peers);
        if let Some(list) = listing.earlier_list {
            data.ignore_files_added_since(list);
        }
        let list = || data.list(task.as_ref(), Delivery::InPlace, store, &stamps, progress);
        let listed = match spec.streaming() {
            Some(_) => wait_for_store(progress, list)?,
            None => list()?,
        };
        stamps.finish();
        // Store the list, and mark the input complete if the store has all the files that it must
        // hold.
        let claim = store.claim(listed.list.id())?;
        let missing = claim.reserve(&listed.list, &listed.list.stored_indexes(), progress)?;
        if missing.is_empty() {
            claim.mark_complete()?;
        }
        listed.downloads.into_iter().try_for_each(Claim::release)?;
        Ok(claim)
    }

    pub(super) fn resolved_spec(&self, spec: &JobSpec) -> JobSpec {
        let mut spec = spec.clone();
        spec.resolve_paths(&self.context.spec_base_dir);
        spec
    }
}
