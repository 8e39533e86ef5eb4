//! Makes an input of what a spec names: files of this node, a bucket, the Hub, the coordinators.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use convoy_client::inputs::run_on_thread;
use convoy_client::{Endpoints, fetch_network, random_u64};
use convoy_common::inputs::InputKind;
use convoy_common::spec::{JobSpec, ModelSpec, WeightsSource};
use convoy_data::{DataSource, Delivery, path_identity};
use convoy_files::{create_with_sha256, ensure_folder, sha256_of};
use convoy_inputs::{Claim, Progress, digest_of};
use convoy_proto::v1;

use super::members::Trust;
use super::{Inputs, locked};

impl Inputs {
    /// Lists the input `kind` of a spec whose paths are as written, and stores what belongs into
    /// the store. `network` is where that was staged.
    pub(super) async fn pin_here(
        self: &Arc<Self>,
        spec: &JobSpec,
        kind: InputKind,
        trust: Trust,
        network: Option<&Path>,
        progress: &Arc<Progress>,
    ) -> anyhow::Result<Claim> {
        let (inputs, written) = (Arc::clone(self), spec.clone());
        let spec = &run_on_thread(move || inputs.admitted(&written, kind, trust)).await?;
        let origin = match (kind, &spec.model.init) {
            (InputKind::Data, _) => self.data(spec).origin().key(),
            (InputKind::Weights, Some(init)) => digest_of(init.to_string().as_bytes()),
            (InputKind::Weights | InputKind::Network, _) => {
                digest_of(spec.model.network_sha256().unwrap_or_default().as_bytes())
            }
        };
        let _turn = self.turns.take(origin, progress).await?;
        let (inputs, spec, progress) = (Arc::clone(self), spec.clone(), Arc::clone(progress));
        let network = network.map(Path::to_path_buf);
        let pin = move || match kind {
            InputKind::Network => inputs
                .pin_network(&spec, &progress)
                .context("model.file can't be used"),
            InputKind::Weights => inputs
                .pin_weights(&spec, &progress)
                .context("model.init can't be used"),
            InputKind::Data => inputs.pin_data(&spec, trust, network, &progress),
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
        let absent = |path: &Path| missing(format!("there is no {}", path.display()));
        let file = |path: &Path| match path.is_file() {
            true => found(path.display().to_string(), path_identity(path)),
            false => absent(path),
        };
        // To a member, what is closed is missing, so that `convoy submit` uploads it.
        let spec = &match self.admitted(spec, kind, trust) {
            Ok(admitted) => admitted,
            Err(denied) => return missing(denied.to_string()),
        };
        let model = self.resolved(spec).model;
        match (kind, &model.init) {
            (InputKind::Network, _) => file(model.file.as_deref().unwrap_or(Path::new(""))),
            (InputKind::Weights, None) => missing("the spec names no weights".to_owned()),
            (InputKind::Weights, Some(WeightsSource::File(path))) => file(path),
            (InputKind::Weights, Some(WeightsSource::Hub(address))) => {
                match convoy_hub::for_job(spec).pin(address) {
                    Ok(pinned) => found(pinned.to_string(), Vec::new()),
                    Err(error) => missing(error.to_string()),
                }
            }
            (InputKind::Data, _) => {
                let data = self.data(spec);
                let first = data.local_paths().next().unwrap_or(Path::new(""));
                let there = || found(first.display().to_string(), data.identity());
                let absent = |path: &Path| match path.exists() {
                    true => missing(format!("{} holds no data set", path.display())),
                    false => absent(path),
                };
                data.missing_on_node().map_or_else(there, absent)
            }
        }
    }

    pub(super) fn data(&self, spec: &JobSpec) -> DataSource {
        DataSource::new(spec, &self.workplace.specs_from)
    }

    /// A network by its SHA-256, from where an older build left it or from the coordinators. Blocks.
    pub(super) fn kept_network(&self, sha256: &str, progress: &Progress) -> anyhow::Result<Claim> {
        let known = locked(&self.networks).get(sha256).copied();
        if let Some(id) = known {
            let claim = self.store().claim(id)?;
            let list = self.store().list(&id)?;
            if list.is_some_and(|list| {
                claim
                    .reserve(&list, &[0], progress)
                    .is_ok_and(|wanted| wanted.is_empty())
            }) {
                return Ok(claim);
            }
        }
        let (what, name) = ("fetching the network", ModelSpec::content_address(sha256));
        let old = self.workplace.work_dir.join("networks").join(sha256);
        let claim = if sha256_of(&old).is_ok_and(|found| found == sha256) {
            self.store().import(&old, &name, what, progress)?
        } else {
            ensure_folder(self.store().folder())?;
            let path = self
                .store()
                .folder()
                .join(format!("network-{:016x}", random_u64()));
            progress.start_stage(what, 0);
            download_network(&self.workplace.endpoints, sha256, &path, progress)?;
            let claim = self.store().import(&path, &name, what, progress);
            let _ = fs::remove_file(&path);
            claim?
        };
        locked(&self.networks).insert(sha256.to_owned(), claim.id());
        Ok(claim)
    }

    fn pin_network(&self, spec: &JobSpec, progress: &Progress) -> anyhow::Result<Claim> {
        match (spec.model.network_sha256(), self.resolved(spec).model.file) {
            (Some(sha256), _) => self.kept_network(sha256, progress),
            (None, Some(path)) => self.import(&path, "reading the network", progress),
            (None, None) => bail!("the spec names none"),
        }
    }

    fn pin_weights(&self, spec: &JobSpec, progress: &Progress) -> anyhow::Result<Claim> {
        let what = "reading the weights";
        match self
            .resolved(spec)
            .model
            .init
            .context("the spec names none")?
        {
            WeightsSource::File(path) => self.import(&path, what, progress),
            WeightsSource::Hub(address) => {
                let (pinned, path) =
                    convoy_hub::pin_and_download(&convoy_hub::for_job(spec), &address, progress)?;
                tracing::info!(%pinned, "the weights are pinned to a commit");
                Ok(self.store().import(
                    &path,
                    &PathBuf::from(pinned.to_string()),
                    what,
                    progress,
                )?)
            }
        }
    }

    fn import(&self, path: &Path, what: &str, progress: &Progress) -> anyhow::Result<Claim> {
        let name = Path::new(path.file_name().unwrap_or_default());
        Ok(self.store().import(path, name, what, progress)?)
    }

    fn pin_data(
        &self,
        spec: &JobSpec,
        trust: Trust,
        network: Option<PathBuf>,
        progress: &Arc<Progress>,
    ) -> anyhow::Result<Claim> {
        let mut model = self.resolved(spec).model;
        model.file = network.or(model.file);
        let task = convoy_network::model_task(&model).context("model.file can't be used")?;
        let (mut data, store) = (self.data(spec), self.store());
        match trust {
            Trust::Confined => data.restrict(Arc::new(self.workplace.confinement.paths())),
            Trust::Remote => data.restrict(Arc::new(self.workplace.credential_files.clone())),
            Trust::Full => {}
        }
        let stamps = store.stamps(&data.origin().key());
        let listed = data.list(task.as_ref(), Delivery::InPlace, store, &stamps, progress)?;
        stamps.finish();
        let claim = store.claim(listed.list.id())?;
        if claim
            .reserve(&listed.list, &listed.list.stored_indexes(), progress)?
            .is_empty()
        {
            claim.mark_complete()?;
        }
        listed.downloads.into_iter().try_for_each(Claim::release)?;
        Ok(claim)
    }

    pub(super) fn resolved(&self, spec: &JobSpec) -> JobSpec {
        let mut spec = spec.clone();
        spec.resolve_paths(&self.workplace.specs_from);
        spec
    }
}

fn download_network(
    coordinators: &Endpoints,
    sha256: &str,
    path: &Path,
    progress: &Progress,
) -> anyhow::Result<()> {
    /// A coordinator may end meanwhile; the others have the file too.
    const TRIES: usize = 3;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let download = || {
        create_with_sha256(path, sha256, |file| {
            let mut counted = Counted { file, progress };
            let fetched = runtime.block_on(fetch_network(coordinators, sha256, &mut counted));
            fetched.map_err(io::Error::other)
        })
    };
    (1..TRIES).fold(download(), |tried, _| tried.or_else(|_| download()))?;
    Ok(())
}

struct Counted<'a> {
    file: &'a mut dyn Write,
    progress: &'a Progress,
}

impl Write for Counted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.progress
            .advance(written as u64)
            .map_err(io::Error::other)?;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
