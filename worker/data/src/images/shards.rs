//! Whether the shards of a split are one complete series, by their names.
//!
//! A gap is only a warning, because people download a part of a large dataset on purpose.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::error::{ImagesError, listed, unusable};
use super::lookup::{file_name, stem};
use super::sheet;
use crate::files::audit;

/// A larger number in a name is a date or an id.
const MAX_INDEX: u32 = 100_000;
/// Tools that pad an index to this width count from 0.
const ZERO_BASED_DIGITS: usize = 5;

/// The parts of `train-00001-of-00003`, `train-000001` or `part-00001-c0.snappy`.
struct ShardName {
    file: String,
    prefix: String,
    index: u32,
    digits: usize,
    total: Option<u32>,
}

impl ShardName {
    fn parse(path: &Path) -> Option<Self> {
        let (stem, is_digit) = (stem(path), |symbol: char| symbol.is_ascii_digit());
        let number = |text: &str| {
            let digits = text.len() - text.trim_start_matches(is_digit).len();
            let number: u32 = text[..digits].parse().ok()?;
            (number <= MAX_INDEX).then_some((number, digits))
        };
        let counted = stem.rsplit_once("-of-").or(stem.rsplit_once("_of_"));
        let counted = counted.and_then(|(head, tail)| Some((head, number(tail)?.0)));
        let head = counted.map_or(&*stem, |(head, _)| head);
        let start = match head.ends_with(is_digit) {
            true => head.trim_end_matches(is_digit).len(),
            false => head.find(is_digit)?,
        };
        let (index, digits) = number(&head[start..])?;
        Some(Self {
            file: file_name(path).into_owned(),
            prefix: head[..start].to_owned(),
            index,
            digits,
            total: counted.map(|(_, total)| total),
        })
    }
}

/// Checks the `files` that `pattern` names. A range in braces is taken as it is.
pub(super) fn check(pattern: &Path, files: &[PathBuf]) -> Result<(), ImagesError> {
    if !audit::is_active() || file_name(pattern).contains('{') {
        return Ok(());
    }
    let (mut series, mut repeats) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, u32>::new());
    let mut firsts = Vec::new();
    for file in files {
        let Some(shard) = ShardName::parse(file) else {
            firsts.push(file_name(file).into_owned());
            continue;
        };
        // An index that occurs again, with another hash or padding, belongs to another series.
        let key = (shard.prefix.clone(), shard.total);
        let repeat = repeats.entry((key.clone(), shard.index)).or_default();
        *repeat += 1;
        series.entry((key, *repeat)).or_default().push(shard);
    }
    let starts = Vec::from_iter(series.values().map(|shards| &shards[0]));
    firsts.extend(starts.iter().map(|shard| shard.file.clone()));
    let several = format!(
        "{} series of shards are read as one split, beginning with {}; move outdated ones away, or name one series with a pattern",
        firsts.len(),
        listed(&firsts)
    );
    if starts
        .array_windows()
        .any(|[a, b]| a.prefix == b.prefix && a.total.is_some())
    {
        audit::refuse_new_job(unusable(pattern, several))?;
    } else if firsts.len() > 1 && starts.iter().any(|shard| shard.index <= 1) {
        audit::note(several);
    }
    let gaps = || {
        series
            .values()
            .flat_map(|shards| gaps(shards))
            .take(MAX_INDEX as usize)
            .collect()
    };
    let reason = format!(
        "of the series {:?} missing (fetch all for the whole split)",
        file_name(pattern)
    );
    for name in missing_by_info(files).unwrap_or_else(gaps) {
        audit::count("shard", &reason, || format!("{name:?}"));
    }
    Ok(())
}

/// The names that one series lacks, without hash and extension.
fn gaps(shards: &[ShardName]) -> Vec<String> {
    let ShardName {
        prefix,
        digits,
        total,
        ..
    } = &shards[0];
    let present = BTreeSet::from_iter(shards.iter().map(|shard| shard.index));
    let [first, last] = [present.first(), present.last()].map(|end| end.copied().unwrap_or(0));
    let is_dense = |start: u32| ((last - start) as usize) < 2 * present.len();
    let expected = match *total {
        Some(total) if last == total => 1..total,
        Some(total) => 0..total,
        None if *digits >= ZERO_BASED_DIGITS && is_dense(0) => 0..last,
        None if first <= 1 || is_dense(first) => first..last,
        None => 0..0,
    };
    let suffix = total.map_or(String::new(), |total| format!("-of-{total:0digits$}"));
    let missing = expected.filter(|index| !present.contains(index));
    missing
        .map(|index| format!("{prefix}{index:0digits$}{suffix}"))
        .collect()
}

/// The `_info.json` of timm and `convoy data pack` also reveals that the last shard is missing.
fn missing_by_info(files: &[PathBuf]) -> Option<Vec<String>> {
    let text = sheet::text(&files.first()?.with_file_name("_info.json")).ok()?;
    let info: Value = serde_json::from_str(&text).ok()?;
    let present = BTreeSet::from_iter(files.iter().map(|file| file_name(file)));
    info["splits"].as_object()?.values().find_map(|split| {
        let names = split["filenames"]
            .as_array()?
            .iter()
            .filter_map(sheet::scalar);
        let (found, missing): (Vec<_>, _) = names.partition(|name| present.contains(&**name));
        (!found.is_empty()).then_some(missing)
    })
}
