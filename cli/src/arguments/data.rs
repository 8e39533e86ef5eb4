//! What can be typed about images alone.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use convoy_common::spec::DataLayout;
use convoy_data::Choices;

#[derive(Debug, Subcommand)]
pub(crate) enum DataCommand {
    /// Decode every image, and name those that can't be.
    Check(CheckArguments),
    /// Pack images into tar shards (WebDataset), which file servers and other loaders read faster.
    Pack(PackArguments),
}

/// Chooses among several ways to read a dataset.
#[derive(Debug, Args)]
pub(crate) struct ReadingArguments {
    /// Read the data in this layout, such as class_folders, table, coco or yolo.
    #[arg(long, value_name = "NAME")]
    layout: Option<DataLayout>,
    /// Take the training labels from this file or folder.
    #[arg(long, value_name = "PATH")]
    labels: Option<PathBuf>,
    /// Take the target from this column of a table; repeat it for a target in several columns.
    #[arg(long, value_name = "NAME")]
    column: Vec<String>,
}

impl ReadingArguments {
    pub(crate) fn choices(&self) -> Choices {
        Choices {
            layout: self.layout,
            labels: self.labels.clone(),
            columns: self.column.clone(),
            is_exact: false,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct CheckArguments {
    /// The dataset, as `convoy new` takes it.
    pub(crate) folder: PathBuf,
    #[command(flatten)]
    pub(crate) reading: ReadingArguments,
}

#[derive(Debug, Args)]
pub(crate) struct PackArguments {
    /// The dataset, as `convoy new` takes it.
    pub(crate) folder: PathBuf,
    #[command(flatten)]
    pub(crate) reading: ReadingArguments,
    /// Folder to write the shards to.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) out: PathBuf,
    /// Size of a shard, in megabytes.
    #[arg(long, value_name = "MB", default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) shard_mb: u64,
    /// Scale larger images down to this longest side, in pixels: about 400 is enough for training with 224, and loads faster.
    #[arg(long, value_name = "PX", value_parser = clap::value_parser!(u32).range(16..=50_000))]
    pub(crate) longest_side: Option<u32>,
}
