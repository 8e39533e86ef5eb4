//! Decides for each input of a job whose files it uses, and uploads those that only this machine
//! has.

mod comparison;
mod nodes;
mod upload;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use convoy_client::inputs::{RemoteStore, run_on_thread};
use convoy_client::{Caller, upload_network};
use convoy_common::inputs::{InputKind, InputSource};
use convoy_common::spec::{HubAddress, JobSpec, ModelSpec, WeightsSource};
use convoy_common::task::Task;
use convoy_data::{DataSource, Delivery, path_identity};
use convoy_inputs::{FileList, PinnedFiles, Progress, Store};
use convoy_network::NetworkFile;
use convoy_proto::v1;

use crate::display::TransferBar;
use crate::spec_file::{declared_task, pin_network, uses_batch_statistics};
use crate::words::{count, printable, size};
use nodes::Nodes;

/// For a node to look at its disks.
const FIND_TIMEOUT: Duration = Duration::from_secs(30);
/// For a node to ask the Hub. One that takes longer is likely to have no internet.
const HUB_TIMEOUT: Duration = Duration::from_secs(5);

/// How a job's inputs get to a cluster.
pub struct Shipping<'a> {
    /// Reaches the cluster.
    pub caller: &'a Caller,
    /// Where the relative paths of the spec start on this machine; absolute.
    pub folder: &'a Path,
    /// Whether to upload also what the nodes have.
    pub always_uploads: bool,
    /// Whether progress is shown in plain lines.
    pub plain: bool,
    /// Takes a line for the user.
    pub say: &'a dyn Fn(&str),
}

/// What shipping found out about network and cluster.
#[derive(Clone, Copy, Debug)]
pub struct Shipped {
    /// As [`uses_batch_statistics`].
    pub uses_batch_statistics: bool,
    /// Whether some node reports a GPU.
    pub has_gpus: bool,
}

/// One submission.
struct Shipment<'a> {
    how: &'a Shipping<'a>,
    spec: &'a mut JobSpec,
    data: DataSource,
    nodes: Nodes<'a>,
    /// What the network declares.
    task: Option<Task>,
    /// Those that hold the network.
    network_sources: Vec<InputSource>,
    uploaded: Vec<(InputKind, Arc<PinnedFiles>)>,
}

impl Shipping<'_> {
    /// Uploads what has to be, and makes `spec`, whose paths are as written, name that.
    ///
    /// # Errors
    /// If files that are to be uploaded can't be used or don't fit, or no node takes them.
    pub async fn ship(&self, spec: &mut JobSpec) -> anyhow::Result<Shipped> {
        let data = DataSource::new(spec, self.folder);
        let network = pin_network(spec, self.folder)?;
        let opened = network
            .as_ref()
            .map(|network| NetworkFile::open(&network.path));
        let opened = opened.transpose().context("model.file can't be used")?;
        let uses_batch_statistics = uses_batch_statistics(&spec.model, opened.as_ref());
        let task = declared_task(&spec.model, opened.as_ref());
        let mut shipment = Shipment {
            how: self,
            nodes: Nodes::connect(self.caller, data.origin().key()).await?,
            spec,
            data,
            task,
            network_sources: Vec::new(),
            uploaded: Vec::new(),
        };
        if let Some(network) = network {
            shipment.network(&network.path, &network.sha256).await?;
        }
        // A fork has its parent's.
        if !shipment.spec.inputs.contains_key(&InputKind::Data) {
            shipment.data().await?;
        }
        match shipment.spec.model.init.clone() {
            Some(WeightsSource::File(path)) => shipment.weights(&self.folder.join(path)).await?,
            Some(WeightsSource::Hub(address)) => shipment.hub_weights(address).await?,
            None => {}
        }
        shipment.confirm().await?;
        Ok(Shipped {
            uses_batch_statistics,
            has_gpus: shipment.nodes.has_gpus(),
        })
    }
}

