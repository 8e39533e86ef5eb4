//! The markup that `sorting.js` makes sortable.
//!
//! An element with `data-sortable` contains [`button`]s, and items that have a [`keys_attribute`]
//! and a common parent. The items are written in the order of the first key.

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
    if key == 0 {
        attributes += &format!(" data-direction=\"{direction}\"");
    }
    format!("<button {attributes} disabled>{}</button>", escape(name))
}

/// An item's keys: numbers, strings, or null for a missing value, which is sorted last.
pub(crate) fn keys_attribute(keys: Vec<Value>) -> String {
    format!("data-keys=\"{}\"", escape(&Value::from(keys).to_string()))
}
