//! Copies a job's loss files (per-sample losses) and its script's output files from a drained node.
//! Loss files go next to this node's own, and output files into a folder named after the node that
//! wrote them.
//!
//! **Invariant:** no file is overwritten or deleted. An existing file with the size and
//! modification time of its source counts as copied. Any other existing file is renamed before the
//! copy.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, anyhow, ensure};
use convoy_access::grpc::AuthenticatedChannel;
use convoy_cleanup::names::DRAINED_NODES_FOLDER;
use convoy_cleanup::open_folder::{MAX_ENTRIES, OpenFolder};
use convoy_client::agents;
use convoy_client::inputs::run_on_thread;
use convoy_common::ids::{JobId, NodeId};
use convoy_common::inputs::{CopiedJobFiles, InputSource, JobFilesOrder};
use convoy_common::output_files::MAX_PATH_BYTES;
use convoy_common::units::size;
use convoy_files::CreateOutcome;
use convoy_files::folder_tree::INODE_BYTES;
use convoy_proto::v1;
use convoy_proto::v1::copies_client::CopiesClient;
use tonic::Streaming;
use tonic::transport::Channel;

use super::download::{check_space_for_copy, receive, within_timeout};
use super::job_folder::describe;
use crate::folders::checkpoints_claim;
use crate::worker_process::WorkerContext;

/// The job's folder on the drained node.
struct RemoteFolder {
    client: CopiesClient<AuthenticatedChannel<Channel>>,
    folder: v1::JobFolder,
}

/// The job's folder on this node.
struct LocalFolder {
    path: PathBuf,
    folder: OpenFolder,
    source: NodeId,
}

/// Ensures that this node has all of the job's files on `source`.
pub(crate) async fn copy_job_files(
    context: &Arc<WorkerContext>,
    job: &JobId,
    source: &InputSource,
    order: &JobFilesOrder,
) -> anyhow::Result<CopiedJobFiles> {
    let channel = agents::connect(&source.address, context.endpoints.credentials()).await;
    let mut remote = RemoteFolder {
        client: CopiesClient::new(channel.map_err(|reason| anyhow!(reason))?),
        folder: v1::JobFolder {
            job_id: job.to_string(),
            spec_json: order.spec_json.to_string(),
            owner_token: order.owner.token.0,
        },
    };
    let files = remote.list().await?;
    let mut copied = CopiedJobFiles {
        order_id: order.id,
        has_files: !files.is_empty(),
        output_folder: None,
    };
    if files.is_empty() {
        return Ok(copied);
    }
    let local = Arc::new(LocalFolder::claim(context, job, &source.node, order).await?);
    if remote.is_same_folder(&local).await? {
        return Ok(copied);
    }
    if files.iter().any(|file| !is_loss_file(path_of(file))) {
        let folder = local.path.join(DRAINED_NODES_FOLDER);
        copied.output_folder = Some(folder.to_string_lossy().into_owned());
    }
    let checked = Arc::clone(&local);
    for file in run_on_thread(move || checked.missing(files)).await? {
        let failure = format!("cannot copy {:?} of job {job}", path_of(&file));
        let parts = remote.read(&file.path).await.context(failure.clone())?;
        let local = Arc::clone(&local);
        let store = move |parts: &mut dyn Iterator<Item = Vec<u8>>| local.store(&file, parts);
        receive(parts, store).await.context(failure)?;
    }
    Ok(copied)
}

impl RemoteFolder {
    async fn list(&mut self) -> anyhow::Result<Vec<v1::JobFile>> {
        let response = within_timeout(self.client.list_job_files(self.folder.clone())).await?;
        let mut entries = response.into_inner();
        let mut files = Vec::new();
        while let Some(file) = within_timeout(entries.message()).await? {
            let is_within_limits = files.len() < MAX_ENTRIES && file.path.len() <= MAX_PATH_BYTES;
            ensure!(
                is_within_limits,
                "the job has too many files to copy, or a file path that is too long"
            );
            files.push(file);
        }
        Ok(files)
    }

    async fn read(&mut self, path: &[u8]) -> anyhow::Result<Streaming<v1::SlicePart>> {
        let wanted = v1::JobFileWanted {
            folder: Some(self.folder.clone()),
            path: path.to_vec(),
        };
        Ok(within_timeout(self.client.read_job_file(wanted))
            .await?
            .into_inner())
    }

    /// Whether both nodes use the same folder, as on a file server. This creates a file here and
    /// checks whether the other node sees it.
    async fn is_same_folder(&mut self, local: &Arc<LocalFolder>) -> anyhow::Result<bool> {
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
        Ok(self.read(name.as_bytes()).await.is_ok())
    }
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
            let folder = OpenFolder::open(&path)?;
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

