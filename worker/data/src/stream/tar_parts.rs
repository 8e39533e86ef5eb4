//! Downloads a tar shard in *parts* (runs of consecutive samples), when the job has recorded only
//! the shard's sample count and not its offsets.
//!
//! The shard's index file is read when its first part is requested, and only the offsets at which
//! the parts meet are kept. If the index file has disappeared, the shard is scanned instead.
//!
//! **Invariant:** images and labels come only from the shard, whose version the job has recorded.
//! The index file may have changed, so it is not trusted: each part is parsed as a tar archive, and
//! must contain the expected number of images.

use std::collections::HashMap;
use std::io::Cursor;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use convoy_stores::{Remote, RemoteFile, StoreError};

use super::block::{DecodedBlock, MAX_BLOCK_BYTES, check_block_size, length};
use super::counted::TarPart;
use super::shard_index::{MAX_INDEX_BYTES, ShardIndex, check_count, index_file_name};
use crate::files::archive::TAR_BLOCK_BYTES;
use crate::files::{Files, locked};
use crate::images::ImagesError;
use crate::images::error::unusable;
use crate::images::layouts::webdataset::{self, TarIndex};

/// Limits the cached part locations to 512 MB, which is enough for 64 TB of shards. Beyond that,
/// the cache is cleared and indexes are read again. The limit is needed because workers choose the
/// number of parts, and may run user code.
const MAX_LOCATIONS: usize = 16_000_000;

/// A shard in its store.
pub(super) struct RemoteShard<'a> {
    pub(super) remote: &'a Remote,
    pub(super) file: &'a RemoteFile,
    /// The shard's name in the job's list of data files.
    pub(super) path: &'a Path,
    /// Requests are repeated while the store is unavailable and this returns true.
    pub(super) on_retry: &'a (dyn Fn(&str) -> bool + Sync),
}

/// Caches the locations of the parts of each shard that has been read from.
#[derive(Debug, Default)]
pub(super) struct PartLocations {
    by_shard: Mutex<HashMap<PathBuf, Arc<Mutex<Vec<PartLocation>>>>>,
    /// The number of locations added since `by_shard` was last cleared.
    added_locations: AtomicUsize,
    /// A scan holds its whole shard in memory, so only one runs at a time.
    scan_permit: Mutex<()>,
}

#[derive(Clone, Debug)]
pub(super) struct PartLocation {
    /// The range from the end of the image before this part to the start of the image after it. It
    /// is this wide because a label file may come before or after its image.
    bytes: Range<u64>,
    /// The size of the next part's first image, whose tar header is the last thing in `bytes`.
    /// `None` for the last part.
    next_image_bytes: Option<u64>,
}

impl PartLocations {
    pub(super) fn fetch(
        &self,
        shard: &RemoteShard<'_>,
        part: TarPart,
    ) -> Result<DecodedBlock, ImagesError> {
        if !part.is_valid() {
            return Err(unusable(
                shard.path,
                "an invalid part of the shard was requested",
            ));
        }
        let block = shard.fetch(&self.find(shard, part)?, part);
        // On failure, forget the locations, since the index file may be corrected before the next
        // attempt.
        block.inspect_err(|_| drop(locked(&self.by_shard).remove(shard.path)))
    }

    fn find(&self, shard: &RemoteShard<'_>, part: TarPart) -> Result<PartLocation, ImagesError> {
        let entry = Arc::clone(locked(&self.by_shard).entry(shard.path.into()).or_default());
        // Other parts of this shard wait here, so that its index is read once.
        let mut locations = locked(&entry);
        // The list is empty at the shard's first request. It is also rebuilt if a worker divides
        // the shard differently.
        if locations.len() != part.parts as usize {
            let tar = match shard.read_index()? {
                Some(tar) => tar,
                None => {
                    let _permit = locked(&self.scan_permit);
                    shard.scan()?
                }
            };
            check_count(shard.path, tar.images.len(), part.shard_images)?;
            let locate = |number| PartLocation::new(&tar, TarPart { number, ..part });
            *locations = (0..part.parts).map(locate).collect();
            self.limit_memory(locations.len());
        }
        Ok(locations[part.number as usize].clone())
    }

