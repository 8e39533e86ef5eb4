//! What a network takes and learns: its named inputs and targets. A classifier is the task with one
//! target of the kind `class`.
//!
//! **Invariant:** only the network declares them. Datasets, the training step, metrics and
//! predictions follow its declaration.

mod spec;

use std::collections::BTreeSet;
use std::ops::Range;

use serde::Deserialize;

use crate::spec::{MAX_CHANNELS, ModelSpec, TaskName};

pub use spec::MisplacedKey;

/// Named inputs and targets of one network, together.
pub const MAX_FIELDS: usize = 16;
/// Boxes, characters or numbers of one sample: every sample is padded to the declared length.
pub const MAX_LENGTH: usize = 65_536;
/// Values that a network predicts for one sample: four times the pixels of the largest image.
const MAX_PREDICTED: usize = 1 << 26;
/// Bytes of a field's name; it may become a part of a metric's.
const MAX_NAME_BYTES: usize = 40;

/// In the place of a class that is not known, as PyTorch's losses ignore it.
pub const MISSING: f32 = -100.0;
/// Values of a box: left, top, right, bottom, class, and 1 for a crowd (in a target) or the score (in a prediction).
pub const BOX_VALUES: usize = 6;
/// The prediction that belongs to no target: a vector by which samples are compared.
pub const EMBEDDING: &str = "embedding";

/// The one target of a classifier.
pub const LABEL: &str = "label";

/// Of the built-in detector. Objects of one class that overlap by more are rare.
const NMS_IOU: f64 = 0.6;

/// The declaration.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Task {
    /// Channels, rows and columns of images: those of the network.
    #[serde(skip)]
    pub images: [usize; 3],
    /// Those of the network; all fields share them.
    #[serde(skip)]
    pub classes: u32,
    /// Whether it is [`Task::classifier`]. The spec then chooses its loss and image size, its
    /// target is the label of any data format, and every step counts its accuracy.
    #[serde(skip)]
    pub is_classifier: bool,
    /// Whether `model.task` declares it, so that keys of the spec change it, and not an export.
    #[serde(skip)]
    pub is_built_in: bool,
    /// Their names, if the network says them; else the data do.
    pub class_names: Vec<String>,
    /// Whether samples have no image, as texts. The network is then given one black pixel.
    pub without_image: bool,
    /// What `forward` takes beside the image.
    pub inputs: Vec<Field>,
    /// What `loss` takes beside the outputs.
    pub targets: Vec<Field>,
    /// What `predict` returns, side by side in one row for each sample.
    pub predictions: Vec<Prediction>,
}

/// A named input or target.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Field {
    /// Also that of its column or folder in the data.
    pub name: String,
    /// What it holds.
    #[serde(flatten)]
    pub kind: Kind,
}

/// What a field holds for one sample.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Kind {
    /// The index of one class.
    Class,
    /// 1 or 0 for each class.
    Classes,
    /// The class of each pixel.
    Mask {
        /// Pixels of this value have none.
        ignore: Option<u16>,
    },
    /// The number of the object at each pixel, from 1; 0 is the background.
    Instances {
        /// Pixels of this value have none.
        ignore: Option<u16>,
    },
    /// Rows of [`BOX_VALUES`] in pixels of the network's images. Those without a box have the class [`MISSING`].
    Boxes {
        /// Rows.
        length: usize,
        /// Of predicted boxes of one class with a larger IoU, only the best is kept.
        nms_iou: f64,
    },
    /// For each character its place in the alphabet, from 1, then zeros.
    Text {
        /// Most characters.
        length: usize,
        /// Without one, the bytes of UTF-8 stand for themselves.
        alphabet: Option<String>,
    },
    /// Numbers, then NaN.
    Numbers {
        /// Most numbers.
        length: usize,
    },
    /// A second image, cropped and moved as the first one is.
    Image,
    /// The first image again, with random changes of its own.
    View,
}

/// A part of what `predict` returns.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Prediction {
    /// That of a target, or [`EMBEDDING`].
    pub name: String,
    /// For each sample.
    pub values: usize,
}

impl Kind {
    /// Whether the network gets it as int64, not as float32.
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

