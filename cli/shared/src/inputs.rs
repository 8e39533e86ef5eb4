//! Prepares a job's inputs (network file or code, data, starting weights) for submission. For each,
//! decides whether to use files that the nodes already have or to upload this machine's.

mod choice;
mod code;
mod comparison;
mod environments;
mod hub;
mod nodes;
mod operators;
mod upload;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use convoy_client::Caller;
use convoy_client::inputs::run_on_thread;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::inputs::{InputKind, InputSource};
use convoy_common::spec::{JobSpec, ModelSpec, WeightsSource};
use convoy_common::task::Task;
use convoy_data::{DataSource, Delivery, path_identity};
use convoy_inputs::{FileList, PinnedFiles, Progress, Store, digest_of};
use convoy_network::NetworkFile;

use crate::display::TransferBar;
use crate::formatting::{count, printable, printable_lines, size};
use crate::spec_file::{PinnedNetwork, declared_task, pin_network, uses_batch_statistics};
use nodes::UploadNodes;

pub(crate) use code::{Destination, copy_code};
pub use code::{TemporaryCode, code_files};

/// Makes a job's inputs available to a cluster.
pub struct InputUploader<'a> {
    pub caller: &'a Caller,
    /// The absolute local folder against which the spec's relative paths are resolved.
    pub folder: &'a Path,
    /// Upload even the inputs that the nodes already have (`--upload`).
    pub always_uploads: bool,
    /// Use the nodes' files even if this machine has different ones (`--use-node-files`).
    pub prefers_nodes: bool,
    /// Whether progress is shown in plain lines.
    pub plain: bool,
    /// Prints a message for the user.
    pub print_line: &'a dyn Fn(&str),
}

/// Facts about the network and the cluster that were learned while preparing the inputs.
#[derive(Clone, Copy, Debug)]
pub struct UploadSummary {
    /// See [`uses_batch_statistics`].
    pub uses_batch_statistics: bool,
    /// Whether some node reports a GPU.
    pub has_gpus: bool,
    /// Whether the network calls operators that this user may run only in a sandbox.
    pub needs_sandbox: bool,
}

/// The state of one call to [`InputUploader::prepare_inputs`].
struct Submission<'a> {
    uploader: &'a InputUploader<'a>,
    spec: &'a mut JobSpec,
    /// `None` if a script loads its own data.
    data: Option<DataSource>,
    nodes: UploadNodes<'a>,
    /// The inputs and targets that the network declares.
    task: Option<Task>,
    /// The nodes that hold the network file.
    network_sources: Vec<InputSource>,
    uploaded: Vec<(InputKind, Arc<PinnedFiles>)>,
}

impl InputUploader<'_> {
    fn emit(&self, diagnostic: &Diagnostic) {
        (self.print_line)(&printable_lines(&diagnostic.render()));
    }

    /// Uploads the inputs that need it and updates `spec` to refer to them. The paths in `spec`
    /// must be unresolved.
    ///
    /// # Errors
    /// If files to be uploaded are unusable or don't fit, or no node accepts them.
    pub async fn prepare_inputs(&self, spec: &mut JobSpec) -> anyhow::Result<UploadSummary> {
        let data = DataSource::new(spec, self.folder);
        let network = pin_network(spec, self.folder)?;
        let opened = network
            .as_ref()
            .map(|network| NetworkFile::open(&network.path));
        let opened = opened.transpose().context("model.file can't be used")?;
        let uses_batch_statistics = uses_batch_statistics(&spec.model, opened.as_ref());
        let needs_sandbox = operators::need_sandbox(self.caller, opened.as_ref()).await?;
        let task = declared_task(&spec.model, opened.as_ref());
        if let Some(name) = spec.environment_name() {
            self.warn_if_unknown(name).await?;
        }
        // A fork (a job that starts from another job's checkpoint) already has its parent's code.
        let has_new_code = spec.has_code() && !spec.inputs.contains_key(&InputKind::Network);
        let code = has_new_code
            .then(|| copy_code(spec, self.folder, Destination::Cluster, self.print_line))
            .transpose()?;
        // `_code_store` is the temporary folder with the copy, and must live until the upload ends.
        let (code, _code_store) = code.unzip();
        // This key selects the nodes to upload to. It is stable, so that later submissions choose
        // the nodes that already have most of the files.
        let key = match &data {
            Some(data) => data.origin().key(),
            None => digest_of(self.folder.as_os_str().as_encoded_bytes()),
        };
        let mut submission = Submission {
            uploader: self,
            nodes: UploadNodes::connect(self.caller, key).await?,
            spec,
            data,
            task,
            network_sources: Vec::new(),
            uploaded: Vec::new(),
        };
        if let Some(network) = network {
            submission.prepare_network(&network).await?;
        }
        if let Some(code) = code {
            submission.upload(InputKind::Network, code).await?;
        }
        // A fork already has its parent's data.
        if !submission.spec.inputs.contains_key(&InputKind::Data) {
            submission.prepare_data().await?;
        }
        match submission.spec.model.init.clone() {
            Some(WeightsSource::File(path)) => {
                submission.prepare_weights(&self.folder.join(path)).await?
            }
            Some(WeightsSource::Hub(address)) => submission.prepare_hub_weights(address).await?,
            None => {}
        }
        submission.verify_earlier_uploads().await?;
        Ok(UploadSummary {
            uses_batch_statistics,
            has_gpus: submission.nodes.has_gpus(),
            needs_sandbox,
        })
    }
}

