//! The lines of `[data]` that say where the samples are and how they are read.

use std::fmt::Write;

use anyhow::Context;
use convoy_common::spec::{DataSpec, ImagesSpec};
use serde_json::Value;

/// In the order in which people read them.
const KEYS: [&str; 12] = [
    "layout",
    "root",
    "train",
    "train_images",
    "train_labels",
    "test",
    "test_images",
    "test_labels",
    "validation",
    "validation_images",
    "validation_labels",
    "on_broken",
];
const TABLES: [&str; 3] = ["labels", "pixels", "masks"];

pub(super) struct DataKeys {
    /// Directly below `[data]`.
    pub(super) lines: String,
    /// The tables within it.
    pub(super) tables: String,
}

impl DataKeys {
    pub(super) fn new(images: &ImagesSpec) -> anyhow::Result<Self> {
        let data = serde_json::to_value(DataSpec::from(images.clone()));
        let data = data.context("a path of the data is no UTF-8: rename it")?;
        let (mut lines, mut tables) = (String::new(), String::new());
        for key in KEYS.into_iter().filter(|key| !data[key].is_null()) {
            write!(lines, "\n{key} = {}", toml(&data[key]))?;
        }
        if images.test.is_none() {
            lines += "\ntest_share = 0.1                      # of these images, never trained on";
        }
        for (name, keys) in TABLES.map(|name| (name, data[name].as_object())) {
            for (index, (key, value)) in keys.into_iter().flatten().enumerate() {
                if index == 0 {
                    writeln!(tables, "\n[data.{name}]")?;
                }
                writeln!(tables, "{key} = {}", toml(value))?;
            }
        }
        Ok(Self { lines, tables })
    }
}

/// JSON's strings, numbers and booleans are TOML's too.
fn toml(value: &Value) -> String {
    let pair = |(key, value): (&String, &Value)| {
        let is_bare = key
            .chars()
            .all(|one| one.is_ascii_alphanumeric() || one == '_');
        let key = if is_bare {
            key.clone()
        } else {
            Value::from(key.as_str()).to_string()
        };
        format!("{key} = {}", toml(value))
    };
    match value {
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(toml)).join(", ")),
        Value::Object(keys) => {
            format!("{{ {} }}", Vec::from_iter(keys.iter().map(pair)).join(", "))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.to_string(),
    }
}