    /// Every value of a sample that lacks it.
    #[must_use]
    pub fn missing(&self) -> f32 {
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
                kind: Kind::Class,
            }],
            predictions: vec![Prediction {
                name: LABEL.to_owned(),
                values: classes as usize,
            }],
            ..Self::default()
        }
    }

    /// The target of a built-in network, to which the network adds its predictions. None for
    /// classification, whose images and classes follow from the data.
    #[must_use]
    pub fn built_in(model: &ModelSpec) -> Option<Self> {
        let (length, ignore) = (model.max_boxes(), model.ignore_index());
        let nms_iou = NMS_IOU;
        let (name, kind) = match model.task {
            TaskName::Classification => return None,
            TaskName::MultiLabel => ("labels", Kind::Classes),
            TaskName::Detection => ("objects", Kind::Boxes { length, nms_iou }),
            TaskName::Segmentation => ("mask", Kind::Mask { ignore }),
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

    /// For messages: what gives the network this number of classes.
    #[must_use]
    pub fn how_to_set_classes(&self, classes: usize) -> String {
        match self.is_built_in {
            true => format!("set model.classes = {classes}"),
            false => format!("export the network again with --classes {classes}"),
        }
    }

    /// Inputs, then targets: the order of their values in samples and batches.
    pub fn fields(&self) -> impl Iterator<Item = &Field> + Clone {
        self.inputs.iter().chain(&self.targets)
    }

    /// Of one sample's tensor.
    #[must_use]
    pub fn shape(&self, kind: &Kind) -> Vec<usize> {
        match kind {
            Kind::Class => Vec::new(),
            Kind::Classes => vec![self.classes as usize],
            Kind::Mask { .. } | Kind::Instances { .. } => self.images[1..].to_vec(),
            Kind::Boxes { length, .. } => vec![*length, BOX_VALUES],
            Kind::Text { length, .. } | Kind::Numbers { length } => vec![*length],
            Kind::Image | Kind::View => self.images.to_vec(),
        }
    }

    /// How many values that is.
    #[must_use]
    pub fn values(&self, kind: &Kind) -> usize {
        self.shape(kind).iter().product()
    }

    /// Each prediction with its place in a sample's row.
    pub fn predicted(&self) -> impl Iterator<Item = (&Prediction, Range<usize>)> {
        self.predictions.iter().scan(0, |start, prediction| {
            *start += prediction.values;
            Some((prediction, *start - prediction.values..*start))
        })
    }

    /// The index of the target that a prediction is measured against: an embedding against the first class.
    #[must_use]
    pub fn target_of(&self, prediction: &Prediction) -> Option<usize> {
        self.targets
            .iter()
            .position(|target| match prediction.name.as_str() {
                EMBEDDING => target.kind == Kind::Class,
                name => target.name == name,
            })
    }

    /// The kind of the target that a prediction answers; none for an embedding.
    #[must_use]
    pub fn kind_of(&self, prediction: &Prediction) -> Option<&Kind> {
        let target = self
            .target_of(prediction)
            .filter(|_| prediction.name != EMBEDDING);
        target.map(|target| &self.targets[target].kind)
    }

    /// Whether a prediction says where things are in the image: boxes, masks and instances.
    #[must_use]
    pub fn is_spatial(&self, prediction: &Prediction) -> bool {
        matches!(
            self.kind_of(prediction),
            Some(Kind::Boxes { .. } | Kind::Mask { .. } | Kind::Instances { .. })
        )
    }

    /// Whether it is within all limits, and predictions fit their targets.
    ///
    /// # Errors
    /// What is wrong, as the end of a sentence about the network.
    pub fn check(&self) -> Result<(), String> {
        let count = self.fields().count().max(self.predictions.len());
        if count > MAX_FIELDS {
            return Err(format!(
                "it has {count} inputs and targets; {MAX_FIELDS} are possible"
            ));
        }
        let (named, classes) = (BTreeSet::from_iter(&self.class_names).len(), self.classes);
        if named != 0 && [named, self.class_names.len()] != [classes as usize; 2] {
            return Err(format!(
                "it has {named} different names for {classes} classes"
            ));
        }
        if !(1..=MAX_CHANNELS).contains(&self.images[0]) {
            return Err(format!(
                "it takes {} channels; 1 to {MAX_CHANNELS} are possible",
                self.images[0]
            ));
        }
        let mut names = BTreeSet::from([EMBEDDING]);
        for Field { name, kind } in self.fields() {
            if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !names.insert(name) {
                return Err(format!(
                    "it has an input or target {name:?}: names differ from each other and from {EMBEDDING:?}, and have 1 to {MAX_NAME_BYTES} bytes"
                ));
            }
            if let Kind::Boxes { length, .. } | Kind::Text { length, .. } | Kind::Numbers { length } =
                kind
                && !(1..=MAX_LENGTH).contains(length)
            {
                return Err(format!(
                    "{name:?} has the length {length}; 1 to {MAX_LENGTH} are possible"
                ));
            }
        }
        match self.predictions.iter().find(|one| !self.fits(one)) {
            Some(Prediction { name, values }) => Err(format!(
                "it predicts {values} values as {name:?}, which fits no target"
            )),
            None => Ok(()),
        }
    }

    fn fits(&self, prediction: &Prediction) -> bool {
        let values = prediction.values;
        if prediction.name == EMBEDDING {
            return (1..=MAX_LENGTH).contains(&values);
        }
        self.target_of(prediction)
            .is_some_and(|target| match &self.targets[target].kind {
                Kind::Class | Kind::Classes => values == self.classes as usize,
                Kind::Boxes { .. } => {
                    (1..=MAX_PREDICTED).contains(&values) && values.is_multiple_of(BOX_VALUES)
                }
                Kind::Text { .. } => (1..=MAX_LENGTH).contains(&values),
                kind @ (Kind::Mask { .. }
                | Kind::Instances { .. }
                | Kind::Numbers { .. }
                | Kind::Image
                | Kind::View) => values == self.values(kind),
            })
    }
}

/// The values of a [`Kind::Text`], without padding.
///
/// # Errors
/// The first character that the alphabet lacks.
pub fn encode(text: &str, alphabet: Option<&str>) -> Result<Vec<f32>, char> {
    let Some(alphabet) = alphabet else {
        return Ok(text.bytes().map(f32::from).collect());
    };
    let place = |wanted| alphabet.chars().position(|one| one == wanted).ok_or(wanted);
    text.chars()
        .map(|wanted| Ok(place(wanted)? as f32 + 1.0))
        .collect()
}

/// The text of such values; zeros are left out wherever they stand.
#[must_use]
pub fn decode(values: &[f32], alphabet: Option<&str>) -> String {
    let places = values.iter().filter(|value| **value >= 1.0);
    let Some(alphabet) = alphabet else {
        let bytes: Vec<u8> = places.map(|value| *value as u8).collect();
        return String::from_utf8_lossy(&bytes).into_owned();
    };
    let character = |place: &f32| alphabet.chars().nth(*place as usize - 1);
    places
        .map(|place| character(place).unwrap_or(char::REPLACEMENT_CHARACTER))
        .collect()
}
