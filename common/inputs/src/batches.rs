//! Files on their way between stores: many small ones in one batch, a large one in many.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};

use crate::stamps::regular;
use crate::store::on_disk;
use crate::{Content, FileList, InputError, Intake, Partial, PinnedFiles, Progress};

/// Large enough for a disk, small enough for a message.
pub const BATCH_BYTES: usize = 1 << 20;
/// Bounds a batch of tiny files.
const MAX_SPANS: usize = 4_096;

/// The entries of a list that a store lacks, by index, each with the bytes of it that are there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted(BTreeMap<u32, u64>);

/// Parts of files, one after the other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// What `data` consists of.
    pub spans: Vec<Span>,
    /// The bytes of all spans.
    pub data: Vec<u8>,
}

/// A part of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// Of its entry in the list.
    pub index: u32,
    /// Within the file.
    pub offset: u64,
    /// Its length.
    pub bytes: u32,
}

impl Wanted {
    /// From one bit for each entry, and the offsets of those that are partly there.
    #[must_use]
    pub fn from_bitmap(bitmap: &[u8], offsets: &BTreeMap<u32, u64>) -> Self {
        let bits = bitmap
            .iter()
            .flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1));
        let set = (0..)
            .zip(bits.take(crate::MAX_FILES))
            .filter(|(_, is_set)| *is_set);
        let offset = |(index, _)| (index, offsets.get(&index).copied().unwrap_or(0));
        Self(set.map(offset).collect())
    }

    /// What [`Wanted::from_bitmap`] takes.
    #[must_use]
    pub fn to_bitmap(&self) -> (Vec<u8>, BTreeMap<u32, u64>) {
        let last = self.0.last_key_value();
        let mut bitmap = vec![0; last.map_or(0, |(last, _)| *last as usize / 8 + 1)];
        for index in self.0.keys() {
            bitmap[*index as usize / 8] |= 1 << (index % 8);
        }
        let begun = self.0.iter().filter(|(_, offset)| **offset > 0);
        (
            bitmap,
            begun.map(|(index, offset)| (*index, *offset)).collect(),
        )
    }

    /// Whether nothing is lacking.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The indexes of the entries, ascending.
    pub fn indexes(&self) -> impl ExactSizeIterator<Item = u32> {
        self.0.keys().copied()
    }

    /// The bytes that have to be sent.
    #[must_use]
    pub fn bytes(&self, list: &FileList) -> u64 {
        self.rests(list).sum()
    }

    pub(crate) fn disk_bytes(&self, list: &FileList) -> u64 {
        self.rests(list).map(on_disk).sum()
    }

    pub(crate) fn insert(&mut self, index: u32, offset: u64) {
        self.0.insert(index, offset);
    }

    pub(crate) fn offset(&self, index: u32) -> Option<u64> {
        self.0.get(&index).copied()
    }

    fn rests(&self, list: &FileList) -> impl Iterator<Item = u64> {
        let rest =
            |(index, offset): (&u32, &u64)| content(list, *index)?.bytes.checked_sub(*offset);
        self.0.iter().filter_map(rest)
    }
}

impl PinnedFiles {
    /// Reads the `wanted` files into batches, until `send` returns false. A file that is missing or
    /// has another length is left out. Digests are for the receiver to verify.
    pub fn send(&self, wanted: &Wanted, mut send: impl FnMut(Batch) -> bool) {
        let mut batch = Batch::default();
        for (index, offset) in &wanted.0 {
            let (index, mut offset) = (*index, *offset);
            let Ok((mut file, bytes)) = self.open_at(index, offset) else {
                continue;
            };
            loop {
                let start = batch.data.len();
                batch.data.reserve_exact(BATCH_BYTES - start);
                let length = (bytes - offset).min((BATCH_BYTES - start) as u64);
                batch.data.resize(start + length as usize, 0);
                if file.read_exact(&mut batch.data[start..]).is_err() {
                    batch.data.truncate(start);
                    break;
                }
                batch.spans.push(Span {
                    index,
                    offset,
                    bytes: length as u32,
                });
                offset += length;
                let is_full = batch.data.len() == BATCH_BYTES || batch.spans.len() == MAX_SPANS;
                if is_full && !send(std::mem::take(&mut batch)) {
                    return;
                }
                if offset == bytes {
                    break;
                }
            }
        }
        if !batch.spans.is_empty() {
            send(batch);
        }
    }

    fn open_at(&self, index: u32, offset: u64) -> io::Result<(File, u64)> {
        let entry = self.list().get(index).ok_or(io::ErrorKind::NotFound)?;
        let content = entry.kind.content().ok_or(io::ErrorKind::NotFound)?;
        let path = self.path_of(entry, content);
        if regular(&path)?.len() != content.bytes || offset > content.bytes {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut file = File::open(path)?;
        if offset > 0 {
            file.seek(SeekFrom::Start(offset))?;
        }
        Ok((file, content.bytes))
    }
}

impl Intake<'_> {
    /// Writes what `batches` bring of the `wanted` entries of `list`. Files whose content is not as
    /// listed are dropped: the next [`Claim::reserve`](crate::Claim::reserve) wants them again.
    ///
    /// # Errors
    /// If a batch is malformed or can't be written. What arrived before is kept.
    pub fn receive(
        self,
        list: &FileList,
        mut wanted: Wanted,
        batches: impl IntoIterator<Item = Batch>,
        progress: &Progress,
    ) -> Result<(), InputError> {
        let mut open = None;
        let received = batches.into_iter().try_for_each(|batch| {
            let mut data = batch.data.as_slice();
            for span in batch.spans {
                let bytes = data.split_off(..span.bytes as usize);
                let bytes = bytes.ok_or(InputError::Malformed("a span exceeds its batch"))?;
                let is_wanted = wanted.0.contains_key(&span.index);
                // Another transfer may have brought it meanwhile.
                if let Some(content) = content(list, span.index).filter(|_| is_wanted)
                    && self.write(&mut open, span, content, bytes, progress)?
                {
                    wanted.0.remove(&span.index);
                }
            }
            progress.advance(batch.data.len() as u64)
        });
        let finished = self.finish();
        received.and(finished)
    }

    /// Returns whether this transfer is done with the file.
    fn write(
        &self,
        open: &mut Option<(u32, Partial)>,
        span: Span,
        content: Content,
        bytes: &[u8],
        progress: &Progress,
    ) -> Result<bool, InputError> {
        let mut object = match open.take() {
            Some((index, object)) if index == span.index => object,
            Some(_) | None if span.offset == 0 => self.create(&content.digest)?,
            Some(_) | None => self.resume(&content.digest, progress)?,
        };
        if object.written_bytes() != span.offset {
            return Ok(true);
        }
        if span.offset + bytes.len() as u64 > content.bytes {
            return Err(InputError::Malformed("a span exceeds its file"));
        }
        object.append(bytes)?;
        if object.written_bytes() < content.bytes {
            *open = Some((span.index, object));
            return Ok(false);
        }
        self.accept(object, content).map(|_| true)
    }
}

fn content(list: &FileList, index: u32) -> Option<Content> {
    list.get(index)?.kind.content()
}
