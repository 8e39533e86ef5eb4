//! Recognises the names and units of other training tools, so that errors can point to Convoy's.

use toml::de::DeValue;

use super::key_path::KeyPath;

/// Each key, with what other tools call it.
const NAMES: &[(&str, &[&str])] = &[
    ("classes", &["num_classes", "n_classes", "num_labels", "nc"]),
    (
        "clip_norm",
        &["grad_clip", "gradient_clip_val", "max_grad_norm"],
    ),
    ("data_threads", &["num_workers", "dataloader_num_workers"]),
    (
        "epochs",
        &["num_epochs", "max_epochs", "n_epochs", "num_train_epochs"],
    ),
    ("folder", &["output_dir", "save_dir"]),
    (
        "global_batch",
        &["batch_size", "batch", "bs", "train_batch_size"],
    ),
    ("image_size", &["img_size", "imgsz", "input_size"]),
    ("init", &["pretrained", "weights"]),
    ("learning_rate", &["lr", "base_lr"]),
    ("model", &["network", "net"]),
    ("root", &["data_dir", "data_root"]),
    ("steps", &["max_steps", "num_steps", "max_iters"]),
    ("test_share", &["test_size"]),
    ("validation", &["val", "valid"]),
    ("validation_share", &["val_split", "validation_split"]),
    ("weight_decay", &["wd"]),
];

/// Convoy's name for the key that another tool calls `name`.
pub(super) fn own_name(name: &str) -> Option<&'static str> {
    let entry = NAMES.iter().find(|(_, others)| others.contains(&name));
    entry.map(|(own, _)| *own)
}

/// The hint for an out-of-range mean or standard deviation that is meant for pixels from 0 to 255.
pub(super) fn pixel_scale_hint(path: &KeyPath, value: &DeValue<'_>) -> Option<String> {
    let number: f64 = match value {
        DeValue::Integer(integer) => integer.as_str().parse().ok()?,
        DeValue::Float(float) => float.as_str().parse().ok()?,
        DeValue::String(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => return None,
        DeValue::Array(_) | DeValue::Table(_) => return None,
    };
    let path = path.to_string();
    let is_statistic = path.starts_with("data.mean[") || path.starts_with("data.std[");
    (is_statistic && (1.0..=255.0).contains(&number)).then(|| {
        let scaled = number / 255.0;
        format!("pixels are scaled to 0..1 first, so divide by 255: write {scaled:.3}")
    })
}
