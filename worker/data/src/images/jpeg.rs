//! Parses JPEG segments to extract Exif data and to detect truncated files, whose missing pixels
//! the decoder would silently fill in.

const BASELINE_FRAME: u8 = 0xc0;
const EXTENDED_FRAME: u8 = 0xc1;
const HUFFMAN_TABLES: u8 = 0xc4;
const START_OF_SCAN: u8 = 0xda;
const RESTART_INTERVAL: u8 = 0xdd;
const APPLICATION_1: u8 = 0xe1;
const START_OF_IMAGE: [u8; 2] = [0xff, 0xd8];
const END_OF_IMAGE: [u8; 2] = [0xff, 0xd9];
/// Huffman codes up to this length, which is nearly all, are decoded with one table lookup.
const FAST_BITS: usize = 9;

/// The kind and content of a marker segment.
type Segment<'b> = (u8, &'b [u8]);

/// The Exif data, starting at its TIFF header.
pub(super) fn exif(bytes: &[u8]) -> Option<&[u8]> {
    let (segments, _) = headers(bytes)?;
    let mut app_segments = segments
        .into_iter()
        .filter(|(kind, _)| *kind == APPLICATION_1);
    app_segments.find_map(|(_, content)| content.strip_prefix(b"Exif\0\0"))
}

pub(super) fn lacks_end_marker(bytes: &[u8]) -> bool {
    // Search only the scan data: thumbnails before it have their own end markers.
    let scan = headers(bytes).map_or(bytes, |(_, scan)| scan);
    !scan.windows(2).rev().any(|pair| pair == END_OF_IMAGE)
}

/// Whether `bytes` is a JPEG whose scan ends before its last block. Reads every Huffman code, so
/// use it only in commands that check data. Progressive files are assumed complete.
pub(super) fn lacks_blocks(bytes: &[u8]) -> bool {
    bytes.starts_with(&START_OF_IMAGE) && has_all_blocks(bytes) == Some(false)
}

/// Returns the segments up to and including the first scan header, and the bytes after it.
fn headers(bytes: &[u8]) -> Option<(Vec<Segment<'_>>, &[u8])> {
    // Start after the two bytes of `START_OF_IMAGE`. Each segment has 0xff, its kind, and a 16-bit
    // length that includes the length field itself.
    let (mut segments, mut offset) = (Vec::new(), 2);
    loop {
        let [marker_prefix, kind, high, low] = *bytes.get(offset..)?.first_chunk()?;
        // Decoders skip stray bytes between segments too.
        if marker_prefix != 0xff || kind == 0xff || kind == 0 {
            offset += 1;
            continue;
        }
        let end = offset + 2 + usize::from(u16::from_be_bytes([high, low]));
        segments.push((kind, bytes.get(offset + 4..end).unwrap_or_default()));
        if kind == START_OF_SCAN {
            return Some((segments, bytes.get(end..).unwrap_or_default()));
        }
        offset = end;
    }
}

/// Whether the scan has data for every 8x8 block of the frame, or `None` if that can't be
/// determined. Computes the number of blocks from the headers. Then it skips through the blocks
/// after the last restart marker, to see whether the data runs out before they do.
fn has_all_blocks(bytes: &[u8]) -> Option<bool> {
    let (segments, scan) = headers(bytes)?;
    let segments_of = |kind: u8| {
        segments
            .iter()
            .filter(move |segment| segment.0 == kind)
            .map(|segment| segment.1)
    };
    let frame = segments_of(BASELINE_FRAME)
        .chain(segments_of(EXTENDED_FRAME))
        .next()?;
    // The frame header has the precision, the height, the width and the number of components, and
    // then three bytes per component: its id, sampling factors and quantisation table.
    let (&[_, height_0, height_1, width_0, width_1, count], components) =
        frame.split_first_chunk()?;
    // The scan header has its number of components, and then two bytes for each: its id, and the
    // numbers of its DC and AC tables.
    let (&scanned, selectors) = segments_of(START_OF_SCAN).next()?.split_first()?;
    let components = components.as_chunks::<3>().0.get(..count.into())?;
    // With a single component, an MCU (minimum coded unit) is one block, regardless of sampling
    // factors.
    let factors = |component: &[u8; 3]| match count {
        1 => [1, 1],
        _ => [component[1] >> 4, component[1] & 0xf].map(usize::from),
    };
    // The number of MCUs along one axis. `None` unless the first scan has all components.
    let mcus = |side: [u8; 2], axis: usize| {
        let factor = components
            .iter()
            .map(|component| factors(component)[axis])
            .max();
        let factor = factor.filter(|factor| *factor > 0 && scanned == count)?;
        Some(usize::from(u16::from_be_bytes(side)).div_ceil(8 * factor))
    };
    let mcus = mcus([width_0, width_1], 0)? * mcus([height_0, height_1], 1)?;
    // Each restart marker follows `interval` complete MCUs, so those need no decoding.
    let (data, restarts) = last_interval(scan);
    let interval = segments_of(RESTART_INTERVAL)
        .next_back()
        .and_then(<[u8]>::first_chunk);
    let interval = usize::from(interval.map_or(0, |bytes| u16::from_be_bytes(*bytes)));
    let tables = parse_huffman_tables(segments_of(HUFFMAN_TABLES))?;
    // The DC and AC Huffman tables for each block of one MCU.
    let mut blocks = Vec::new();
    for (component, [_, selector]) in components.iter().zip(selectors.as_chunks().0) {
        let table = |index: u8| tables.get(usize::from(index))?.as_ref();
        let pair = (table(selector >> 4)?, table(4 + (selector & 0xf))?);
        blocks.extend(std::iter::repeat_n(
            pair,
            factors(component).iter().product(),
        ));
    }
    let mut bit = 0;
    for _ in restarts * interval..mcus {
        for (dc, ac) in &blocks {
            let skipped = skip_block(&data, &mut bit, dc, ac);
            // Check this first: past the end of the data, an invalid code means truncation.
            if bit > 8 * data.len() {
                return Some(false);
            }
            skipped?;
        }
    }
    Some(true)
}