    /// The files that are still to be copied. Fails if they don't fit on the disk.
    fn missing(&self, mut files: Vec<v1::JobFile>) -> anyhow::Result<Vec<v1::JobFile>> {
        files.retain(|file| !self.has(file));
        if !files.is_empty() {
            let sizes = files.iter().map(|file| file.bytes.max(INODE_BYTES));
            let bytes = sizes.fold(0, u64::saturating_add);
            check_space_for_copy(&self.path, bytes).with_context(|| {
                format!("cannot copy the job's files ({} in total)", size(bytes))
            })?;
        }
        Ok(files)
    }

    fn has(&self, file: &v1::JobFile) -> bool {
        let target = self.target(file);
        let opened = self.folder.open_file(&target);
        let Ok(metadata) = opened.and_then(|copy| copy.metadata()) else {
            return false;
        };
        let copy = describe(&target, &metadata);
        copy.bytes == file.bytes && copy.modified_unix_s == file.modified_unix_s
    }

    fn store(
        &self,
        file: &v1::JobFile,
        parts: &mut dyn Iterator<Item = Vec<u8>>,
    ) -> anyhow::Result<()> {
        let target = self.target(file);
        let name = target.file_name().context("the path has no file name")?;
        // `true` creates the folders that are missing.
        let folder = self.folder.descend(&target.with_file_name(""), true)?;
        let path = folder.path().join(name);
        rename_earlier_version(&path)?;
        let outcome =
            convoy_files::create_new(&path, |writer| write_parts(writer, parts, file.bytes))?;
        ensure!(
            outcome == CreateOutcome::New,
            "another process created the file during the copy"
        );
        let copy = folder.open_file(name.as_ref())?;
        // Keep the source's mode, but let only the owner write, and always let the owner read and
        // write. Ignore errors, since some file systems don't support permissions.
        let _ = copy.set_permissions(Permissions::from_mode(file.mode & 0o755 | 0o600));
        let modified = UNIX_EPOCH.checked_add(Duration::from_secs(file.modified_unix_s));
        Ok(copy.set_modified(modified.context("the file's modification time is invalid")?)?)
    }
}

fn path_of(file: &v1::JobFile) -> &Path {
    Path::new(OsStr::from_bytes(&file.path))
}

fn is_loss_file(path: &Path) -> bool {
    path.to_str()
        .is_some_and(convoy_replay::losses::is_file_name)
}

/// Moves an existing file at `path` out of the way. It is kept, because an earlier drain may have
/// copied it from a disk that no longer exists.
fn rename_earlier_version(path: &Path) -> io::Result<()> {
    let earlier = match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };
    let mut renamed = path.as_os_str().to_owned();
    renamed.push(format!(".~{}-{}~", earlier.mtime(), earlier.len()));
    fs::rename(path, renamed)
}

/// Fails unless the parts have exactly `bytes` bytes.
fn write_parts(
    writer: &mut dyn io::Write,
    parts: &mut dyn Iterator<Item = Vec<u8>>,
    bytes: u64,
) -> io::Result<()> {
    let changed = || io::Error::other("the file's size changed during the copy");
    let mut left = bytes;
    for part in parts {
        left = left.checked_sub(part.len() as u64).ok_or_else(changed)?;
        writer.write_all(&part)?;
    }
    if left > 0 {
        return Err(changed());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local_folder(path: &Path) -> LocalFolder {
        LocalFolder {
            path: path.to_owned(),
            folder: OpenFolder::open(path).unwrap(),
            source: NodeId::try_from("n1".to_owned()).unwrap(),
        }
    }

    fn listed(bytes: u64, modified_unix_s: u64) -> v1::JobFile {
        v1::JobFile {
            path: b"plots/a.txt".to_vec(),
            bytes,
            modified_unix_s,
            mode: 0o4600,
        }
    }

    fn store(local: &LocalFolder, file: &v1::JobFile, text: &str) -> anyhow::Result<()> {
        local.store(file, &mut text.as_bytes().chunks(2).map(<[u8]>::to_vec))
    }

    #[test]
    fn changed_file_is_copied_again_and_its_earlier_copy_stays() {
        let root = tempfile::tempdir().unwrap();
        let local = local_folder(root.path());
        store(&local, &listed(3, 10), "old").unwrap();
        let missing = local.missing(vec![listed(3, 10), listed(3, 20)]).unwrap();
        assert_eq!(missing, [listed(3, 20)]);
        store(&local, &listed(3, 20), "new").unwrap();
        let folder = root.path().join("drained-nodes/n1/plots");
        assert_eq!(fs::read(folder.join("a.txt")).unwrap(), b"new");
        assert_eq!(fs::read(folder.join("a.txt.~10-3~")).unwrap(), b"old");
        let mode = folder.join("a.txt").metadata().unwrap().mode();
        assert_eq!(mode & 0o7777, 0o600);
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
