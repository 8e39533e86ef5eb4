//! Parses a table cell that holds all boxes of an image, as in Hugging Face datasets.
//!
//! ```text
//! {"bbox": [[4, 8, 56, 82], ...], "category": [7, ...]}    parallel lists
//! [{"bbox": [4, 8, 56, 82], "category": 7}, ...]           a list of objects
//! ```

use serde_json::{Value, json};

/// The class name used when a table gives none.
pub(crate) const DEFAULT_CLASS: &str = "object";
const BOX_KEYS: [&str; 5] = ["bbox", "bboxes", "boxes", "box", "bounding_box"];
/// Keys that may hold the classes of the boxes, likeliest first.
pub const CLASS_KEYS: [&str; 13] = [
    "category",
    "categories",
    "label",
    "labels",
    "class",
    "classes",
    "category_name",
    "class_name",
    "category_id",
    "category_ids",
    "class_id",
    "class_labels",
    "name",
];

/// JSON that is either an object of parallel lists or a list of objects.
pub struct ObjectList(pub Value);

impl ObjectList {
    /// Returns `None` if `cell` holds no boxes. A bare list of boxes takes its classes from
    /// `classes`.
    pub fn new(cell: &Value, classes: &Value) -> Option<Self> {
        let parse = |cell: &Value| parse_json_text(cell).unwrap_or_else(|| cell.clone());
        let cell = parse(cell);
        let object_list = Self(match cell[0].is_array() {
            true => json!({ "bbox": cell, "category": parse(classes) }),
            false => cell,
        });
        object_list.boxes().is_some().then_some(object_list)
    }

    pub fn boxes(&self) -> Option<Vec<&Value>> {
        self.list(&BOX_KEYS)
    }

    /// Each object's value for the first of `keys` that is present.
    pub fn list(&self, keys: &[&str]) -> Option<Vec<&Value>> {
        // An array is a list of objects, whose first one shows which keys exist. Anything else is
        // an object of parallel lists.
        keys.iter().find_map(|key| match self.0.as_array() {
            Some(objects) => objects
                .first()?
                .get(key)
                .map(|_| objects.iter().map(|object| &object[key]).collect()),
            None => Some(self.0[key].as_array()?.iter().collect()),
        })
    }
}

/// Parses a cell that holds a JSON list or object as text.
pub(super) fn parse_json_text(cell: &Value) -> Option<Value> {
    let text = cell.as_str().filter(|text| text.starts_with(['[', '{']))?;
    serde_json::from_str(text).ok()
}
