//! Deterministic, seeded mutation of inputs, for tests that run without libFuzzer.

use convoy_common::order::SplitMix64;

/// Upper bound on the mutations applied to one input.
const MAX_MUTATIONS: u64 = 4;

/// Maximum length of a byte range that is moved, repeated or removed.
const MAX_PART_BYTES: usize = 64;

/// Lengths and counts that parsers trip over.
const BOUNDARY_VALUES: [u64; 10] = [
    0,
    1,
    0x7f,
    0xff,
    0x7fff_ffff,
    0xffff_ffff,
    1 << 32,
    u64::MAX >> 2,
    i64::MAX as u64,
    u64::MAX,
];

/// Returns `input` with a few mutations, which may splice in bytes from `other`.
#[must_use]
pub fn mutate(input: &[u8], other: &[u8], random: &mut SplitMix64) -> Vec<u8> {
    let mut bytes = input.to_vec();
    for _ in 0..=random_below(random, MAX_MUTATIONS as usize - 1) {
        mutate_once(&mut bytes, other, random);
    }
    bytes
}

fn mutate_once(bytes: &mut Vec<u8>, other: &[u8], random: &mut SplitMix64) {
    let position = random_below(random, bytes.len());
    let end = (position + 1 + random_below(random, MAX_PART_BYTES)).min(bytes.len());
    match random.draw() % 9 {
        0 => flip_bit(bytes, position, random),
        1 => bytes.truncate(position),
        2 => drop(bytes.drain(position..end)),
        3 => repeat(bytes, position, end),
        4 => swap(bytes, position, end, random),
        5 => {
            let from = random_below(random, other.len());
            let part = &other[from..(from + MAX_PART_BYTES).min(other.len())];
            bytes.splice(position..position, part.iter().copied());
        }
        6 => write_number(bytes, position, random),
        7 => write_digits(bytes, position, random),
        _ => bytes.insert(position, random.draw() as u8),
    }
}

/// A random number below `bound`, or 0 if `bound` is 0.
fn random_below(random: &mut SplitMix64, bound: usize) -> usize {
    (random.draw() % (bound.max(1) as u64)) as usize
}

fn flip_bit(bytes: &mut [u8], position: usize, random: &mut SplitMix64) {
    if let Some(byte) = bytes.get_mut(position) {
        *byte ^= 1 << (random.draw() % 8);
    }
}

fn repeat(bytes: &mut Vec<u8>, position: usize, end: usize) {
    let part = bytes[position..end].to_vec();
    bytes.splice(position..position, part);
}

fn swap(bytes: &mut [u8], position: usize, end: usize, random: &mut SplitMix64) {
    let to = random_below(random, bytes.len());
    for offset in 0..end - position {
        if to + offset < bytes.len() {
            bytes.swap(position + offset, to + offset);
        }
    }
}

/// Overwrites 1, 2, 4 or 8 bytes with a boundary value, in either byte order.
fn write_number(bytes: &mut [u8], position: usize, random: &mut SplitMix64) {
    let number = BOUNDARY_VALUES[random_below(random, BOUNDARY_VALUES.len())];
    let width = 1 << (random.draw() % 4);
    let encoded = if random.draw().is_multiple_of(2) {
        number.to_le_bytes()[..width].to_vec()
    } else {
        number.to_be_bytes()[8 - width..].to_vec()
    };
    for (destination, byte) in bytes[position..].iter_mut().zip(encoded) {
        *destination = byte;
    }
}

/// Replaces the next run of ASCII digits with a boundary value.
fn write_digits(bytes: &mut Vec<u8>, position: usize, random: &mut SplitMix64) {
    let is_digit = |byte: &u8| byte.is_ascii_digit();
    let Some(start) = bytes[position..].iter().position(is_digit) else {
        return;
    };
    let start = position + start;
    let digits = bytes[start..].iter().take_while(|byte| is_digit(byte));
    let end = start + digits.count();
    let number = BOUNDARY_VALUES[random_below(random, BOUNDARY_VALUES.len())].to_string();
    bytes.splice(start..end, number.into_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutations_are_determined_by_the_seed() {
        let generate = |seed| {
            let mut random = SplitMix64::new(seed);
            let inputs = (0..200).map(|_| mutate(b"length = 12, name = x", b"other", &mut random));
            inputs.collect::<Vec<_>>()
        };
        assert_eq!(generate(1), generate(1));
        assert_ne!(generate(1), generate(2));
    }

    #[test]
    fn empty_input_can_be_mutated() {
        let mut random = SplitMix64::new(3);
        let lengths = (0..1_000).map(|_| mutate(b"", b"", &mut random).len());
        assert!(lengths.max() > Some(0));
    }
}
