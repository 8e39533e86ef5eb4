//! Finds and reads the index files beside tar shards.

use std::collections::BTreeSet;
use std::path::Path;

use convoy_stores::{RemoteFile, StoreError};

use super::{Indexer, is_parquet};
use crate::images::ImagesError;
use crate::stream::shard_index::{INDEX_EXTENSION, ShardIndex};

/// With more tar shards, a listing is cheaper than a request for each index file. The Hub limits
/// such requests.
const MAX_PROBED_SHARDS: usize = 16;

/// Which index files to ask for.
pub(super) enum IndexFiles {
    Unknown,
    Listed(BTreeSet<String>),
}

impl IndexFiles {
    fn may_contain(&self, name: &str) -> bool {
        match self {
            Self::Unknown => true,
            Self::Listed(names) => names.contains(name),
        }
    }
}

impl Indexer<'_> {
    /// `shards` are sorted by name.
    pub(super) fn list_index_files(
        &self,
        shards: &[&RemoteFile],
    ) -> Result<IndexFiles, ImagesError> {
        let tars = Vec::from_iter(shards.iter().filter(|shard| !is_parquet(shard)));
        if tars.len() <= MAX_PROBED_SHARDS {
            return Ok(IndexFiles::Unknown);
        }
        let first = tars[0].name.chars();
        let last = tars[tars.len() - 1].name.chars();
        let common = first.zip(last).take_while(|(a, b)| a == b);
        let prefix = String::from_iter(common.map(|(character, _)| character));
        let files = match self.listing.remote.list_starting_with(&prefix) {
            Err(StoreError::Forbidden { .. } | StoreError::NotListable { .. }) => {
                return Ok(IndexFiles::Unknown);
            }
            files => files?,
        };
        let names = files.into_iter().map(|file| file.name);
        let is_index = |name: &String| name.ends_with(INDEX_EXTENSION);
        Ok(IndexFiles::Listed(names.filter(is_index).collect()))
    }

    /// The index beside a tar shard, unless it is evidently of another file or another program.
    pub(super) fn index_file(
        &self,
        shard: &RemoteFile,
        files: &IndexFiles,
    ) -> Result<Option<ShardIndex>, ImagesError> {
        let name = format!("{}.{INDEX_EXTENSION}", shard.name);
        if is_parquet(shard) || !files.may_contain(&name) {
            return Ok(None);
        }
        let json = self.read_optional(&name)?;
        let reason = match ShardIndex::parse(&self.name(shard), &json) {
            _ if json.is_empty() => return Ok(None),
            Ok(ShardIndex::Tar(tar)) if Some(tar.bytes) == shard.bytes => {
                return Ok(Some(ShardIndex::Tar(tar)));
            }
            Ok(_) => "written for another version of the shard",
            Err(_) => "damaged, or not written by `convoy data pack`",
        };
        self.disk.ignore_index(Path::new(&name), reason);
        Ok(None)
    }
}
