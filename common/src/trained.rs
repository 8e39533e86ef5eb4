//! Metadata stored with a model's weights in checkpoints and exported files, and the output that
//! `convoy-worker predict` sends to the CLI.

use std::collections::BTreeMap;
use std::path::Path;

use garde::Validate;
use serde::{Deserialize, Serialize};

use crate::spec::{
    Interpolation, MAX_BOXES, MasksSpec, ModelName, ModelSpec, PixelsSpec, Stem, TaskName,
    WeightsSource, is_default,
};

/// What is needed, besides the weights, to run a trained model.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrainedModel {
    /// The built-in network; `None` if the file contains a custom one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<ModelName>,
    pub stem: Stem,
    /// Set for built-in networks other than classifiers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TrainedTask>,
    /// Names of the classes, in the order of their scores.
    pub classes: Vec<String>,
    /// Preprocessing of input images.
    pub images: ImageInput,
}

/// The task-specific `[model]` keys that a built-in network was trained with.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrainedTask {
    pub name: TaskName,
    pub input_shape: Option<[u32; 3]>,
    pub ignore_index: Option<u16>,
}

impl TrainedTask {
    /// Returns `None` for classifiers and exported models.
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
    /// The spec of this model, with its weights in `file`.
    #[must_use]
    pub fn model_spec(&self, file: &Path) -> ModelSpec {
        let classes = u32::try_from(self.classes.len()).unwrap_or(u32::MAX);
        let Some(name) = self.network else {
            return ModelSpec::from_file(file.into(), classes);
        };
        let task = self.task.as_ref();
        ModelSpec {
            stem: self.stem,
            init: Some(WeightsSource::File(file.into())),
            task: task.map(|task| task.name).unwrap_or_default(),
            input_shape: task.and_then(|task| task.input_shape),
            ignore_index: task.and_then(|task| task.ignore_index),
            // The job's `max_boxes` is not stored. It matters only to the training loss, so allow
            // the maximum.
            max_boxes: Some(MAX_BOXES),
            ..ModelSpec::new(name, classes)
        }
    }

    /// Validates the settings that came from the job spec, by the spec's rules.
    ///
    /// # Errors
    /// The invalid keys, with reasons.
    pub fn check_keys(&self) -> Result<(), String> {
        let ImageInput { pixels, masks, .. } = &self.images;
        // The spec is only validated, so the file name is a placeholder.
        let model = self.model_spec(Path::new("model.safetensors"));
        if self.task.is_some() && self.network.is_none_or(|name| name == ModelName::SmallCnn) {
            return Err("model.task is set, but the model is not a ResNet".to_owned());
        }
        let result = pixels
            .validate()
            .and(masks.validate())
            .and(model.validate());
        result.map_err(|report| report.to_string().trim_end().to_owned())
    }
}

/// Image preprocessing, as applied to test images during training. A network with a task takes
/// uncropped images at its own input size.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImageInput {
    /// Side of the network's square input, in pixels.
    pub size: u32,
    /// The shorter side that an image is scaled to before the centre crop, in pixels.
    pub resize: u32,
    /// `data.letterbox` of the job.
    #[serde(default, skip_serializing_if = "is_default")]
    pub letterbox: bool,
    pub interpolation: Interpolation,
    /// Subtracted from each channel after scaling to 0..1.
    pub mean: Vec<f32>,
    /// Divides each channel after subtracting `mean`.
    pub std: Vec<f32>,
    /// `[data.pixels]` of the job.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pixels: PixelsSpec,
    /// `[data.masks]` of the job.
    #[serde(default, skip_serializing_if = "is_default")]
    pub masks: MasksSpec,
}

/// A line that `convoy-worker predict` writes for `convoy`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PredictReply {
    /// The first line.
    Started {
        /// The number of `Sample` lines that follow.
        samples: usize,
        /// Classifier results are displayed in a different format.
        is_classifier: bool,
        /// Indexed by label, like [`MetricResult::classes`].
        class_names: Vec<String>,
    },
    /// The result for one sample.
    Sample {
        /// The true class, when evaluating a classifier.
        label: Option<u32>,
        /// `targets` is empty when evaluating anything but a classifier.
        predicted: SamplePrediction,
    },
    /// Sent before the last line of an evaluation with `--review`.
    Review(Review),
    /// The last line, with an evaluation's metrics: standard, then custom, then box and mask
    /// metrics at the original image size.
    Finished(Vec<MetricResult>),
    /// The last line after an error.
    Failed(String),
}

/// The mistakes of an evaluation.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Review {
    /// The unit of the counts in `confusions`.
    pub unit: ReviewUnit,
    /// True class, predicted class and count. None stands for the background, or for an absent
    /// class.
    pub confusions: Vec<(Option<usize>, Option<usize>, u64)>,
    /// Sorted worst first.
    pub worst: Vec<Mistake>,
}

/// The unit of a [`Review`].
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "snake_case")]
pub enum ReviewUnit {
    #[default]
    Images,
    Labels,
    Pixels,
    Boxes,
}

impl ReviewUnit {
    /// The unit's plural name.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// A sample that a model got wrong.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mistake {
    /// See [`SamplePrediction::file_name`].
    pub file_name: String,
    /// What is wrong, in a few words.
    pub summary: String,
    /// PNG files: the image, or the image with the truth and with the prediction.
    #[serde(rename = "pictures")]
    pub images: Vec<std::path::PathBuf>,
}

/// A model's predictions for one sample.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SamplePrediction {
    /// The sample's image or, without one, its table and line.
    pub file_name: String,
    /// Width and height of the image, if boxes or masks are predicted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<(u32, u32)>,
    /// Predictions by target name.
    pub targets: BTreeMap<String, PredictedValue>,
    /// Why the sample could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The decoded prediction for one target.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum PredictedValue {
    /// Predicted text, or the path of a predicted image.
    Text(String),
    /// Classes, objects or regions.
    Labels(Vec<ScoredLabel>),
    /// Numbers or an embedding; non-finite values are null.
    Numbers(Vec<Option<f32>>),
}

/// A predicted class, object or region.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScoredLabel {
    /// The class name, or a number.
    pub name: String,
    /// The probability or, for a mask, the fraction of pixels.
    pub score: f64,
    /// Left, top, right and bottom in pixels of the image's file.
    #[serde(rename = "box", skip_serializing_if = "Option::is_none")]
    pub edges: Option<[f64; 4]>,
}

/// The value of a metric; `None` if there was nothing to measure.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MetricResult {
    /// For example `miou`.
    pub name: String,
    /// Over all samples.
    pub value: Option<f64>,
    /// Per-class values, if the metric is a mean over classes.
    pub classes: Vec<Option<f64>>,
}
