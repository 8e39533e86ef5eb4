//! The samples of streamed tar shards, without an entry in memory for each. A counted shard needs
//! only its count, and the [`SampleTable`] of any other lies on the node's disk.
//!
//! The split's usual list then has one *example* of each distinct label, which passes through the
//! same checks and gets its class in the same way as any sample. Its position there is its *row*.
//!
//! **Invariant:** samples, classes and blocks are those that a list of all samples would have.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_common::spec::ImagesSpec;
use convoy_inputs::Progress;

use super::ImagesError;
use crate::stream::Stream;
use crate::stream::block::{Address, Block, Encoding};
use crate::stream::blocks::SampleRun;
use crate::stream::sample_table::{SampleTable, TableSample};
use crate::stream::shard_index::ShardIndex;

/// The tables of a split's first 600,000 or so samples stay in memory. Tests have few samples, and
/// must reach the disk too.
const MAX_MEMORY_BYTES: usize = if cfg!(test) { 10_000 } else { 32 << 20 };

pub(crate) struct ShardSamples {
    /// Only those with samples.
    shards: Vec<Shard>,
    pub(crate) len: usize,
    rows: HashMap<Box<[u8]>, usize>,
    /// The rows of the labels `0`, `1` and so on, which stand in for those of counted shards.
    number_rows: Vec<usize>,
    progress: Arc<Progress>,
}

struct Shard {
    path: PathBuf,
    first_sample: usize,
    content: Content,
}

enum Content {
    /// See [`ShardIndex::Counted`].
    Counted {
        bytes: u64,
        images: usize,
        classes: u32,
    },
    Indexed(SampleTable),
}

/// The first sample with some label.
pub(crate) struct Example {
    /// The position of its shard among all of the split.
    pub(crate) archive: u32,
    pub(crate) name: PathBuf,
    pub(crate) label: String,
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
    let has_share = spec.test.is_none() || spec.validation_share.is_some();
    let markers = spec.labels.missing_values.as_deref().unwrap_or_default();
    has_share || !markers.is_empty()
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
            return Ok(Some(Self::Indexed(table)));
        }
        let table = match stream.read_index(path)? {
            ShardIndex::Counted {
                bytes,
                images,
                classes,
            } => {
                return Ok(Some(Self::Counted {
                    bytes,
                    images,
                    classes,
                }));
            }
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
        Ok(Some(Self::Indexed(table)))
    }

    fn len(&self) -> usize {
        match self {
            Self::Counted { images, .. } => *images,
            Self::Indexed(table) => table.len,
        }
    }
}

impl ShardSamples {
    /// Also returns the examples, by row. `None` if some shard's samples must be listed.
    pub(crate) fn load(
        stream: &Stream,
        archives: &[PathBuf],
        progress: &Arc<Progress>,
    ) -> Result<Option<(Self, Vec<Example>)>, ImagesError> {
        let mut samples = Self {
            shards: Vec::with_capacity(archives.len()),
            len: 0,
            rows: HashMap::new(),
            number_rows: Vec::new(),
            progress: Arc::clone(progress),
        };
        let mut examples = Vec::new();
        let mut memory_left = MAX_MEMORY_BYTES;
        for (archive, path) in (0..).zip(archives) {
            progress.advance(0)?;
            let Some(content) = Content::load(stream, path, memory_left)? else {
                return Ok(None);
            };
            if content.len() == 0 {
                continue;
            }
            if let Content::Indexed(table) = &content {
                memory_left = memory_left.saturating_sub(table.memory_bytes());
            }
            let added = samples.add_labels(archive, &content, &mut examples);
            added.map_err(ImagesError::io(path))?;
            let first_sample = samples.len;
            samples.len += content.len();
            samples.shards.push(Shard {
                path: path.clone(),
                first_sample,
                content,
            });
        }
        Ok(Some((samples, examples)))
    }

    fn add_labels(
        &mut self,
        archive: u32,
        content: &Content,
        examples: &mut Vec<Example>,
    ) -> io::Result<()> {
        let mut add = |name: &[u8], label: &[u8]| {
            if let Some(row) = self.rows.get(label) {
                return *row;
            }
            self.rows.insert(label.into(), examples.len());
            examples.push(Example {
                archive,
                name: OsStr::from_bytes(name).into(),
                label: String::from_utf8_lossy(label).into_owned(),
            });
            examples.len() - 1
        };
        match content {
            Content::Counted { classes, .. } => {
                for number in self.number_rows.len()..*classes as usize {
                    let row = add(
                        placeholder_name(0).as_bytes(),
                        number.to_string().as_bytes(),
                    );
                    self.number_rows.push(row);
                }
                Ok(())
            }
            Content::Indexed(table) => table.for_each(|sample| _ = add(sample.name, sample.label)),
        }
    }

    /// The labels of counted shards are numbers below this. 0 if there is no such shard.
    pub(crate) fn deferred_classes(&self) -> u32 {
        self.number_rows.len() as u32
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
            Content::Counted { .. } => None,
            Content::Indexed(table) => table.get(number, join).ok(),
        };
        path.unwrap_or_else(|| shard.path.join(placeholder_name(number)))
    }

    pub(crate) fn row(&self, index: usize) -> io::Result<usize> {
        let (shard, number) = self.find(index);
        match &shard.content {
            Content::Counted { classes, .. } => Ok(self.number_rows[index % *classes as usize]),
            Content::Indexed(table) => table.get(number, |sample| self.row_of(sample.label))?,
        }
    }

    fn row_of(&self, label: &[u8]) -> io::Result<usize> {
        let row = self.rows.get(label).copied();
        row.ok_or_else(|| io::Error::other("the cached copy of its index has changed"))
    }

    pub(crate) fn address(&self, index: usize) -> io::Result<Address> {
        let (shard, number) = self.find(index);
        match shard.content {
            Content::Counted { bytes, images, .. } => {
                let block = Block {
                    object: shard.path.clone(),
                    bytes: 0..bytes,
                    encoding: Encoding::Tar { images },
                };
                Ok(Address::item(&block, number))
            }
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
            let mut add = |bytes, encoding, samples| {
                runs.push(SampleRun {
                    object,
                    bytes,
                    encoding,
                    samples,
                });
            };
            match shard.content {
                Content::Counted { bytes, images, .. } => {
                    add(0..bytes, Encoding::Tar { images }, images as u64);
                }
                Content::Indexed(ref table) => {
                    let read = table.for_each(|sample| add(sample.span, Encoding::Plain, 1));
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

    pub(crate) fn for_each(&self, mut visit: impl FnMut(ListedSample<'_>)) -> io::Result<()> {
        let mut names = Vec::new();
        for shard in &self.shards {
            let _ = self.progress.advance(0);
            match &shard.content {
                Content::Counted {
                    images, classes, ..
                } => {
                    names.extend((names.len()..*images).map(placeholder_name));
                    for (number, name) in names[..*images].iter().enumerate() {
                        visit(ListedSample {
                            name: name.as_bytes(),
                            row: self.number_rows
                                [(shard.first_sample + number) % *classes as usize],
                            offset: number as u64,
                            bytes: 0,
                        });
                    }
                }
                Content::Indexed(table) => self.for_each_in(table, &mut visit)?,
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
        table.for_each(|sample| match self.row_of(sample.label) {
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

    /// Hashes where each shard begins.
    pub(crate) fn hash_counts(&self, hasher: &mut blake3::Hasher) {
        let starts = self.shards.iter().map(|shard| shard.first_sample);
        for start in starts.chain([self.len]) {
            hasher.update(&(start as u64).to_le_bytes());
        }
    }
}
