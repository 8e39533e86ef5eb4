//! A binary form of a tar shard's index, in which one sample can be looked up without loading the
//! others.
//!
//! A table consists of the number of samples, a fixed-size record per sample, a final record for
//! the shard's end, the text (all names and labels), and a checksum. All numbers are little-endian.
//!
//! Tables are only caches, which each node builds from the job's JSON indexes. The format may
//! therefore change, as long as [`CHECKSUM_CONTEXT`] changes with it.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::images::layouts::webdataset::TarIndex;
use crate::images::lookup::parent;

const CHECKSUM_CONTEXT: &str = "convoy 2027 sample table v1";
const CHECKSUM_BYTES: usize = 32;
const HEADER_BYTES: usize = 8;
const RECORD_BYTES: usize = 24;

pub(crate) struct SampleTable {
    pub(crate) len: usize,
    storage: Storage,
}

enum Storage {
    Memory(Vec<u8>),
    File(PathBuf),
}

/// One sample of a table.
pub(crate) struct TableSample<'a> {
    pub(crate) name: &'a [u8],
    /// Empty if the image has no label file.
    pub(crate) label: &'a [u8],
    /// The range in the shard from this image's first byte to the next image's first byte.
    pub(crate) span: Range<u64>,
    pub(crate) image_bytes: u64,
    pub(crate) crc: Option<u32>,
}

#[derive(Default)]
struct Record {
    offset: u64,
    image_bytes: u32,
    crc: Option<u32>,
    /// Where the name starts in the text. The label follows it, up to the next name.
    text_start: u32,
    name_bytes: u16,
}

impl Record {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.offset.to_le_bytes());
        bytes.extend(self.image_bytes.to_le_bytes());
        bytes.extend(self.crc.unwrap_or(0).to_le_bytes());
        bytes.extend(self.text_start.to_le_bytes());
        bytes.extend(self.name_bytes.to_le_bytes());
        bytes.extend(u16::from(self.crc.is_some()).to_le_bytes());
    }

    fn parse(mut bytes: &[u8]) -> Option<Self> {
        let offset = u64::from_le_bytes(take(&mut bytes)?);
        let image_bytes = u32::from_le_bytes(take(&mut bytes)?);
        let crc = u32::from_le_bytes(take(&mut bytes)?);
        let text_start = u32::from_le_bytes(take(&mut bytes)?);
        let name_bytes = u16::from_le_bytes(take(&mut bytes)?);
        let has_crc = u16::from_le_bytes(take(&mut bytes)?) != 0;
        Some(Self {
            offset,
            image_bytes,
            crc: has_crc.then_some(crc),
            text_start,
            name_bytes,
        })
    }

    /// The sample's name and label, within the text.
    fn text_range(&self, next: &Self) -> Range<usize> {
        self.text_start as usize..next.text_start as usize
    }

    fn to_sample<'a>(&self, next: &Self, text: &'a [u8]) -> Option<TableSample<'a>> {
        let (name, label) = text.split_at_checked(self.name_bytes.into())?;
        Some(TableSample {
            name,
            label,
            span: self.offset..next.offset,
            image_bytes: self.image_bytes.into(),
            crc: self.crc,
        })
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

fn damaged() -> io::Error {
    io::Error::other("the cached index of this dataset shard is damaged")
}

impl SampleTable {
    /// Returns `None` if a table can't represent the index, for example because a label is empty or
    /// a label file has an unusual name.
    pub(crate) fn from_index(tar: &TarIndex) -> Option<Self> {
        let len = tar.images.len();
        let mut bytes = (len as u64).to_le_bytes().to_vec();
        let mut text = Vec::<u8>::new();
        for image in &tar.images {
            if image.has_extra_dots || image.label.as_deref() == Some("") {
                return None;
            }
            let label = image.label.as_deref().unwrap_or_default();
            let name = image.name.as_os_str().as_bytes();
            let record = Record {
                offset: image.offset,
                image_bytes: image.bytes.try_into().ok()?,
                crc: image.crc,
                text_start: text.len().try_into().ok()?,
                name_bytes: name.len().try_into().ok()?,
            };
            record.append_to(&mut bytes);
            text.extend(name);
            text.extend(label.as_bytes());
        }
        let end = Record {
            offset: tar.bytes,
            text_start: text.len().try_into().ok()?,
            ..Record::default()
        };
        end.append_to(&mut bytes);
        bytes.append(&mut text);
        bytes.extend(blake3::derive_key(CHECKSUM_CONTEXT, &bytes));
        bytes.shrink_to_fit();
        let storage = Storage::Memory(bytes);
        Some(Self { len, storage })
    }

