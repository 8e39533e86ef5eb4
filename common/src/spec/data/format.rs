//! The formats of datasets, and which keys go with each.

use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// How the files of a dataset are laid out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DataFormat {
    /// The IDX files of MNIST and its kin, plain or `.gz`, also with a dimension for the channels.
    #[default]
    Idx,
    /// The binary version of CIFAR-10.
    Cifar10,
    /// The binary version of CIFAR-100, with its 100 fine labels.
    Cifar100,
    /// Photographs and other images of any size.
    Images,
}

impl DataFormat {
    pub(super) const ALL: [Self; 4] = [Self::Idx, Self::Cifar10, Self::Cifar100, Self::Images];

    /// As a spec names it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Idx => "idx",
            Self::Cifar10 => "cifar10",
            Self::Cifar100 => "cifar100",
            Self::Images => "images",
        }
    }

    /// The keys that it needs.
    pub(super) fn needed_keys(self) -> &'static [&'static str] {
        match self {
            Self::Idx => &["train_images", "train_labels", "test_images", "test_labels"],
            Self::Cifar10 | Self::Cifar100 => &["folder"],
            Self::Images => &["train"],
        }
    }

    /// The keys that it may have beside those that go with every format.
    fn other_keys(self) -> &'static [&'static str] {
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
            ],
        }
    }

    /// All that go with it alone, or with some formats.
    pub(super) fn own_keys(self) -> impl Iterator<Item = &'static str> {
        self.needed_keys().iter().chain(self.other_keys()).copied()
    }
}

/// Adds to the table's schema, for each format, which keys it needs and which it must not have.
pub(super) fn keys_by_format(schema: &mut Schema) {
    let case = |format: DataFormat| {
        let others = DataFormat::ALL.into_iter().flat_map(DataFormat::own_keys);
        let refused: Map<String, Value> = others
            .filter(|key| !format.own_keys().any(|own| own == *key))
            .map(|key| (key.to_owned(), Value::Bool(false)))
            .collect();
        json!({
            "if": { "properties": { "format": { "const": format.name() } }, "required": ["format"] },
            "then": { "required": format.needed_keys(), "properties": refused },
        })
    };
    schema.insert(
        "allOf".to_owned(),
        DataFormat::ALL.into_iter().map(case).collect(),
    );
}
