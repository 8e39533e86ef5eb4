//! The samples of streamed shards, without an entry in memory for each. A counted tar shard needs
//! only its count, and a Parquet file its row groups. The [`SampleTable`] of any other tar shard
//! lies on the node's disk.
//!
//! The split's usual list then has one *example* of each distinct label, which passes through the
//! same checks and gets its class in the same way as any sample. Its position there is its *row*.
//!
//! **Invariant:** samples, classes and blocks are those that a list of all samples would have.

mod labels;

use std::cell::OnceCell;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_common::spec::ImagesSpec;
use convoy_inputs::Progress;

use self::labels::DistinctLabels;
pub(crate) use self::labels::Example;
use super::ImagesError;
use super::layouts::parquet::RowGroups;
use super::shares::has_share;
use crate::stream::Stream;
use crate::stream::block::{Address, Encoding};
use crate::stream::blocks::SampleRun;
use crate::stream::counted::CountedShard;
use crate::stream::sample_table::{SampleTable, TableSample};
use crate::stream::shard_index::ShardIndex;

/// The tables of a split's first 600,000 or so samples stay in memory. Tests have few samples, and
/// must reach the disk too.
const MAX_MEMORY_BYTES: usize = if cfg!(test) { 10_000 } else { 32 << 20 };

pub(crate) struct ShardSamples {
    /// Only those with samples.
    shards: Vec<Shard>,
    pub(crate) len: usize,
    labels: Arc<DistinctLabels>,
    /// `data.lazy_index`.
    pub(crate) is_lazy: bool,
    progress: Arc<Progress>,
}

#[derive(Clone)]
struct Shard {
    path: PathBuf,
    /// Its position among all shards of the split's address.
    archive: u32,
    first_sample: usize,
    content: Content,
}

#[derive(Clone)]
enum Content {
    Counted(CountedShard),
    RowGroups(Arc<RowGroups>),
    Indexed(Arc<SampleTable>),
}

/// What a list of all samples would have about one.
pub(crate) struct ListedSample<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) row: usize,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

/// Whether the spec takes samples out of a split one by one, by their names or labels.
pub(crate) fn selects_samples(spec: &ImagesSpec) -> bool {
    let markers = spec.labels.missing_values.as_deref().unwrap_or_default();
    (has_share(spec) && !spec.lazy_index) || !markers.is_empty()
}

/// The name of an image in a counted shard.
pub(crate) fn placeholder_name(number: usize) -> String {
    format!("image {number}")
}

impl Content {
    /// `None` if the shard's samples must be listed. A table goes to the disk unless `memory_left`
    /// suffices.
    fn load(stream: &Stream, path: &Path, memory_left: usize) -> Result<Option<Self>, ImagesError> {
        let cache_path = stream.index_cache_path(path);
        if let Some(table) = cache_path.as_deref().and_then(SampleTable::open) {
            return Ok(Some(Self::Indexed(table.into())));
        }
        let table = match stream.read_index(path)? {
            ShardIndex::Counted(shard) | ShardIndex::Divided(shard) => {
                return Ok(Some(Self::Counted(shard)));
            }
            ShardIndex::Footer(footer) => return Ok(Some(Self::RowGroups(footer.groups.into()))),
            ShardIndex::Tar(tar) => SampleTable::from_index(&tar),
            ShardIndex::Parquet(_) => None,
        };
        let Some(mut table) = table else {
            return Ok(None);
        };
        if let Some(path) = cache_path.filter(|_| table.memory_bytes() > memory_left)
            && let Err(error) = table.move_to(&path)
        {
            tracing::warn!(%error, ?path, "the index of a shard stays in memory");
        }
        Ok(Some(Self::Indexed(table.into())))
    }

    fn len(&self) -> usize {
        match self {
            Self::Counted(shard) => shard.images,
            Self::RowGroups(groups) => groups.rows(),
            Self::Indexed(table) => table.len,
        }
    }
}

