//! Reads and patches the first image file directory (IFD) of a TIFF or BigTIFF file. Malformed or
//! out-of-bounds entries are treated as absent.
//!
//! A directory is a count, that many entries, and the offset of the next directory. An entry is:
//!
//! ```text
//! tag (2 bytes) | type (2 bytes) | count (a word) | the values, or their offset (a word)
//! ```

use tiff::tags::Tag;

/// The version number of BigTIFF, which has 64-bit offsets.
const BIG_TIFF_VERSION: u64 = 43;
/// The unsigned integer field types.
const BYTE: u64 = 1;
const SHORT: u64 = 3;
const LONG: u64 = 4;
const LONG8: u64 = 16;

pub(super) struct Directory<'b> {
    bytes: &'b [u8],
    is_little_endian: bool,
    /// The size of an offset and of an entry's count: 4, or 8 for BigTIFF.
    word_bytes: usize,
}

impl<'b> Directory<'b> {
    pub(super) fn new(bytes: &'b [u8]) -> Self {
        let mut directory = Self {
            bytes,
            is_little_endian: bytes.starts_with(b"II"),
            word_bytes: 4,
        };
        if directory.read_uint(2, 2) == Some(BIG_TIFF_VERSION) {
            directory.word_bytes = 8;
        }
        directory
    }

    /// The largest value count declared by any entry.
    pub(super) fn max_count(&self) -> u64 {
        let count = |entry| self.read_uint(entry + 4, self.word_bytes);
        self.entries().filter_map(count).max().unwrap_or(0)
    }

    /// Whether another directory follows.
    pub(super) fn has_next(&self) -> bool {
        let end = self
            .entries()
            .last()
            .map(|entry| entry + 4 + 2 * self.word_bytes);
        end.and_then(|end| self.read_uint(end, self.word_bytes))
            .is_some_and(|next| next != 0)
    }

    pub(super) fn first(&self, tag: Tag) -> Option<u64> {
        self.values(tag).next()
    }

    pub(super) fn values(&self, tag: Tag) -> impl Iterator<Item = u64> {
        let layout = self.entry(tag).and_then(|entry| {
            let width = match self.read_uint(entry + 2, 2)? {
                BYTE => 1,
                SHORT => 2,
                LONG => 4,
                LONG8 => 8,
                _ => return None,
            };
            let count = usize::try_from(self.read_uint(entry + 4, self.word_bytes)?).ok()?;
            // Values that fit into the entry's last word are stored there. Otherwise it is an
            // offset.
            let inline = entry + 4 + self.word_bytes;
            let start = match count.checked_mul(width)? <= self.word_bytes {
                true => inline,
                false => usize::try_from(self.read_uint(inline, self.word_bytes)?).ok()?,
            };
            Some((start, width, count))
        });
        let (start, width, count) = layout.unwrap_or_default();
        (0..count).map_while(move |index| self.read_uint(start.checked_add(index * width)?, width))
    }

    /// Overwrites the entry for `tag`, if present, with a single `value` in `copy`, a copy of the
    /// file.
    pub(super) fn set(&self, copy: &mut [u8], tag: Tag, value: u64) {
        let Some(entry) = self.entry(tag) else {
            return;
        };
        let value = value.min(u32::MAX.into());
        // Rewrite the entry's type, count and inline value.
        for (offset, length, number) in [
            (2, 2, LONG),
            (4, self.word_bytes, 1),
            (4 + self.word_bytes, 4, value),
        ] {
            let field = &mut copy[entry + offset..][..length];
            field.copy_from_slice(&number.to_le_bytes()[..length]);
            if !self.is_little_endian {
                field.reverse();
            }
        }
    }

    /// The offset of the entry for `tag`. The last duplicate wins, as in the decoder.
    fn entry(&self, tag: Tag) -> Option<usize> {
        let has_tag = |entry: &usize| self.read_uint(*entry, 2) == Some(tag.to_u16().into());
        self.entries().filter(has_tag).last()
    }

    /// The offsets of the entries that are entirely within the file.
    fn entries(&self) -> impl Iterator<Item = usize> {
        // The sizes of the directory's entry count and of one entry.
        let (header_bytes, entry_bytes) = if self.word_bytes == 8 {
            (8, 20)
        } else {
            (2, 12)
        };
        // The file header has the directory's offset at byte 4, or at byte 8 in BigTIFF.
        let start = self.read_uint(self.word_bytes, self.word_bytes);
        let start = start.and_then(|start| usize::try_from(start).ok());
        let table = start.and_then(|start| Some((start, self.read_uint(start, header_bytes)?)));
        let (start, count) = table.unwrap_or_default();
        let offsets =
            (0..count).map(move |index| start + header_bytes + entry_bytes * index as usize);
        offsets.take_while(move |offset| offset + entry_bytes <= self.bytes.len())
    }

    fn read_uint(&self, offset: usize, length: usize) -> Option<u64> {
        let field = self.bytes.get(offset..offset.checked_add(length)?)?;
        let add = |number: u64, byte: &u8| number << 8 | u64::from(*byte);
        Some(match self.is_little_endian {
            true => field.iter().rev().fold(0, add),
            false => field.iter().fold(0, add),
        })
    }
}
