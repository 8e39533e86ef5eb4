//! The computation behind `convoy predict` and `convoy evaluate`, which start this worker as a
//! child process. It runs a trained model over samples, and prints one line of JSON per sample.

mod decoding;
mod divergence;
mod exchange;
mod image_dir;
mod review;
mod samples;
mod spatial;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use convoy_checkpoint::WeightsFile;
use convoy_common::task::FieldKind;
use convoy_common::trained::{PredictReply, SamplePrediction, TrainedModel};
use convoy_data::{Drawing, ImageReader, ImageShape};
use convoy_graph_training::MetricSums;
use convoy_graph_training::model::{self, Inference, Model};
use convoy_metrics::MetricAccumulator;
use convoy_runtime::json_lines;
use convoy_torch::DeviceType;
use tch::Tensor;

use exchange::Exchange;
use image_dir::ImageDir;
use review::Reviewer;
use samples::{Sample, Samples};
use spatial::OriginalSizeMetrics;

#[derive(Clone, Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub(crate) struct PredictArguments {
    /// A model that `convoy checkpoint export` wrote.
    #[arg(long)]
    model: PathBuf,
    /// Images, folders or manifests. With --evaluate, a JSON file that selects a dataset split.
    #[arg(long)]
    data: Vec<PathBuf>,
    /// Read the targets too, and report metrics.
    #[arg(long)]
    evaluate: bool,
    /// Report the confusions of an evaluation, and draw its worst mistakes into this folder.
    #[arg(long, requires = "evaluate")]
    review: Option<PathBuf>,
    /// Write the warnings about the data into this file as JSON, instead of printing them.
    #[arg(long, requires = "evaluate")]
    warnings: Option<PathBuf>,
    /// Exchange tensors with `convoy export` in this mode.
    #[arg(long)]
    exchange: Option<Exchange>,
    /// Only check that the model's outputs are finite.
    #[arg(long)]
    probe: bool,
    /// The folder for drawings of masks, boxes and Grad-CAM.
    #[arg(long)]
    draw: Option<PathBuf>,
    /// The folder for masks, saved as class indexes.
    #[arg(long)]
    masks: Option<PathBuf>,
    /// Fail if the model does not predict boxes.
    #[arg(long)]
    needs_boxes: bool,
    /// Draw Grad-CAM.
    #[arg(long)]
    explain: bool,
    /// Omit boxes whose score is below this.
    #[arg(long, default_value_t = 0.0)]
    min_score: f32,
    /// Compute on the first GPU that CUDA_VISIBLE_DEVICES shows.
    #[arg(long)]
    gpu: bool,
    /// Exit when the process with this pid dies.
    #[arg(long)]
    pub(crate) parent_pid: Option<u32>,
}

struct Predictor<'a> {
    arguments: &'a PredictArguments,
    device_type: DeviceType,
    model: Model,
    metadata: TrainedModel,
    draw_dir: Option<ImageDir>,
    mask_dir: Option<ImageDir>,
    /// The standard metrics; present in an evaluation.
    standard_metrics: Option<MetricAccumulator>,
    original_metrics: Option<OriginalSizeMetrics>,
    reviewer: Option<Reviewer>,
    /// Present in an evaluation of a network with custom metrics.
    custom_metrics: Option<MetricSums>,
}

/// Runs the command. An error is sent as the last reply, for `convoy` to display.
pub(crate) fn serve(arguments: &PredictArguments) -> anyhow::Result<()> {
    let outcome = match arguments.probe {
        true => divergence::probe(arguments),
        false => Predictor::load(arguments).and_then(Predictor::run),
    };
    outcome.or_else(|error| {
        json_lines::send(&PredictReply::Failed(
            convoy_runtime::diagnose_error(&error).to_string(),
        ))
    })
}

impl<'a> Predictor<'a> {
    fn load(arguments: &'a PredictArguments) -> anyhow::Result<Self> {
        let device_type = prepare_device(arguments.gpu)?;
        let file = &arguments.model;
        let metadata = WeightsFile::open(file)?.trained_model()?;
        let spec = metadata.model_spec(file);
        // The input shape comes from the model's task if it declares one, and otherwise from the
        // stored image settings.
        let shape = match convoy_network::model_task(&spec)?.map(|task| task.images) {
            Some([channels, height, width]) => ImageShape {
                channels,
                height,
                width,
            },
            None => ImageReader::new(&metadata.images)?.shape(),
        };
        let mut model = model::build(&spec, shape, 0).map_err(divergence::load_error)?;
        model.registry.move_to(device_type.device())?;
        if !device_type.is_gpu() {
            model.prefer_channels_last()?;
        }
        let has_all_weights = model
            .starting_weights
            .iter()
            .all(|start| start.fit.new_layers.is_none());
        ensure!(
            has_all_weights,
            "{} has no weights for the model's last layer",
            file.display()
        );
        let custom_metrics = MetricSums::for_model(&model, device_type)
            .filter(|_| arguments.evaluate && arguments.exchange.is_none());
        check_arguments(arguments, &model, custom_metrics.is_some())?;
        Ok(Self {
            draw_dir: arguments.draw.as_deref().map(ImageDir::new).transpose()?,
            standard_metrics: arguments
                .evaluate
                .then(|| MetricAccumulator::new(&model.task)),
            mask_dir: arguments.masks.as_deref().map(ImageDir::new).transpose()?,
            original_metrics: arguments
                .evaluate
                .then(|| OriginalSizeMetrics::new(&model.task)),
            reviewer: arguments
                .review
                .as_ref()
                .and_then(|_| Reviewer::new(&model.task, &metadata)),
            custom_metrics,
            arguments,
            device_type,
            model,
            metadata,
        })
    }