impl ShardSamples {
    /// Also returns the examples, by row. `None` if some shard's samples must be listed.
    pub(crate) fn load(
        stream: &Stream,
        archives: &[PathBuf],
        spec: &ImagesSpec,
        progress: &Arc<Progress>,
    ) -> Result<Option<(Self, Vec<Example>)>, ImagesError> {
        let mut shards = Vec::with_capacity(archives.len());
        let mut labels = DistinctLabels::default();
        let mut memory_left = MAX_MEMORY_BYTES;
        for (archive, path) in (0..).zip(archives) {
            progress.advance(0)?;
            let Some(content) = Content::load(stream, path, memory_left)? else {
                return Ok(None);
            };
            if content.len() == 0 {
                continue;
            }
            match &content {
                Content::Counted(shard) => labels.add_numbers_below(archive, shard.classes),
                Content::RowGroups(groups) => labels.add_numbers_below(archive, groups.classes),
                Content::Indexed(table) => {
                    memory_left = memory_left.saturating_sub(table.memory_bytes());
                    let read = table.for_each(|sample| {
                        labels.add(archive, sample.name, sample.label);
                    });
                    read.map_err(ImagesError::io(path))?;
                }
            }
            shards.push(Shard {
                path: path.clone(),
                archive,
                first_sample: 0,
                content,
            });
        }
        let examples = std::mem::take(&mut labels.examples);
        let samples = Self {
            len: number_samples(&mut shards),
            shards,
            labels: labels.into(),
            is_lazy: spec.lazy_index,
            progress: Arc::clone(progress),
        };
        Ok(Some((samples, examples)))
    }

    /// The samples of the shards whose positions pass `is_kept`.
    pub(crate) fn filtered(&self, is_kept: impl Fn(usize) -> bool) -> Self {
        let kept = self
            .shards
            .iter()
            .filter(|shard| is_kept(shard.archive as usize));
        let mut shards = Vec::from_iter(kept.cloned());
        Self {
            len: number_samples(&mut shards),
            shards,
            labels: Arc::clone(&self.labels),
            is_lazy: self.is_lazy,
            progress: Arc::clone(&self.progress),
        }
    }

    /// The labels of counted shards are numbers below this. 0 if there is no such shard.
    pub(crate) fn deferred_classes(&self) -> u32 {
        self.labels.by_number.len() as u32
    }

    /// The shard of a sample, and the sample's number there.
    fn find(&self, index: usize) -> (&Shard, usize) {
        let after = self
            .shards
            .partition_point(|shard| shard.first_sample <= index);
        let shard = &self.shards[after - 1];
        (shard, index - shard.first_sample)
    }

    /// Has only the sample's number if its name can't be read.
    pub(crate) fn path(&self, index: usize) -> PathBuf {
        let (shard, number) = self.find(index);
        let join = |sample: TableSample<'_>| shard.path.join(OsStr::from_bytes(sample.name));
        let path = match &shard.content {
            Content::Counted(_) | Content::RowGroups(_) => None,
            Content::Indexed(table) => table.get(number, join).ok(),
        };
        path.unwrap_or_else(|| shard.path.join(placeholder_name(number)))
    }

    pub(crate) fn row(&self, index: usize) -> io::Result<usize> {
        let (shard, number) = self.find(index);
        match &shard.content {
            Content::Counted(shard) => Ok(self.labels.by_number[index % shard.classes as usize]),
            Content::RowGroups(groups) => {
                Ok(self.labels.by_number[index % groups.classes as usize])
            }
            Content::Indexed(table) => table.get(number, |sample| self.labels.index_of(&sample))?,
        }
    }

