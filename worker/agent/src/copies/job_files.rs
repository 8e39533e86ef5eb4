//! Copies a job's loss files (per-sample losses) and its script's output files from a drained node.
//! Loss files go next to this node's own, and output files into a folder named after the node that
//! wrote them.
//!
//! An existing file with the size and modification time of its source counts as copied.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use convoy_cleanup::names::DRAINED_NODES_FOLDER;
use convoy_cleanup::open_folder::OpenFolder;
use convoy_client::inputs::run_on_thread;
use convoy_common::command::WORKING_FOLDER;
use convoy_common::ids::{JobId, NodeId};
use convoy_common::inputs::{CopiedJobFiles, CopyCost, InputSource, JobFilesOrder};
use convoy_common::job_kind::JobKind;
use convoy_common::units::size;
use convoy_files::folder_tree::INODE_BYTES;
use convoy_proto::v1;

use super::download::check_space_for_copy;
use super::job_folder::{FileList, describe};
use super::remote_folder::RemoteFolder;
use super::transfer::{Transfer, note_omission};
use crate::folders::checkpoints_claim;
use crate::worker_process::WorkerContext;

/// About this many bytes can be copied in the time that a file's round trip and syncs take.
const FILE_COST_BYTES: u64 = 256 << 10;

/// The job's folder on this node.
struct LocalFolder {
    path: PathBuf,
    folder: Arc<OpenFolder>,
    source: NodeId,
}

/// Ensures that this node has all of the job's files on `source`. Calls `report_cost` before it
/// copies them.
pub(crate) async fn copy_job_files(
    context: &Arc<WorkerContext>,
    job: &JobId,
    source: &InputSource,
    order: &JobFilesOrder,
    report_cost: impl FnOnce(CopyCost),
) -> anyhow::Result<CopiedJobFiles> {
    let folder = v1::JobFolder {
        job_id: job.to_string(),
        spec_json: order.spec_json.to_string(),
        owner_token: order.owner.token.0,
        lists_links: !order.is_confined,
    };
    let mut remote = RemoteFolder::connect(context, source, folder).await?;
    let FileList { files, omission } = remote.list().await?;
    let mut copied = CopiedJobFiles {
        order_id: order.id,
        has_files: !files.is_empty() || omission.is_some(),
        output_folder: None,
    };
    if !copied.has_files {
        return Ok(copied);
    }
    let local = Arc::new(LocalFolder::claim(context, job, &source.node, order).await?);
    if is_same_folder(&mut remote, &local).await? {
        return Ok(copied);
    }
    if omission.is_some() || files.iter().any(|file| !is_loss_file(path_of(file))) {
        let folder = local.path.join(DRAINED_NODES_FOLDER);
        copied.output_folder = Some(folder.to_string_lossy().into_owned());
    }
    let mut note_folder = Path::new(DRAINED_NODES_FOLDER).join(source.node.as_str());
    match context.unresolved_spec(&order.spec_json)?.kind() {
        JobKind::Training => {}
        JobKind::Command(_) => note_folder.push(WORKING_FOLDER),
    }
    let root = Arc::clone(&local.folder);
    let transfers = run_on_thread(move || local.prepare(files)).await?;
    report_cost(CopyCost {
        order_id: order.id,
        bytes: total_cost_bytes(&transfers),
    });
    let fetched = remote.fetch_all(&root, transfers, &Arc::default()).await;
    fetched.with_context(|| format!("cannot copy the files of job {job}"))?;
    if let Some(omission) = omission {
        if !order.allows_omissions {
            bail!("{omission}");
        }
        tracing::warn!(%job, omission, "could not copy all of a job's files");
        run_on_thread(move || note_omission(&root, &note_folder, &omission)).await?;
    }
    Ok(copied)
}

fn total_cost_bytes(transfers: &[Transfer]) -> u64 {
    let sizes = transfers.iter().map(|transfer| transfer.file.bytes);
    let costs = sizes.map(|bytes| bytes.saturating_add(FILE_COST_BYTES));
    costs.fold(0, u64::saturating_add)
}

/// Whether both nodes use the same folder, as on a file server. This creates a file here and
/// checks whether the other node sees it.
async fn is_same_folder(remote: &mut RemoteFolder, local: &LocalFolder) -> anyhow::Result<bool> {
    let folder = local.folder.path();
    let create = move || {
        let mut builder = tempfile::Builder::new();
        builder
            .prefix(".")
            .suffix(".convoy.tmp")
            .tempfile_in(folder)
    };
    let probe = run_on_thread(create).await;
    let probe = probe.with_context(|| format!("cannot write to {}", local.path.display()))?;
    let name = probe.path().file_name().unwrap_or_default();
    Ok(remote.read(name.as_bytes()).await.is_ok())
}

