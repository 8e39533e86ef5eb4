//! Disk faults for chaos tests: fills a disk, or corrupts a checkpoint.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use convoy_checkpoint::{CheckpointError, checkpoint_folder, latest, read_manifest};
use convoy_common::ids::{JobId, StepIndex};
use convoy_common::spec::{JobSpec, SpecErrors};
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;

/// How many bytes are changed in the middle of a checkpoint slice.
const DAMAGED_BYTES: usize = 8;

/// Filling stops below this size, since a file system needs some space for itself.
const MIN_ALLOCATION_BYTES: u64 = 4 << 10;

/// Why a disk fault was not injected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiskError {
    #[error("job {job} never ran on this node: {} does not exist", path.display())]
    NoSpec { job: JobId, path: PathBuf },
    #[error("cannot read the spec of job {job}: {source}")]
    Spec { job: JobId, source: SpecErrors },
    #[error("job {job} has no checkpoint in {} yet", folder.display())]
    NoCheckpoint { job: JobId, folder: PathBuf },
    #[error("nothing to fill: the disk of {} already has at most {left_bytes} bytes free", folder.display())]
    Full { folder: PathBuf, left_bytes: u64 },
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error("cannot {operation} {}: {source}", path.display())]
    File {
        operation: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

fn file_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DiskError {
    let path = path.to_owned();
    move |source| DiskError::File {
        operation,
        path,
        source,
    }
}

/// The root checkpoint folder, according to the spec that the workers of `job` read.
pub(super) fn checkpoint_root(job: &JobId, spec_file: &Path) -> Result<PathBuf, DiskError> {
    let text = match std::fs::read_to_string(spec_file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let (job, path) = (job.clone(), spec_file.to_owned());
            return Err(DiskError::NoSpec { job, path });
        }
        Err(error) => return Err(file_error("read", spec_file)(error)),
    };
    let spec = JobSpec::from_json(&text).map_err(|source| DiskError::Spec {
        job: job.clone(),
        source,
    })?;
    Ok(spec.checkpoints.folder)
}

/// Corrupts a few bytes in one slice of the committed checkpoint at `step` (default: the latest).
/// Returns the slice's path.
pub(super) fn damage(
    checkpoints: &Path,
    job: &JobId,
    step: Option<StepIndex>,
) -> Result<PathBuf, DiskError> {
    let (folder, manifest) = match step {
        Some(step) => {
            let folder = checkpoint_folder(checkpoints, job, step);
            let manifest = read_manifest(&folder)?;
            (folder, manifest)
        }
        None => latest(checkpoints, job)?.ok_or_else(|| DiskError::NoCheckpoint {
            job: job.clone(),
            folder: checkpoints.to_owned(),
        })?,
    };
    // A manifest lists at least one slice.
    let slice = folder.join(&manifest.slices[0].file);
    let file = File::options().read(true).write(true).open(&slice);
    let result = file.and_then(|file| {
        let middle = file.metadata()?.len() / 2;
        let mut bytes = [0; DAMAGED_BYTES];
        let read = file.read_at(&mut bytes, middle)?;
        for byte in &mut bytes[..read] {
            // Increment, so that damaging a slice twice does not repair it.
            *byte = byte.wrapping_add(1);
        }
        file.write_all_at(&bytes[..read], middle)?;
        file.sync_all()
    });
    result.map_err(file_error("damage", &slice))?;
    Ok(slice)
}

/// Occupies disk space. The file is unlinked, so the space is freed however this process exits.
#[derive(Debug)]
pub(super) struct Filler {
    _file: File,
    pub(super) bytes: u64,
    /// The free space that remains.
    pub(super) left_bytes: u64,
}

/// Fills the disk of `folder` until only `leave_bytes` are free, or as far as the file system
/// allows.
pub(super) fn fill(folder: &Path, leave_bytes: u64) -> Result<Filler, DiskError> {
    let path = folder.join(format!(".convoy-chaos-{}", std::process::id()));
    let file = File::options().write(true).create_new(true).open(&path);
    let file = file.map_err(file_error("create", &path))?;
    std::fs::remove_file(&path).map_err(file_error("remove", &path))?;
    let allocated = allocate_space(&file, leave_bytes);
    let (bytes, left_bytes) =
        allocated.map_err(|error| file_error("fill", folder)(error.into()))?;
    if bytes == 0 {
        let folder = folder.to_owned();
        return Err(DiskError::Full { folder, left_bytes });
    }
    Ok(Filler {
        _file: file,
        bytes,
        left_bytes,
    })
}

/// Returns `(allocated bytes, remaining free bytes)`.
fn allocate_space(file: &File, leave_bytes: u64) -> rustix::io::Result<(u64, u64)> {
    let (mut allocated, mut max_chunk) = (0, u64::MAX);
    loop {
        let free = free_bytes(file)?;
        let chunk = free.saturating_sub(leave_bytes).min(max_chunk);
        if chunk < MIN_ALLOCATION_BYTES {
            return Ok((allocated, free));
        }
        match fallocate(file, FallocateFlags::empty(), allocated, chunk) {
            // Some file systems report success but allocate only on write.
            Ok(()) if free_bytes(file)? >= free => return Err(Errno::OPNOTSUPP),
            Ok(()) => allocated += chunk,
            // The file's metadata needs space too, so try less.
            Err(Errno::NOSPC) => max_chunk = chunk / 2,
            Err(Errno::INTR) => {}
            Err(error) => return Err(error),
        }
    }
}

/// The free space available to this process. For root, that includes the reserved blocks.
fn free_bytes(file: impl AsFd) -> rustix::io::Result<u64> {
    let disk = fstatvfs(file)?;
    let blocks = if rustix::process::geteuid().is_root() {
        disk.f_bfree
    } else {
        disk.f_bavail
    };
    Ok(blocks.saturating_mul(disk.f_frsize))
}

#[cfg(test)]
mod tests;
