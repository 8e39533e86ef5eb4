//! Serde types for COCO's JSON, tolerant of the variations that labelling tools write. Values are
//! converted while streaming, since a million objects as JSON trees would take gigabytes.

use std::fmt;

use serde::de::{DeserializeOwned, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::images::error::quote_truncated;
use crate::images::json::{self, Coordinate};
use crate::images::samples::regions::{Runs, Shape};
use crate::images::samples::rotation::angle_key;
use crate::images::sheet::scalar;

/// `S` selects how much of each segmentation is parsed.
#[derive(Deserialize)]
#[serde(bound = "S: SegmentationField")]
pub(super) struct Coco<S> {
    pub(super) images: Vec<Image>,
    pub(super) annotations: Vec<Object<S>>,
    pub(super) categories: Vec<Category>,
}

#[derive(Deserialize)]
pub(super) struct Image {
    pub(super) id: Id,
    file_name: Option<String>,
    /// LVIS has this instead of `file_name`.
    #[serde(default)]
    coco_url: Value,
    #[serde(default)]
    pub(super) width: Number,
    #[serde(default)]
    pub(super) height: Number,
}

impl Image {
    pub(super) fn name(&self) -> &str {
        let name = self.file_name.as_deref().or(self.coco_url.as_str());
        name.unwrap_or_default()
    }
}

#[derive(Deserialize)]
#[serde(bound = "S: SegmentationField")]
pub(super) struct Object<S> {
    pub(super) image_id: Id,
    pub(super) category_id: Id,
    #[serde(default)]
    pub(super) bbox: Bbox,
    #[serde(default)]
    pub(super) iscrowd: Crowd,
    #[serde(default)]
    pub(super) segmentation: S,
    #[serde(flatten)]
    pub(super) rotation: Rotation,
}

/// An object's rotation, read from its non-standard keys.
#[derive(Deserialize)]
#[serde(from = "Value")]
pub(super) enum Rotation {
    None,
    /// CVAT's `attributes.rotation`, about the centre of the box.
    Degrees(f64),
    /// The name of another key that looks like a rotation angle, but whose meaning is unknown.
    UnknownKey(Box<str>),
}

impl From<Value> for Rotation {
    fn from(keys: Value) -> Self {
        match Number::from(keys["attributes"]["rotation"].clone()).0 {
            0.0 => angle_key(&keys).map_or(Self::None, |key| Self::UnknownKey(key.into())),
            degrees => Self::Degrees(degrees),
        }
    }
}

#[derive(Deserialize)]
pub(super) struct Category {
    pub(super) id: Id,
    pub(super) name: CategoryName,
    #[serde(default)]
    pub(super) supercategory: Value,
}

/// A category's name, which the file may give as a string or a number.
#[derive(Deserialize)]
#[serde(try_from = "Value")]
pub(super) struct CategoryName(pub(super) String);

impl TryFrom<Value> for CategoryName {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        let reason = "a category name must be a string or a number";
        scalar(&value).map(Self).ok_or(reason)
    }
}

/// The id of an image or category. `7` and `"7"` are the same id.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(from = "Value")]
pub(super) enum Id {
    Number(i64),
    Text(Box<str>),
}

impl From<Value> for Id {
    fn from(value: Value) -> Self {
        // Accept `7.0` too, within the range in which a float holds integers exactly.
        let integral = value
            .as_f64()
            .filter(|number| number.fract() == 0.0 && number.abs() < 1e15);
        let from_text = value.as_str().and_then(|text| text.parse().ok());
        match value
            .as_i64()
            .or(integral.map(|number| number as i64))
            .or(from_text)
        {
            Some(number) => Self::Number(number),
            None => Self::Text(
                value
                    .as_str()
                    .map_or(value.to_string(), str::to_owned)
                    .into(),
            ),
        }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Text(text) => f.write_str(&quote_truncated(text)),
        }
    }
}

