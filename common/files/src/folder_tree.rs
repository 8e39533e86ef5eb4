//! Measures and deletes folders that an untrusted job controls. These functions must be safe even
//! if the job changes the folder concurrently, puts symlinks in it, nests subfolders without limit,
//! or removes the owner's permissions.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

/// The recursion limit. It is far deeper than any real cache, and fits in a thread's stack.
const MAX_DEPTH: u32 = 256;

const OWNER_ACCESS: u32 = 0o700;

/// The minimum size that each file or folder counts as, so that many empty files can't use up the
/// disk's inodes unnoticed.
pub const INODE_BYTES: u64 = 4096;

/// The disk space that a file takes. POSIX counts blocks of 512 bytes on every file system.
#[must_use]
pub fn allocated_bytes(file: &Metadata) -> u64 {
    file.blocks().saturating_mul(512).max(INODE_BYTES)
}

/// The disk space of everything in `folder` that can be read. `None` if it is nested too deeply.
#[must_use]
pub fn used_bytes(folder: &Path) -> Option<u64> {
    // `bytes` becomes `None` at the first entry of depth `MAX_DEPTH`, and stays so. Errors are
    // ignored: unreadable entries are not counted.
    let mut bytes = Some(0_u64);
    let _ = visit(folder, 0, &mut |_, entry, depth| {
        let sum = bytes.map(|bytes| bytes.saturating_add(allocated_bytes(entry)));
        bytes = sum.filter(|_| depth < MAX_DEPTH);
        Ok(())
    });
    bytes
}

/// Deletes as much of `folder` as possible. All of the job's processes must have exited.
///
/// # Errors
/// If an entry remains.
pub fn remove(folder: &Path) -> io::Result<()> {
    loop {
        let mut has_moved = false;
        visit(folder, 0, &mut |path, entry, depth| match entry.is_dir() {
            // This subfolder is too deep to enter. Move it to the top, where the next pass can
            // delete its contents.
            true if depth == MAX_DEPTH => {
                has_moved = true;
                fs::set_permissions(path, Permissions::from_mode(OWNER_ACCESS))?;
                fs::rename(path, folder.join(format!("nested-{}", entry.ino())))
            }
            true => fs::remove_dir(path),
            false => fs::remove_file(path),
        })?;
        if !has_moved {
            return fs::remove_dir(folder);
        }
    }
}

/// Visits the entries below `folder` down to [`MAX_DEPTH`], children first, each with its depth.
/// Continues after an error, and returns it.
fn visit(
    folder: &Path,
    depth: u32,
    on_entry: &mut dyn FnMut(&Path, &Metadata, u32) -> io::Result<()>,
) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let handle = File::from(rustix::fs::open(folder, flags, Mode::empty())?);
    // This path keeps referring to the opened folder, even if the job replaces it with a symlink.
    let folder = PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()));
    let mode = handle.metadata()?.mode();
    if mode & OWNER_ACCESS != OWNER_ACCESS {
        fs::set_permissions(&folder, Permissions::from_mode(mode | OWNER_ACCESS))?;
    }
    let mut result = Ok(());
    for entry in fs::read_dir(&folder)?.flatten() {
        let (path, Ok(metadata)) = (entry.path(), entry.metadata()) else {
            continue;
        };
        if metadata.is_dir() && depth < MAX_DEPTH {
            result = result.and(visit(&path, depth + 1, on_entry));
        }
        result = result.and(on_entry(&path, &metadata, depth));
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locked_folders_count_and_go_but_targets_of_links_do_not() {
        let root = tempfile::tempdir().unwrap();
        let (job, other) = (root.path().join("job"), root.path().join("other"));
        for folder in [job.join("locked"), other.clone()] {
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("file"), vec![1; 1 << 20]).unwrap();
        }
        std::os::unix::fs::symlink(&other, job.join("link")).unwrap();
        fs::set_permissions(job.join("locked"), Permissions::from_mode(0o0)).unwrap();
        assert_eq!(used_bytes(&job).unwrap() >> 20, 1);
        remove(&job).unwrap();
        assert!(!job.exists() && other.join("file").exists());
    }

    #[test]
    fn folders_that_are_too_deep_to_measure_are_still_deleted() {
        let root = tempfile::tempdir().unwrap();
        let job = root.path().join("job");
        fs::create_dir_all(job.join("a/".repeat(3 * MAX_DEPTH as usize))).unwrap();
        assert_eq!(used_bytes(&job), None);
        remove(&job).unwrap();
        assert!(!job.exists());
    }
}
