//! Lets CLI commands check a streamed dataset by reading only a small part of it.

use std::path::{Path, PathBuf};

use convoy_common::spec::{JobSpec, StreamSpec};
use convoy_inputs::Store;
use convoy_stores::{Environment, RemoteFile};

use super::block::length;
use super::indexing::is_parquet;
use super::{IndexOptions, ShardLayout, Stream};
use crate::files::{Files, locked};
use crate::images::ImagesError;
use crate::images::remote::remote_files;

/// The total size of the tar shards that a check scans. This covers thousands of photographs, and
/// takes seconds on a fast link.
const MAX_SCANNED_BYTES: u64 = 1_000_000_000;

/// The approximate number of images that a check examines, and the most it may download for them.
const EXAMPLES: usize = 32;
const MAX_EXAMPLE_BYTES: u64 = 128_000_000;

impl Files {
    /// The disk space needed to download `address`, judging by its file listing.
    ///
    /// # Errors
    /// If it can't be listed.
    pub fn download_bytes(&self, address: &Path) -> Result<u64, ImagesError> {
        let stage = format!("listing {}", Self::streamed_path(address).display());
        self.progress().start_stage(stage, 0);
        let listing = remote_files(
            self,
            &address.to_string_lossy(),
            &Environment::from_process(),
        )?;
        // A Parquet file counts twice, because its images are unpacked beside it.
        let bytes = |file: &RemoteFile| {
            Some(
                file.bytes?
                    .saturating_mul(if is_parquet(file) { 2 } else { 1 }),
            )
        };
        Ok(listing
            .files
            .iter()
            .filter_map(bytes)
            .fold(0, u64::saturating_add))
    }

    /// Returns the `Files` through which a command should check the data of `spec`: a sampled
    /// stream if the data is streamed, and otherwise `self`. See [`Files::is_sampled`].
    ///
    /// # Errors
    /// See [`Files::streaming`].
    pub fn for_checking(&self, spec: &JobSpec) -> Result<Self, ImagesError> {
        match spec.streaming() {
            Some(_) => self.sampling(&spec.data_locations(), Some(spec)),
            None => Ok(self.clone()),
        }
    }

    /// Streams `addresses` as the job of `spec` would, but scans only some tar shards.
    ///
    /// # Errors
    /// See [`Files::streaming`].
    pub fn sampling(
        &self,
        addresses: &[PathBuf],
        spec: Option<&JobSpec>,
    ) -> Result<Self, ImagesError> {
        let store = Store::for_user();
        let options = IndexOptions {
            max_scanned_bytes: Some(MAX_SCANNED_BYTES.min(store.limit_bytes())),
            ..spec.map(IndexOptions::from_spec).unwrap_or_default()
        };
        let variables = spec.into_iter().flat_map(|spec| spec.env.clone());
        let environment = Environment::from_process().overridden_by(variables);
        // Ignore `data.cache_mb`: it applies to nodes, and the check must still run in order to
        // report that it is too small.
        self.streaming(
            addresses,
            StreamSpec::default(),
            &options,
            &environment,
            &store,
        )
    }

    /// Returns N such that a check should take its examples from the first N of `count` images. N
    /// is `count` unless blocks (the units of download) are so large that fetching one per example
    /// would exceed `MAX_EXAMPLE_BYTES`.
    #[must_use]
    pub fn example_span(&self, count: usize) -> usize {
        // The sizes of the blocks that may be large. Those of fully indexed tar shards are small.
        let mut sizes = Vec::new();
        if let Some(stream) = &self.streamed {
            for layout in locked(&stream.layouts).values() {
                match layout {
                    ShardLayout::Tar(..) => {}
                    ShardLayout::Counted(shard) => {
                        sizes.extend((0..shard.block_count()).map(|_| shard.block_bytes()));
                    }
                    ShardLayout::RowGroups(groups) => {
                        sizes.extend(groups.runs(()).map(|run| length(&run.bytes)));
                    }
                    ShardLayout::Parquet(columns) => {
                        // Only the first image column is counted.
                        let chunks = columns.iter().take(1).flatten();
                        sizes.extend(chunks.map(|(_, block)| length(&block.bytes)));
                    }
                }
            }
        }
        let largest = sizes.iter().copied().fold(1, u64::max);
        // The number of blocks that the check may download. If that is fewer than one per example,
        // the span shrinks to the share of the images that so many blocks hold.
        match (MAX_EXAMPLE_BYTES / largest).max(1) as usize {
            EXAMPLES.. => count,
            blocks => (count * blocks / sizes.len()).max(EXAMPLES).min(count),
        }
    }
}

impl Stream {
    /// Returns the total size of `shards`, and the total size of those that were scanned.
    pub(crate) fn scanned_bytes<'a>(&self, shards: impl Iterator<Item = &'a Path>) -> (f64, f64) {
        let (layouts, mut total, mut scanned) = (locked(&self.layouts), 0.0, 0.0);
        for shard in shards {
            let (bytes, is_scanned) = match layouts.get(shard) {
                Some(ShardLayout::Tar(images, bytes)) => (*bytes, !images.is_empty()),
                Some(ShardLayout::Counted(shard)) => (shard.bytes, true),
                Some(ShardLayout::RowGroups(groups)) => (groups.file_bytes, true),
                Some(ShardLayout::Parquet(_)) | None => continue,
            };
            total += bytes as f64;
            if is_scanned {
                scanned += bytes as f64;
            }
        }
        (total, scanned)
    }
}
