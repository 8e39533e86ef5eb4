//! Reads and parses the blocks of one tar shard or Parquet file, wherever it lies.

use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once, OnceLock};
use std::{io, iter, thread};

use super::index::{RawIndex, is_parquet};
use super::tar::TarSample;
use super::{parquet, tar};
use crate::files::Files;
use crate::files::archive::{FileVersion, open_unchanged, version};
use crate::images::ImagesError;
use crate::images::error::{invalid, unusable};
use crate::stream::block::{Address, Block, Encoding, Part, length};
use crate::stream::range_reader::RangeReader;
use crate::stream::{INFO_FILE, Stream};

/// Covers the headers of several small members, and little of a large one.
const MIN_READ_BYTES: u64 = 32 << 10;

/// Where the bytes of a shard are.
#[derive(Clone)]
pub(super) enum Storage {
    Streamed(Arc<Stream>),
    Local(PathBuf, FileVersion),
    Memory(Arc<[u8]>),
}

pub(super) struct Shard {
    /// Its name in the job's list of data files.
    pub(super) path: PathBuf,
    storage: Storage,
    /// The bytes after the last run, which are the footer of a Parquet file.
    footer: Range<u64>,
    /// Where the selected columns of a Parquet file are, once its footer has been read.
    column_ranges: Arc<OnceLock<Vec<Range<u64>>>>,
    /// Starts the thread that reads the footer ahead.
    footer_request: Once,
    is_scanned: bool,
}

/// A block whose samples can be read in any order.
pub(super) struct OpenBlock {
    bytes: Range<u64>,
    /// The number of its first sample within the shard.
    first_sample: u64,
    samples: Samples,
}

enum Samples {
    /// The contents stay in the shard. Offsets count from the block's start.
    Tar(Vec<TarSample>),
    /// The pickle of each row, since rows are compressed together.
    Rows(Vec<Vec<u8>>),
}

impl Storage {
    pub(super) fn find(files: &Files, path: &Path) -> io::Result<Self> {
        if let Some(stream) = &files.streamed {
            return Ok(Self::Streamed(Arc::clone(stream)));
        }
        let file = files.locate(path)?;
        let version = version(&file.metadata()?);
        Ok(Self::Local(file, version))
    }

    /// A reader of a whole shard that is not streamed.
    pub(super) fn reader(self, path: &Path, bytes: u64) -> RangeReader {
        let path = path.to_owned();
        let fetch = move |span| self.read(&path, &(0..bytes), span);
        RangeReader::from_function(bytes, MIN_READ_BYTES, fetch)
    }

    /// Reads `span`, which lies within `block`.
    fn read(&self, path: &Path, block: &Range<u64>, span: Range<u64>) -> io::Result<Vec<u8>> {
        match self {
            Self::Streamed(stream) => stream.client.read(Address {
                block: plain_block(path, block.clone()),
                part: Part::Span {
                    image_bytes: length(&span),
                    span,
                    crc: None,
                },
            }),
            Self::Local(file, version) => {
                let mut bytes = vec![0; length(&span) as usize];
                open_unchanged(file, *version)?.read_exact_at(&mut bytes, span.start)?;
                Ok(bytes)
            }
            Self::Memory(bytes) => {
                let bytes = bytes.get(span.start as usize..span.end as usize);
                Ok(bytes.ok_or(io::ErrorKind::UnexpectedEof)?.to_vec())
            }
        }
    }
}

impl Shard {
    pub(super) fn new(path: PathBuf, storage: Storage, index: &RawIndex) -> Self {
        Self {
            path,
            storage,
            footer: index.end()..index.bytes,
            column_ranges: Arc::default(),
            footer_request: Once::new(),
            is_scanned: index.is_scan,
        }
    }

    /// What the cache must have for [`Self::open_block`]. This must not wait for the store, so it
    /// leaves out `columns` until another thread has found them.
    pub(super) fn cached_blocks(
        &self,
        bytes: Range<u64>,
        columns: Option<&[String]>,
    ) -> Vec<Block> {
        let ranges = match (is_parquet(&self.path), columns) {
            (false, _) => vec![bytes],
            (true, None) => vec![self.footer.clone(), bytes],
            (true, Some(columns)) => {
                self.footer_request.call_once(|| {
                    // If this fails, opening a block tries again and reports the error.
                    let _ = thread::Builder::new().spawn(self.column_search(columns));
                });
                self.known_column_parts(&bytes)
            }
        };
        let blocks = ranges.into_iter();
        blocks.map(|range| plain_block(&self.path, range)).collect()
    }

    /// Returns a function that reads the footer, and fills `column_ranges`.
    fn column_search(
        &self,
        columns: &[String],
    ) -> impl FnOnce() -> Result<(), ImagesError> + use<> {
        let reader = self.partial_reader(vec![self.footer.clone()]);
        let path = self.path.clone();
        let columns = columns.to_vec();
        let found = Arc::clone(&self.column_ranges);
        move || {
            let ranges = parquet::column_ranges(reader, &path, &columns)?;
            found.get_or_init(|| ranges);
            Ok(())
        }
    }

    /// The footer, and those of `column_ranges` that lie within `block`.
    fn known_column_parts(&self, block: &Range<u64>) -> Vec<Range<u64>> {
        let ranges = self.column_ranges.get().into_iter().flatten();
        let in_block = ranges.filter(|range| block.start <= range.start && range.end <= block.end);
        iter::once(&self.footer).chain(in_block).cloned().collect()
    }

