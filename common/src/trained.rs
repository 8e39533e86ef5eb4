//! What a trained model needs beside its weights to be used: it is stored with them, in checkpoints and exported files.

use std::collections::BTreeMap;

use garde::Validate;
use serde::{Deserialize, Serialize};

use crate::spec::{Interpolation, MasksSpec, ModelName, PixelsSpec, Stem, is_usual};

/// What a model takes and what its answers mean.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrainedModel {
    /// Which built-in network; none where the file has one of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<ModelName>,
    /// What a ResNet begins with.
    pub stem: Stem,
    /// Names of the classes, in the order of their scores.
    pub classes: Vec<String>,
    /// What is done to an image before the network gets it.
    pub images: ImageInput,
}

/// How an image becomes what a network takes: as test images did in training. A network with a task takes whole images of its own size.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImageInput {
    /// Side of the squares that the network gets, in pixels.
    pub size: u32,
    /// Shorter side to which an image is scaled before its middle is taken, in pixels.
    pub resize: u32,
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

impl ImageInput {
    /// Whether it has a key of `[data.pixels]` or `[data.masks]`.
    #[must_use]
    pub fn has_conversion(&self) -> bool {
        !is_usual(&self.pixels) || !is_usual(&self.masks)
    }

    /// Checks those keys as a job spec's are checked.
    ///
    /// # Errors
    /// The keys that are wrong, and why.
    pub fn check_conversion(&self) -> Result<(), String> {
        let checked = self.pixels.validate().and_then(|()| self.masks.validate());
        checked.map_err(|report| report.to_string().trim_end().to_owned())
    }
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
    /// The last line, with the metrics of an evaluation: the standard ones, then the custom ones.
    Finished(Vec<Measured>),
    /// The last line after an error.
    Failed(String),
}

/// What a model says of a sample.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Predicted {
    /// Its image; without one, its table and line.
    pub file_name: String,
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
