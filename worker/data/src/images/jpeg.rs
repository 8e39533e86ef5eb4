//! The segments of a JPEG file, and whether it is whole: its decoder makes up what is missing.

const BASELINE_FRAME: u8 = 0xc0;
const EXTENDED_FRAME: u8 = 0xc1;
const HUFFMAN_TABLES: u8 = 0xc4;
const START_OF_SCAN: u8 = 0xda;
const RESTART_INTERVAL: u8 = 0xdd;
const APPLICATION_1: u8 = 0xe1;
const START_OF_IMAGE: [u8; 2] = [0xff, 0xd8];
const END_OF_IMAGE: [u8; 2] = [0xff, 0xd9];
/// Codes of up to so many bits are looked up at once; nearly all are.
const FAST_BITS: usize = 9;

/// The kind and content of a marker segment.
type Segment<'b> = (u8, &'b [u8]);

/// The Exif data, from their TIFF header on.
pub(super) fn exif(bytes: &[u8]) -> Option<&[u8]> {
    let (segments, _) = headers(bytes)?;
    let mut notes = segments
        .into_iter()
        .filter(|(kind, _)| *kind == APPLICATION_1);
    notes.find_map(|(_, content)| content.strip_prefix(b"Exif\0\0"))
}

/// Whether there is no end mark.
pub(super) fn is_cut_off(bytes: &[u8]) -> bool {
    // Thumbnails before the scan have ends of their own.
    let scan = headers(bytes).map_or(bytes, |(_, scan)| scan);
    !scan.windows(2).rev().any(|pair| pair == END_OF_IMAGE)
}

/// Whether these bytes are a JPEG file whose data end before its last block. It reads all codes,
/// so it is for commands that check data. Progressive files are taken to be whole.
pub(super) fn lacks_blocks(bytes: &[u8]) -> bool {
    bytes.starts_with(&START_OF_IMAGE) && is_whole(bytes) == Some(false)
}

/// The segments up to the header of the first scan, and what follows.
fn headers(bytes: &[u8]) -> Option<(Vec<Segment<'_>>, &[u8])> {
    let (mut segments, mut at) = (Vec::new(), 2);
    loop {
        let [mark, kind, high, low] = *bytes.get(at..)?.first_chunk()?;
        // Decoders skip stray bytes between segments too.
        if mark != 0xff || kind == 0xff || kind == 0 {
            at += 1;
            continue;
        }
        let end = at + 2 + usize::from(u16::from_be_bytes([high, low]));
        segments.push((kind, bytes.get(at + 4..end).unwrap_or_default()));
        if kind == START_OF_SCAN {
            return Some((segments, bytes.get(end..).unwrap_or_default()));
        }
        at = end;
    }
}

/// None where that can't be told.
fn is_whole(bytes: &[u8]) -> Option<bool> {
    let (segments, scan) = headers(bytes)?;
    let of = |kind: u8| {
        segments
            .iter()
            .filter(move |one| one.0 == kind)
            .map(|one| one.1)
    };
    let frame = of(BASELINE_FRAME).chain(of(EXTENDED_FRAME)).next()?;
    let (&[_, height_0, height_1, width_0, width_1, count], parts) = frame.split_first_chunk()?;
    let (&scanned, selectors) = of(START_OF_SCAN).next()?.split_first()?;
    let parts = parts.as_chunks::<3>().0.get(..count.into())?;
    // One component alone has units of one block, whatever its factors are.
    let factors = |part: &[u8; 3]| match count {
        1 => [1, 1],
        _ => [part[1] >> 4, part[1] & 0xf].map(usize::from),
    };
    let units = |side: [u8; 2], axis: usize| {
        let factor = parts.iter().map(|part| factors(part)[axis]).max();
        let factor = factor.filter(|factor| *factor > 0 && scanned == count)?;
        Some(usize::from(u16::from_be_bytes(side)).div_ceil(8 * factor))
    };
    let units = units([width_0, width_1], 0)? * units([height_0, height_1], 1)?;
    let (data, restarts) = last_interval(scan);
    let interval = of(RESTART_INTERVAL)
        .next_back()
        .and_then(<[u8]>::first_chunk);
    let interval = usize::from(interval.map_or(0, |bytes| u16::from_be_bytes(*bytes)));
    let tables = tables(of(HUFFMAN_TABLES))?;
    let mut blocks = Vec::new();
    for (part, [_, selector]) in parts.iter().zip(selectors.as_chunks().0) {
        let table = |index: u8| tables.get(usize::from(index))?.as_ref();
        let pair = (table(selector >> 4)?, table(4 + (selector & 0xf))?);
        blocks.extend(std::iter::repeat_n(pair, factors(part).iter().product()));
    }
    let mut bit = 0;
    for _ in restarts * interval..units {
        for (dc, ac) in &blocks {
            let skipped = skip_block(&data, &mut bit, dc, ac);
            if bit > 8 * data.len() {
                return Some(false);
            }
            skipped?;
        }
    }
    Some(true)
}

/// The data after the last restart marker without their escapes, and the number of such markers.
fn last_interval(scan: &[u8]) -> (Vec<u8>, usize) {
    let (mut data, mut restarts) = (Vec::with_capacity(scan.len()), 0);
    let mut pieces = scan.split(|byte| *byte == 0xff);
    data.extend_from_slice(pieces.next().unwrap_or_default());
    for piece in pieces {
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
struct Table<'b> {
    /// How many codes have each length from 1 to 16.
    counts: &'b [u8; 16],
    symbols: &'b [u8],
    /// Length and symbol by the next [`FAST_BITS`]; length 0 for a longer code.
    fast: Vec<(u8, u8)>,
}

/// Four for DC, then four for AC.
fn tables<'b>(segments: impl Iterator<Item = &'b [u8]>) -> Option<[Option<Table<'b>>; 8]> {
    let mut found = [None; 8];
    for mut rest in segments {
        while let Some((id, table)) = rest.split_first() {
            let (counts, table) = table.split_first_chunk::<16>()?;
            let symbols;
            (symbols, rest) =
                table.split_at_checked(counts.iter().map(|n| usize::from(*n)).sum())?;
            *found.get_mut(usize::from(4 * (id >> 4) + (id & 0xf)))? = Some((counts, symbols));
        }
    }
    Some(found.map(|table| {
        let (counts, symbols) = table?;
        let fast = Vec::new();
        let mut table = Table {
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

impl Table<'_> {
    fn search(&self, bits: u16, max_length: usize) -> Option<(u8, u8)> {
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

    /// Moves `bit` past a code and the value behind it, and returns the code's symbol.
    fn skip(&self, data: &[u8], bit: &mut usize) -> Option<u8> {
        let byte = |offset: usize| data.get(*bit / 8 + offset).copied().unwrap_or(0);
        let bits = (u32::from_be_bytes([0, byte(0), byte(1), byte(2)]) >> (8 - *bit % 8)) as u16;
        let (length, symbol) = match self.fast[usize::from(bits >> (16 - FAST_BITS))] {
            (0, _) => self.search(bits, 16)?,
            found => found,
        };
        *bit += usize::from(length + (symbol & 0xf));
        Some(symbol)
    }
}

fn skip_block(data: &[u8], bit: &mut usize, dc: &Table<'_>, ac: &Table<'_>) -> Option<()> {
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
