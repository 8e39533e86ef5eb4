//! Rotated boxes. An angle is applied if the format defines its unit and pivot; otherwise the user
//! is warned that it is ignored.

use std::path::Path;

use serde_json::Value;

use super::regions::Shape;
use super::values::parse_number;
use crate::files::Audit;
use crate::images::error::quote_truncated;
use crate::images::names::split_words;

/// Words that mark a key or column as holding an angle.
const ANGLE_WORDS: [&str; 7] = [
    "rotation",
    "rotations",
    "rot",
    "angle",
    "angles",
    "theta",
    "direction",
];

/// The axis-aligned bounds of a box after rotating it about its centre.
pub(crate) fn upright_bounds(edges: [f64; 4], degrees: f64) -> [f64; 4] {
    let [left, top, right, bottom] = edges;
    if degrees == 0.0 {
        return edges;
    }
    let centre = [left.midpoint(right), top.midpoint(bottom)];
    Shape::rectangle(edges)
        .rotated(degrees, centre)
        .bounds()
        .unwrap_or(edges)
}

/// The first key, at any depth, with an angle other than 0.
pub(crate) fn angle_key(value: &Value) -> Option<&str> {
    if let Value::Array(items) = value {
        return items.iter().find_map(angle_key);
    }
    let is_nonzero = |angle: &Value| parse_number(angle).is_ok_and(|angle| angle.abs() > 0.0);
    value.as_object()?.iter().find_map(|(key, inner)| {
        let is_angle = split_words(key)
            .iter()
            .any(|word| ANGLE_WORDS.contains(&&**word))
            && inner
                .as_array()
                .map_or(is_nonzero(inner), |angles| angles.iter().any(is_nonzero));
        is_angle
            .then_some(key.as_str())
            .or_else(|| angle_key(inner))
    })
}

/// Warns if `annotation` has an angle, because its boxes are read as axis-aligned.
pub(crate) fn check(audit: &Audit, annotation: &Value, file: &Path) {
    if audit.is_active()
        && let Some(key) = angle_key(annotation)
    {
        report(audit, key, file);
    }
}

pub(crate) fn report(audit: &Audit, key: &str, file: &Path) {
    let reason = format!(
        "with a rotation in {} that is ignored because the angle's unit and pivot are unknown \
         (convert rotated boxes to axis-aligned ones)",
        quote_truncated(key)
    );
    audit.count("annotation", &reason, || format!("one in {file:?}"));
}
