//! What a trained model needs beside its weights to be used: it is stored with them, in checkpoints and exported files.

use std::collections::BTreeMap;
use std::path::Path;

use garde::Validate;
use serde::{Deserialize, Serialize};

use crate::spec::{
    Interpolation, MAX_BOXES, MasksSpec, ModelName, ModelSpec, PixelsSpec, Stem, TaskName,
    WeightsSource, is_usual,
};

/// What a model takes and what its answers mean.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrainedModel {
    /// Which built-in network; none where the file has one of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<ModelName>,
    /// What a ResNet begins with.
    pub stem: Stem,
    /// Of a built-in network that is no classifier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TrainedTask>,
    /// Names of the classes, in the order of their scores.
    pub classes: Vec<String>,
    /// What is done to an image before the network gets it.
    pub images: ImageInput,
}

/// The keys of `[model]` that a built-in network was trained with, beside those of a classifier.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "as in `ModelSpec`")]
pub struct TrainedTask {
    pub name: TaskName,
    pub input_shape: Option<[u32; 3]>,
    pub ignore_index: Option<u16>,
}

impl TrainedTask {
    /// None for classifiers and exported networks.
    #[must_use]
    pub fn from_spec(model: &ModelSpec) -> Option<Self> {
        (model.task != TaskName::Classification).then_some(Self {
            name: model.task,
            input_shape: model.input_shape,
            ignore_index: model.ignore_index,
        })
    }
}

impl TrainedModel {
    /// Its network, with the weights in `file`.
    #[must_use]
    pub fn model_spec(&self, file: &Path) -> ModelSpec {
        let classes = u32::try_from(self.classes.len()).unwrap_or(u32::MAX);
        let Some(name) = self.network else {
            return ModelSpec::own(file.into(), classes);
        };
        let task = self.task.as_ref();
        ModelSpec {
            stem: self.stem,
            init: Some(WeightsSource::File(file.into())),
            task: task.map(|task| task.name).unwrap_or_default(),
            input_shape: task.and_then(|task| task.input_shape),
            ignore_index: task.and_then(|task| task.ignore_index),
            // Only the loss needs a tight limit.
            max_boxes: Some(MAX_BOXES),
            ..ModelSpec::new(name, classes)
        }
    }

    /// Whether released builds, which skip the fields that they don't know, would misuse it.
    #[must_use]
    pub fn has_newer_keys(&self) -> bool {
        let ImageInput {
            pixels,
            masks,
            letterbox,
            ..
        } = &self.images;
        self.task.is_some() || *letterbox || !is_usual(pixels) || !is_usual(masks)
    }

    /// Checks the keys that it has of a job spec, as a job spec's are checked.
    ///
    /// # Errors
    /// The keys that are wrong, and why.
    pub fn check_keys(&self) -> Result<(), String> {
        let ImageInput { pixels, masks, .. } = &self.images;
        let model = self.model_spec(Path::new("model.safetensors"));
        if self.task.is_some() && self.network.is_none_or(|name| name == ModelName::SmallCnn) {
            return Err("it has a task, and no ResNet".to_owned());
        }
        let checked = pixels
            .validate()
            .and(masks.validate())
            .and(model.validate());
        checked.map_err(|report| report.to_string().trim_end().to_owned())
    }
}

/// How an image becomes what a network takes: as test images did in training. A network with a task takes whole images of its own size.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImageInput {
    /// Side of the squares that the network gets, in pixels.
    pub size: u32,
    /// Shorter side to which an image is scaled before its middle is taken, in pixels.
    pub resize: u32,
    /// `data.letterbox` of the job.
    #[serde(default, skip_serializing_if = "is_usual")]
    pub letterbox: bool,
    /// How it is scaled.
    pub interpolation: Interpolation,
    /// Subtracted from each channel after scaling to 0..1.
    pub mean: Vec<f32>,
    /// Divides each channel afterwards.
    pub std: Vec<f32>,
    /// `[data.pixels]` of the job.
    #[serde(default, skip_serializing_if = "is_usual")]
    pub pixels: PixelsSpec,
    /// `[data.masks]` of the job.
    #[serde(default, skip_serializing_if = "is_usual")]
    pub masks: MasksSpec,
}

/// A line that `convoy-worker predict` writes for `convoy`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The first line.
    Started {
        /// How many lines of samples follow.
        samples: usize,
        /// A classifier's results are shown in a form of their own.
        is_classifier: bool,
        /// In the order of labels and of [`Measured::classes`].
        class_names: Vec<String>,
    },
    /// One sample.
    Sample {
        /// Its true class, in the evaluation of a classifier.
        label: Option<u32>,
        /// Other evaluations leave its targets empty.
        predicted: Predicted,
    },
    /// Before the last line of an evaluation with `--review`.
    Review(Review),
    /// The last line, with the metrics of an evaluation: the standard ones, the custom ones, then
    /// those of boxes and masks at the images' own size.
    Finished(Vec<Measured>),
    /// The last line after an error.
    Failed(String),
}

/// The mistakes of an evaluation.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Review {
    /// What the confusions count.
    pub unit: Counted,
    /// True class, predicted class and count. None stands for the background, or for an absent class.
    pub confusions: Vec<(Option<usize>, Option<usize>, u64)>,
    /// The worst first.
    pub worst: Vec<Mistake>,
}

/// The unit of a [`Review`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the names say it")]
pub enum Counted {
    #[default]
    Images,
    Labels,
    Pixels,
    Boxes,
}

impl Counted {
    /// In the plural.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Images => "images",
            Self::Labels => "labels",
            Self::Pixels => "pixels",
            Self::Boxes => "boxes",
        }
    }
}

/// A sample that a model got wrong.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mistake {
    /// As [`Predicted::file_name`].
    pub file_name: String,
    /// What is wrong, in a few words.
    pub summary: String,
    /// PNG files: the image, or the image with the truth and with the prediction.
    pub pictures: Vec<std::path::PathBuf>,
}

/// What a model says of a sample.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Predicted {
    /// Its image; without one, its table and line.
    pub file_name: String,
    /// Width and height of that image, where boxes or masks are predicted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<(u32, u32)>,
    /// By the name of their target.
    pub targets: BTreeMap<String, Answer>,
    /// Why it can't be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// One prediction, for people and programs.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Answer {
    /// What was read or written; of an image, the file that shows it.
    Text(String),
    /// Classes, objects or regions.
    Found(Vec<Found>),
    /// Numbers, or an embedding; null for one that is not finite.
    Numbers(Vec<Option<f32>>),
}

/// A class, an object or a region.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Found {
    /// Of its class, or its number.
    pub name: String,
    /// Its probability; in a mask, its share of the pixels.
    pub score: f64,
    /// Left, top, right and bottom in pixels of the image's file.
    #[serde(rename = "box", skip_serializing_if = "Option::is_none")]
    pub edges: Option<[f64; 4]>,
}

/// The value of a metric; none where nothing was there to measure.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Measured {
    /// As `miou`.
    pub name: String,
    /// Over all samples.
    pub value: Option<f64>,
    /// Where it is a mean over classes, the value of each.
    pub classes: Vec<Option<f64>>,
}
