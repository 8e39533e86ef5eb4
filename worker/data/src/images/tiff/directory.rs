//! The entries of the first directory of a TIFF or BigTIFF file. What can't be followed is absent.

use tiff::tags::Tag;

/// The number of the format with offsets of 64 bits.
const BIG: u64 = 43;
/// The types of entries with whole numbers.
const BYTE: u64 = 1;
const SHORT: u64 = 3;
const LONG: u64 = 4;
const LONG8: u64 = 16;

pub(super) struct Directory<'b> {
    bytes: &'b [u8],
    is_little: bool,
    /// Bytes of an offset, and of an entry's count.
    word: usize,
}

impl<'b> Directory<'b> {
    pub(super) fn new(bytes: &'b [u8]) -> Self {
        let mut directory = Self {
            bytes,
            is_little: bytes.starts_with(b"II"),
            word: 4,
        };
        if directory.number(2, 2) == Some(BIG) {
            directory.word = 8;
        }
        directory
    }

    /// The most values that an entry claims.
    pub(super) fn max_count(&self) -> u64 {
        let count = |entry| self.number(entry + 4, self.word);
        self.entries().filter_map(count).max().unwrap_or(0)
    }

    /// Whether another directory follows.
    pub(super) fn has_next(&self) -> bool {
        let end = self.entries().last().map(|entry| entry + 4 + 2 * self.word);
        end.and_then(|end| self.number(end, self.word))
            .is_some_and(|next| next != 0)
    }

    pub(super) fn first(&self, tag: Tag) -> Option<u64> {
        self.values(tag).next()
    }

    pub(super) fn values(&self, tag: Tag) -> impl Iterator<Item = u64> {
        let located = self.entry(tag).and_then(|entry| {
            let width = match self.number(entry + 2, 2)? {
                BYTE => 1,
                SHORT => 2,
                LONG => 4,
                LONG8 => 8,
                _ => return None,
            };
            let count = usize::try_from(self.number(entry + 4, self.word)?).ok()?;
            let inline = entry + 4 + self.word;
            let start = match count.checked_mul(width)? <= self.word {
                true => inline,
                false => usize::try_from(self.number(inline, self.word)?).ok()?,
            };
            Some((start, width, count))
        });
        let (start, width, count) = located.unwrap_or_default();
        (0..count).map_while(move |index| self.number(start.checked_add(index * width)?, width))
    }

    /// In a copy of the file, gives an existing entry this one value.
    pub(super) fn set(&self, copy: &mut [u8], tag: Tag, value: u64) {
        let Some(entry) = self.entry(tag) else {
            return;
        };
        let value = value.min(u32::MAX.into());
        for (offset, length, number) in [(2, 2, LONG), (4, self.word, 1), (4 + self.word, 4, value)]
        {
            let digits = &mut copy[entry + offset..][..length];
            digits.copy_from_slice(&number.to_le_bytes()[..length]);
            if !self.is_little {
                digits.reverse();
            }
        }
    }

    /// Of several, the last one counts, as for the decoder.
    fn entry(&self, tag: Tag) -> Option<usize> {
        let is_it = |entry: &usize| self.number(*entry, 2) == Some(tag.to_u16().into());
        self.entries().filter(is_it).last()
    }

    /// The offsets of the entries that lie wholly in the file.
    fn entries(&self) -> impl Iterator<Item = usize> {
        let (header, entry) = if self.word == 8 { (8, 20) } else { (2, 12) };
        let start = self.number(self.word, self.word);
        let start = start.and_then(|start| usize::try_from(start).ok());
        let found = start.and_then(|start| Some((start, self.number(start, header)?)));
        let (start, count) = found.unwrap_or_default();
        let offsets = (0..count).map(move |index| start + header + entry * index as usize);
        offsets.take_while(move |offset| offset + entry <= self.bytes.len())
    }

    fn number(&self, at: usize, length: usize) -> Option<u64> {
        let digits = self.bytes.get(at..at.checked_add(length)?)?;
        let add = |number: u64, digit: &u8| number << 8 | u64::from(*digit);
        Some(match self.is_little {
            true => digits.iter().rev().fold(0, add),
            false => digits.iter().fold(0, add),
        })
    }
}
