//! All boxes of an image in one cell, as Hugging Face's datasets list them.

use serde_json::{Value, json};

/// The class of objects in a table that names none.
pub(crate) const OBJECT: &str = "object";
const BOX_KEYS: [&str; 5] = ["bbox", "bboxes", "boxes", "box", "bounding_box"];
/// Of the classes of the boxes, the likeliest first.
pub(crate) const CLASS_KEYS: [&str; 13] = [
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

/// A list for each key, or a list of objects with these keys.
pub(crate) struct Objects(pub(crate) Value);

impl Objects {
    /// None if `cell` holds something else. A bare list of boxes has its classes in another cell.
    pub(crate) fn new(cell: &Value, classes: &Value) -> Option<Self> {
        let parsed = |cell: &Value| {
            let written = cell.as_str().filter(|text| text.starts_with(['[', '{']));
            written
                .and_then(|text| serde_json::from_str(text).ok())
                .unwrap_or_else(|| cell.clone())
        };
        let cell = parsed(cell);
        let objects = Self(match cell[0].is_array() {
            true => json!({ "bbox": cell, "category": parsed(classes) }),
            false => cell,
        });
        objects.boxes().is_some().then_some(objects)
    }

    pub(crate) fn boxes(&self) -> Option<Vec<&Value>> {
        self.list(&BOX_KEYS)
    }

    /// What the objects have for the first of these keys that occurs.
    pub(crate) fn list(&self, keys: &[&str]) -> Option<Vec<&Value>> {
        keys.iter().find_map(|key| match self.0.as_array() {
            Some(all) => all
                .first()?
                .get(key)
                .map(|_| all.iter().map(|one| &one[key]).collect()),
            None => Some(self.0[key].as_array()?.iter().collect()),
        })
    }
}
