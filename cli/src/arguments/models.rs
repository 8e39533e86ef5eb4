//! Arguments of `convoy new`, `model`, `predict`, `evaluate` and `export`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use convoy_cli::settings::{Setting, SparesFlag};
use convoy_common::limits::MAX_DATA_SHARDS;
use convoy_common::scheduling::WorkerRange;
use convoy_common::spec::{BoxFormat, TaskName};

use crate::checkpoints::ModelArgument;

#[derive(Debug, Args)]
pub(crate) struct NewArguments {
    /// The dataset: a folder, a zip or tar archive, a table or annotation file, or a URL. Its
    /// layout is detected automatically. Or a .py file with your own PyTorch code.
    pub(crate) folder: PathBuf,
    /// File to write; by default it is named after the dataset or script, in the current folder.
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Train this network from `convoy model export` instead of a pretrained ResNet-18.
    #[arg(long, value_name = "FILE")]
    pub(crate) network: Option<PathBuf>,
    /// The task: classification, multi_label, detection or segmentation; by default inferred from
    /// the labels.
    #[arg(long, value_name = "NAME", conflicts_with = "network")]
    pub(crate) task: Option<TaskName>,
    /// The value of unlabelled pixels in mask files, if it is not 255.
    #[arg(long, value_name = "VALUE", conflicts_with = "network")]
    pub(crate) ignore_index: Option<u16>,
    /// What the four numbers of a box are, if the data does not show it: xywh, xyxy or cxcywh.
    #[arg(long, value_name = "FORMAT", value_parser = parse_box_format)]
    pub(crate) box_format: Option<BoxFormat>,
    /// Train all layers of the pretrained network. Slower, but helps especially with images unlike
    /// ImageNet's.
    #[arg(long)]
    pub(crate) all_layers: bool,
    #[command(flatten)]
    pub(crate) reading: super::LayoutArguments,
    /// Leave out the samples whose files are missing or can't be decoded.
    #[arg(long)]
    pub(crate) skip_broken: bool,
    /// Stream the images at a URL during training; by default they are streamed only if they would
    /// not fit on this machine.
    #[arg(long)]
    pub(crate) stream: bool,
    /// Download the data at a URL, regardless of its size.
    #[arg(long, conflicts_with = "stream")]
    pub(crate) no_stream: bool,
    /// Choose the data shards, batch size and learning rate for this many workers, or for a range;
    /// the job can't use more workers than that.
    /// For a script, the default is 1, and each worker gets the script's batch.
    #[arg(long, value_name = "N|MIN:MAX", value_parser = parse_worker_range)]
    pub(crate) workers: Option<WorkerRange>,
    #[command(flatten)]
    pub(crate) spares: SparesFlag,
    /// Choose the batch size and precision for one GPU per worker, or check a script on a GPU.
    #[arg(long, requires = "workers")]
    pub(crate) gpus: bool,
    /// For a script without dataset(): feed it this dataset through Convoy's readers. If the script
    /// defines decode(sample), this is a folder, pattern or URL of tar shards or Parquet files.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) data: Option<PathBuf>,
    /// For a script: set this key in the spec, such as training.epochs=30, training.global_batch=8
    /// or python.parameters.root=/data. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub(crate) settings: Vec<Setting>,
    /// The Python for a job with a script; by default CONVOY_PYTHON, or else the active one.
    #[arg(long, value_name = "PATH")]
    pub(crate) python: Option<PathBuf>,
    /// For a script: its own command line, which the spec keeps as python.arguments.
    #[arg(last = true, value_name = "ARGUMENT")]
    pub(crate) script_arguments: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ModelCommand {
    /// Write a PyTorch network as a file that Convoy trains.
    ///
    /// SOURCE is a Python file with a function `model` that returns a torch.nn.Module, or a network
    /// from a library: timm:resnet50.a1_in1k, torchvision:efficientnet_b0,
    /// hf:facebook/dinov2-small. For the name of a built-in network, its Python source is written
    /// for you to edit.
    Export(NetworkArguments),
}

#[derive(Debug, Args)]
pub(crate) struct NetworkArguments {
    /// A Python file, or LIBRARY:NAME.
    pub(crate) source: String,
    /// The file to write.
    #[arg(short, long, value_name = "FILE")]
    pub(crate) out: PathBuf,
    /// Overwrite an existing file.
    #[arg(long)]
    pub(crate) force: bool,
    /// Number of classes; by default as many as the network has.
    #[arg(long, value_name = "N")]
    pub(crate) classes: Option<u32>,
    /// Height and width of the images in pixels, as 224 or 224x320; by default the network's native
    /// size.
    #[arg(long)]
    pub(crate) size: Option<String>,
    /// 1 for grey images, 3 for colour, up to 16 for multispectral ones.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=convoy_common::spec::MAX_CHANNELS as i64))]
    pub(crate) channels: Option<u32>,
    /// Use random weights instead of pretrained ones.
    #[arg(long)]
    pub(crate) untrained: bool,
    /// Seed for the random weights.
    #[arg(long, default_value_t = 0)]
    pub(crate) seed: u32,
    /// A Python with PyTorch 2.11.0; by default the active environment's.
    #[arg(long, value_name = "FILE")]
    pub(crate) python: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct PredictArguments {
    #[command(flatten)]
    pub(crate) model: ModelArgument,
    /// Image files, or folders of them; a manifest for a network with named inputs.
    #[arg(required = true, value_name = "IMAGE")]
    pub(crate) images: Vec<PathBuf>,
    /// Draw masks and boxes over the images, as PNG files in this folder.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) draw: Option<PathBuf>,
    /// Write masks into this folder, as PNG files of the images' size whose pixels are the indexes
    /// of classes.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) masks: Option<PathBuf>,
    /// Draw the regions that determined a classifier's prediction (Grad-CAM), into the --draw
    /// folder or `explained`.
    #[arg(long)]
    pub(crate) explain: bool,
    /// Leave out boxes with a lower score.
    #[arg(long, value_name = "SCORE", default_value_t = 0.3)]
    pub(crate) min_score: f32,
    /// Run on the first GPU in CUDA_VISIBLE_DEVICES.
    #[arg(long)]
    pub(crate) gpu: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = PredictionFormat::Table)]
    pub(crate) output: PredictionFormat,
}

