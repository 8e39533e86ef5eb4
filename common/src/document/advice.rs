//! Hints for the keys and values that newcomers get wrong, where the expected type or a similar
//! name does not lead to the fix.

use toml::de::DeValue;

use super::key_path::KeyPath;
use super::shape::{Field, Shape};

/// Keys that a job spec does not have, and what to do instead.
const UNKNOWN_KEYS: &[(&[&str], &str)] = &[
    (
        &["training.device", "training.cuda", "training.accelerator"],
        "remove it; to train on GPUs, pass --gpus to `convoy run`",
    ),
    (
        &["training.workers", "training.world_size"],
        "remove it, and pass --workers to `convoy run` or `convoy submit`",
    ),
    (
        &["data.shuffle", "training.shuffle"],
        "remove it; the training samples are always shuffled",
    ),
    (
        &["model.arch", "model.architecture", "model.network"],
        "choose a built-in network with `name`, or an exported one with `file`",
    ),
];

pub(super) fn unknown_key_hint(path: &KeyPath) -> Option<&'static str> {
    let path = path.to_string();
    let mut entries = UNKNOWN_KEYS.iter();
    let entry = entries.find(|(keys, _)| keys.contains(&path.as_str()));
    entry.map(|(_, hint)| *hint)
}

/// The hint for the required `field` that is absent at `path`.
pub(super) fn missing_hint(path: &KeyPath, field: &Field) -> String {
    let Shape::Table(fields) = &field.shape else {
        return format!("add it; the manual says: {}", field.description);
    };
    let required = fields
        .iter()
        .filter(|(_, field)| field.required && field.condition.is_none());
    match &Vec::from_iter(required.map(|(key, _)| key.as_str()))[..] {
        [] => format!("add [{path}]"),
        [key] => format!("add [{path}] with the key {key}"),
        [keys @ .., last] => format!("add [{path}] with the keys {} and {last}", keys.join(", ")),
    }
}

/// The hint for a `value` of another type than `shape`.
pub(super) fn wrong_type_hint(
    path: &KeyPath,
    shape: &Shape,
    value: &DeValue<'_>,
) -> Option<String> {
    let hint = match (path.to_string().as_str(), shape, value) {
        ("model.init", _, DeValue::Boolean(true)) => {
            "name the weights, such as \"hf://timm/resnet18.a1_in1k\" for resnet18"
        }
        ("model.init", _, DeValue::Boolean(false)) => "to start from random weights, remove it",
        ("model.classes", _, DeValue::Array(_)) => {
            "write the number of classes; their names come from the dataset"
        }
        ("data.test" | "data.validation", _, DeValue::Float(share)) => {
            return Some(format!(
                "to hold out a part of the training files, set {path}_share to {share} instead"
            ));
        }
        ("data.image_size", _, DeValue::Array(_)) => "write one number: the side of a square",
        ("data.augment", _, DeValue::Boolean(true)) => {
            "name the augmentations, as in augment = { flip = true }"
        }
        ("data.mean" | "data.std", _, DeValue::Float(_) | DeValue::Integer(_)) => {
            "write one value for each channel, such as [0.5, 0.5, 0.5] for colour images"
        }
        (_, Shape::Table(_), DeValue::Array(items))
            if items.iter().any(|item| item.get_ref().is_table()) =>
        {
            return Some(format!("write [{path}] once, with single brackets"));
        }
        (_, Shape::Integer(..), DeValue::Float(float)) => {
            let number: f64 = float.as_str().parse().ok()?;
            let whole: i64 = number.to_string().parse().ok()?;
            return Some(format!("write {whole}"));
        }
        _ => return None,
    };
    Some(hint.to_owned())
}

/// The hint for a string that is none of the valid names.
pub(super) fn unknown_name_hint(path: &KeyPath, value: &DeValue<'_>) -> Option<&'static str> {
    const IMAGE_FORMATS: [&str; 8] = ["png", "jpg", "jpeg", "csv", "coco", "yolo", "voc", "folder"];
    let is_image_format = IMAGE_FORMATS.contains(&value.as_str()?.to_lowercase().as_str());
    (is_image_format && path.to_string() == "data.format")
        .then_some("write \"images\" for image files, however they are labelled")
}
