//! Compares Parquet files with the splits that a dataset card of Hugging Face declares.

use std::collections::BTreeMap;
use std::path::Path;

use super::{Table, guarded};
use crate::files::{self, audit};
use crate::images::error::cut;
use crate::images::folders::{all_files, has_extension};
use crate::images::layouts::yolo::yaml::{self, Node};
use crate::images::lookup::{file_name, parent};
use crate::images::recognition::names::Role;
use crate::images::sheet;

/// A card lies at most so far above a shard: `config/train/0000.parquet`.
const MAX_LEVELS_UP: usize = 3;

/// Warns of each split beside `shard` that has other than its declared number of rows.
pub(super) fn check(shard: &Path) {
    if !audit::is_active() {
        return;
    }
    let folders = shard.ancestors().skip(1).take(MAX_LEVELS_UP);
    let mut cards = folders.map(|folder| folder.join("README.md"));
    if let Some(card) = cards.find(|card| files::is_file(card))
        && let Some(warnings) = audit::unrecorded(|| differences(&card, shard))
    {
        audit::mark_used(&card);
        warnings.into_iter().for_each(audit::note);
    }
}

/// None if the card says nothing of `shard`.
fn differences(card: &Path, shard: &Path) -> Option<Vec<String>> {
    let declared = declared_rows(card, shard.strip_prefix(parent(card)).ok()?)?;
    let split_of = |file: &Path| {
        let path = file.to_string_lossy();
        let named = path
            .split(['/', '-', '.'])
            .find_map(|word| declared.get_key_value(word));
        let has_role = |name: &&String| {
            Role::from_name(name).is_some_and(|role| Role::from_path(file) == Some(role))
        };
        named
            .map(|(name, _)| name)
            .or_else(|| declared.keys().find(has_role))
    };
    let mut folder = parent(shard);
    if declared.contains_key(&*file_name(folder)) {
        folder = parent(folder);
    }
    split_of(shard.strip_prefix(folder).ok()?)?;
    let mut tables = all_files(folder).ok()?;
    tables.retain(|file| has_extension(file, &["parquet"]));
    let difference = |(split, expected): (&String, &usize)| {
        let own = tables.iter().filter(|file| split_of(file) == Some(split));
        let rows =
            own.flat_map(|file| guarded(file, || Ok(Table::open(&folder.join(file))?.row_count())));
        let (rows, split) = (rows.fold(0, usize::saturating_add), cut(split));
        (rows != *expected).then(|| format!("{card:?} declares {expected} rows for the split {split}, and the files have {rows}; fetch the split again, or correct num_examples"))
    };
    Some(declared.iter().filter_map(difference).collect())
}

/// By split. Of several configurations, that counts in whose folder `shard` lies.
fn declared_rows(card: &Path, shard: &Path) -> Option<BTreeMap<String, usize>> {
    let card = sheet::text(card).ok()?;
    let (front_matter, _) = card.strip_prefix("---")?.split_once("\n---")?;
    let (nodes, root) = yaml::document(front_matter, None).ok()?;
    let text = |map: &Node, key| map.get(key, &nodes)?.text.as_deref();
    let configs = root.get("dataset_info", &nodes)?.items(&nodes);
    let named = |name: &str| {
        configs
            .iter()
            .find(|config| text(config, "config_name") == Some(name))
    };
    let own = shard.iter().find_map(|folder| named(folder.to_str()?));
    let only = configs.first().filter(|_| configs.len() == 1);
    let splits = own.or(named("default")).or(only)?.get("splits", &nodes)?;
    let rows = |split| {
        let rows = text(split, "num_examples")?.parse().ok()?;
        Some((text(split, "name")?.to_owned(), rows))
    };
    splits.items(&nodes).into_iter().map(rows).collect()
}
