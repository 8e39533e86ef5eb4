//! The job spec's `[data.pixels]` and `[data.masks]`: how raw values in image and mask files are
//! interpreted.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

use garde::Validate;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use super::is_default;

/// Maximum input channels of a network. Sentinel-2 has 13 bands.
pub const MAX_CHANNELS: usize = 16;
/// Maximum length of `palette` or `levels`. Each unknown colour is compared with every entry.
const MAX_ENTRIES: usize = 4_096;
/// Keeps the bounds of `value_range` well below `f32::MAX`.
const MAX_VALUE: f64 = 1e30;

/// How the values in image files become pixels.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct PixelsSpec {
    /// The values that map to 0 and 1 in files with more than 8 bits, such as `[0, 4095]`. Values
    /// are neither quantized nor clamped to this range. Default: images are reduced to 8 bits; with
    /// `bands`, the full range of the file's type, or `[0, 1]` for floats.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(ascending)))]
    pub value_range: Option<[f64; 2]>,
    /// The band of the file for each channel of the network, counted from 1, such as
    /// `[1, 2, 3, 4]`. Default: red, green and blue, or grey.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_CHANNELS), inner(range(min = 1, max = 65535)))]
    #[garde(length(max = MAX_CHANNELS), inner(range(min = 1)))]
    pub bands: Vec<u16>,
    /// The colour behind transparent pixels, such as `"#ffffff"`. Default: transparency is dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(inner(custom(colour)))]
    pub background: Option<Colour>,
}

impl PixelsSpec {
    /// Whether pixels are decoded to floats rather than bytes.
    #[must_use]
    pub fn has_floats(&self) -> bool {
        self.value_range.is_some() || !self.bands.is_empty()
    }
}

/// How the values in mask files map to classes. By default, each value is a class index.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct MasksSpec {
    /// The colour of each class in order, such as `["#000000", "#ff0000"]`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[garde(custom(distinct), inner(custom(colour)))]
    pub palette: Vec<Colour>,
    /// With `palette`, the colours of pixels that have no class.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[garde(custom(distinct), inner(custom(colour)))]
    pub ignore: Vec<Colour>,
    /// The grey value of each class in order, such as `[0, 85, 170, 255]`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[garde(custom(distinct))]
    pub levels: Vec<u16>,
    /// Map a pixel that is not in `palette` or `levels` to the nearest entry, for masks with
    /// blurred edges. Always on for JPEG masks.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub nearest: bool,
    /// For black and white masks with soft edges: pixels at or above this value (out of 255) are
    /// class 1, the others class 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 255))]
    pub threshold: Option<u8>,
    /// Read the alpha channel, not the colours.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub alpha: bool,
}

/// `#rrggbb`. Stored as text, so that validation can report an invalid colour with its key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String")]
pub struct Colour(String);

impl Colour {
    /// Red, green and blue; `None` if the text is invalid.
    #[must_use]
    pub fn rgb(&self) -> Option<[u8; 3]> {
        let is_hex =
            |text: &&str| text.len() == 6 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let digits = self.0.strip_prefix('#').filter(is_hex)?;
        // Six digits fill the lower three bytes.
        let [_, rgb @ ..] = u32::from_str_radix(digits, 16).ok()?.to_be_bytes();
        Some(rgb)
    }
}

impl From<String> for Colour {
    fn from(text: String) -> Self {
        Self(text.to_ascii_lowercase())
    }
}

impl From<[u8; 3]> for Colour {
    fn from([red, green, blue]: [u8; 3]) -> Self {
        Self(format!("#{red:02x}{green:02x}{blue:02x}"))
    }
}

impl fmt::Display for Colour {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

impl JsonSchema for Colour {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Colour".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        String::json_schema(generator)
    }
}

fn colour(colour: &Colour, (): &()) -> garde::Result {
    let reason = "must be a colour with six hexadecimal digits, such as \"#ff0000\"";
    colour
        .rgb()
        .map(drop)
        .ok_or_else(|| garde::Error::new(reason))
}

fn ascending([low, high]: &[f64; 2], (): &()) -> garde::Result {
    if -MAX_VALUE <= *low && low < high && *high <= MAX_VALUE {
        return Ok(());
    }
    let reason = format!(
        "must be [low, high] in ascending order, within ±{MAX_VALUE:e} (got [{low:?}, \
             {high:?}])"
    );
    Err(garde::Error::new(reason))
}

fn distinct<T: Ord + fmt::Display>(entries: &[T], (): &()) -> garde::Result {
    let (mut seen, count) = (BTreeSet::new(), entries.len());
    let reason = match entries.iter().find(|entry| !seen.insert(*entry)) {
        _ if count > MAX_ENTRIES => format!("must have at most {MAX_ENTRIES} values (got {count})"),
        Some(entry) => format!("contains {entry} twice"),
        None => return Ok(()),
    };
    Err(garde::Error::new(reason))
}
