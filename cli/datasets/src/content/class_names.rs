//! Finds class names that are probably different spellings of the same class.

use std::collections::{BTreeSet, HashMap};

use icu_normalizer::ComposingNormalizerBorrowed;

/// Typos are detected only if the length of the longer name is in this range. Shorter words often
/// differ by one letter (`cat`, `car`), and longer ones are too slow to compare.
const TYPO_LENGTHS: std::ops::RangeInclusive<usize> = 5..=64;

/// Pairs of classes whose names differ only in case, Unicode form, separators or the form of a
/// number, or by one typo if one of them is rare. The rarer class of a pair comes first. Classes
/// without samples are left out.
#[must_use]
pub fn similar_classes(names: &[String], counts: &[u64]) -> Vec<[usize; 2]> {
    let mut classes =
        Vec::from_iter((0..names.len().min(counts.len())).filter(|index| counts[*index] > 0));
    // Most frequent first, so that each class is compared only with those that are at least as
    // frequent.
    classes.sort_by_key(|class| std::cmp::Reverse(counts[*class]));
    let mut pairs = Vec::new();
    // Maps a normalised name to the most frequent class that has it.
    let mut by_key = HashMap::new();
    // Two names that are one typo apart share a deletion variant.
    let mut by_variant: HashMap<String, Vec<usize>> = HashMap::new();
    let rarest = classes.last().map_or(0, |class| counts[*class]);
    for class in classes {
        let first = *by_key.entry(normalised_key(&names[class])).or_insert(class);
        if first != class {
            pairs.push([class, first]);
            continue;
        }
        let variants = deletion_variants(&names[class]);
        let candidates = variants
            .iter()
            .filter_map(|variant| by_variant.get(variant));
        // Each list begins with the most frequent class.
        let mut candidates = candidates.flat_map(|common| {
            let common = common.iter().copied();
            common.take_while(|other| is_rare(counts[class], counts[*other]))
        });
        pairs.extend(
            candidates
                .find(|other| is_typo(&names[class], &names[*other]))
                .map(|other| [class, other]),
        );
        // Index only the classes that are frequent enough for another to be their typo.
        if is_rare(rarest, counts[class]) {
            for variant in variants {
                by_variant.entry(variant).or_default().push(class);
            }
        }
    }
    pairs.sort_unstable();
    pairs
}

/// Whether a class of `count` samples is rare enough to be a typo for one of `other` samples.
fn is_rare(count: u64, other: u64) -> bool {
    count * if count <= 5 { 10 } else { 100 } <= other
}

/// Normalises a name, so that different spellings compare equal.
fn normalised_key(name: &str) -> String {
    let name = ComposingNormalizerBorrowed::new_nfc().normalize(name.trim());
    if let Some(number) = canonical_integer(&name) {
        return number;
    }
    // Keep very short names as they are: `a` and `A` may be two handwritten letters, and `A-` may
    // be a grade.
    if name.chars().count() <= 2 {
        return name.into_owned();
    }
    let mut key = String::new();
    for word in words(&name.to_lowercase()) {
        // Keep a separator between numbers, so that `1_12` differs from `11_2`.
        if key.ends_with(char::is_numeric) && word.starts_with(char::is_numeric) {
            key.push(' ');
        }
        key.push_str(word);
    }
    // Keep leading and trailing signs, as in `-0.5` and `HER2-`.
    let sign = |is_present: bool| if is_present { "-" } else { "" };
    [sign(name.starts_with('-')), &key, sign(name.ends_with('-'))].concat()
}

fn words(name: &str) -> impl Iterator<Item = &str> {
    let words = name.split(|letter: char| letter.is_whitespace() || "_-".contains(letter));
    words.filter(|word| !word.is_empty())
}

/// Returns `1` for `01` and `1.0`.
fn canonical_integer(name: &str) -> Option<String> {
    let (whole, fraction) = name.split_once('.').unwrap_or((name, ""));
    let number: i128 = whole.parse().ok()?;
    let is_whole = fraction.bytes().all(|digit| digit == b'0');
    is_whole.then(|| number.to_string())
}

/// The normalised name, plus each string obtained by deleting one non-digit from it.
fn deletion_variants(name: &str) -> BTreeSet<String> {
    let key = normalised_key(name);
    if key.chars().count() > *TYPO_LENGTHS.end() {
        return BTreeSet::new();
    }
    let without = |(index, letter): (usize, char)| {
        [&key[..index], &key[index + letter.len_utf8()..]].concat()
    };
    let letters = key
        .char_indices()
        .filter(|(_, letter)| !letter.is_numeric());
    letters.map(without).chain([key.clone()]).collect()
}

/// Whether the names are one edit apart. Edits in numbers or short words (`class_1`, `type_a`)
/// don't count.
fn is_typo(first: &str, second: &str) -> bool {
    let exact_parts = |name: &str| {
        let name = name.to_lowercase();
        let short = words(&name).filter(|word| word.chars().count() <= 3);
        let digits = name
            .chars()
            .filter(|letter| !letter.is_alphabetic() && !"_- ".contains(*letter));
        (short.collect::<String>(), digits.collect::<String>())
    };
    let keys = [first, second].map(normalised_key);
    let longer = keys[0].chars().count().max(keys[1].chars().count());
    TYPO_LENGTHS.contains(&longer)
        && strsim::osa_distance(&keys[0], &keys[1]) == 1
        && exact_parts(&ComposingNormalizerBorrowed::new_nfc().normalize(first))
            == exact_parts(&ComposingNormalizerBorrowed::new_nfc().normalize(second))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alternative_spellings_match_but_distinct_similar_names_do_not() {
        for (first, count, second, is_similar) in [
            ("Apple", 19, "apple", true),
            ("limo\u{301}n", 19, "lim\u{f3}n", true),
            ("apple ", 19, "apple", true),
            ("ice cream", 19, "ice_cream", true),
            ("icecream", 19, "ice-cream", true),
            ("1.0", 19, "1", true),
            ("01", 19, "1", true),
            ("aple", 1, "apple", true),
            ("appel", 2, "apple", true),
            ("mouse", 19, "house", false),
            ("car", 1, "cat", false),
            ("class_1", 1, "class_2", false),
            ("class1", 1, "class11", false),
            ("type_a", 1, "type_b", false),
            ("1_12", 19, "11_2", false),
            ("-0.5", 19, "0.5", false),
            ("1.10", 19, "1.1", false),
            ("HER2-", 1, "HER2+", false),
            ("A", 19, "a", false),
            ("Apple", 0, "apple", false),
        ] {
            let names = [first, second].map(str::to_owned);
            let expected = Vec::from_iter(is_similar.then_some([0, 1]));
            assert_eq!(similar_classes(&names, &[count, 20]), expected, "{names:?}");
        }
    }

    #[test]
    fn one_typo_is_found_among_20_000_numbered_classes() {
        let mut names = Vec::from_iter((0..20_000).map(|class| format!("species_{class}")));
        let mut counts = Vec::from_iter((0..20_000).map(|class| 1 + class % 2 * 50));
        names.push("speceis_77".to_owned());
        counts.push(1);
        assert_eq!(similar_classes(&names, &counts), [[20_000, 77]]);
    }
}
