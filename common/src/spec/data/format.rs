//! The values of `data.format` in a job spec, and the keys that each format requires or allows.

use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// How the files of a dataset are laid out.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum DataFormat {
    /// IDX files as used by MNIST, plain or `.gz`, optionally with a channel dimension.
    #[default]
    Idx,
    /// The binary version of CIFAR-10.
    Cifar10,
    /// The binary version of CIFAR-100, with its 100 fine labels.
    Cifar100,
    /// Photographs and other images of any size.
    Images,
    /// Tar shards or Parquet files with any content, for `python.decode`. URLs are streamed.
    Raw,
}

impl DataFormat {
    pub(super) const ALL: [Self; 5] = [
        Self::Idx,
        Self::Cifar10,
        Self::Cifar100,
        Self::Images,
        Self::Raw,
    ];

    /// The name used in a spec.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }

    pub(super) fn required_keys(self) -> &'static [&'static str] {
        match self {
            Self::Idx => &["train_images", "train_labels", "test_images", "test_labels"],
            Self::Cifar10 | Self::Cifar100 => &["folder"],
            Self::Images => &["train"],
            Self::Raw => &[],
        }
    }

    /// The optional keys of this format, other than those that all formats accept.
    fn optional_keys(self) -> &'static [&'static str] {
        match self {
            Self::Idx | Self::Cifar10 | Self::Cifar100 => &[],
            Self::Images => &[
                "root",
                "layout",
                "train_images",
                "train_labels",
                "test_images",
                "test_labels",
                "validation_images",
                "validation_labels",
                "labels",
                "pixels",
                "masks",
                "test",
                "test_share",
                "validation",
                "validation_share",
                "image_size",
                "resize",
                "letterbox",
                "interpolation",
                "on_broken",
                "stream",
                "cache_mb",
                "shuffle_mb",
                "lazy_index",
            ],
            Self::Raw => &[
                "train",
                "sources",
                "test",
                "validation",
                "on_broken",
                "cache_mb",
                "shuffle_mb",
                "lazy_index",
            ],
        }
    }

    /// The required and optional keys of this format.
    pub(super) fn specific_keys(self) -> impl Iterator<Item = &'static str> {
        self.required_keys()
            .iter()
            .chain(self.optional_keys())
            .copied()
    }
}

/// Adds each format's required and forbidden keys to the schema of `[data]`.
pub(super) fn keys_by_format(schema: &mut Schema) {
    let case = |format: DataFormat| {
        let all_keys = DataFormat::ALL
            .into_iter()
            .flat_map(DataFormat::specific_keys);
        let forbidden: Map<String, Value> = all_keys
            .filter(|key| !format.specific_keys().any(|allowed| allowed == *key))
            .map(|key| (key.to_owned(), Value::Bool(false)))
            .collect();
        json!({
            "if": { "properties": { "format": { "const": format.name() } }, "required": ["format"] },
            "then": { "required": format.required_keys(), "properties": forbidden },
        })
    };
    schema.insert(
        "allOf".to_owned(),
        DataFormat::ALL.into_iter().map(case).collect(),
    );
}
