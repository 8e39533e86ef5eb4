//! Strips and tiles in the fax codes that the tiff crate lacks (TIFF 6.0, sections 10 and 11).

use hayro_ccitt::{DecodeSettings, Decoder, EncodingMode};
use tiff::tags::Tag;

use super::directory::Directory;

/// Values of the tag `Compression`.
const MODIFIED_HUFFMAN: u64 = 2;
const GROUP_3: u64 = 3;
const GROUP_4: u64 = 4;
/// Its lowest bit says that rows are coded relative to those above.
const T4_OPTIONS: Tag = Tag::Unknown(292);
const LOWEST_BIT_FIRST: u64 = 2;

pub(super) struct Fax<'b> {
    chunks: Vec<&'b [u8]>,
    encoding: EncodingMode,
    compression: u64,
    is_reversed: bool,
}

impl<'b> Fax<'b> {
    /// None for a file that the tiff crate decompresses.
    pub(super) fn new(bytes: &'b [u8]) -> Option<Self> {
        let directory = Directory::new(bytes);
        let compression = directory.first(Tag::Compression)?;
        let is_reversed = directory.first(Tag::FillOrder) == Some(LOWEST_BIT_FIRST);
        let encoding = match compression {
            GROUP_3 if directory.first(T4_OPTIONS).unwrap_or(0) & 1 == 1 => EncodingMode::Group3_2D,
            MODIFIED_HUFFMAN | GROUP_3 => EncodingMode::Group3_1D,
            GROUP_4 if is_reversed => EncodingMode::Group4,
            _ => return None,
        };
        let values = |strips, tiles| directory.values(strips).chain(directory.values(tiles));
        let ranges = values(Tag::StripOffsets, Tag::TileOffsets)
            .zip(values(Tag::StripByteCounts, Tag::TileByteCounts));
        // Chunks that overlap could make a small file take hours.
        let mut left = bytes.len();
        let chunks = ranges.map_while(|(offset, length)| {
            left = left.checked_sub(length as usize)?;
            bytes.get(offset as usize..)?.get(..length as usize)
        });
        Some(Self {
            chunks: chunks.collect(),
            encoding,
            compression,
            is_reversed,
        })
    }

    /// Writes a bit for each pixel of a chunk of this size into rows of `row_bytes`.
    pub(super) fn read(
        &self,
        index: u32,
        (columns, rows): (u32, u32),
        row_bytes: usize,
        target: &mut [u8],
    ) -> Result<(), String> {
        const CUT_OFF: &str = "the file is cut off";
        let mut code = self.chunks.get(index as usize).ok_or(CUT_OFF)?.to_vec();
        if self.is_reversed {
            code.iter_mut().for_each(|byte| *byte = byte.reverse_bits());
        }
        let settings = DecodeSettings {
            columns,
            rows,
            end_of_block: true,
            end_of_line: false,
            rows_are_byte_aligned: self.compression == MODIFIED_HUFFMAN,
            encoding: self.encoding,
            strict: true,
            cancel: None,
        };
        let mut rows = Rows(target[..rows as usize * row_bytes].chunks_exact_mut(row_bytes));
        hayro_ccitt::decode(&code, &mut rows, &settings)
            .map_err(|error| format!("its fax code can't be decoded ({error})"))?;
        rows.0.next().map_or(Ok(()), |_| Err(CUT_OFF.to_owned()))
    }
}

/// Those that are still to be written.
struct Rows<'t>(std::slice::ChunksExactMut<'t, u8>);

impl Decoder for Rows<'_> {
    fn push_row(&mut self, changes: &[u32]) {
        let row = self.0.next().unwrap_or_default();
        row.fill(0);
        for black in changes.chunks(2) {
            let end = black.get(1).map_or(usize::MAX, |end| *end as usize);
            for x in black[0] as usize..end.min(8 * row.len()) {
                row[x / 8] |= 0x80 >> (x % 8);
            }
        }
    }
}
