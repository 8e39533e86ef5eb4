//! The index of a *shard* (a tar or Parquet file of samples), which describes its content without
//! the image bytes, so that the shard can be streamed. Indexes are stored as JSON, both in a job's
//! list of data files and in index files beside the shards.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

use convoy_common::spec::JobSpec;
use serde::{Deserialize, Serialize};

use super::block::checksum;
use super::counted::CountedShard;
use crate::files::Files;
use crate::images::ImagesError;
use crate::images::error::unusable;
use crate::images::layouts::parquet::{FooterIndex, ParquetIndex};
use crate::images::layouts::webdataset::{self, TarIndex};
use crate::raw::index::RawIndex;

/// The file that lists the sample count of each tar shard in its folder, in timm's format.
pub const INFO_FILE: &str = "_info.json";

/// The extension that is appended to a shard's name to get the name of its index file.
pub const INDEX_EXTENSION: &str = "index";

/// Enough for about ten million samples in one shard.
pub(crate) const MAX_INDEX_BYTES: u64 = 1 << 30;

/// To change the format, add a variant: jobs record the hashes of these files, so existing ones
/// must stay readable.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ShardIndex {
    Tar(TarIndex),
    /// A tar shard with only a sample count. `parts` is unset, because older releases would ignore
    /// it in this variant.
    Counted(CountedShard),
    /// Like `Counted`, but with `parts` set: the shard is downloaded in several pieces.
    Divided(CountedShard),
    Parquet(ParquetIndex),
    /// A Parquet file of which only the footer was read.
    Footer(FooterIndex),
    Raw(RawIndex),
}

/// What is read from the shards, which determines their indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IndexKind {
    #[default]
    Images,
    /// For `format = "raw"`.
    Raw,
}

impl IndexKind {
    #[must_use]
    pub fn from_spec(spec: &JobSpec) -> Self {
        spec.raw_data().map_or(Self::Images, |_| Self::Raw)
    }

    /// What is appended to a shard's name to get the name of its index file.
    pub(crate) fn extension(self) -> &'static str {
        match self {
            Self::Images => INDEX_EXTENSION,
            Self::Raw => "raw.index",
        }
    }

    pub(super) fn file_name(self, shard_name: &str) -> String {
        format!("{shard_name}.{}", self.extension())
    }
}

impl From<CountedShard> for ShardIndex {
    fn from(shard: CountedShard) -> Self {
        match shard.parts {
            Some(_) => Self::Divided(shard),
            None => Self::Counted(shard),
        }
    }
}

impl ShardIndex {
    pub(crate) fn parse(shard: &Path, json: &[u8]) -> Result<Self, ImagesError> {
        let invalid =
            |reason: &str| unusable(shard, format!("the shard's index is invalid: {reason}"));
        let index: Self =
            serde_json::from_slice(json).map_err(|error| invalid(&error.to_string()))?;
        index
            .is_consistent()
            .then_some(index)
            .ok_or_else(|| invalid("it does not match the shard"))
    }

    fn is_consistent(&self) -> bool {
        match self {
            Self::Tar(tar) => {
                // The images must be in order, must not overlap, and must end within the shard.
                let bounds = tar
                    .images
                    .iter()
                    .flat_map(|image| [image.offset, image.offset.saturating_add(image.bytes)]);
                bounds.chain([tar.bytes]).is_sorted()
            }
            Self::Counted(shard) | Self::Divided(shard) => shard.is_consistent(),
            Self::Parquet(_) => true,
            Self::Footer(index) => index.groups.is_consistent(),
            Self::Raw(index) => index.is_consistent(),
        }
    }

    /// Whether the index whose JSON begins with `start` came from scanning the shard. Index files
    /// are distinguished by their checksums, which scans lack.
    pub(super) fn is_scan(start: &[u8]) -> bool {
        let start = String::from_utf8_lossy(start);
        let lists_samples = start.starts_with("{\"tar\"") || start.starts_with("{\"parquet\"");
        let is_raw_scan = start.starts_with("{\"raw\":{\"is_scan\":true");
        is_raw_scan || (lists_samples && !start.contains("\"crc\":"))
    }

    pub(crate) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("an index has only texts and numbers")
    }
}

/// Checks that the number of images found in a shard matches its count in [`INFO_FILE`].
pub(super) fn check_count(shard: &Path, found: usize, expected: usize) -> Result<(), ImagesError> {
    if found == expected {
        return Ok(());
    }
    let reason = format!(
        "it has {found} images, but {INFO_FILE} says {expected}; correct or delete {INFO_FILE}, and start a new job"
    );
    Err(unusable(shard, reason))
}

pub(super) fn index_file_name(shard_name: &str) -> String {
    IndexKind::Images.file_name(shard_name)
}

/// Whether this is the name of a tar shard's index file.
#[must_use]
pub fn is_index_file(name: &str) -> bool {
    let kinds = [IndexKind::Images, IndexKind::Raw].into_iter();
    let mut shards = kinds.filter_map(|kind| name.strip_suffix(kind.extension()));
    shards.any(|shard| shard.ends_with(".tar."))
}

/// For fuzzing: the offset and size of each image in a tar shard's index, and the shard's length.
#[must_use]
pub fn parse_index_file(json: &[u8]) -> Option<(Vec<[u64; 2]>, u64)> {
    let Ok(ShardIndex::Tar(tar)) = ShardIndex::parse(Path::new(""), json) else {
        return None;
    };
    let images = tar.images.iter().map(|image| [image.offset, image.bytes]);
    Some((images.collect(), tar.bytes))
}

/// Writes the index of a local tar shard beside it, so that no job has to scan the shard.
///
/// # Errors
/// If the shard can't be read or the index can't be written.
pub fn write_index_file(shard: &Path) -> Result<(), ImagesError> {
    let file = File::open(shard).map_err(ImagesError::io(shard))?;
    let json = ShardIndex::Tar(index_with_checksums(&file, shard)?).to_json();
    let path = shard.with_added_extension(INDEX_EXTENSION);
    convoy_files::replace(&path, |writer| writer.write_all(&json))?;
    Ok(())
}

/// Indexes a tar shard and adds a checksum per image. Index files need checksums, because nothing
/// else would reveal that an index belongs to an older shard of the same size. `name` is used in
/// error messages.
pub(super) fn index_with_checksums(mut file: &File, name: &Path) -> Result<TarIndex, ImagesError> {
    file.rewind().map_err(ImagesError::io(name))?;
    let mut tar = webdataset::index(&Files::default(), file, name)?;
    // Each checksum covers the bytes up to the next image, so go backwards from the shard's end.
    let mut end = tar.bytes;
    for image in tar.images.iter_mut().rev() {
        let start = file.seek(SeekFrom::Start(image.offset));
        let crc = start.and_then(|start| checksum(file.take(end.saturating_sub(start))));
        image.crc = Some(crc.map_err(ImagesError::io(name))?);
        end = image.offset;
    }
    Ok(tar)
}