#[derive(Debug, Args)]
pub(crate) struct EvaluateArguments {
    #[command(flatten)]
    pub(crate) model: ModelArgument,
    /// A dataset that `convoy new` accepts, or a job spec. If it has splits, the test split is
    /// used.
    #[arg(long, value_name = "FOLDER|FILE")]
    pub(crate) data: PathBuf,
    /// Also write an HTML page with the confusion matrix, precision and recall by class, and the
    /// worst mistakes.
    #[arg(long, value_name = "FILE.html")]
    pub(crate) report: Option<PathBuf>,
    /// Run on the first GPU in CUDA_VISIBLE_DEVICES.
    #[arg(long)]
    pub(crate) gpu: bool,
    /// Output format; csv has one row per image for a classifier, otherwise one per metric.
    #[arg(short, long, value_enum, default_value_t = ResultFormat::Table)]
    pub(crate) output: ResultFormat,
}

#[derive(Debug, Args)]
pub(crate) struct ExportModelArguments {
    #[command(flatten)]
    pub(crate) model: ModelArgument,
    /// The file to write: .onnx, .pt2 or .safetensors.
    #[arg(short, long, value_name = "FILE")]
    pub(crate) out: PathBuf,
    /// Overwrite an existing file.
    #[arg(long)]
    pub(crate) force: bool,
    /// For a detector, add an output with the boxes that non-maximum suppression keeps.
    #[arg(long)]
    pub(crate) nms: bool,
    /// Quantise an ONNX file to 8 bits, and report its size, speed and metrics.
    #[arg(long)]
    pub(crate) int8: bool,
    /// The dataset or job spec whose training split calibrates --int8; by default that of the run.
    #[arg(long, value_name = "FOLDER|FILE", requires = "int8")]
    pub(crate) data: Option<PathBuf>,
    /// A Python with PyTorch 2.11.0; by default the active environment's.
    #[arg(long, value_name = "FILE")]
    pub(crate) python: Option<PathBuf>,
}

/// The output format of `convoy evaluate`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ResultFormat {
    /// A human-readable table.
    Table,
    /// Machine-readable JSON output.
    Json,
    /// CSV, for spreadsheets.
    Csv,
}

/// The output format of `convoy predict`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PredictionFormat {
    /// A human-readable table.
    Table,
    /// Machine-readable JSON output.
    Json,
    /// CSV, for spreadsheets.
    Csv,
    /// Boxes as COCO JSON, for labelling tools and pycocotools.
    Coco,
}

fn parse_worker_range(text: &str) -> anyhow::Result<WorkerRange> {
    let workers: WorkerRange = text.parse()?;
    anyhow::ensure!(
        workers.max <= MAX_DATA_SHARDS,
        "a job can have at most {MAX_DATA_SHARDS} workers"
    );
    Ok(workers)
}

fn parse_box_format(name: &str) -> serde_json::Result<BoxFormat> {
    serde_json::from_value(name.into())
}
