//! Represents the samples of streamed shards (tar or Parquet files) without keeping an entry in
//! memory for each sample. A *counted* tar shard, whose contents are not indexed, needs only its
//! number of samples, and a Parquet file only its row groups. Any other tar shard has a
//! [`SampleTable`], which is kept on the node's disk once memory runs short.
//!
//! The split's ordinary sample list then holds only one *example* of each distinct label. The
//! examples go through the same checks and get their classes in the same way as any sample. A
//! sample's *row* is the position in that list of the example with the sample's label.
//!
//! **Invariant:** the samples, their classes and the blocks in which they are fetched are the same
//! as with a full list of all samples.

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

/// The memory for a split's sample tables, enough for about 600,000 samples. Further tables go to
/// the disk. Tests use a tiny limit, so that their few samples exercise the disk too.
const MAX_MEMORY_BYTES: usize = if cfg!(test) { 10_000 } else { 32 << 20 };

pub(crate) struct ShardSamples {
    /// The shards, without any empty ones.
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
    /// The shard's position among all shards of the split, including empty ones.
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

/// The entry that a full sample list would have for one sample.
pub(crate) struct ListedSample<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) row: usize,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

/// Whether the spec removes individual samples from a split, by their names or labels. That
/// requires a full list of samples.
pub(crate) fn selects_samples(spec: &ImagesSpec) -> bool {
    let markers = spec.labels.missing_values.as_deref().unwrap_or_default();
    (has_share(spec) && !spec.lazy_index) || !markers.is_empty()
}

/// The name given to an image in a counted shard, whose real name is not known.
pub(crate) fn placeholder_name(number: usize) -> String {
    format!("image {number}")
}

impl Content {
    /// Loads the index of the shard at `path`. Returns `None` if its samples must be listed
    /// individually. A table larger than `memory_left` bytes is moved to the disk.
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
            ShardIndex::Parquet(_) | ShardIndex::Raw(_) => None,
        };
        let Some(mut table) = table else {
            return Ok(None);
        };
        if let Some(path) = cache_path.filter(|_| table.memory_bytes() > memory_left)
            && let Err(error) = table.move_to(&path)
        {
            tracing::warn!(%error, ?path, "cannot write to the disk cache, so the index of a shard stays in memory");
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
    /// Loads all shards, and also returns the example of each label, in row order. Returns `None`
    /// if any shard's samples must be listed individually.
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

    /// The number of classes in shards whose labels are read only during training. Their labels are
    /// numbers below this. 0 if there is no such shard.
    pub(crate) fn deferred_classes(&self) -> u32 {
        self.labels.by_number.len() as u32
    }

    /// The shard that holds sample `index`, and the sample's number within that shard.
    fn find(&self, index: usize) -> (&Shard, usize) {
        let after = self
            .shards
            .partition_point(|shard| shard.first_sample <= index);
        let shard = &self.shards[after - 1];
        (shard, index - shard.first_sample)
    }

    /// The sample's path. If its name is unknown or can't be read, a placeholder name is used.
    pub(crate) fn path(&self, index: usize) -> PathBuf {
        let (shard, number) = self.find(index);
        let join = |sample: TableSample<'_>| shard.path.join(OsStr::from_bytes(sample.name));
        let path = match &shard.content {
            Content::Counted(_) | Content::RowGroups(_) => None,
            Content::Indexed(table) => table.get(number, join).ok(),
        };
        path.unwrap_or_else(|| shard.path.join(placeholder_name(number)))
    }

    /// The sample's row. If its label is not known yet, the row is a placeholder that cycles
    /// through the classes.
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

    /// The runs of samples that are stored together, in order. Each run identifies its file by the
    /// shard's position. If a table can't be read, the iterator sets `failure` and ends.
    pub(crate) fn runs(
        &self,
        failure: &OnceCell<ImagesError>,
    ) -> impl Iterator<Item = SampleRun<usize>> + Clone {
        let runs_in = |(object, shard): (usize, &Shard)| {
            // Advancing by 0 signals that the work is still going on.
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

    /// Visits all samples in order, as a full list would have them.
    pub(crate) fn for_each(
        &self,
        mut visit: impl FnMut(ListedSample<'_>),
    ) -> Result<(), ImagesError> {
        // Placeholder names are the same in every shard, so each is formatted only once.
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
            // This shard's names and labels are unknown. The placeholder labels cycle through the
            // classes by sample index, as in `row`.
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
                // Wrap around without `%`, since a division would take longer than hashing the
                // sample.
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
