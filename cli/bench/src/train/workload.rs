//! The networks and data that `convoy bench train` uses. To add a network, extend
//! [`ModelArgument`], [`Workload::new`] and `train.py`.

use std::path::{Path, PathBuf, absolute};

use convoy_common::spec::{Precision, Reproducibility};
use convoy_network::NetworkFile;
use serde::Serialize;
use serde_json::{Value, json};

use crate::arguments::developer::ModelArgument;
use crate::elastic_job::EPOCHS;

/// Mean and standard deviation of Fashion-MNIST's training pixels.
const MEAN: f64 = 0.2860;
const STD: f64 = 0.3530;

/// A network, its input and its optimizer, as a JSON config that both Convoy and PyTorch read.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub(super) struct Workload {
    config: Value,
    /// Timed steps per measurement, chosen to take one to a few seconds.
    #[serde(skip)]
    pub(super) steps_per_turn: u32,
    /// The global batch size.
    #[serde(skip)]
    pub(super) batch: u32,
    #[serde(skip)]
    pub(super) name: String,
    /// The absolute path of the training script, if that defines the workload.
    #[serde(skip)]
    pub(super) script: Option<PathBuf>,
}

impl Workload {
    /// A built-in network on its default image size, or on Fashion-MNIST in `data`. The default
    /// batch is larger on a GPU.
    pub(super) fn new(
        model: ModelArgument,
        batch: Option<u32>,
        data: Option<&Path>,
        gpu: bool,
    ) -> Self {
        let (name, spec, shape) = match model {
            ModelArgument::SmallCnn => (
                "small_cnn",
                json!({ "name": "small_cnn", "classes": 10 }),
                [1, 28, 28],
            ),
            ModelArgument::Resnet18 => (
                "resnet18",
                json!({ "name": "resnet18", "classes": 10, "stem": "cifar" }),
                [3, 32, 32],
            ),
            ModelArgument::Resnet50 => (
                "resnet50",
                json!({ "name": "resnet50", "classes": 1000 }),
                [3, 224, 224],
            ),
        };
        let (default_batch, steps_per_turn) = match (model, gpu) {
            (ModelArgument::SmallCnn, false) => (256, 4),
            (ModelArgument::Resnet18 | ModelArgument::Resnet50, false) => (128, 1),
            (ModelArgument::SmallCnn, true) => (4096, 100),
            (ModelArgument::Resnet18, true) => (1024, 30),
            (ModelArgument::Resnet50, true) => (256, 20),
        };
        let batch = batch.unwrap_or(default_batch);
        let shape = if data.is_some() { [1, 28, 28] } else { shape };
        let mut config = common_config(&spec, shape, batch, gpu);
        config["data"] = json!(data.map(fashion_mnist));
        Self {
            config,
            steps_per_turn,
            batch,
            name: name.to_owned(),
            script: None,
        }
    }

    /// Loads a network written by `convoy model export`.
    ///
    /// # Errors
    /// If the file can't be read.
    pub(super) fn from_file(file: &Path, batch: Option<u32>, gpu: bool) -> anyhow::Result<Self> {
        let network = NetworkFile::open(file)?.network;
        anyhow::ensure!(
            network.task.is_none(),
            "{} declares its own inputs or targets, but this benchmark supports only image \
             classifiers",
            network.source
        );
        let (batch, steps_per_turn) = match gpu {
            true => (batch.unwrap_or(256), 20),
            false => (batch.unwrap_or(32), 1),
        };
        let spec = json!({ "file": absolute(file)?, "classes": network.classes });
        let mut config = common_config(&spec, network.images, batch, gpu);
        // PyTorch rebuilds the module from this source.
        config["source"] = json!(network.source);
        Ok(Self {
            config,
            steps_per_turn,
            batch,
            name: network.source,
            script: None,
        })
    }

    /// # Errors
    /// If `script` is not a Python file.
    pub(super) fn from_script(script: &Path, batch: Option<u32>) -> anyhow::Result<Self> {
        anyhow::ensure!(
            script.is_file() && script.extension() == Some("py".as_ref()),
            "--script {}: there is no such Python file",
            script.display()
        );
        let (script, batch) = (absolute(script)?, batch.unwrap_or(32));
        let name = script.file_name().unwrap_or_default().display().to_string();
        let path = serde_json::to_value(&script)?;
        Ok(Self {
            config: json!({ "script": path, "batch": batch, "epochs": EPOCHS }),
            steps_per_turn: 4,
            batch,
            name,
            script: Some(script),
        })
    }

    /// `exporter` is a folder with Convoy's exporter, which builds the module of a network file.
    pub(super) fn torch_config(&self, exporter: &Path) -> Value {
        let mut config = self.config.clone();
        if config.get("source").is_some() {
            config["exporter"] = json!(exporter.to_string_lossy());
        }
        config
    }

    /// The common config, plus the reproducibility mode and the maximum number of data shards.
    pub(super) fn convoy_config(&self, mode: Reproducibility, data_shards: u32) -> Value {
        let mut config = self.config.clone();
        config["reproducibility"] = json!(mode);
        config["data_shards"] = json!(data_shards);
        config
    }
}

fn common_config(spec: &Value, shape: [usize; 3], batch: u32, gpu: bool) -> Value {
    json!({
        "model": spec,
        "shape": shape,
        "batch": batch,
        "gpu": gpu,
        "precision": if gpu { Precision::Bf16 } else { Precision::F32 },
        "optimizer": {
            "name": "sgd",
            "learning_rate": 0.01,
            "momentum": 0.9,
            "nesterov": true,
            "weight_decay": 5e-4,
        },
    })
}

/// The `[data]` section of a job spec for Fashion-MNIST in `folder`.
fn fashion_mnist(folder: &Path) -> Value {
    let file = |name: &str| {
        let plain = folder.join(format!("{name}-ubyte"));
        let compressed = folder.join(format!("{name}-ubyte.gz"));
        if plain.exists() { plain } else { compressed }
    };
    json!({
        "format": "idx",
        "train_images": file("train-images-idx3"),
        "train_labels": file("train-labels-idx1"),
        "test_images": file("t10k-images-idx3"),
        "test_labels": file("t10k-labels-idx1"),
        "mean": [MEAN],
        "std": [STD],
        "augment": { "crop_padding": 2, "flip": true },
    })
}
