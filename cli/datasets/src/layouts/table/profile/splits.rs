//! Finds the column of a table that assigns its rows to splits.

use std::collections::BTreeSet;
use std::path::Path;

use convoy_data::images::folders::is_image;
use convoy_data::images::layouts::table::splits::has_split_name;
use convoy_data::images::names::{SplitRole, split_words};
use convoy_data::images::samples::values::{is_binary_flag, parse_number};
use convoy_data::images::sheet::column_name;

use super::TableProfile;

/// The maximum number of distinct values in a split column.
const MAX_SUBSETS: usize = 8;

/// A value for a key such as `data.labels.train_subset`, and the split that it selects. Alternative
/// spellings are joined with `|`.
type Subset = (String, SplitRole);

impl TableProfile {
    /// Finds the column that assigns rows to splits, and the values that select each split.
    pub(crate) fn split_column(&self) -> Option<(&String, Vec<Subset>)> {
        self.leading_columns()
            .find_map(|column| Some((column, self.subsets(column)?)))
    }

    /// Returns the values of `column` that select each split, or `None` if it is not a split
    /// column. It must yield a training split and at least one other.
    fn subsets(&self, column: &str) -> Option<Vec<Subset>> {
        let values = self.distinct(column);
        if values.len() > MAX_SUBSETS || values.iter().any(|text| is_image(Path::new(text))) {
            return None;
        }
        // A 0/1 column such as `is_valid` marks one split. A plain `valid` in a wider table may be
        // a class instead.
        let flag_role = SplitRole::from_name(column)
            .filter(|_| self.all_cells(column, is_binary_flag))
            .filter(|_| split_words(column).len() > 1 || self.header.len() <= 3);
        // A column whose type declares class names holds indexes into them.
        let names = self.types.class_names.get(&column_name(column));
        let name_of = |value: &str| names?.get(value.parse::<usize>().ok()?);
        // In a flag column, 1 selects the split that the column is named after. 0 selects the
        // training split, or the test split if the column is named after the training split.
        let role = |value: &String| match flag_role {
            Some(role) if parse_number(&value.as_str().into()) == Ok(1.0) => Some(role),
            Some(SplitRole::Train) => Some(SplitRole::Test),
            Some(_) => Some(SplitRole::Train),
            None => SplitRole::from_name(name_of(value).unwrap_or(value)),
        };
        let mut roles = Vec::from_iter(values.iter().filter_map(|v| Some((v.clone(), role(v)?))));
        let are_mostly_splits = values.len() <= 2 * roles.len();
        // If the column marks only test or validation rows, the rows without a value are for
        // training.
        let marks_only_held_out = has_split_name(column)
            && roles.len() == values.len()
            && roles.iter().all(|(_, role)| !role.is_training());
        if marks_only_held_out {
            let unmarked = self.blank_values(column).into_iter();
            roles.extend(unmarked.map(|value| (value, SplitRole::Train)));
        }
        // Group the values by split, drop those that differ only in case, and join the rest into
        // one selector such as `val|valid`.
        roles.sort_by_key(|(value, role)| (*role, value.to_lowercase()));
        roles.dedup_by(|(a, _), (b, _)| a.eq_ignore_ascii_case(b));
        let join_spellings = |group: &[Subset]| {
            let spellings = Vec::from_iter(group.iter().map(|(value, _)| value.as_str()));
            (spellings.join("|"), group[0].1)
        };
        let roles = Vec::from_iter(roles.chunk_by(|a, b| a.1 == b.1).map(join_spellings));
        let training_count = roles.iter().filter(|(_, role)| role.is_training()).count();
        (training_count > 0 && training_count < roles.len() && are_mostly_splits).then_some(roles)
    }

    /// The texts that select the rows without a value in the column, if there are any.
    fn blank_values(&self, column: &str) -> BTreeSet<String> {
        if self.cells(column).count() == self.rows.len() {
            return BTreeSet::new();
        }
        let markers = self.markers.get(&column_name(column));
        let mut values = markers.cloned().unwrap_or_default();
        values.insert(String::new());
        values
    }
}