    /// Sends `Started`, one reply per sample, and `Finished` with the metrics. The noise and
    /// calibration modes of `--exchange` send tensors instead.
    fn run(mut self) -> anyhow::Result<()> {
        if self.arguments.exchange == Some(Exchange::Noise) {
            self.send_noise()?;
            return json_lines::send(&PredictReply::Finished(Vec::new()));
        }
        let mut warnings = Vec::new();
        let sources = Samples::open(
            self.arguments,
            &self.model.task,
            &self.metadata,
            &mut warnings,
        )?;
        match &self.arguments.warnings {
            Some(file) => {
                convoy_files::replace(file, |writer| Ok(serde_json::to_writer(writer, &warnings)?))?
            }
            None => warnings.iter().for_each(convoy_output::eprint_line),
        }
        if self.arguments.exchange == Some(Exchange::Calibration) {
            sources
                .iter()
                .try_for_each(|source| self.send_calibration(source))?;
            return json_lines::send(&PredictReply::Finished(Vec::new()));
        }
        json_lines::send(&PredictReply::Started {
            samples: sources.iter().map(Samples::len).sum(),
            is_classifier: self.model.task.is_classifier,
            class_names: self.metadata.classes.clone(),
        })?;
        for source in &sources {
            for batch in source.batches() {
                self.predict(source, &batch)?;
            }
        }
        if let Some((reviewer, folder)) = self.reviewer.as_ref().zip(self.arguments.review.as_ref())
        {
            json_lines::send(&PredictReply::Review(reviewer.finish(folder)?))?;
        }
        let mut metrics = self
            .standard_metrics
            .map_or(Vec::new(), |accumulator| accumulator.results());
        for mut metric in self.custom_metrics.iter().flat_map(MetricSums::results) {
            // Rename a custom metric that has a standard name, such as a classifier's own `f1`.
            if metrics.iter().any(|standard| standard.name == metric.name) {
                metric.name.insert_str(0, "custom.");
            }
            metrics.push(metric);
        }
        metrics.extend(
            self.original_metrics
                .iter()
                .flat_map(OriginalSizeMetrics::results),
        );
        json_lines::send(&PredictReply::Finished(metrics))
    }

    /// Reports each sample of a batch, in order.
    fn predict(
        &mut self,
        source: &Samples,
        batch: &[(usize, Result<Sample, String>)],
    ) -> anyhow::Result<()> {
        let readable = batch
            .iter()
            .filter_map(|(index, sample)| Some((*index, sample.as_ref().ok()?)));
        let readable = Vec::from_iter(readable);
        let Inference { rows, not_finite } = self.infer(&readable)?;
        // Convert row numbers within `readable` to sample indexes.
        let not_finite = Vec::from_iter(not_finite.into_iter().map(|row| readable[row].0));
        if let Some(index) = not_finite.first() {
            // If random input also gives non-finite outputs, the model has diverged. Otherwise this
            // sample is at fault.
            self.check_on_noise()?;
            ensure!(
                !self.arguments.evaluate,
                "the model's outputs are not finite (NaN or infinity) for {:?}; check that \
                 sample's values, or use an earlier checkpoint with --step or --best",
                source.path(*index)
            );
        }
        // `rows` has one row for each readable sample, including those with non-finite outputs.
        let width = rows.len() / readable.len().max(1);
        let mut rows = rows.chunks(width.max(1));
        for (index, sample) in batch {
            let (file, label) = (source.path(*index), source.label(*index));
            let mut sample_prediction = SamplePrediction {
                file_name: file.display().to_string(),
                size: None,
                targets: BTreeMap::new(),
                error: sample.as_ref().err().cloned(),
            };
            if not_finite.contains(index) {
                // Skip this sample's row, so that the later rows still match their samples.
                rows.next();
                sample_prediction.error =
                    Some("the model's outputs are not finite for this sample".to_owned());
            } else if let Ok(sample) = sample {
                let row = rows.next().unwrap_or_default();
                // An evaluation reports per-sample predictions only for labelled samples.
                if !self.arguments.evaluate || label.is_some() {
                    self.decode_row(row, source, *index, &mut sample_prediction)?;
                }
                if let Some((original_metrics, table)) =
                    self.original_metrics.as_mut().zip(source.table())
                {
                    original_metrics.add(table, *index, row)?;
                }
                if let Some(reviewer) = &mut self.reviewer {
                    reviewer.add(&sample_prediction.file_name, sample, row);
                }
                if self.arguments.explain {
                    self.explain(&sample.image, &file)?;
                }
            }
            json_lines::send(&PredictReply::Sample {
                label,
                predicted: sample_prediction,
            })?;
        }
        Ok(())
    }

