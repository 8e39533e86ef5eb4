//! Split columns, which assign each table row to a split: matches their values, and warns about
//! likely split columns that the spec ignores.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::images::error::{format_names, quote_truncated};
use crate::images::layouts::SplitRequest;
use crate::images::names::{SplitRole, split_words};
use crate::images::samples::cells::strip_zero_fraction;
use crate::images::samples::values::cell_text;

/// Words that occur in the name of a split column.
pub const SPLIT_WORDS: [&str; 7] = [
    "split",
    "splits",
    "subset",
    "fold",
    "kfold",
    "partition",
    "set",
];
/// A column with more distinct values holds neither splits nor folds.
const MAX_VALUES: usize = 20;

/// Whether `subset` selects a row with this value. A subset may list alternatives:
/// `train|training`.
pub fn subset_matches(subset: &str, value: &str) -> bool {
    let mut names = subset.split('|').chain([subset]);
    names.any(|name| strip_zero_fraction(name).eq_ignore_ascii_case(strip_zero_fraction(value)))
}

/// Whether the column's name suggests that it assigns rows to splits.
pub fn has_split_name(column: &str) -> bool {
    let is_split_word = |word: &String| SPLIT_WORDS.contains(&word.as_str());
    SplitRole::from_name(column).is_some() || split_words(column).iter().any(is_split_word)
}

/// The distinct values of each column that the spec does not use.
#[derive(Default)]
pub(super) struct UnusedColumns(BTreeMap<String, BTreeSet<String>>);

impl UnusedColumns {
    pub(super) fn add(&mut self, row: &Value, columns: &[String]) {
        for column in columns {
            let values = self.0.entry(column.clone()).or_default();
            // Stop at one value over the limit, which is enough for `report` to rule the column
            // out.
            if values.len() <= MAX_VALUES {
                // An empty cell counts too: some tables mark only their test rows.
                values.insert(cell_text(&row[column]).unwrap_or_default());
            }
        }
    }

    /// Warns about each column whose name or values suggest a split column.
    pub(super) fn report(self, request: &SplitRequest<'_>) {
        let has_separate_test_data = request
            .spec
            .test
            .as_ref()
            .is_some_and(|test| *test != request.spec.train);
        for (column, values) in self.0 {
            let roles = values
                .iter()
                .filter_map(|value| SplitRole::from_name(value));
            let is_role_word =
                |value: &String| SplitRole::from_word(&value.to_lowercase()).is_some();
            let marks_one_split = values.contains("") && values.iter().any(is_role_word);
            // Having values such as `train` and `test` is enough evidence. Weaker evidence is a
            // column name such as `fold`, or a single split name among empty cells. That counts
            // only if the spec has no separate test data.
            let is_split = BTreeSet::from_iter(roles).len() > 1
                || ((has_split_name(&column) || marks_one_split) && !has_separate_test_data);
            if is_split && (2..=MAX_VALUES).contains(&values.len()) {
                let (column, values) = (
                    quote_truncated(&column),
                    format_names(&Vec::from_iter(values)),
                );
                request.files.audit.warn(format!(
                    "the column {column} looks like a split column ({values}) but is not used. \
                     To use these splits, set data.labels.split_column = {column}. Set \
                     data.labels.train_subset and test_subset to the values for each split, such \
                     as \"0\" or \"0|1\". Then remove data.test_share, and set data.test and \
                     test_images to the same paths as data.train and train_images"
                ));
            }
        }
    }
}