    pub(crate) fn address(&self, index: usize) -> io::Result<Address> {
        let (shard, number) = self.find(index);
        match shard.content {
            Content::Counted(counted) => Ok(counted.address(&shard.path, number)),
            Content::RowGroups(ref groups) => Ok(groups.address(&shard.path, number)),
            Content::Indexed(ref table) => table.get(number, |sample| {
                Address::span(&shard.path, sample.span, sample.image_bytes, sample.crc)
            }),
        }
    }

    /// Objects are named by their positions. If a table can't be read, the iterator sets `failure`
    /// and ends.
    pub(crate) fn runs(
        &self,
        failure: &OnceCell<ImagesError>,
    ) -> impl Iterator<Item = SampleRun<usize>> + Clone {
        let runs_in = |(object, shard): (usize, &Shard)| {
            let _ = self.progress.advance(0);
            let mut runs = Vec::new();
            match shard.content {
                Content::Counted(counted) => {
                    runs.extend((0..counted.block_count()).map(|block| counted.run(object, block)));
                }
                Content::RowGroups(ref groups) => runs.extend(groups.runs(object)),
                Content::Indexed(ref table) => {
                    let read = table.for_each(|sample| {
                        runs.push(SampleRun {
                            object,
                            bytes: sample.span,
                            encoding: Encoding::Plain,
                            samples: 1,
                        });
                    });
                    if let Err(error) = read {
                        failure.get_or_init(|| ImagesError::io(&shard.path)(error));
                        return None;
                    }
                }
            }
            Some(runs)
        };
        self.shards.iter().enumerate().map_while(runs_in).flatten()
    }

    pub(crate) fn for_each(
        &self,
        mut visit: impl FnMut(ListedSample<'_>),
    ) -> Result<(), ImagesError> {
        let mut names = Vec::new();
        for shard in &self.shards {
            self.progress.advance(0)?;
            let classes = match &shard.content {
                Content::Counted(counted) => counted.classes,
                Content::RowGroups(groups) => groups.classes,
                Content::Indexed(table) => {
                    let visited = self.for_each_in(table, &mut visit);
                    visited.map_err(ImagesError::io(&shard.path))?;
                    continue;
                }
            };
            let images = shard.content.len();
            names.extend((names.len()..images).map(placeholder_name));
            let rows = &self.labels.by_number[..classes as usize];
            let mut class = shard.first_sample % rows.len();
            for (number, name) in names[..images].iter().enumerate() {
                visit(ListedSample {
                    name: name.as_bytes(),
                    row: rows[class],
                    offset: number as u64,
                    bytes: 0,
                });
                // A division would take longer than hashing the sample.
                class += 1;
                if class == rows.len() {
                    class = 0;
                }
            }
        }
        Ok(())
    }

    fn for_each_in(
        &self,
        table: &SampleTable,
        visit: &mut impl FnMut(ListedSample<'_>),
    ) -> io::Result<()> {
        let mut result = Ok(());
        table.for_each(|sample| match self.labels.index_of(&sample) {
            Ok(row) => visit(ListedSample {
                name: sample.name,
                row,
                offset: sample.span.start,
                bytes: sample.image_bytes,
            }),
            Err(error) => result = Err(error),
        })?;
        result
    }

    /// Hashes what the order of samples depends on, besides the versions of the shards.
    pub(crate) fn hash_counts(&self, hasher: &mut blake3::Hasher) {
        for shard in &self.shards {
            let counted_blocks = match shard.content {
                Content::Counted(counted) => counted.block_count(),
                Content::RowGroups(_) | Content::Indexed(_) => 0,
            };
            hasher.update(&shard.archive.to_le_bytes());
            hasher.update(&(shard.content.len() as u64).to_le_bytes());
            hasher.update(&counted_blocks.to_le_bytes());
        }
    }
}

/// Sets the first sample of each shard, and returns the number of all samples.
fn number_samples(shards: &mut [Shard]) -> usize {
    let mut samples = 0;
    for shard in shards {
        shard.first_sample = samples;
        samples += shard.content.len();
    }
    samples
}
