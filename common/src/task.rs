//! A *task* declares a network's named inputs and targets (its *fields*) and its predictions. A
//! classifier is the task with one `class` target.
//!
//! **Invariant:** only the network declares the task. Datasets, the training step, metrics and
//! predictions follow that declaration.

mod spec;

use std::collections::BTreeSet;
use std::ops::Range;

use serde::Deserialize;

use crate::spec::{MAX_CHANNELS, ModelSpec, TaskName};

pub use spec::MisplacedKey;

/// Maximum inputs and targets of a network, combined.
pub const MAX_FIELDS: usize = 16;
/// Maximum boxes, characters or numbers per sample. Every sample is padded to the declared length.
pub const MAX_LENGTH: usize = 65_536;
/// Maximum predicted values per sample: four times the pixels of the largest image.
const MAX_PREDICTED: usize = 1 << 26;
/// Limited because a field's name may become part of a metric's name.
const MAX_NAME_BYTES: usize = 40;

/// Marks an unknown class. PyTorch's losses ignore this value.
pub const MISSING: f32 = -100.0;
/// Values of a box: left, top, right, bottom, class, and 1 for a crowd (in a target) or the score
/// (in a prediction).
pub const BOX_VALUES: usize = 6;
/// Name of the prediction that has no target: a vector for comparing samples.
pub const EMBEDDING: &str = "embedding";

/// Name of a classifier's only target.
pub const LABEL: &str = "label";

/// NMS threshold of the built-in detector. Objects of one class rarely overlap more.
const NMS_IOU: f64 = 0.6;

/// The inputs, targets and predictions of a network.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Task {
    /// Channels, height and width of the network's input images.
    #[serde(skip)]
    pub images: [usize; 3],
    /// The number of classes, shared by all fields.
    #[serde(skip)]
    pub classes: u32,
    /// Whether this is a [`Task::classifier`]. If so, the spec sets the loss and image size, any
    /// data format can supply the label, and every step measures accuracy.
    #[serde(skip)]
    pub is_classifier: bool,
    /// Whether the task comes from `model.task`, so that it is changed in the spec rather than by
    /// exporting again.
    #[serde(skip)]
    pub is_built_in: bool,
    /// If empty, the dataset supplies the names.
    pub class_names: Vec<String>,
    /// Whether samples have no image, as in text tasks. The network then gets one black pixel.
    pub without_image: bool,
    /// Arguments of `forward`, in addition to the image.
    pub inputs: Vec<Field>,
    /// Arguments of `loss`, in addition to the outputs.
    pub targets: Vec<Field>,
    /// The results of `predict`, concatenated into one row per sample.
    pub predictions: Vec<Prediction>,
}

/// A named input or target.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Field {
    /// Also the name of the field's column or folder in the dataset.
    pub name: String,
    #[serde(flatten)]
    pub kind: FieldKind,
}

/// What a field holds for one sample.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum FieldKind {
    /// The index of one class.
    Class,
    /// 1 or 0 for each class.
    Classes,
    /// The class of each pixel.
    Mask {
        /// Value of unlabelled pixels.
        ignore: Option<u16>,
    },
    /// The number of the object at each pixel, from 1; 0 is the background.
    Instances {
        /// Value of unlabelled pixels.
        ignore: Option<u16>,
    },
    /// Rows of [`BOX_VALUES`] values, in pixels of the network's input. Padding rows have the class
    /// [`MISSING`].
    Boxes {
        /// Maximum number of boxes.
        length: usize,
        /// IoU threshold for per-class non-maximum suppression.
        nms_iou: f64,
    },
    /// One-based alphabet indexes, padded with zeros.
    Text {
        /// Maximum number of characters.
        length: usize,
        /// If `None`, the values are UTF-8 bytes.
        alphabet: Option<String>,
    },
    /// Numbers, padded with NaN.
    Numbers {
        /// Maximum number of values.
        length: usize,
    },
    /// A second image, with the same geometric transforms as the first.
    Image,
    /// The first image again, augmented independently.
    View,
}

/// A part of what `predict` returns.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Prediction {
    /// A target's name, or [`EMBEDDING`].
    pub name: String,
    /// Number of values per sample.
    pub values: usize,
}

impl FieldKind {
    /// Whether the field's tensor is int64 rather than float32.
    #[must_use]
    pub fn is_integer(&self) -> bool {
        match self {
            Self::Class | Self::Mask { .. } | Self::Instances { .. } | Self::Text { .. } => true,
            Self::Classes
            | Self::Boxes { .. }
            | Self::Numbers { .. }
            | Self::Image
            | Self::View => false,
        }
    }

