//! The index of a shard of raw samples: the offsets at which it can be cut between samples, and the
//! number of samples in each of the resulting *runs*. Its size does not grow with that number.
//!
//! An index comes from the first of these that is available: the file that
//! `convoy data index --raw` wrote; with `data.lazy_index`, the shard's count in `_info.json`,
//! which makes the shard one run; or a scan.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use convoy_inputs::digest_of;
use serde::{Deserialize, Serialize};

use super::{parquet, tar};
use crate::files::Files;
use crate::files::archive::TAR_BLOCK_BYTES;
use crate::images::ImagesError;
use crate::images::folders::has_extension;
use crate::stream::block::{MAX_BLOCK_BYTES, check_block_size, length};
use crate::stream::blocks::MAX_MERGED_BYTES;
use crate::stream::indexing::Info;
use crate::stream::range_reader::RangeReader;
use crate::stream::shard_index::ShardIndex;

/// A small shard is cut into about this many runs, so that even one shard can be shuffled.
const RUNS_PER_SHARD: u64 = 256;

/// Keeps the sum over all shards far from overflowing.
const MAX_SHARD_SAMPLES: u64 = 1 << 32;

const NO_SAMPLES: &str = "it has no samples";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RawIndex {
    /// Whether it comes from reading this version of the shard. [`ShardIndex::is_scan`] needs this
    /// field to be the first.
    pub(crate) is_scan: bool,
    /// The shard's size.
    pub(crate) bytes: u64,
    /// Each run begins where the previous one ends, and the first at 0. What follows the last run
    /// of a Parquet file is its footer.
    runs: Vec<Run>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

/// Stored as a pair, since a dataset has millions of runs.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub(super) struct Run {
    pub(super) end: u64,
    pub(super) samples: u64,
}

impl From<(u64, u64)> for Run {
    fn from((end, samples): (u64, u64)) -> Self {
        Self { end, samples }
    }
}

impl From<Run> for (u64, u64) {
    fn from(run: Run) -> Self {
        (run.end, run.samples)
    }
}

/// What reading a shard has found.
pub(super) struct Scan {
    /// The shortest possible runs.
    pub(super) runs: Vec<Run>,
    pub(super) warnings: Vec<String>,
}

/// The sample counts in an `_info.json`, by file name.
#[derive(Default)]
pub(crate) struct Counts(BTreeMap<String, usize>);

impl RawIndex {
    /// Reads the headers of a tar shard, or the footer of a Parquet file.
    pub(crate) fn scan(
        files: &Files,
        reader: RangeReader,
        path: &Path,
    ) -> Result<Self, ImagesError> {
        let bytes = reader.length();
        let Scan { runs, mut warnings } = match is_parquet(path) {
            true => parquet::scan(reader, path)?,
            false => tar::scan(files, reader, path)?,
        };
        if runs.is_empty() {
            warnings.push(NO_SAMPLES.to_owned());
        }
        let index = Self {
            is_scan: true,
            bytes,
            runs: join_runs(runs, (bytes / RUNS_PER_SHARD).min(MAX_MERGED_BYTES)),
            warnings,
        };
        for (range, _) in index.runs() {
            check_block_size(path, length(&range))?;
        }
        Ok(index)
    }

    /// Stands for a shard that a command does not scan.
    pub(crate) fn empty(bytes: u64) -> Self {
        Self {
            bytes,
            ..Self::default()
        }
    }

    /// Parses the index file of a tar shard of `bytes`. The error is the reason to ignore it.
    pub(crate) fn from_file(json: &[u8], bytes: u64) -> Result<Self, &'static str> {
        let Ok(ShardIndex::Raw(mut index)) = ShardIndex::parse(Path::new(""), json) else {
            return Err("damaged, or not written by `convoy data index --raw`");
        };
        // Runs that cover the whole shard can't hide a sample.
        let covers_shard = index.runs.is_empty() || index.end() == bytes;
        if index.bytes != bytes || !covers_shard {
            return Err("written for another version of the shard");
        }
        if index.runs.is_empty() && !index.warnings.iter().any(|text| text == NO_SAMPLES) {
            let warning = "its index file lists no samples; run `convoy data index --raw --force`";
            index.warnings.push(warning.to_owned());
        }
        index.is_scan = false;
        Ok(index)
    }

    /// The byte range and the number of samples of each run.
    pub(super) fn runs(&self) -> impl Iterator<Item = (Range<u64>, u64)> + use<> {
        let mut start = 0;
        self.runs.clone().into_iter().map(move |run| {
            let range = start..run.end;
            start = run.end;
            (range, run.samples)
        })
    }

    /// The end of the last run.
    pub(super) fn end(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.end)
    }

    pub(crate) fn samples(&self) -> u64 {
        let samples = self.runs.iter().map(|run| run.samples);
        samples.fold(0, u64::saturating_add)
    }

    pub(crate) fn is_consistent(&self) -> bool {
        let is_valid = |(range, samples): (Range<u64>, u64)| {
            (1..=MAX_BLOCK_BYTES).contains(&length(&range)) && samples > 0
        };
        self.runs().all(is_valid) && self.end() <= self.bytes && self.samples() <= MAX_SHARD_SAMPLES
    }

    pub(super) fn hash(&self, hasher: &mut blake3::Hasher) {
        hasher.update(&(self.runs.len() as u64).to_le_bytes());
        for run in &self.runs {
            hasher.update(&run.end.to_le_bytes());
            hasher.update(&run.samples.to_le_bytes());
        }
    }

    pub(crate) fn to_json(&self) -> Vec<u8> {
        ShardIndex::Raw(self.clone()).to_json()
    }
}

impl Counts {
    /// `json` is empty if there is no such file. An invalid one is reported and ignored.
    pub(crate) fn parse(files: &Files, name: &Path, json: &[u8]) -> Self {
        let info = Info::parse(json);
        if info.is_none() && !json.is_empty() {
            files.ignore_index(name, Info::INVALID);
        }
        Self(info.into_iter().flat_map(Info::into_counts).collect())
    }

    /// The index of a tar shard of `bytes`, unless its count is missing or impossible. A count of 0
    /// is not used either, since no block would ever test it.
    pub(crate) fn index(&self, shard: &Path, bytes: u64) -> Option<RawIndex> {
        let samples = *self.0.get(shard.file_name()?.to_str()?)? as u64;
        let index = RawIndex {
            bytes,
            runs: vec![Run {
                end: bytes,
                samples,
            }],
            ..RawIndex::default()
        };
        (index.is_consistent() && samples <= bytes / TAR_BLOCK_BYTES).then_some(index)
    }
}

pub(super) fn is_parquet(path: &Path) -> bool {
    has_extension(path, &["parquet"])
}

/// The name of a local shard's index in the job's list of data files.
pub(crate) fn pinned_name(shard: &Path) -> PathBuf {
    let digest = digest_of(shard.as_os_str().as_encoded_bytes());
    format!("raw-indexes-1/{digest}").into()
}

/// Joins adjacent runs until each has `min_bytes`.
fn join_runs(runs: Vec<Run>, min_bytes: u64) -> Vec<Run> {
    let mut joined = Vec::<Run>::new();
    let mut last_start = 0;
    for run in runs {
        let start = joined.last().map_or(0, |last| last.end);
        match joined.last_mut() {
            Some(last) if last.end - last_start < min_bytes => {
                last.end = run.end;
                last.samples += run.samples;
            }
            Some(_) | None => {
                last_start = start;
                joined.push(run);
            }
        }
    }
    joined
}
