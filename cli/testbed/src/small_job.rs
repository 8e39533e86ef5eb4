//! A self-contained job for benchmarks and chaos runs: a small CNN on synthetic images.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use convoy_data::synthetic::write_idx_dataset;
use serde_json::json;

/// About one batch, to keep evaluations short.
const TEST_IMAGES: u32 = 48;
const CLASSES: u32 = 10;
const SEED: u64 = 7;

/// IDX files on disk, which several jobs can share.
pub struct SyntheticDataset {
    folder: PathBuf,
}

impl SyntheticDataset {
    /// Writes a dataset with `images` square training images under `folder`.
    pub fn write(folder: &Path, images: u32, side_px: u32) -> anyhow::Result<Self> {
        let folder = folder.join("data");
        write_idx_dataset(&folder, images, TEST_IMAGES, side_px, CLASSES, SEED)
            .and_then(|_| sync_files(&folder))
            .with_context(|| format!("can't write a dataset into {}", folder.display()))?;
        Ok(Self { folder })
    }
}

/// Flushes now, so that later writeback does not delay the coordinators during a measurement.
fn sync_files(folder: &Path) -> io::Result<()> {
    for file in fs::read_dir(folder)? {
        File::open(file?.path())?.sync_all()?;
    }
    Ok(())
}

/// The configurable parts of the job's spec.
pub struct SmallJob<'a> {
    pub name: &'a str,
    /// The global batch size.
    pub batch: u32,
    pub data_shards: u32,
    pub epochs: u32,
    pub checkpoint_every_epochs: u32,
    pub workers: u32,
}

impl SmallJob<'_> {
    /// Returns the job spec as JSON.
    pub fn spec(&self, checkpoints: &Path, dataset: &SyntheticDataset) -> String {
        let file = |name: &str| dataset.folder.join(name);
        json!({
            "name": self.name,
            "model": { "name": "small_cnn", "classes": CLASSES },
            "data": {
                "format": "idx",
                "train_images": file("train-images-idx3-ubyte"),
                "train_labels": file("train-labels-idx1-ubyte"),
                "test_images": file("t10k-images-idx3-ubyte"),
                "test_labels": file("t10k-labels-idx1-ubyte"),
                "mean": [0.25],
                "std": [0.25],
            },
            "training": {
                "epochs": self.epochs,
                "global_batch": self.batch,
                "data_shards": self.data_shards,
            },
            "optimizer": { "name": "sgd", "learning_rate": 0.001, "momentum": 0.9, "nesterov": true },
            "elastic": { "min_workers": 1, "max_workers": self.workers },
            "checkpoints": {
                "folder": checkpoints,
                "every_epochs": self.checkpoint_every_epochs,
            },
        })
        .to_string()
    }
}