    /// `None` if the file is missing or damaged.
    pub(crate) fn open(path: &Path) -> Option<Self> {
        let bytes = fs::read(path).ok()?;
        let (mut content, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        if blake3::derive_key(CHECKSUM_CONTEXT, content) != *checksum {
            return None;
        }
        Some(Self {
            len: u64::from_le_bytes(take(&mut content)?).try_into().ok()?,
            storage: Storage::File(path.to_owned()),
        })
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        match &self.storage {
            Storage::Memory(bytes) => bytes.len(),
            Storage::File(_) => 0,
        }
    }

    /// Moves the table from memory to a file. The file is not synced, since [`Self::open`] detects
    /// any damage.
    pub(crate) fn move_to(&mut self, path: &Path) -> io::Result<()> {
        if let Storage::Memory(bytes) = &self.storage {
            let mut file = tempfile::NamedTempFile::new_in(parent(path))?;
            file.write_all(bytes)?;
            file.persist(path)?;
            self.storage = Storage::File(path.to_owned());
        }
        Ok(())
    }

    /// Calls `read` with the sample that has this `number`, and returns the result.
    pub(crate) fn get<T>(
        &self,
        number: usize,
        read: impl FnOnce(TableSample<'_>) -> T,
    ) -> io::Result<T> {
        let start = HEADER_BYTES + number * RECORD_BYTES;
        // The next record is needed too, because it says where this sample's span and text end.
        let records = self.read(start..start + 2 * RECORD_BYTES)?;
        let record = Record::parse(&records).ok_or_else(damaged)?;
        let next = Record::parse(&records[RECORD_BYTES..]).ok_or_else(damaged)?;
        let range = record.text_range(&next);
        let text = self.read(self.text_offset() + range.start..self.text_offset() + range.end)?;
        Ok(read(record.to_sample(&next, &text).ok_or_else(damaged)?))
    }

    pub(crate) fn for_each(&self, mut visit: impl FnMut(TableSample<'_>)) -> io::Result<()> {
        let bytes = match &self.storage {
            Storage::Memory(bytes) => Cow::Borrowed(bytes),
            Storage::File(path) => Cow::Owned(fs::read(path)?),
        };
        let (records, text) = bytes
            .split_at_checked(self.text_offset())
            .ok_or_else(damaged)?;
        let mut records = records[HEADER_BYTES..]
            .chunks(RECORD_BYTES)
            .filter_map(Record::parse);
        let mut record = records.next().ok_or_else(damaged)?;
        for next in records {
            let text = text.get(record.text_range(&next)).ok_or_else(damaged)?;
            visit(record.to_sample(&next, text).ok_or_else(damaged)?);
            record = next;
        }
        Ok(())
    }

    fn text_offset(&self) -> usize {
        HEADER_BYTES + (self.len + 1) * RECORD_BYTES
    }

    fn read(&self, range: Range<usize>) -> io::Result<Cow<'_, [u8]>> {
        match &self.storage {
            Storage::Memory(bytes) => bytes.get(range).map(Cow::Borrowed).ok_or_else(damaged),
            Storage::File(path) => {
                let mut bytes = vec![0; range.len()];
                File::open(path)?.read_exact_at(&mut bytes, range.start as u64)?;
                Ok(Cow::Owned(bytes))
            }
        }
    }
}
