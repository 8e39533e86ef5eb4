//! Sends and receives the files of a job's input (its code, weights or data) in batches of bounded
//! size. A batch holds many small files or a part of a large one.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};

use crate::stamps::regular_file_metadata;
use crate::store::size_on_disk;
use crate::{ContentId, FileList, InputError, ObjectWriter, PartialObject, PinnedFiles, Progress};

/// Large enough for efficient disk I/O, small enough for one message.
pub const BATCH_BYTES: usize = 1 << 20;
/// Bounds a batch of tiny files.
const MAX_SPANS: usize = 4_096;

/// The files that a store lacks: maps each index in the file list to the number of bytes already
/// received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MissingFiles(BTreeMap<u32, u64>);

/// Concatenated byte ranges of files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The ranges in `data`, in order.
    pub spans: Vec<Span>,
    pub data: Vec<u8>,
}

/// A byte range of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The file's index in the file list.
    pub index: u32,
    pub offset: u64,
    /// The length of the range.
    pub bytes: u32,
}

impl MissingFiles {
    /// Decodes one bit per list entry, plus the resume offsets of partially received files.
    #[must_use]
    pub fn from_bitmap(bitmap: &[u8], offsets: &BTreeMap<u32, u64>) -> Self {
        let bits = bitmap
            .iter()
            .flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1));
        let missing = (0..)
            .zip(bits.take(crate::MAX_FILES))
            .filter(|(_, is_set)| *is_set);
        let with_offset = |(index, _)| (index, offsets.get(&index).copied().unwrap_or(0));
        Self(missing.map(with_offset).collect())
    }

    /// The inverse of [`MissingFiles::from_bitmap`].
    #[must_use]
    pub fn to_bitmap(&self) -> (Vec<u8>, BTreeMap<u32, u64>) {
        let last = self.0.last_key_value();
        let mut bitmap = vec![0; last.map_or(0, |(last, _)| *last as usize / 8 + 1)];
        for index in self.0.keys() {
            bitmap[*index as usize / 8] |= 1 << (index % 8);
        }
        let partial = self.0.iter().filter(|(_, offset)| **offset > 0);
        (
            bitmap,
            partial.map(|(index, offset)| (*index, *offset)).collect(),
        )
    }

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
        self.remaining_lengths(list).sum()
    }

    pub(crate) fn disk_bytes(&self, list: &FileList) -> u64 {
        self.remaining_lengths(list).map(size_on_disk).sum()
    }

    pub(crate) fn insert(&mut self, index: u32, offset: u64) {
        self.0.insert(index, offset);
    }

    pub(crate) fn offset(&self, index: u32) -> Option<u64> {
        self.0.get(&index).copied()
    }

    fn remaining_lengths(&self, list: &FileList) -> impl Iterator<Item = u64> {
        let remaining =
            |(index, offset): (&u32, &u64)| content(list, *index)?.bytes.checked_sub(*offset);
        self.0.iter().filter_map(remaining)
    }
}

impl PinnedFiles {
    /// Reads `missing_files` into batches until `send` returns false. Skips files that are
    /// missing or have the wrong length. The receiver verifies digests.
    pub fn send(&self, missing_files: &MissingFiles, mut send: impl FnMut(Batch) -> bool) {
        let mut batch = Batch::default();
        for (index, offset) in &missing_files.0 {
            let (index, mut offset) = (*index, *offset);
            let Ok((mut file, file_bytes)) = self.open_at(index, offset) else {
                continue;
            };
            // Add the file piece by piece, each as large as the batch has room for, and send every
            // full batch. An empty file still gets one span.
            loop {
                let start = batch.data.len();
                batch.data.reserve_exact(BATCH_BYTES - start);
                let length = (file_bytes - offset).min((BATCH_BYTES - start) as u64);
                batch.data.resize(start + length as usize, 0);
                if file.read_exact(&mut batch.data[start..]).is_err() {
                    // Drop this piece and the rest of the file; the receiver will find it
                    // incomplete.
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
                if offset == file_bytes {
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
        if regular_file_metadata(&path)?.len() != content.bytes || offset > content.bytes {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut file = File::open(path)?;
        if offset > 0 {
            file.seek(SeekFrom::Start(offset))?;
        }
        Ok((file, content.bytes))
    }
}

impl ObjectWriter<'_> {
    /// Stores the `missing_files` of `list` from `batches`. Files that fail verification are
    /// dropped, so the next [`Claim::reserve`](crate::Claim::reserve) reports them as missing
    /// again.
    ///
    /// # Errors
    /// If a batch is malformed or can't be written. What arrived before is kept.
    pub fn receive(
        self,
        list: &FileList,
        mut missing_files: MissingFiles,
        batches: impl IntoIterator<Item = Batch>,
        progress: &Progress,
    ) -> Result<(), InputError> {
        let mut current = None;
        let received = batches.into_iter().try_for_each(|batch| {
            let mut data = batch.data.as_slice();
            for span in batch.spans {
                let bytes = data.split_off(..span.bytes as usize);
                let bytes = bytes.ok_or(InputError::Malformed("a received chunk is truncated"))?;
                // Skip files that are not missing: another transfer may have delivered them.
                if missing_files.0.contains_key(&span.index)
                    && let Some(content) = content(list, span.index)
                    && self.write_span(&mut current, span, content, bytes, progress)?
                {
                    missing_files.0.remove(&span.index);
                }
            }
            progress.advance(batch.data.len() as u64)
        });
        // Finish even after an error, to keep what arrived. The first error is returned.
        let finished = self.finish();
        received.and(finished)
    }

    /// Appends a span to its file. `current` keeps an unfinished file open between calls, with its
    /// index. Returns true if the file is complete, or if this transfer gives up on it.
    fn write_span(
        &self,
        current: &mut Option<(u32, PartialObject)>,
        span: Span,
        content: ContentId,
        bytes: &[u8],
        progress: &Progress,
    ) -> Result<bool, InputError> {
        // Continue the open file. Otherwise start a new one at offset 0, or reopen the partial file
        // of an earlier transfer.
        let mut object = match current.take() {
            Some((index, object)) if index == span.index => object,
            Some(_) | None if span.offset == 0 => self.create(&content.digest)?,
            Some(_) | None => self.resume(&content.digest, progress)?,
        };
        // If the span does not continue the partial file, leave the file to the next transfer.
        if object.written_bytes() != span.offset {
            return Ok(true);
        }
        if span.offset + bytes.len() as u64 > content.bytes {
            return Err(InputError::Malformed(
                "a received chunk extends past the end of its file",
            ));
        }
        object.append(bytes)?;
        if object.written_bytes() < content.bytes {
            *current = Some((span.index, object));
            return Ok(false);
        }
        // The transfer is done with the file whether or not it passes verification.
        self.accept(object, content).map(|_| true)
    }
}

fn content(list: &FileList, index: u32) -> Option<ContentId> {
    list.get(index)?.kind.content()
}