    fn limit_memory(&self, added: usize) {
        if self.added_locations.fetch_add(added, Ordering::Relaxed) + added > MAX_LOCATIONS {
            self.added_locations.store(0, Ordering::Relaxed);
            locked(&self.by_shard).clear();
        }
    }
}

impl PartLocation {
    pub(super) fn new(tar: &TarIndex, part: TarPart) -> Self {
        let images = part.images();
        let previous = tar.images[..images.start].last();
        let next = tar.images.get(images.end);
        let start = previous.map_or(0, |image| image.offset + image.bytes);
        let end = next.map_or(tar.bytes, |image| image.offset);
        Self {
            bytes: start.next_multiple_of(TAR_BLOCK_BYTES).min(end)..end,
            next_image_bytes: next.map(|image| image.bytes),
        }
    }
}

impl RemoteShard<'_> {
    pub(super) fn fetch(
        &self,
        location: &PartLocation,
        part: TarPart,
    ) -> Result<DecodedBlock, ImagesError> {
        let range = location.bytes.clone();
        let part_bytes = length(&range);
        let padded_bytes = part_bytes + location.next_image_bytes.unwrap_or(0);
        check_block_size(self.path, padded_bytes)?;
        let mut bytes = self
            .remote
            .read_range_in_parallel(self.file, range, self.on_retry)?;
        // The range ends with the next image's header. Append zeros in place of that image, so that
        // the part parses as a complete archive.
        bytes.reserve_exact((padded_bytes - part_bytes) as usize);
        bytes.resize(padded_bytes as usize, 0);
        let mismatch = || self.index_error("does not match the shard");
        let tar = webdataset::index(&Files::default(), Cursor::new(&bytes), self.path);
        let mut tar = tar.map_err(|_| mismatch())?;
        // Unless this is the last part, the last image parsed is the zero-filled one. Remove it,
        // and check that it starts exactly where the downloaded bytes end.
        let ends_as_indexed = location.next_image_bytes.is_none()
            || tar
                .images
                .pop()
                .is_some_and(|next| next.offset == part_bytes);
        if !ends_as_indexed || tar.images.len() != part.images().len() {
            return Err(mismatch());
        }
        bytes.truncate(part_bytes as usize);
        Ok(DecodedBlock::from_tar(bytes, &tar))
    }

    /// `None` if the file is missing, damaged, or for a shard of another size.
    fn read_index(&self) -> Result<Option<TarIndex>, ImagesError> {
        let name = index_file_name(&self.file.name);
        let read = |file: RemoteFile| {
            let range = 0..file.bytes.unwrap_or(0).min(MAX_INDEX_BYTES);
            self.remote.read_range(&file, range, self.on_retry)
        };
        let json = match self
            .remote
            .stat_when_available(&name, self.on_retry)
            .and_then(read)
        {
            // S3 reports a missing file as forbidden to a client that may not list its bucket.
            Err(
                StoreError::Missing { .. }
                | StoreError::Forbidden { .. }
                | StoreError::Changed { .. },
            ) => return Ok(None),
            json => json?,
        };
        let Ok(ShardIndex::Tar(tar)) = ShardIndex::parse(self.path, &json) else {
            return Ok(None);
        };
        Ok(Some(tar).filter(|tar| Some(tar.bytes) == self.file.bytes))
    }

    fn scan(&self) -> Result<TarIndex, ImagesError> {
        let range = 0..self.file.bytes.unwrap_or(0);
        if range.end > MAX_BLOCK_BYTES {
            return Err(self.index_error("is missing or invalid"));
        }
        tracing::warn!(shard = ?self.path, "the shard's index file is missing or invalid; scanning the whole shard instead");
        let bytes = self
            .remote
            .read_range_in_parallel(self.file, range, self.on_retry)?;
        webdataset::index(&Files::default(), Cursor::new(&bytes), self.path)
    }

    fn index_error(&self, problem: &str) -> ImagesError {
        let address = format!("{}/{}", self.remote.address(), self.file.name);
        let reason = format!(
            "the shard's index file {problem}; rebuild the index with `convoy data index --force \
             {address}`, and resume the job"
        );
        unusable(self.path, reason)
    }
}
