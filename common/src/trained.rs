//! What a trained model needs beside its weights to be used: it is stored with them, in checkpoints and exported files.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::spec::{Interpolation, ModelName, Stem};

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
    /// Subtracted from each channel after scaling to 0..1: one value for grey images, three for colours.
    pub mean: Vec<f32>,
    /// Divides each channel afterwards.
    pub std: Vec<f32>,
}

/// What a program asks of a worker that has a model.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Question {
    /// Of a classifier. The answer has for each image a [`Guess`] for each of its likeliest classes, or why it can't be read.
    Classes {
        /// Their files.
        images: Vec<String>,
        /// How many classes of each are told, the likeliest first.
        classes: usize,
    },
    /// Of a network with a task. The answer is a list of [`Predicted`].
    Predictions {
        /// An image, a folder or a manifest.
        data: PathBuf,
        /// Boxes with a lower score are left out.
        min_score: f32,
    },
    /// Of a network with a task. The answer is [`Measures`].
    Metrics {
        /// Samples with their targets.
        data: PathBuf,
    },
}

/// What a network with a task says of a sample.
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
    pub score: f32,
    /// Left, top, right and bottom in pixels of the image's file.
    #[serde(rename = "box", skip_serializing_if = "Option::is_none")]
    pub edges: Option<[f64; 4]>,
}

/// The standard metrics of a network with a task, over some data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Measures {
    /// Those that could be read.
    pub samples: u64,
    /// Why each of the others could not.
    pub unreadable: Vec<String>,
    /// In the order of [`Measured::classes`].
    pub class_names: Vec<String>,
    /// The values.
    pub metrics: Vec<Measured>,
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

/// A class that an image may be of.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Guess {
    /// Its index.
    pub class: usize,
    /// Its share of all classes.
    pub probability: f64,
}