impl Shipment<'_> {
    async fn network(&mut self, path: &Path, sha256: &str) -> anyhow::Result<()> {
        if !self.nodes.all_take_uploads() {
            let kept = upload_network(self.how.caller, path, sha256).await;
            return kept.context("model.file could not be sent to the coordinators");
        }
        let name = ModelSpec::content_address(sha256);
        self.network_sources = self.upload_file(InputKind::Network, path, name).await?;
        Ok(())
    }

    async fn data(&mut self) -> anyhow::Result<()> {
        let kind = InputKind::Data;
        if self.data.local_paths().next().is_none() && !self.how.always_uploads {
            self.say("data: a node downloads them");
            return Ok(());
        }
        let missing_here = self.data.missing_path().map(Path::to_path_buf);
        let identity = self.data.identity();
        if !self.must_upload(kind, missing_here, &identity).await? {
            return Ok(());
        }
        let store = Store::for_user();
        let listed = {
            let bar = TransferBar::start(self.how.plain);
            self.list_data(&store, Vec::new(), bar.progress()).await?
        };
        self.upload(kind, PinnedFiles::at_origin(listed.list, store))
            .await
            .map(drop)
    }

    async fn weights(&mut self, path: &Path) -> anyhow::Result<()> {
        let kind = InputKind::Weights;
        let missing_here = (!path.is_file()).then(|| path.to_path_buf());
        if self.spec.fork.is_some()
            || self
                .must_upload(kind, missing_here, &path_identity(path))
                .await?
        {
            let name = path.file_name().unwrap_or_default().into();
            self.upload_file(kind, path, name).await?;
        }
        Ok(())
    }

    /// Pins the commit. The weights are uploaded only where the nodes don't reach the Hub.
    async fn hub_weights(&mut self, address: HubAddress) -> anyhow::Result<()> {
        let (kind, hub) = (InputKind::Weights, convoy_hub::for_job(self.spec));
        if !self.how.always_uploads {
            let answers = self
                .nodes
                .find(&self.spec.to_json()?, kind, 2, HUB_TIMEOUT)
                .await;
            let pinned = answers
                .iter()
                .map(|(_, answer)| WeightsSource::from(PathBuf::from(&answer.found)));
            if let Some(pinned) = pinned
                .into_iter()
                .find(|found| matches!(found, WeightsSource::Hub(_)))
            {
                self.say(&format!("weights: a node downloads {pinned}"));
                self.spec.model.init = Some(pinned);
                return Ok(());
            }
            if !self.nodes.all_take_uploads() {
                let pinned = run_on_thread(move || hub.pin(&address).unwrap_or(address)).await;
                self.say(&format!("weights: a node downloads {pinned}"));
                self.spec.model.init = Some(WeightsSource::Hub(pinned));
                return Ok(());
            }
        }
        let bar = TransferBar::start(self.how.plain);
        let progress = Arc::clone(bar.progress());
        let found =
            run_on_thread(move || convoy_hub::pin_and_download(&hub, &address, &progress)).await;
        drop(bar);
        match found {
            Ok((pinned, path)) => {
                self.upload_file(kind, &path, pinned.to_string().into())
                    .await?;
                self.spec.model.init = Some(WeightsSource::Hub(pinned));
            }
            Err(error) if self.how.always_uploads => bail!("model.init can't be used: {error}"),
            Err(error) => self.say(&format!(
                "warning: model.init is left to the nodes: {error}"
            )),
        }
        Ok(())
    }

    /// Says whose files are used, unless they are to be uploaded.
    async fn must_upload(
        &mut self,
        kind: InputKind,
        missing_here: Option<PathBuf>,
        identity: &[u8],
    ) -> anyhow::Result<bool> {
        if self.how.always_uploads {
            let Some(path) = missing_here else {
                return Ok(true);
            };
            bail!(
                "--upload sends the {kind} of this machine, but there is no {}",
                path.display()
            );
        }
        let answers = self
            .nodes
            .find(&self.spec.to_json()?, kind, usize::MAX, FIND_TIMEOUT)
            .await;
        let has_it = |(_, answer): &&(RemoteStore, v1::FindReply)| answer.missing.is_empty();
        let Some((node, answer)) = answers.iter().find(has_it) else {
            return Ok(self.nobody_has(kind, answers.first(), missing_here));
        };
        let is_same = |(_, answer): &(RemoteStore, v1::FindReply)| answer.identity == identity;
        let is_here = missing_here.is_none();
        let warning = match is_here && !answers.iter().any(is_same) {
            true => self.difference_from(kind, node).await,
            false => None,
        };
        // Nodes find the data of other nodes by themselves, but not their weights.
        let is_on_all = answers.iter().all(|answer| has_it(&answer));
        if kind == InputKind::Weights
            && is_here
            && warning.is_none()
            && !is_on_all
            && self.nodes.all_take_uploads()
        {
            return Ok(true);
        }
        self.say(&format!(
            "{kind}: uses the files of the nodes, {} on node {}",
            answer.found,
            node.node()
        ));
        if let Some(warning) = warning {
            self.say(&format!(
                "warning: the {kind} on this machine {warning}; --upload trains on those of this machine"
            ));
        }
        Ok(false)
    }

    /// What to say of the files of this machine, unless they equal those of `node`.
    async fn difference_from(&self, kind: InputKind, node: &RemoteStore) -> Option<String> {
        let name = node.node();
        match self.compare(kind, node).await {
            Ok(difference) if difference.is_empty() => None,
            Ok(difference) => Some(format!("differ from those of node {name}: {difference}")),
            Err(error) => Some(format!(
                "could not be compared with those of node {name}: {error}"
            )),
        }
    }

    /// Whether to upload what no node was found to have. Where that can't be, the job is submitted
    /// all the same: its files may come before it starts.
    fn nobody_has(
        &self,
        kind: InputKind,
        answer: Option<&(RemoteStore, v1::FindReply)>,
        missing_here: Option<PathBuf>,
    ) -> bool {
        match (answer, missing_here) {
            // An older agent can't be asked, and may have them.
            (Some(_), None) if self.nodes.all_answer() => return true,
            (Some((node, answer)), Some(path)) => self.say(&format!(
                "warning: the {kind} were not found: there is no {} on this machine, and on node {} {}",
                path.display(),
                node.node(),
                answer.missing
            )),
            (None, Some(_)) => self.say(&format!("{kind}: uses the files of the nodes")),
            (Some(_) | None, None) => self.say(&format!(
                "warning: the {kind} are not uploaded and must be on the nodes, as {}",
                self.nodes.trouble()
            )),
        }
        false
    }

    async fn list_data(
        &self,
        store: &Store,
        known_stamps: Vec<u8>,
        progress: &Arc<Progress>,
    ) -> anyhow::Result<convoy_data::ListedData> {
        let (data, task) = (self.data.clone(), self.task.clone());
        let (store, progress) = (store.clone(), Arc::clone(progress));
        let list = move || {
            let mut stamps = store.stamps(&data.origin().key());
            stamps.extend(&known_stamps);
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
        let content = self.content_of(kind, path).await?;
        let list = FileList::single(&name, content)?;
        self.upload(kind, PinnedFiles::from_file(list, path)).await
    }

    async fn content_of(
        &self,
        kind: InputKind,
        path: &Path,
    ) -> anyhow::Result<convoy_inputs::ContentId> {
        let bar = TransferBar::start(self.how.plain);
        let (path, progress) = (path.to_path_buf(), Arc::clone(bar.progress()));
        let what = format!("reading the {kind}");
        Ok(run_on_thread(move || Store::for_user().hash_file(&path, &what, &progress)).await?)
    }

    async fn upload(
        &mut self,
        kind: InputKind,
        files: PinnedFiles,
    ) -> anyhow::Result<Vec<InputSource>> {
        let files = Arc::new(files);
        let uploaded = self.send(kind, &files).await?;
        let (count_of_files, bytes) = files.list().totals();
        let nodes = Vec::from_iter(
            uploaded
                .holders
                .iter()
                .map(|source| source.node.to_string()),
        );
        let sent = match uploaded.sent_bytes {
            0 => "already there".to_owned(),
            sent => format!("{} sent", size(sent)),
        };
        self.say(&format!(
            "{kind}: uses the files of this machine, {} of {} ({sent}), kept on {} {}",
            count(count_of_files, "file"),
            size(bytes),
            if nodes.len() == 1 { "node" } else { "nodes" },
            nodes.join(" and ")
        ));
        self.spec.inputs.insert(kind, files.list().id());
        self.uploaded.push((kind, files));
        Ok(uploaded.holders)
    }

    async fn send(
        &mut self,
        kind: InputKind,
        files: &Arc<PinnedFiles>,
    ) -> anyhow::Result<upload::Uploaded> {
        let bar = TransferBar::start(self.how.plain);
        let upload = upload::upload(&mut self.nodes, kind, files, bar.progress());
        let uploaded = upload::explaining_interrupts(upload).await;
        uploaded.with_context(|| format!("the {kind} could not be uploaded"))
    }

    /// An input that was sent early may have been lost with a node, or evicted, since.
    async fn confirm(&mut self) -> anyhow::Result<()> {
        let mut earlier = std::mem::take(&mut self.uploaded);
        earlier.pop();
        for (kind, files) in earlier {
            self.send(kind, &files).await?;
        }
        Ok(())
    }

    fn say(&self, line: &str) {
        (self.how.say)(&printable(line));
    }
}