/// Returns the unescaped data after the last restart marker, and the number of restart markers.
fn last_interval(scan: &[u8]) -> (Vec<u8>, usize) {
    let (mut data, mut restarts) = (Vec::with_capacity(scan.len()), 0);
    let mut pieces = scan.split(|byte| *byte == 0xff);
    data.extend_from_slice(pieces.next().unwrap_or_default());
    for piece in pieces {
        // The byte after 0xff: another 0xff is padding, 0 escapes a data byte, and 0xd0 to 0xd7 are
        // restart markers. Any other marker ends the scan.
        match piece {
            [] => continue,
            [0, ..] => data.push(0xff),
            [0xd0..=0xd7, ..] => {
                data.clear();
                restarts += 1;
            }
            _ => break,
        }
        data.extend_from_slice(&piece[1..]);
    }
    (data, restarts)
}

/// A Huffman code (ITU-T T.81, annex C).
struct HuffmanTable<'b> {
    /// How many codes have each length from 1 to 16.
    counts: &'b [u8; 16],
    symbols: &'b [u8],
    /// `(code length, symbol)`, indexed by the next [`FAST_BITS`] bits. Length 0 means a longer
    /// code.
    fast: Vec<(u8, u8)>,
}

/// Returns the four DC tables, then the four AC tables.
fn parse_huffman_tables<'b>(
    segments: impl Iterator<Item = &'b [u8]>,
) -> Option<[Option<HuffmanTable<'b>>; 8]> {
    let mut definitions = [None; 8];
    for mut rest in segments {
        // Each table has an id byte (DC or AC in the high nibble, its number in the low one), 16
        // counts of codes, and one symbol per code.
        while let Some((id, table)) = rest.split_first() {
            let (counts, table) = table.split_first_chunk::<16>()?;
            let symbols;
            (symbols, rest) =
                table.split_at_checked(counts.iter().map(|n| usize::from(*n)).sum())?;
            *definitions.get_mut(usize::from(4 * (id >> 4) + (id & 0xf)))? =
                Some((counts, symbols));
        }
    }
    Some(definitions.map(|table| {
        let (counts, symbols) = table?;
        let fast = Vec::new();
        let mut table = HuffmanTable {
            counts,
            symbols,
            fast,
        };
        let short = |bits: u16| {
            table
                .search(bits << (16 - FAST_BITS), FAST_BITS)
                .unwrap_or_default()
        };
        table.fast = (0..1 << FAST_BITS).map(short).collect();
        Some(table)
    }))
}

impl HuffmanTable<'_> {
    /// The length and symbol of the code that `bits` starts with, if it has at most `max_length`
    /// bits.
    fn search(&self, bits: u16, max_length: usize) -> Option<(u8, u8)> {
        // Codes of one length are consecutive numbers. `first` is the first code of the current
        // length, and `index` is the position of its symbol.
        let (mut first, mut index) = (0, 0);
        for (length, count) in (1_u8..).zip(&self.counts[..max_length]) {
            let offset = usize::from(bits >> (16 - length)).checked_sub(first)?;
            if offset < usize::from(*count) {
                return Some((length, self.symbols[index + offset]));
            }
            index += usize::from(*count);
            first = 2 * (first + usize::from(*count));
        }
        None
    }

    /// Advances `bit` past one code and its value bits, and returns the code's symbol.
    fn skip(&self, data: &[u8], bit: &mut usize) -> Option<u8> {
        // Take the 16 bits that start at `bit`, with zeros past the end of the data.
        let byte = |offset: usize| data.get(*bit / 8 + offset).copied().unwrap_or(0);
        let bits = (u32::from_be_bytes([0, byte(0), byte(1), byte(2)]) >> (8 - *bit % 8)) as u16;
        let (length, symbol) = match self.fast[usize::from(bits >> (16 - FAST_BITS))] {
            (0, _) => self.search(bits, 16)?,
            entry => entry,
        };
        // The symbol's low nibble is the number of value bits after the code.
        *bit += usize::from(length + (symbol & 0xf));
        Some(symbol)
    }
}

/// Advances `bit` past one block: a DC coefficient, then up to 63 AC coefficients. An AC symbol's
/// high nibble counts the zeros before it, and symbol 0 ends the block.
fn skip_block(
    data: &[u8],
    bit: &mut usize,
    dc: &HuffmanTable<'_>,
    ac: &HuffmanTable<'_>,
) -> Option<()> {
    dc.skip(data, bit)?;
    let mut coefficient = 1;
    while coefficient < 64 {
        match ac.skip(data, bit)? {
            0 => break,
            symbol => coefficient += 1 + (symbol >> 4),
        }
    }
    Some(())
}
