//! Generates the markup with which `sorting.js` sorts the tables and galleries of an HTML report.
//!
//! An element with `data-sortable` contains sort [`button`]s and the items to sort. Each item has a
//! [`keys_attribute`], and all items have the same parent. The items must be written already sorted
//! by the first key.

use serde_json::Value;

use super::escape;

pub(super) const SCRIPT: &str = include_str!("sorting.js");

/// The direction in which a button sorts when it is first pressed.
#[derive(Clone, Copy)]
pub(crate) enum Direction {
    Ascending,
    Descending,
}

/// A button that sorts by the key with this index. It is disabled until the script runs.
pub(crate) fn button(name: &str, key: usize, direction: Direction) -> String {
    let direction = match direction {
        Direction::Ascending => "ascending",
        Direction::Descending => "descending",
    };
    let mut attributes = format!("data-key=\"{key}\" data-first-direction=\"{direction}\"");
    // The items are written sorted by the first key, so its button starts out active.
    if key == 0 {
        attributes += &format!(" data-direction=\"{direction}\"");
    }
    format!("<button {attributes} disabled>{}</button>", escape(name))
}

/// An item's keys: numbers, strings, or null for a missing value, which is sorted last.
pub(crate) fn keys_attribute(keys: Vec<Value>) -> String {
    format!("data-keys=\"{}\"", escape(&Value::from(keys).to_string()))
}
