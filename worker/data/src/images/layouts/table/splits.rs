//! Columns that say which split a row belongs to.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::files::audit;
use crate::images::error::{cut, listed};
use crate::images::layouts::Request;
use crate::images::recognition::names::{Role, words};
use crate::images::samples::cells::whole;
use crate::images::samples::values::text;

/// In the name of such a column.
pub(super) const SPLIT_WORDS: [&str; 7] = [
    "split",
    "splits",
    "subset",
    "fold",
    "kfold",
    "partition",
    "set",
];
/// A column with more values names neither splits nor folds.
const MAX_VALUES: usize = 20;

/// Whether `subset` selects a row with this value. It may list several: `train|training`.
pub(super) fn selects(subset: &str, value: &str) -> bool {
    let mut names = subset.split('|').chain([subset]);
    names.any(|name| whole(name).eq_ignore_ascii_case(whole(value)))
}

/// The different values of the columns that a spec does not use.
#[derive(Default)]
pub(super) struct UnusedColumns(BTreeMap<String, BTreeSet<String>>);

impl UnusedColumns {
    pub(super) fn add(&mut self, row: &Value, columns: &[String]) {
        for column in columns {
            let values = self.0.entry(column.clone()).or_default();
            if values.len() <= MAX_VALUES {
                values.extend(text(&row[column]));
            }
        }
    }

    /// Warns of each that looks like splits, by its name or by its values.
    pub(super) fn report(self, request: &Request<'_>) {
        let has_test_file = request
            .spec
            .test
            .as_ref()
            .is_some_and(|test| *test != request.spec.train);
        for (column, values) in self.0 {
            let roles = values.iter().filter_map(|value| Role::from_name(value));
            let is_named = Role::from_name(&column).is_some()
                || words(&column)
                    .iter()
                    .any(|word| SPLIT_WORDS.contains(&&**word));
            let is_split = BTreeSet::from_iter(roles).len() > 1 || (is_named && !has_test_file);
            if is_split && (2..=MAX_VALUES).contains(&values.len()) {
                let (column, values) = (cut(&column), listed(&Vec::from_iter(values)));
                audit::note(format!(
                    "the column {column} may name splits ({values}) and is not used; to keep them, set data.labels.split_column = {column}, select values with data.labels.train_subset and test_subset (several as \"0|1\"), and replace data.test_share by data.test and test_images with the values of data.train and train_images"
                ));
            }
        }
    }
}