    /// The fill value for a sample that lacks this field.
    #[must_use]
    pub fn missing_value(&self) -> f32 {
        match self {
            Self::Class
            | Self::Classes
            | Self::Mask { .. }
            | Self::Instances { .. }
            | Self::Boxes { .. }
            | Self::Text { .. } => MISSING,
            Self::Numbers { .. } => f32::NAN,
            Self::Image | Self::View => 0.0,
        }
    }
}

impl Task {
    /// The task of a network that declares none: its outputs are the scores of the classes.
    #[must_use]
    pub fn classifier(images: [usize; 3], classes: u32) -> Self {
        Self {
            images,
            classes,
            is_classifier: true,
            targets: vec![Field {
                name: LABEL.to_owned(),
                kind: FieldKind::Class,
            }],
            predictions: vec![Prediction {
                name: LABEL.to_owned(),
                values: classes as usize,
            }],
            ..Self::default()
        }
    }

    /// The task of a built-in network, without the predictions, which the network adds. `None` for
    /// classification, where image size and classes depend on the data.
    #[must_use]
    pub fn built_in(model: &ModelSpec) -> Option<Self> {
        let (length, ignore) = (model.max_boxes(), model.ignore_index());
        let nms_iou = NMS_IOU;
        let (name, kind) = match model.task {
            TaskName::Classification => return None,
            TaskName::MultiLabel => ("labels", FieldKind::Classes),
            TaskName::Detection => ("objects", FieldKind::Boxes { length, nms_iou }),
            TaskName::Segmentation => ("mask", FieldKind::Mask { ignore }),
        };
        let name = name.to_owned();
        Some(Self {
            images: model.input_shape(),
            classes: model.outputs(),
            is_built_in: true,
            targets: vec![Field { name, kind }],
            ..Self::default()
        })
    }

    /// A hint for error messages on how to change the number of classes.
    #[must_use]
    pub fn how_to_set_classes(&self, classes: usize) -> String {
        match self.is_built_in {
            true => format!("set model.classes = {classes}"),
            false => format!("export the model again with --classes {classes}"),
        }
    }

    /// Inputs, then targets: the order of their values in samples and batches.
    pub fn fields(&self) -> impl Iterator<Item = &Field> + Clone {
        self.inputs.iter().chain(&self.targets)
    }

    /// The shape of a field's tensor for one sample.
    #[must_use]
    pub fn shape(&self, kind: &FieldKind) -> Vec<usize> {
        match kind {
            FieldKind::Class => Vec::new(),
            FieldKind::Classes => vec![self.classes as usize],
            FieldKind::Mask { .. } | FieldKind::Instances { .. } => self.images[1..].to_vec(),
            FieldKind::Boxes { length, .. } => vec![*length, BOX_VALUES],
            FieldKind::Text { length, .. } | FieldKind::Numbers { length } => vec![*length],
            FieldKind::Image | FieldKind::View => self.images.to_vec(),
        }
    }

    /// The number of elements in [`Self::shape`].
    #[must_use]
    pub fn value_count(&self, kind: &FieldKind) -> usize {
        self.shape(kind).iter().product()
    }

    /// Each prediction with its range in a sample's output row.
    pub fn prediction_ranges(&self) -> impl Iterator<Item = (&Prediction, Range<usize>)> {
        self.predictions.iter().scan(0, |start, prediction| {
            *start += prediction.values;
            Some((prediction, *start - prediction.values..*start))
        })
    }

    /// The index of the target that a prediction is scored against. An embedding uses the first
    /// `class` target.
    #[must_use]
    pub fn target_of(&self, prediction: &Prediction) -> Option<usize> {
        self.targets
            .iter()
            .position(|target| match prediction.name.as_str() {
                EMBEDDING => target.kind == FieldKind::Class,
                name => target.name == name,
            })
    }

    /// The kind of a prediction's target; `None` for an embedding.
    #[must_use]
    pub fn kind_of(&self, prediction: &Prediction) -> Option<&FieldKind> {
        if prediction.name == EMBEDDING {
            return None;
        }
        Some(&self.targets[self.target_of(prediction)?].kind)
    }

