//! Checks the row counts of Parquet files against the splits declared in a Hugging Face dataset
//! card (`README.md`).

use std::collections::BTreeMap;
use std::path::Path;

use convoy_data::Files;
use convoy_data::images::error::quote_truncated;
use convoy_data::images::folders::{all_files, has_extension};
use convoy_data::images::layouts::parquet::row_count;
use convoy_data::images::layouts::yolo::yaml::{self, Node};
use convoy_data::images::lookup::{file_name, parent};
use convoy_data::images::names::SplitRole;
use convoy_data::images::sheet;

/// How many folders above a Parquet file to look for the card. `config/train/0000.parquet` needs
/// three.
const MAX_LEVELS_UP: usize = 3;

/// Warns about each split near `shard` whose row count differs from the card's.
pub(super) fn check(files: &Files, shard: &Path) {
    let folders = shard.ancestors().skip(1).take(MAX_LEVELS_UP);
    let mut cards = folders.map(|folder| folder.join("README.md"));
    if let Some(card) = cards.find(|card| files.is_file(card))
        && let Some(warnings) = differences(&files.unaudited(), &card, shard)
    {
        files.audit.mark_used(&card);
        for warning in warnings {
            files.audit.warn(warning);
        }
    }
}

/// Returns one warning per mismatched split, or `None` if the card does not cover `shard`.
fn differences(files: &Files, card: &Path, shard: &Path) -> Option<Vec<String>> {
    let declared = declared_rows(files, card, shard.strip_prefix(parent(card)).ok()?)?;
    // A file belongs to the split named in its path, or else to one with the same role, as
    // `val-0.parquet` does to `validation`.
    let split_of = |file: &Path| {
        let path = file.to_string_lossy();
        let by_name = path
            .split(['/', '-', '.'])
            .find_map(|word| declared.get_key_value(word));
        let has_role = |name: &&String| {
            SplitRole::from_name(name).is_some_and(|role| SplitRole::from_path(file) == Some(role))
        };
        by_name
            .map(|(name, _)| name)
            .or_else(|| declared.keys().find(has_role))
    };
    // If each split has its own folder, go up one level to include the other splits.
    let mut folder = parent(shard);
    if declared.contains_key(&*file_name(folder)) {
        folder = parent(folder);
    }
    // Give up if the shard belongs to no declared split.
    split_of(shard.strip_prefix(folder).ok()?)?;
    let mut tables = all_files(files, folder).ok()?;
    tables.retain(|file| has_extension(file, &["parquet"]));
    let difference = |(split, expected): (&String, &usize)| {
        let split_files = tables.iter().filter(|file| split_of(file) == Some(split));
        let rows = split_files.flat_map(|file| row_count(files, &folder.join(file)));
        let (rows, split) = (rows.fold(0, usize::saturating_add), quote_truncated(split));
        (rows != *expected).then(|| format!("{card:?} declares {expected} rows for the split {split}, but the files have {rows}; download the split again, or correct num_examples"))
    };
    Some(declared.iter().filter_map(difference).collect())
}

/// The declared row count of each split. With several configurations, uses the one whose folder
/// contains `shard`, or else the one named `default`.
fn declared_rows(files: &Files, card: &Path, shard: &Path) -> Option<BTreeMap<String, usize>> {
    let card = sheet::read_text(files, card).ok()?;
    // The card begins with YAML between two `---` lines. Its `dataset_info` lists configurations,
    // each with `splits` that have a `name` and `num_examples`.
    let (front_matter, _) = card.strip_prefix("---")?.split_once("\n---")?;
    let (nodes, root) = yaml::parse_document(front_matter, None).ok()?;
    let text = |map: &Node, key| map.get(key, &nodes)?.text.as_deref();
    let configs = root.get("dataset_info", &nodes)?.items(&nodes);
    let find_config = |name: &str| {
        configs
            .iter()
            .find(|config| text(config, "config_name") == Some(name))
    };
    let shard_config = shard
        .iter()
        .find_map(|folder| find_config(folder.to_str()?));
    let only = configs.first().filter(|_| configs.len() == 1);
    let splits = shard_config
        .or(find_config("default"))
        .or(only)?
        .get("splits", &nodes)?;
    let rows = |split| {
        let rows = text(split, "num_examples")?.parse().ok()?;
        Some((text(split, "name")?.to_owned(), rows))
    };
    splits.items(&nodes).into_iter().map(rows).collect()
}