impl Submission<'_> {
    async fn prepare_network(&mut self, network: &PinnedNetwork) -> anyhow::Result<()> {
        let name = ModelSpec::content_address(&network.sha256);
        let list = FileList::single(&name, network.content)?;
        let files = PinnedFiles::from_file(list, &network.path);
        self.network_sources = self.upload(InputKind::Network, files).await?;
        Ok(())
    }

    async fn prepare_data(&mut self) -> anyhow::Result<()> {
        let kind = InputKind::Data;
        let Some(data) = &self.data else {
            return Ok(());
        };
        if let Some((line, warning)) = crate::streaming::announcement(self.spec) {
            self.print_line(&line);
            if let Some(warning) = warning {
                self.uploader.emit(&warning);
            }
            return Ok(());
        }
        if data.local_paths().next().is_none() && !self.uploader.always_uploads {
            self.print_line("data: will be downloaded by a node");
            return Ok(());
        }
        let missing_locally = data.missing_path().map(Path::to_path_buf);
        let identity = data.identity();
        if !self.must_upload(kind, missing_locally, &identity).await? {
            return Ok(());
        }
        let store = Store::for_user();
        let listed = {
            let bar = TransferBar::start(self.uploader.plain);
            self.list_data(&store, Vec::new(), bar.progress()).await?
        };
        self.upload(kind, PinnedFiles::at_origin(listed.list, store))
            .await
            .map(drop)
    }

    async fn prepare_weights(&mut self, path: &Path) -> anyhow::Result<()> {
        let kind = InputKind::Weights;
        let missing_locally = (!path.is_file()).then(|| path.to_path_buf());
        // A fork's starting weights are always uploaded.
        if self.spec.fork.is_some()
            || self
                .must_upload(kind, missing_locally, &path_identity(path))
                .await?
        {
            let name = path.file_name().unwrap_or_default().into();
            self.upload_file(kind, path, name).await?;
        }
        Ok(())
    }

    async fn list_data(
        &self,
        store: &Store,
        known_hashes: Vec<u8>,
        progress: &Arc<Progress>,
    ) -> anyhow::Result<convoy_data::ListedData> {
        let data = self.data.clone().context("the spec has no data path")?;
        let task = self.task.clone();
        let (store, progress) = (store.clone(), Arc::clone(progress));
        let list = move || {
            let mut stamps = store.stamps(&data.origin().key());
            stamps.extend(&known_hashes);
            let listed = data.list(task.as_ref(), Delivery::Upload, &store, &stamps, &progress)?;
            stamps.finish();
            Ok(listed)
        };
        run_on_thread(list).await
    }

    async fn upload_file(
        &mut self,
        kind: InputKind,
        path: &Path,
        name: PathBuf,
    ) -> anyhow::Result<Vec<InputSource>> {
        let content = self.hash_file(kind, path).await?;
        let list = FileList::single(&name, content)?;
        self.upload(kind, PinnedFiles::from_file(list, path)).await
    }

    async fn hash_file(
        &self,
        kind: InputKind,
        path: &Path,
    ) -> anyhow::Result<convoy_inputs::ContentId> {
        let bar = TransferBar::start(self.uploader.plain);
        let (path, progress) = (path.to_path_buf(), Arc::clone(bar.progress()));
        let label = format!("reading the {kind}");
        Ok(run_on_thread(move || Store::for_user().hash_file(&path, &label, &progress)).await?)
    }

    async fn upload(
        &mut self,
        kind: InputKind,
        files: PinnedFiles,
    ) -> anyhow::Result<Vec<InputSource>> {
        let files = Arc::new(files);
        let upload_result = self.send(kind, &files).await?;
        let (file_count, bytes) = files.list().totals();
        let nodes = Vec::from_iter(
            upload_result
                .holders
                .iter()
                .map(|source| source.node.to_string()),
        );
        let sent = match upload_result.sent_bytes {
            0 => "already uploaded".to_owned(),
            sent => format!("{} sent", size(sent)),
        };
        self.print_line(&format!(
            "{}: using local files, {}, {} ({sent}), stored on {} {}",
            kind.noun(self.spec),
            count(file_count, "file"),
            size(bytes),
            if nodes.len() == 1 { "node" } else { "nodes" },
            nodes.join(" and ")
        ));
        self.spec.inputs.insert(kind, files.list().id());
        self.uploaded.push((kind, files));
        Ok(upload_result.holders)
    }

    async fn send(
        &mut self,
        kind: InputKind,
        files: &Arc<PinnedFiles>,
    ) -> anyhow::Result<upload::UploadResult> {
        let bar = TransferBar::start(self.uploader.plain);
        let noun = kind.noun(self.spec);
        let upload = upload::upload(&mut self.nodes, noun, files, bar.progress());
        let upload_result = upload::with_interrupt_hint(upload).await;
        upload_result.with_context(|| format!("the {noun} could not be uploaded"))
    }

    /// Sends every input except the last again if needed. While later inputs were uploaded, an
    /// earlier one may have been evicted, or lost with its node.
    async fn verify_earlier_uploads(&mut self) -> anyhow::Result<()> {
        let mut earlier = std::mem::take(&mut self.uploaded);
        earlier.pop();
        for (kind, files) in earlier {
            self.send(kind, &files).await?;
        }
        Ok(())
    }

    fn print_line(&self, line: &str) {
        (self.uploader.print_line)(&printable(line));
    }
}
