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
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, ensure};
use convoy_cleanup::names::DRAINED_NODES_FOLDER;
use convoy_cleanup::open_folder::OpenFolder;
use convoy_client::inputs::run_on_thread;
use convoy_common::ids::{JobId, NodeId};
use convoy_common::inputs::{CopiedJobFiles, InputSource, JobFilesOrder};
use convoy_common::units::size;
use convoy_files::CreateOutcome;
use convoy_files::folder_tree::INODE_BYTES;
use convoy_proto::v1;

use super::download::check_space_for_copy;
use super::job_folder::describe;
use super::remote_folder::RemoteFolder;
use crate::folders::checkpoints_claim;
use crate::worker_process::WorkerContext;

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
    let folder = v1::JobFolder {
        job_id: job.to_string(),
        spec_json: order.spec_json.to_string(),
        owner_token: order.owner.token.0,
        lists_links: !order.is_confined,
    };
    let mut remote = RemoteFolder::connect(context, source, folder).await?;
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
    if is_same_folder(&mut remote, &local).await? {
        return Ok(copied);
    }
    if files.iter().any(|file| !is_loss_file(path_of(file))) {
        let folder = local.path.join(DRAINED_NODES_FOLDER);
        copied.output_folder = Some(folder.to_string_lossy().into_owned());
    }
    let checked = Arc::clone(&local);
    for file in run_on_thread(move || checked.missing(files)).await? {
        let failure = format!("cannot copy {:?} of job {job}", path_of(&file));
        let local = Arc::clone(&local);
        let fetch = remote.fetch(file, move |file, parts| local.store(file, parts));
        fetch.await.context(failure)?;
    }
    Ok(copied)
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
        let Ok(copy) = describe(&self.folder, &self.target(file)) else {
            return false;
        };
        if !file.link_target.is_empty() {
            return copy.link_target == file.link_target;
        }
        copy.bytes == file.bytes && copy.modified_unix_s == file.modified_unix_s
    }

    fn store(
        &self,
        file: &v1::JobFile,
        parts: &mut dyn Iterator<Item = Vec<u8>>,
    ) -> anyhow::Result<()> {
        store_file(&self.folder, &self.target(file), file, parts)
    }
}

/// Writes `file` to the path `target` below `root`, with its mode and modification time.
pub(super) fn store_file(
    root: &OpenFolder,
    target: &Path,
    file: &v1::JobFile,
    parts: &mut dyn Iterator<Item = Vec<u8>>,
) -> anyhow::Result<()> {
    let name = target.file_name().context("the path has no file name")?;
    // `true` creates the folders that are missing.
    let folder = root.descend(&target.with_file_name(""), true)?;
    let path = folder.path().join(name);
    rename_earlier_version(&path)?;
    if !file.link_target.is_empty() {
        return Ok(symlink(OsStr::from_bytes(&file.link_target), &path)?);
    }
    let outcome = convoy_files::create_new(&path, |writer| write_parts(writer, parts, file.bytes))?;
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

pub(super) fn path_of(file: &v1::JobFile) -> &Path {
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

/// Whether `path` has the name that [`rename_earlier_version`] gives.
pub(super) fn is_earlier_version(path: &Path) -> bool {
    let name = path.to_string_lossy();
    let suffix = name
        .strip_suffix('~')
        .and_then(|name| name.rsplit_once(".~"));
    let numbers = suffix.and_then(|(_, numbers)| numbers.split_once('-'));
    numbers.is_some_and(|(time, size)| time.parse::<u64>().is_ok() && size.parse::<u64>().is_ok())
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
            link_target: Vec::new(),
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