    /// Computes one row of predictions per sample. In an evaluation, also updates the metrics.
    fn infer(&mut self, samples: &[(usize, &Sample)]) -> anyhow::Result<Inference> {
        let Some((_, first)) = samples.first() else {
            return Ok(Inference::default());
        };
        let (mut images, mut fields) = (Vec::new(), vec![Vec::new(); first.fields.len()]);
        for (_, sample) in samples {
            images.extend(&sample.image);
            for (batch_values, values) in fields.iter_mut().zip(&sample.fields) {
                batch_values.extend(values);
            }
        }
        let inference = match self.arguments.exchange {
            Some(_) => Inference {
                rows: self.request_rows(samples.len(), &images, &fields)?,
                not_finite: Vec::new(),
            },
            None => self.model.predict(
                &self.tensor(&images)?,
                &fields,
                self.custom_metrics.as_mut(),
            )?,
        };
        if let Some(standard_metrics) = &mut self.standard_metrics {
            let indexes: Vec<u64> = samples.iter().map(|(index, _)| *index as u64).collect();
            standard_metrics.add(&indexes, &inference.rows, &fields);
        }
        Ok(inference)
    }

    fn tensor(&self, images: &[f32]) -> anyhow::Result<Tensor> {
        let [channels, height, width] = self.model.task.images.map(|side| side as i64);
        let images = Tensor::f_from_slice(images)?.f_view([-1, channels, height, width])?;
        Ok(images.f_to_device(self.device_type.device())?)
    }

    /// Saves the network's input image with a Grad-CAM overlay.
    fn explain(&mut self, image: &[f32], file: &Path) -> anyhow::Result<()> {
        let heatmap = self.model.explain(&self.tensor(image)?)?;
        let heatmap = heatmap.context("--explain needs a CNN-style model, whose output is computed from feature maps by pooling or flatten()")?;
        let (shape, input) = (self.model.task.images, &self.metadata.images);
        let mut drawing = Drawing::from_normalised(image, shape, &input.mean, &input.std);
        drawing.draw_heatmap(&heatmap, shape[2]);
        if let Some(dir) = &mut self.draw_dir {
            drawing.save(&dir.unique_path(file, "gradcam"))?;
        }
        Ok(())
    }
}

/// Selects the device. A GPU is set up as for `"bitwise"`: full f32 and deterministic kernels.
fn prepare_device(gpu: bool) -> anyhow::Result<DeviceType> {
    if !gpu {
        return Ok(DeviceType::Cpu);
    }
    crate::check::load_libtorch(DeviceType::Gpu)?;
    convoy_torch::use_deterministic_kernels(true)?;
    convoy_torch::check_kernels(DeviceType::Gpu.device())?;
    Ok(DeviceType::Gpu)
}

/// Checks that the model supports the requested options.
fn check_arguments(
    arguments: &PredictArguments,
    model: &Model,
    has_metrics: bool,
) -> anyhow::Result<()> {
    let task = &model.task;
    let needs_only_outputs = arguments.probe || arguments.exchange == Some(Exchange::Noise);
    ensure!(
        has_metrics || !task.predictions.is_empty() || needs_only_outputs,
        "the model does not define predictions: add a predict(outputs) method to the module and export it again"
    );
    ensure!(
        task.is_classifier || !arguments.explain,
        "--explain supports only image classifiers, but this model has custom inputs or targets"
    );
    let kinds = || {
        task.predictions
            .iter()
            .filter_map(|prediction| task.kind_of(prediction))
    };
    ensure!(
        !arguments.needs_boxes || kinds().any(|kind| matches!(kind, FieldKind::Boxes { .. })),
        "this model predicts no boxes, which --output coco requires: choose another format"
    );
    let is_mask =
        |kind: &FieldKind| matches!(kind, FieldKind::Mask { .. } | FieldKind::Instances { .. });
    ensure!(
        arguments.masks.is_none() || kinds().any(is_mask),
        "this model predicts no masks: remove --masks"
    );
    // Predictions with more than one dimension can be drawn.
    let is_drawn = kinds().any(|kind| task.shape(kind).len() > 1);
    let message = match task.is_classifier {
        true => {
            "a classifier has no masks or boxes to draw; add --explain to draw Grad-CAM heatmaps"
        }
        false => "this model predicts no masks, boxes or images: remove --draw",
    };
    ensure!(
        arguments.draw.is_none() || arguments.explain || is_drawn,
        message
    );
    Ok(())
}
