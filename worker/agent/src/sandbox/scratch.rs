//! The temporary folders of a sandboxed job. They exist as long as the job has a worker on this
//! node.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use convoy_common::ids::NodeId;
use convoy_files::{FileError, folder_tree};
use convoy_inputs::digest_of;

pub(super) const SHARED_MEMORY: &str = "/dev/shm";

/// Where this agent creates temporary folders.
#[derive(Debug)]
pub(super) struct ScratchRoots {
    work_dir: PathBuf,
    /// The prefix of the folders' names. It is unique to this agent, because other agents may share
    /// the host or the work folder.
    prefix: String,
}

/// The temporary folders of one job or package build. Dropping this deletes them.
#[derive(Debug)]
pub(super) struct Scratch {
    pub(super) on_disk: PathBuf,
    /// The job's `/dev/shm`. Its workers share it, because NCCL passes gradients through it.
    pub(super) in_memory: PathBuf,
}

impl ScratchRoots {
    pub(super) fn new(node: &NodeId, work_dir: &Path) -> Self {
        let agent = digest_of(format!("{node} {}", work_dir.display()).as_bytes());
        Self {
            work_dir: work_dir.to_owned(),
            prefix: format!(".sandbox-{}-", agent.short()),
        }
    }

    pub(super) fn create(&self) -> Result<Scratch, FileError> {
        let create_in = |root: &Path| {
            tempfile::Builder::new()
                .prefix(&self.prefix)
                .permissions(Permissions::from_mode(0o700))
                .tempdir_in(root)
                .map_err(|error| FileError::new("create a folder in", root, error))
        };
        let on_disk = create_in(&self.work_dir)?;
        let in_memory = create_in(Path::new(SHARED_MEMORY))?;
        let scratch = Scratch {
            on_disk: on_disk.keep(),
            in_memory: in_memory.keep(),
        };
        convoy_files::ensure_folder(&scratch.home())?;
        convoy_files::ensure_folder(&scratch.unpacked())?;
        Ok(scratch)
    }

    pub(super) fn remove_leftovers(&self) {
        let roots = [&self.work_dir, Path::new(SHARED_MEMORY)];
        // Skip folders and entries that can't be read.
        let entries = roots.into_iter().flat_map(fs::read_dir).flatten().flatten();
        let paths = entries
            .filter(|entry| (entry.file_name().to_string_lossy()).starts_with(&self.prefix))
            .map(|entry| entry.path());
        remove_in_background(paths.collect());
    }
}

impl Scratch {
    /// The job's `HOME` and `TMPDIR`.
    pub(super) fn home(&self) -> PathBuf {
        self.on_disk.join("home")
    }

    /// The job's private folder for decompressed data files. The job may not write to the input
    /// store's folder for these, because other jobs trust its content.
    pub(super) fn unpacked(&self) -> PathBuf {
        self.on_disk.join("unpacked")
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        remove_in_background(vec![self.in_memory.clone(), self.on_disk.clone()]);
    }
}

/// Deletes `folders` on another thread, because deleting many files could delay heartbeats.
fn remove_in_background(folders: Vec<PathBuf>) {
    tokio::task::spawn_blocking(move || {
        for folder in folders {
            if let Err(error) = folder_tree::remove(&folder) {
                tracing::warn!(%error, folder = %folder.display(), "cannot delete a temporary folder");
            }
        }
    });
}
