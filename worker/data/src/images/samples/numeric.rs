//! Handles class indexes that were written as floats, such as the `1.000e+00` of `numpy.savetxt`.
//!
//! Without a class list they could as well be class names, so they are then read as indexes only if
//! the spec sets `data.labels.numeric_labels`.

use super::{SampleList, missing};
use crate::images::error::quote_truncated;

/// Larger floats are assumed to be ids or measurements, not class indexes.
const MAX_INTEGER: f64 = 1e9;

/// Returns `1` for `1.00` or `1e+00`, and `None` unless it is a whole number written as a float.
pub fn as_integer(label: &str) -> Option<String> {
    // `1e5` and `3E1` are likelier to be names.
    if !label.contains(['.', '+']) || label.starts_with('+') {
        return None;
    }
    let number: f64 = label.parse().ok()?;
    let is_integer = number.fract() == 0.0 && number.abs() < MAX_INTEGER;
    is_integer.then(|| (number as i64).to_string())
}

/// The first label that is written as a float, provided that every label is a whole number or a
/// missing-value marker.
pub fn find_float<'a>(mut labels: impl Iterator<Item = &'a str> + Clone) -> Option<&'a str> {
    let is_number = |label: &str| label.parse::<i64>().is_ok() || as_integer(label).is_some();
    let are_numbers = labels
        .clone()
        .all(|label| is_number(label) || missing::may_be_marker(label));
    let float = labels.find(|label| as_integer(label).is_some());
    float.filter(|_| are_numbers)
}

/// Warns if floats become the names of classes. Call it only if there is no class list.
pub(crate) fn warn_about_floats(list: &SampleList) {
    if let Some(label) = find_float(list.labels.texts()) {
        list.audit.warn(format!(
            "labels such as {} are read as class names; if they are class numbers, set data.labels.numeric_labels = true",
            quote_truncated(label)
        ));
    }
}

/// If there is a class list, rewrites labels such as `1.0` as integers, unless the list has a class
/// with exactly that name.
pub(crate) fn match_class_list(list: &mut SampleList) {
    if list.class_names.is_empty() {
        return;
    }
    for (label, _) in &mut list.labels.entries {
        if let Some(integer) = as_integer(label).filter(|_| !list.class_names.contains(label)) {
            *label = integer;
        }
    }
}
