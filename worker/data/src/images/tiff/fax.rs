//! Decodes TIFF strips and tiles in the CCITT fax compressions that the tiff crate lacks (TIFF 6.0,
//! sections 10 and 11).

use hayro_ccitt::{DecodeSettings, Decoder, EncodingMode};
use tiff::tags::Tag;

use super::directory::Directory;

/// Values of the tag `Compression`.
const MODIFIED_HUFFMAN: u64 = 2;
const GROUP_3: u64 = 3;
const GROUP_4: u64 = 4;
/// The options of Group 3 compression. Bit 0 selects 2D coding, where each row is coded relative to
/// the one above.
const T4_OPTIONS: Tag = Tag::Unknown(292);
/// The value of the tag `FillOrder` for bytes whose least significant bit comes first.
const LOWEST_BIT_FIRST: u64 = 2;

pub(super) struct FaxDecoder<'b> {
    chunks: Vec<&'b [u8]>,
    encoding: EncodingMode,
    compression: u64,
    is_lsb_first: bool,
}

impl<'b> FaxDecoder<'b> {
    /// Returns `None` if decompression can be left to the tiff crate.
    pub(super) fn new(bytes: &'b [u8]) -> Option<Self> {
        let directory = Directory::new(bytes);
        let compression = directory.first(Tag::Compression)?;
        let is_lsb_first = directory.first(Tag::FillOrder) == Some(LOWEST_BIT_FIRST);
        let encoding = match compression {
            GROUP_3 if directory.first(T4_OPTIONS).unwrap_or(0) & 1 == 1 => EncodingMode::Group3_2D,
            MODIFIED_HUFFMAN | GROUP_3 => EncodingMode::Group3_1D,
            GROUP_4 if is_lsb_first => EncodingMode::Group4,
            _ => return None,
        };
        let values = |strips, tiles| directory.values(strips).chain(directory.values(tiles));
        let ranges = values(Tag::StripOffsets, Tag::TileOffsets)
            .zip(values(Tag::StripByteCounts, Tag::TileByteCounts));
        // Limit the total length: overlapping chunks could make a small file take hours to decode.
        let mut bytes_left = bytes.len();
        let chunks = ranges.map_while(|(offset, length)| {
            bytes_left = bytes_left.checked_sub(length as usize)?;
            bytes.get(offset as usize..)?.get(..length as usize)
        });
        Some(Self {
            chunks: chunks.collect(),
            encoding,
            compression,
            is_lsb_first,
        })
    }

    /// Decodes strip or tile `index` into `target`, with one bit per pixel and `row_bytes` per row.
    pub(super) fn read(
        &self,
        index: u32,
        (columns, rows): (u32, u32),
        row_bytes: usize,
        target: &mut [u8],
    ) -> Result<(), String> {
        const TRUNCATED: &str = "the file is truncated";
        let mut encoded = self.chunks.get(index as usize).ok_or(TRUNCATED)?.to_vec();
        if self.is_lsb_first {
            encoded
                .iter_mut()
                .for_each(|byte| *byte = byte.reverse_bits());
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
        let mut row_writer =
            RowWriter(target[..rows as usize * row_bytes].chunks_exact_mut(row_bytes));
        hayro_ccitt::decode(&encoded, &mut row_writer, &settings)
            .map_err(|error| format!("its CCITT fax data can't be decoded ({error})"))?;
        match row_writer.0.next() {
            Some(_unwritten_row) => Err(TRUNCATED.to_owned()),
            None => Ok(()),
        }
    }
}

/// Holds the output rows that have not been written yet.
struct RowWriter<'t>(std::slice::ChunksExactMut<'t, u8>);

impl Decoder for RowWriter<'_> {
    fn push_row(&mut self, changes: &[u32]) {
        let row = self.0.next().unwrap_or_default();
        row.fill(0);
        // `changes` has the columns where the colour changes, starting from white. So each pair
        // bounds a black run, and an unpaired one runs to the end of the row.
        for black_run in changes.chunks(2) {
            let end = black_run.get(1).map_or(usize::MAX, |end| *end as usize);
            for x in black_run[0] as usize..end.min(8 * row.len()) {
                row[x / 8] |= 0x80 >> (x % 8);
            }
        }
    }
}
