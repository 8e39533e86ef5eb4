//! Verifies this node's checkpoint copies against their committed hashes.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::ensure;
use convoy_checkpoint::{
    CheckpointError, Digest, SliceRecord, read_manifest, verify_slice, write_manifest,
};
use convoy_common::diagnostic::Diagnostic;
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_session::parse_manifest;

use crate::sync::locked;

/// A file that seems unchanged is hashed again after this time, as disks also corrupt silently.
const REHASH_PERIOD: Duration = Duration::from_secs(24 * 3_600);

/// The result of hashing a slice.
struct HashResult {
    /// `None` if the file's metadata could not be read.
    key: Option<CacheKey>,
    hashed_at: Instant,
    result: Result<(), String>,
}

/// A cached result is valid while all of these are unchanged.
#[derive(PartialEq, Eq)]
struct CacheKey {
    inode: u64,
    bytes: u64,
    ctime_s: i64,
    ctime_ns: i64,
    expected: Digest,
}

static CACHE: Mutex<BTreeMap<PathBuf, HashResult>> = Mutex::new(BTreeMap::new());

/// Answers the leader's request. Blocks on the file system.
pub(crate) fn verify(request: v1::VerifyCopies) -> Report {
    locked(&CACHE).retain(|_, entry| entry.hashed_at.elapsed() < REHASH_PERIOD);
    let errors = request
        .copies
        .into_iter()
        .map(|copy| verify_copy(copy).err());
    // An empty string means that the copy is intact.
    let problems = errors.map(|error| error.map_or_else(String::new, |error| error.to_string()));
    Report::CopiesVerified(v1::CopiesVerified {
        problems: problems.collect(),
    })
}

fn verify_copy(copy: v1::ExpectedCopy) -> anyhow::Result<()> {
    let checkpoint = copy
        .checkpoint
        .ok_or_else(|| Diagnostic::bug("the request does not specify a checkpoint"))?;
    let folder = &PathBuf::from(&checkpoint.folder);
    let manifest = parse_manifest(checkpoint)?;
    // Prevent a deletion between verifying the slices and writing the manifest.
    let _guard = copy
        .write_manifest
        .then(|| super::COPY_LOCK.blocking_lock());
    ensure!(folder.is_dir(), "{} is missing", folder.display());
    verify_slices(folder, &manifest.slices, copy.rehash)?;
    if copy.write_manifest {
        write_manifest(folder, &manifest)?;
    } else if copy.has_manifest {
        let is_same = manifest.is_same_checkpoint(read_manifest(folder)?);
        ensure!(
            is_same,
            "the manifest in {} does not match the checkpoint that the coordinator recorded",
            folder.display()
        );
    }
    Ok(())
}

/// Without `rehash`, reads only the slices that have changed since they were last hashed.
pub(super) fn verify_slices(
    folder: &Path,
    slices: &[SliceRecord],
    rehash: bool,
) -> anyhow::Result<()> {
    for slice in slices {
        let path = folder.join(&slice.file);
        let key = path.symlink_metadata().ok().map(|file| CacheKey {
            inode: file.ino(),
            bytes: file.len(),
            ctime_s: file.ctime(),
            ctime_ns: file.ctime_nsec(),
            expected: slice.blake3,
        });
        let is_current = |entry: &&HashResult| entry.key == key && !rehash;
        let cached = locked(&CACHE)
            .get(&path)
            .filter(is_current)
            .map(|entry| entry.result.clone());
        if let Some(result) = cached {
            // A cached mismatch fails again, and a cached success skips the slice.
            result.map_err(anyhow::Error::msg)?;
            continue;
        }
        locked(&CACHE).remove(&path);
        let verified = verify_slice(folder, slice);
        // Cache only successes and hash mismatches. Other errors may be transient, and are cheap to
        // detect again.
        if let Ok(()) | Err(CheckpointError::SliceDigest { .. }) = &verified {
            let entry = HashResult {
                key,
                hashed_at: Instant::now(),
                result: verified.as_ref().copied().map_err(ToString::to_string),
            };
            locked(&CACHE).insert(path, entry);
        }
        verified?;
    }
    Ok(())
}
