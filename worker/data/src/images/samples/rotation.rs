//! Rotated boxes. An angle is applied where its format defines unit and pivot, and else reported.

use std::path::Path;

use serde_json::Value;

use super::regions::Shape;
use super::values::number;
use crate::files::audit;
use crate::images::error::cut;
use crate::images::recognition::names::words;

/// In the name of a key or column with an angle.
const ANGLE_WORDS: [&str; 7] = [
    "rotation",
    "rotations",
    "rot",
    "angle",
    "angles",
    "theta",
    "direction",
];

/// The box around one that is rotated about its centre.
pub(crate) fn enclosing(edges: [f64; 4], degrees: f64) -> [f64; 4] {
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
    let is_set = |angle: &Value| number(angle, None).is_ok_and(|angle| angle.abs() > 0.0);
    value.as_object()?.iter().find_map(|(key, inner)| {
        let is_angle = words(key).iter().any(|word| ANGLE_WORDS.contains(&&**word))
            && inner
                .as_array()
                .map_or(is_set(inner), |all| all.iter().any(is_set));
        is_angle
            .then_some(key.as_str())
            .or_else(|| angle_key(inner))
    })
}

/// Warns if `annotation`, whose boxes are taken as upright, has an angle.
pub(crate) fn check(annotation: &Value, file: &Path) {
    if let Some(key) = audit::is_active().then(|| angle_key(annotation)).flatten() {
        report(key, file);
    }
}

pub(crate) fn report(key: &str, file: &Path) {
    let reason = format!(
        "with a rotation in {} that is not applied, since its unit and pivot are unknown (write the upright box around each rotated one, without the angle)",
        cut(key)
    );
    audit::count("annotation", &reason, || format!("one in {file:?}"));
}