/// A leniently parsed number: also accepts strings and booleans. Anything else is 0.
#[derive(Default, Deserialize)]
#[serde(from = "Value")]
pub(super) struct Number(pub(super) f64);

impl From<Value> for Number {
    fn from(value: Value) -> Self {
        let from_text = || value.as_str()?.trim().parse().ok();
        let number = value.as_f64().or(value.as_bool().map(f64::from));
        Self(number.or_else(from_text).unwrap_or_default())
    }
}

/// The `iscrowd` flag: whether an annotation covers a group of objects.
#[derive(Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(from = "Value")]
pub(super) enum Crowd {
    #[default]
    No,
    Yes,
    /// Written as `"1"` or `1.0`. Counts as a crowd only if the spec sets `data.layout`.
    LooseYes,
}

impl From<Value> for Crowd {
    fn from(value: Value) -> Self {
        match (value == 1 || value == true, Number::from(value).0 == 1.0) {
            (true, _) => Self::Yes,
            (false, true) => Self::LooseYes,
            (false, false) => Self::No,
        }
    }
}

/// An annotation's `bbox`. `None` if the JSON value is null or empty.
#[derive(Default, Deserialize)]
#[serde(try_from = "Option<Vec<Coordinate>>")]
pub(super) struct Bbox(pub(super) Option<[f64; 4]>);

impl TryFrom<Option<Vec<Coordinate>>> for Bbox {
    type Error = String;

    fn try_from(numbers: Option<Vec<Coordinate>>) -> Result<Self, String> {
        match numbers.as_deref().unwrap_or_default() {
            [] => Ok(Self(None)),
            [x, y, a, b] => Ok(Self(Some([x.0, y.0, a.0, b.0]))),
            [_, _, _, _, _] => Err("a bbox has 5 numbers, not 4; if the fifth is a rotation about the centre, move it to the annotation's attributes.rotation, in degrees".to_owned()),
            other => Err(format!("a bbox must have 4 numbers (got {})", other.len())),
        }
    }
}

/// A way to parse the `segmentation` field: skip it, note its presence, or read its shapes.
pub(super) trait SegmentationField: DeserializeOwned + Default {
    fn shapes(self) -> Vec<Shape> {
        Vec::new()
    }
}

impl SegmentationField for IgnoredAny {}
impl SegmentationField for Presence {}

/// Whether there is a segmentation.
#[derive(Default)]
pub(super) struct Presence(pub(super) bool);

impl<'de> Deserialize<'de> for Presence {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self(false))
    }
}

impl<'de> Visitor<'de> for Presence {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("polygons or an RLE mask")
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_str<E>(self, _: &str) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<IgnoredAny>()?.is_some() {
            self.0 = true;
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self, A::Error> {
        while entries.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {
            self.0 = true;
        }
        Ok(self)
    }
}

#[derive(Default)]
pub(super) struct Segmentation(Vec<Shape>);

impl SegmentationField for Segmentation {
    fn shapes(self) -> Vec<Shape> {
        self.0
    }
}

impl<'de> Deserialize<'de> for Segmentation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self::default())
    }
}

impl<'de> Visitor<'de> for Segmentation {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of polygons, or an RLE mask")
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut polygons: A) -> Result<Self, A::Error> {
        let mut shapes = Vec::with_capacity(1);
        while let Some(values) = polygons.next_element::<Vec<f32>>()? {
            if !values.is_empty() {
                shapes.push(Shape::flat_polygon(&values).map_err(A::Error::custom)?);
            }
        }
        Ok(Self(shapes))
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<Self, A::Error> {
        #[derive(Deserialize)]
        struct Encoded {
            size: [u32; 2],
            counts: Value,
        }
        let entries = serde::de::value::MapAccessDeserializer::new(entries);
        let Encoded {
            size: [height, width],
            counts,
        } = Encoded::deserialize(entries)?;
        let lengths = match counts.as_str() {
            Some(text) => decode_rle_string(text),
            None => serde_json::from_value(counts).ok(),
        };
        let lengths = lengths.ok_or_else(|| A::Error::custom("`counts` is not valid RLE"))?;
        // The runs cover the whole image. `false` means that they go down the columns.
        let runs = Runs::from_alternating(lengths, [0, 0, width, height], false);
        Ok(Self(vec![runs.map_err(A::Error::custom)?]))
    }
}