impl LocalFolder {
    async fn claim(
        context: &Arc<WorkerContext>,
        job: &JobId,
        source: &NodeId,
        order: &JobFilesOrder,
    ) -> anyhow::Result<Self> {
        let context = Arc::clone(context);
        let job = job.clone();
        let source = source.clone();
        let order = order.clone();
        run_on_thread(move || {
            let spec = context.spec(&order.spec_json)?;
            if order.is_confined {
                let token = order.owner.token;
                context.confinement.check_outputs(&spec, &job, token)?;
            }
            let root = checkpoints_claim(&spec.checkpoints.folder, &job, order.owner).claim()?;
            let path = root.join(job.as_str());
            convoy_files::ensure_folder(&path)?;
            let folder = Arc::new(OpenFolder::open(&path)?);
            Ok(Self {
                path,
                folder,
                source,
            })
        })
        .await
    }

    /// Where the copy of `file` belongs. Files that the source itself received from earlier drains
    /// keep their paths.
    fn target(&self, file: &v1::JobFile) -> PathBuf {
        let path = path_of(file);
        let is_earlier_copy = path
            .parent()
            .is_some_and(|parent| parent.starts_with(DRAINED_NODES_FOLDER));
        if is_earlier_copy || is_loss_file(path) {
            return path.to_owned();
        }
        Path::new(DRAINED_NODES_FOLDER)
            .join(self.source.as_str())
            .join(path)
    }

    /// Returns the files that are still to be copied, with the paths of their folders freed. Fails
    /// if they don't fit on the disk.
    fn prepare(&self, mut files: Vec<v1::JobFile>) -> anyhow::Result<Vec<Transfer>> {
        files.retain(|file| !self.has(file));
        if !files.is_empty() {
            let sizes = files.iter().map(|file| file.bytes.max(INODE_BYTES));
            let bytes = sizes.fold(0, u64::saturating_add);
            check_space_for_copy(&self.path, bytes).with_context(|| {
                format!("cannot copy the job's files ({} in total)", size(bytes))
            })?;
        }
        let mut transfers = Vec::new();
        for file in files {
            let target = self.target(&file);
            let transfer = Transfer { file, target };
            transfer.clear_folders(&self.folder)?;
            transfers.push(transfer);
        }
        Ok(transfers)
    }

    fn has(&self, file: &v1::JobFile) -> bool {
        let Ok(copy) = describe(&self.folder, &self.target(file)) else {
            return false;
        };
        if !file.link_target.is_empty() {
            return copy.link_target == file.link_target;
        }
        copy.bytes == file.bytes && copy.modified_unix_s == file.modified_unix_s
    }
}

pub(super) fn path_of(file: &v1::JobFile) -> &Path {
    Path::new(OsStr::from_bytes(&file.path))
}

fn is_loss_file(path: &Path) -> bool {
    path.to_str()
        .is_some_and(convoy_replay::losses::is_file_name)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn local_folder(path: &Path) -> LocalFolder {
        LocalFolder {
            path: path.to_owned(),
            folder: Arc::new(OpenFolder::open(path).unwrap()),
            source: NodeId::try_from("n1".to_owned()).unwrap(),
        }
    }

    fn listed(bytes: u64, modified_unix_s: u64) -> v1::JobFile {
        v1::JobFile {
            path: b"plots/a.txt".to_vec(),
            bytes,
            modified_unix_s,
            mode: 0o4600,
            ..v1::JobFile::default()
        }
    }

    fn store(local: &LocalFolder, file: &v1::JobFile, text: &str) -> anyhow::Result<()> {
        let transfers = local.prepare(vec![file.clone()])?;
        let mut parts = text.as_bytes().chunks(2).map(<[u8]>::to_vec);
        transfers[0].store(&local.folder, &mut parts)
    }

    #[test]
    fn changed_file_is_copied_again_and_its_earlier_copy_stays() {
        let root = tempfile::tempdir().unwrap();
        let local = local_folder(root.path());
        store(&local, &listed(3, 10), "old").unwrap();
        assert!(local.prepare(vec![listed(3, 10)]).unwrap().is_empty());
        store(&local, &listed(3, 20), "new").unwrap();
        let folder = root.path().join("drained-nodes/n1/plots");
        assert_eq!(fs::read(folder.join("a.txt")).unwrap(), b"new");
        assert_eq!(fs::read(folder.join("a.txt.~10-3~")).unwrap(), b"old");
        let mode = folder.join("a.txt").metadata().unwrap().mode();
        assert_eq!(mode & 0o7777, 0o600);
    }

    #[test]
    fn earlier_copy_keeps_its_name_if_the_next_one_is_interrupted() {
        let root = tempfile::tempdir().unwrap();
        let local = local_folder(root.path());
        store(&local, &listed(3, 10), "old").unwrap();
        store(&local, &listed(3, 20), "ne").unwrap_err();
        let path = root.path().join("drained-nodes/n1/plots/a.txt");
        assert_eq!(fs::read(path).unwrap(), b"old");
    }

    #[test]
    fn file_of_another_length_than_listed_is_not_kept() {
        let root = tempfile::tempdir().unwrap();
        let local = local_folder(root.path());
        for text in ["ab", "abcd"] {
            store(&local, &listed(3, 10), text).unwrap_err();
            assert!(!root.path().join("drained-nodes/n1/plots/a.txt").exists());
        }
    }
}