    /// Whether a prediction is boxes, a mask or instances.
    #[must_use]
    pub fn is_spatial(&self, prediction: &Prediction) -> bool {
        matches!(
            self.kind_of(prediction),
            Some(FieldKind::Boxes { .. } | FieldKind::Mask { .. } | FieldKind::Instances { .. })
        )
    }

    /// Checks the limits, and that each prediction matches its target.
    ///
    /// # Errors
    /// What is wrong, as a clause to append to an error message about the model.
    pub fn check(&self) -> Result<(), String> {
        let count = self.fields().count().max(self.predictions.len());
        if count > MAX_FIELDS {
            return Err(format!(
                "the model has {count} inputs and targets; the limit is {MAX_FIELDS}"
            ));
        }
        let distinct_names = BTreeSet::from_iter(&self.class_names).len();
        let classes = self.classes;
        let has_one_name_per_class =
            distinct_names == classes as usize && self.class_names.len() == distinct_names;
        if !self.class_names.is_empty() && !has_one_name_per_class {
            return Err(format!(
                "the number of distinct class names ({distinct_names}) does not match the number \
                 of classes ({classes})"
            ));
        }
        if !(1..=MAX_CHANNELS).contains(&self.images[0]) {
            return Err(format!(
                "the model takes images with {} channels, but only 1 to {MAX_CHANNELS} are \
                 supported",
                self.images[0]
            ));
        }
        // Starting with `EMBEDDING` makes that reserved name fail like a duplicate.
        let mut names = BTreeSet::from([EMBEDDING]);
        for Field { name, kind } in self.fields() {
            if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !names.insert(name) {
                return Err(format!(
                    "the input or target name {name:?} is invalid: names must be unique, 1 to \
                     {MAX_NAME_BYTES} bytes long, and not {EMBEDDING:?}"
                ));
            }
            if let FieldKind::Boxes { length, .. }
            | FieldKind::Text { length, .. }
            | FieldKind::Numbers { length } = kind
                && !(1..=MAX_LENGTH).contains(length)
            {
                return Err(format!(
                    "the length of {name:?} must be from 1 to {MAX_LENGTH} (got {length})"
                ));
            }
        }
        match self
            .predictions
            .iter()
            .find(|prediction| !self.matches_target(prediction))
        {
            Some(Prediction { name, values }) => Err(format!(
                "the model's prediction {name:?} (size {values}) does not match any target"
            )),
            None => Ok(()),
        }
    }

    /// Whether the prediction's size fits the kind of its target. An embedding needs no target.
    fn matches_target(&self, prediction: &Prediction) -> bool {
        let values = prediction.values;
        if prediction.name == EMBEDDING {
            return (1..=MAX_LENGTH).contains(&values);
        }
        self.target_of(prediction)
            .is_some_and(|target| match &self.targets[target].kind {
                FieldKind::Class | FieldKind::Classes => values == self.classes as usize,
                FieldKind::Boxes { .. } => {
                    (1..=MAX_PREDICTED).contains(&values) && values.is_multiple_of(BOX_VALUES)
                }
                FieldKind::Text { .. } => (1..=MAX_LENGTH).contains(&values),
                kind @ (FieldKind::Mask { .. }
                | FieldKind::Instances { .. }
                | FieldKind::Numbers { .. }
                | FieldKind::Image
                | FieldKind::View) => values == self.value_count(kind),
            })
    }
}

/// Encodes a [`FieldKind::Text`] value, without padding.
///
/// # Errors
/// The first character that the alphabet lacks.
pub fn encode(text: &str, alphabet: Option<&str>) -> Result<Vec<f32>, char> {
    let Some(alphabet) = alphabet else {
        return Ok(text.bytes().map(f32::from).collect());
    };
    let index_of = |character| {
        alphabet
            .chars()
            .position(|candidate| candidate == character)
            .ok_or(character)
    };
    text.chars()
        .map(|character| Ok(index_of(character)? as f32 + 1.0))
        .collect()
}

/// The inverse of [`encode`]. Zeros are skipped at any position.
#[must_use]
pub fn decode(values: &[f32], alphabet: Option<&str>) -> String {
    let codes = values.iter().filter(|value| **value >= 1.0);
    let Some(alphabet) = alphabet else {
        let bytes: Vec<u8> = codes.map(|value| *value as u8).collect();
        return String::from_utf8_lossy(&bytes).into_owned();
    };
    let character = |code: &f32| alphabet.chars().nth(*code as usize - 1);
    codes
        .map(|code| character(code).unwrap_or(char::REPLACEMENT_CHARACTER))
        .collect()
}
