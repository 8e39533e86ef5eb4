//! `[data.pixels]` and `[data.masks]`: what the values in image and mask files mean.

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How the values in image files become pixels.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct PixelsSpec {
    /// The values that are black and white.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(skip)]
    pub value_range: Option<[f64; 2]>,
}

/// How the values in mask files become classes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct MasksSpec {
    /// The colour of each class, such as `"#ff0000"`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[garde(skip)]
    pub palette: Vec<String>,
}
