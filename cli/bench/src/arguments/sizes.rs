//! Parses and formats the message sizes of `convoy bench allreduce`.

use std::str::FromStr;

use convoy_common::spec::MAX_ALLREDUCE_BYTES;

/// The ratio between consecutive message sizes in a range.
const RANGE_FACTOR: u64 = 4;

/// Message sizes in bytes, each a multiple of the size of an `f32`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sizes(pub(crate) Vec<u64>);

pub(super) fn parse_sizes(text: &str) -> Result<Sizes, String> {
    let mut sizes = Vec::new();
    for part in text.split(',') {
        match part.split_once("..") {
            None => sizes.push(parse_size(part)?),
            Some((first, last)) => sizes.extend(range(parse_size(first)?, parse_size(last)?)?),
        }
    }
    Ok(Sizes(sizes))
}

fn range(first: u64, last: u64) -> Result<Vec<u64>, String> {
    if first > last {
        return Err("a range must start with the smaller size".to_owned());
    }
    let mut sizes: Vec<u64> = std::iter::successors(Some(first), |size| Some(size * RANGE_FACTOR))
        .take_while(|size| *size < last)
        .collect();
    sizes.push(last);
    Ok(sizes)
}

fn parse_size(text: &str) -> Result<u64, String> {
    let units = [
        ("KiB", 1 << 10),
        ("MiB", 1 << 20),
        ("GiB", 1 << 30),
        ("B", 1),
    ];
    let found = units
        .iter()
        .find_map(|(unit, bytes)| Some((text.trim().strip_suffix(unit)?, *bytes)));
    let (number, unit) = found.ok_or_else(|| format!("{text} needs a unit: B, KiB, MiB or GiB"))?;
    let number = u64::from_str(number.trim()).map_err(|_| format!("{text} is not a valid size"))?;
    let bytes = number.saturating_mul(unit);
    if bytes == 0 || bytes > MAX_ALLREDUCE_BYTES || !bytes.is_multiple_of(4) {
        return Err(format!(
            "{text} must be a multiple of 4 bytes (one f32), from 4 B to 1 GiB"
        ));
    }
    Ok(bytes)
}

/// `65536` as `64 KiB`.
pub(crate) fn size_text(bytes: u64) -> String {
    let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let unit = units.iter().find(|(unit, _)| bytes.is_multiple_of(*unit));
    unit.map_or_else(
        || format!("{bytes} B"),
        |(unit, name)| format!("{} {name}", bytes / unit),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_lists_and_ranges() {
        let bytes = |text| parse_sizes(text).map(|sizes| sizes.0);
        assert_eq!(bytes("1KiB,64 KiB"), Ok(vec![1_024, 65_536]));
        assert_eq!(bytes("1KiB..20KiB"), Ok(vec![1_024, 4_096, 16_384, 20_480]));
        assert_eq!(bytes("1KiB..256MiB").unwrap().len(), 10);
        assert_eq!(bytes("4B..4B,1GiB"), Ok(vec![4, 1 << 30]));
    }

    #[test]
    fn invalid_sizes_are_rejected_with_the_reason() {
        for (text, expected) in [
            ("64", "unit"),
            ("xKiB", "not a valid size"),
            ("3B", "multiple of 4 bytes"),
            ("2GiB", "to 1 GiB"),
            ("0KiB", "from 4 B"),
            ("2KiB..1KiB", "smaller"),
            ("", "unit"),
        ] {
            let error = parse_sizes(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn sizes_are_shown_in_the_largest_whole_unit() {
        let texts = [4, 1_024, 1_536, 1 << 20, 1 << 30].map(size_text);
        assert_eq!(texts, ["4 B", "1 KiB", "1536 B", "1 MiB", "1 GiB"]);
    }
}