/// Like [`Segmentation`], but also accepts a polygon without the list around it, a polygon given as
/// a list of points, an empty string, and numbers in quotes. It is slower, and may round numbers
/// differently.
#[derive(Default, Deserialize)]
#[serde(try_from = "Value")]
pub(super) struct LooseSegmentation(Segmentation);

impl SegmentationField for LooseSegmentation {
    fn shapes(self) -> Vec<Shape> {
        self.0.shapes()
    }
}

impl TryFrom<Value> for LooseSegmentation {
    type Error = String;

    fn try_from(mut value: Value) -> Result<Self, String> {
        // Normalise the value into a form that `Segmentation` accepts. A list of only numbers or
        // points is a single polygon, an object is an RLE mask, and an empty string is no shape.
        if let Some(items) = value.as_array() {
            // Two numbers are a point, since they can't be a polygon.
            let is_point = |item: &Value| item.as_array().is_some_and(|pair| pair.len() == 2);
            let is_bare = |item: &Value| !item.is_array() || is_point(item);
            let polygons = if items.iter().all(is_bare) {
                std::slice::from_ref(&value)
            } else {
                items.as_slice()
            };
            let polygons = polygons.iter().map(polygon_numbers);
            value = polygons.collect::<Result<_, _>>()?;
        } else if let Some(keys) = value.as_object_mut() {
            let lists = keys.values_mut().filter_map(Value::as_array_mut);
            lists.flatten().for_each(to_integer);
        } else if value == "" {
            value = Value::Null;
        }
        let segmentation = Segmentation::deserialize(value);
        segmentation.map(Self).map_err(|error| error.to_string())
    }
}

/// The interleaved x and y coordinates of a list of numbers or points.
fn polygon_numbers(polygon: &Value) -> Result<Vec<f64>, String> {
    let items = polygon
        .as_array()
        .ok_or("a polygon must be a list of coordinates")?;
    let numbers = items.iter().flat_map(|item| {
        item.as_array()
            .map_or(std::slice::from_ref(item), Vec::as_slice)
    });
    numbers
        .map(|number| Ok(Coordinate::try_from(number.clone())?.0))
        .collect()
}

/// Turns `"7"` and `7.0` into `7`.
fn to_integer(value: &mut Value) {
    if let Some(number) = json::number(value).filter(|number| number.fract() == 0.0) {
        *value = Value::from(number as i64);
    }
}

/// Decodes COCO's compressed RLE. Each character minus `'0'` holds five bits of a signed number,
/// least significant first, and a continuation bit. From the fourth on, each number is a delta from
/// the run length two positions earlier.
fn decode_rle_string(text: &str) -> Option<Vec<u32>> {
    let (mut lengths, mut number, mut shift) = (Vec::<u32>::new(), 0_i64, 0);
    for byte in text.bytes() {
        let digit = byte
            .checked_sub(b'0')
            .filter(|digit| *digit < 64 && shift < 40)?;
        number |= i64::from(digit & 0x1f) << shift;
        shift += 5;
        // Bit 5 means that the number continues. In its last character, bit 4 is the sign.
        if digit & 0x20 != 0 {
            continue;
        }
        if digit & 0x10 != 0 {
            number -= 1 << shift;
        }
        let base = if lengths.len() > 2 {
            lengths[lengths.len() - 2]
        } else {
            0
        };
        lengths.push(u32::try_from(number + i64::from(base)).ok()?);
        (number, shift) = (0, 0);
    }
    (shift == 0).then_some(lengths)
}