    /// The footer of a Parquet file, and the parts of `block` that hold `columns`.
    fn parquet_parts(
        &self,
        block: Range<u64>,
        columns: Option<&[String]>,
    ) -> Result<Vec<Range<u64>>, ImagesError> {
        let Some(columns) = columns else {
            return Ok(vec![self.footer.clone(), block]);
        };
        if self.column_ranges.get().is_none() {
            self.column_search(columns)()?;
        }
        Ok(self.known_column_parts(&block))
    }

    /// `samples` are the numbers within the shard of those that the index places in `bytes`.
    /// `columns` limits what is read of a Parquet file.
    pub(super) fn open_block(
        &self,
        bytes: Range<u64>,
        samples: Range<u64>,
        columns: Option<&[String]>,
    ) -> Result<OpenBlock, ImagesError> {
        let expected = length(&samples);
        let first_sample = samples.start;
        let (found, samples) = if is_parquet(&self.path) {
            let reader = self.partial_reader(self.parquet_parts(bytes.clone(), columns)?);
            let rows = parquet::read_rows(reader, &self.path, samples, length(&bytes), columns)?;
            (rows.len(), Samples::Rows(rows))
        } else {
            let samples = self.parse_tar(bytes.clone())?;
            (samples.len(), Samples::Tar(samples))
        };
        if found as u64 != expected {
            return Err(self.mismatch(format!(
                "its bytes {bytes:?} hold {found} samples, but {expected} were counted"
            )));
        }
        Ok(OpenBlock {
            bytes,
            first_sample,
            samples,
        })
    }

    /// The name and the pickle of the sample that has this number within the shard.
    pub(super) fn read(
        &self,
        block: &OpenBlock,
        sample: u64,
    ) -> Result<(String, Vec<u8>), ImagesError> {
        let path = &self.path;
        let index = (sample - block.first_sample) as usize;
        match &block.samples {
            Samples::Rows(rows) => Ok((format!("{path:?}, row {sample}"), rows[index].clone())),
            Samples::Tar(samples) => {
                let read = |span| {
                    self.storage
                        .read(path, &block.bytes, shifted(span, &block.bytes))
                };
                let pickle = samples[index].pickle(&path.to_string_lossy(), read);
                let name = format!("{path:?}, key {}", tar::quoted(&samples[index].key));
                Ok((name, pickle.map_err(ImagesError::io(path))?))
            }
        }
    }

    fn parse_tar(&self, block: Range<u64>) -> Result<Vec<TarSample>, ImagesError> {
        let (storage, path) = (self.storage.clone(), self.path.clone());
        let bytes = length(&block);
        let fetch = move |span| storage.read(&path, &block, shifted(span, &block));
        let reader = RangeReader::from_function(bytes, MIN_READ_BYTES, fetch);
        match tar::parse(&Files::default(), reader.clone(), &self.path) {
            Ok(contents) => Ok(contents.samples),
            // The tar reader describes any failure to read as a damaged archive.
            Err(error) => Err(match reader.take_failure() {
                Some(failure) => unusable(&self.path, failure),
                None => self.mismatch(format!("a block of it can't be parsed: {error}")),
            }),
        }
    }

    /// A reader of the file in which only `parts` exist.
    fn partial_reader(&self, parts: Vec<Range<u64>>) -> RangeReader {
        let (storage, path) = (self.storage.clone(), self.path.clone());
        let fetch = move |span: Range<u64>| {
            let part = parts.iter().find(|part| part.contains(&span.start));
            let part = part.ok_or(io::ErrorKind::UnexpectedEof)?;
            storage.read(&path, part, span.start..span.end.min(part.end))
        };
        RangeReader::from_function(self.footer.end, MIN_READ_BYTES, fetch)
    }

    fn mismatch(&self, problem: String) -> ImagesError {
        let cure = match self.is_scanned {
            true => "the file is damaged or has changed; restore it".to_owned(),
            false => format!(
                "its index file or its count in {INFO_FILE} is wrong; run `convoy data index \
                 --raw --force` on the shards, and start a new job"
            ),
        };
        unusable(&self.path, invalid(problem).hint(cure))
    }
}

fn plain_block(path: &Path, bytes: Range<u64>) -> Block {
    Block {
        object: path.into(),
        bytes,
        encoding: Encoding::Plain,
    }
}

/// Turns offsets within `block` into offsets within the shard.
fn shifted(span: Range<u64>, block: &Range<u64>) -> Range<u64> {
    block.start + span.start..block.start + span.end
}

/// For fuzzing: the pickles of a shard called `name`, read through `index_file` or else a scan.
///
/// # Errors
/// If the shard or the index file is damaged.
pub fn parse_shard(
    name: &str,
    bytes: &[u8],
    index_file: Option<&[u8]>,
) -> Result<Vec<Vec<u8>>, ImagesError> {
    let path = Path::new(name);
    let storage = Storage::Memory(bytes.into());
    let size = bytes.len() as u64;
    let index = match index_file {
        Some(json) => RawIndex::from_file(json, size).map_err(|reason| unusable(path, reason))?,
        None => RawIndex::scan(&Files::default(), storage.clone().reader(path, size), path)?,
    };
    assert!(index.is_consistent(), "{index:?}");
    let shard = Shard::new(path.into(), storage, &index);
    let mut pickles = Vec::new();
    for (bytes, samples) in index.runs() {
        let first = pickles.len() as u64;
        let block = shard.open_block(bytes, first..first + samples, None)?;
        for sample in first..first + samples {
            pickles.push(shard.read(&block, sample)?.1);
        }
    }
    Ok(pickles)
}
