//! Arguments of `convoy data check`, `index`, `pack` and `show`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use convoy_common::spec::DataLayout;
use convoy_datasets::LayoutChoices;

#[derive(Debug, Subcommand)]
pub(crate) enum DataCommand {
    /// Decode every image, and list those that fail.
    Check(CheckArguments),
    /// Write an index beside each tar shard, so that streamed jobs need not read all shards first.
    Index(IndexArguments),
    /// Pack images into tar shards (WebDataset), which file servers and other loaders read faster.
    Pack(PackArguments),
    /// Render a spec's samples as the model receives them, with their classes, masks and boxes.
    Show(ShowDataArguments),
}

/// Chooses among several ways to read a dataset.
#[derive(Debug, Args)]
pub(crate) struct LayoutArguments {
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

impl LayoutArguments {
    pub(crate) fn is_set(&self) -> bool {
        self.layout.is_some() || self.labels.is_some() || !self.column.is_empty()
    }

    pub(crate) fn choices(&self) -> LayoutChoices {
        LayoutChoices {
            layout: self.layout,
            labels: self.labels.clone(),
            columns: self.column.clone(),
            ..LayoutChoices::default()
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct CheckArguments {
    /// The dataset, in any form that `convoy new` accepts.
    pub(crate) folder: PathBuf,
    #[command(flatten)]
    pub(crate) reading: LayoutArguments,
}

#[derive(Debug, Args)]
pub(crate) struct IndexArguments {
    /// A folder of tar shards on this machine, or a folder or pattern in a bucket.
    pub(crate) shards: PathBuf,
    /// Index the samples for a script that decodes them itself (`data.format = "raw"`).
    #[arg(long)]
    pub(crate) raw: bool,
    /// Rebuild existing indexes too, for example after an edit that kept a shard's size.
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PackArguments {
    /// The dataset, in any form that `convoy new` accepts.
    pub(crate) folder: PathBuf,
    #[command(flatten)]
    pub(crate) reading: LayoutArguments,
    /// Folder to write the shards to.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) out: PathBuf,
    /// Size of a shard, in megabytes.
    #[arg(long, value_name = "MB", default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) shard_mb: u64,
    /// Scale larger images down to this longest side, in pixels: about 400 is enough for training
    /// with 224, and loads faster.
    #[arg(long, value_name = "PX", value_parser = clap::value_parser!(u32).range(16..=50_000))]
    pub(crate) longest_side: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct ShowDataArguments {
    /// The job spec, a TOML file.
    pub(crate) spec: PathBuf,
    /// The split to draw from; training samples are augmented.
    #[arg(long, value_enum, default_value_t = SplitName::Train)]
    pub(crate) split: SplitName,
    /// How many samples to draw.
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) count: u32,
    /// Seed for choosing and augmenting the samples [default: training.seed].
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// The PNG file to write [default: NAME-SPLIT.png, with the name of the job].
    #[arg(long, value_name = "FILE", value_parser = png_file)]
    pub(crate) out: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SplitName {
    Train,
    Test,
    Validation,
}

/// Rejects other extensions, which are probably mistakes and could overwrite the spec.
fn png_file(text: &str) -> Result<PathBuf, &'static str> {
    match text.to_lowercase().ends_with(".png") {
        true => Ok(text.into()),
        false => Err("the output is a PNG image, so the file name must end with .png"),
    }
}
