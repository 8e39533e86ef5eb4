//! Finds and reads the index files that `convoy data pack` and `convoy data index` write beside tar
//! shards. With an index file, a shard can be streamed without scanning it first.

use std::collections::BTreeMap;
use std::path::Path;

use convoy_inputs::parallel_map;
use convoy_stores::{RemoteFile, StoreError};

use super::{CONCURRENT_REQUESTS, Indexer, is_parquet};
use crate::images::ImagesError;
use crate::raw::index::RawIndex;
use crate::stream::shard_index::{IndexKind, MAX_INDEX_BYTES, ShardIndex, index_file_name};

/// With more tar shards than this, listing the folder is cheaper than requesting each index file.
/// The Hugging Face Hub also rate-limits such requests.
const MAX_PROBED_SHARDS: usize = 16;

/// The approximate size of one sample's entry in an index file.
const SAMPLE_BYTES: u64 = 100;

/// What is known about which index files exist.
pub(super) enum IndexFiles {
    /// The folder was not listed, so each index file must be requested to find out.
    Unknown,
    /// Each file's name and size.
    Listed(BTreeMap<String, u64>),
}

impl IndexFiles {
    fn may_contain(&self, name: &str) -> bool {
        match self {
            Self::Unknown => true,
            Self::Listed(names) => names.contains_key(name),
        }
    }

    /// Estimates the total number of samples from the sizes of the index files.
    pub(super) fn estimated_samples(&self) -> u64 {
        match self {
            Self::Unknown => 0,
            Self::Listed(sizes) => sizes.values().map(|bytes| bytes / SAMPLE_BYTES).sum(),
        }
    }
}

impl Indexer<'_> {
    /// Lists the index files of `shards`, if that is worthwhile and permitted. `shards` must be
    /// sorted by name.
    pub(super) fn list_index_files(
        &self,
        shards: &[&RemoteFile],
    ) -> Result<IndexFiles, ImagesError> {
        let tars = Vec::from_iter(shards.iter().filter(|shard| !is_parquet(shard)));
        if tars.len() <= MAX_PROBED_SHARDS {
            return Ok(IndexFiles::Unknown);
        }
        let files = match &self.listing.index_files {
            Some(files) => Ok(files.clone()),
            None => {
                // The names are sorted, so all share the prefix of the first and the last.
                let prefix = common_prefix(&tars[0].name, &tars[tars.len() - 1].name);
                self.listing.remote.list_starting_with(&prefix)
            }
        };
        let files = match files {
            Err(StoreError::Forbidden { .. } | StoreError::NotListable { .. }) => {
                return Ok(IndexFiles::Unknown);
            }
            files => files?,
        };
        // The listing may include files of other shards with the same prefix, so filter it.
        let is_index = |file: &RemoteFile| {
            let shard = file.name.strip_suffix(self.options.kind.extension());
            let shard = shard.and_then(|name| name.strip_suffix('.'));
            shard.is_some_and(|shard| tars.binary_search_by_key(&shard, |tar| &tar.name).is_ok())
        };
        let indexes = files.into_iter().filter(is_index);
        let sizes = indexes.map(|file| (file.name, file.bytes.unwrap_or(0).min(MAX_INDEX_BYTES)));
        Ok(IndexFiles::Listed(sizes.collect()))
    }

    /// For each of `shards`, whether it has an index file. Reads none of them.
    pub(super) fn have_index_files(
        &self,
        shards: &[&RemoteFile],
        files: &IndexFiles,
    ) -> Result<Vec<bool>, ImagesError> {
        parallel_map(CONCURRENT_REQUESTS, shards.len(), |number| {
            let name = index_file_name(&shards[number].name);
            match files {
                IndexFiles::Listed(names) => Ok(names.contains_key(&name)),
                IndexFiles::Unknown => Ok(self.find_optional(&name)?.is_some()),
            }
        })
    }

    /// Reads the index file beside a tar shard. Returns `None` if it is missing, belongs to another
    /// version of the shard, or can't be parsed.
    pub(super) fn index_file(
        &self,
        shard: &RemoteFile,
        files: &IndexFiles,
    ) -> Result<Option<ShardIndex>, ImagesError> {
        let name = self.options.kind.file_name(&shard.name);
        if !files.may_contain(&name) {
            return Ok(None);
        }
        let json = self.read_optional(&name)?;
        if json.is_empty() {
            return Ok(None);
        }
        let index = match self.options.kind {
            IndexKind::Images => self.parse_image_index(shard, &json),
            IndexKind::Raw => {
                RawIndex::from_file(&json, shard.bytes.unwrap_or(0)).map(ShardIndex::Raw)
            }
        };
        Ok(index
            .inspect_err(|reason| self.disk.ignore_index(Path::new(&name), reason))
            .ok())
    }

    /// The error is the reason to ignore the file.
    fn parse_image_index(
        &self,
        shard: &RemoteFile,
        json: &[u8],
    ) -> Result<ShardIndex, &'static str> {
        match ShardIndex::parse(&self.name(shard), json) {
            Ok(ShardIndex::Tar(tar)) if Some(tar.bytes) == shard.bytes => Ok(ShardIndex::Tar(tar)),
            Ok(_) => Err("written for another version of the shard"),
            Err(_) => Err("damaged, or not written by `convoy data pack` or `convoy data index`"),
        }
    }
}

fn common_prefix(first: &str, last: &str) -> String {
    let pairs = first.chars().zip(last.chars());
    let common = pairs.take_while(|(a, b)| a == b);
    common.map(|(character, _)| character).collect()
}
