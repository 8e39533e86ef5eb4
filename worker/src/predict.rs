//! The computation behind `convoy predict` and `convoy evaluate`: runs a trained model over samples,
//! and reports a line of JSON for each.

mod answers;
mod divergence;
mod exchange;
mod pictures;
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
use convoy_metrics::MetricAccumulator;
use convoy_torch::DeviceType;
use convoy_training::MetricSums;
use convoy_training::model::{self, Inference, Model};
use tch::Tensor;

use crate::line;
use exchange::Exchange;
use pictures::Pictures;
use review::Reviewer;
use samples::{Sample, Samples};
use spatial::OriginalTally;

#[derive(Clone, Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub(crate) struct PredictArguments {
    /// A model that `convoy checkpoint export` wrote.
    #[arg(long)]
    model: PathBuf,
    /// Images, folders or manifests.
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
    /// What `convoy export` needs.
    #[arg(long)]
    exchange: Option<Exchange>,
    /// Only check that the outputs are finite.
    #[arg(long)]
    probe: bool,
    /// Where masks, boxes and Grad-CAM are drawn.
    #[arg(long)]
    draw: Option<PathBuf>,
    /// Where masks are saved, with the indexes of their classes.
    #[arg(long)]
    masks: Option<PathBuf>,
    /// Refuse a network that predicts no boxes.
    #[arg(long)]
    needs_boxes: bool,
    /// Draw Grad-CAM.
    #[arg(long)]
    explain: bool,
    /// Boxes with a lower score are left out.
    #[arg(long, default_value_t = 0.0)]
    min_score: f32,
    /// Compute on the first GPU that CUDA_VISIBLE_DEVICES shows.
    #[arg(long)]
    gpu: bool,
    /// The process that must outlive this one.
    #[arg(long)]
    pub(crate) parent_pid: Option<u32>,
}

struct Predictor<'a> {
    arguments: &'a PredictArguments,
    processor: DeviceType,
    model: Model,
    trained: TrainedModel,
    pictures: Option<Pictures>,
    masks: Option<Pictures>,
    /// The standard metrics; present in an evaluation.
    tally: Option<MetricAccumulator>,
    original: Option<OriginalTally>,
    reviewer: Option<Reviewer>,
    /// Present in an evaluation of a network with custom metrics.
    custom: Option<MetricSums>,
}

/// Reports an error as the last line, for `convoy` to show.
pub(crate) fn serve(arguments: &PredictArguments) -> anyhow::Result<()> {
    let outcome = match arguments.probe {
        true => divergence::probe(arguments),
        false => Predictor::load(arguments).and_then(Predictor::run),
    };
    outcome.or_else(|error| line::tell(&PredictReply::Failed(format!("{error:#}"))))
}

impl<'a> Predictor<'a> {
    fn load(arguments: &'a PredictArguments) -> anyhow::Result<Self> {
        let processor = prepare_processor(arguments.gpu)?;
        let file = &arguments.model;
        let trained = WeightsFile::open(file)?.trained_model()?;
        let spec = trained.model_spec(file);
        let shape = match convoy_network::model_task(&spec)?.map(|task| task.images) {
            Some([channels, height, width]) => ImageShape {
                channels,
                height,
                width,
            },
            None => ImageReader::new(&trained.images)?.shape(),
        };
        let mut model = model::build(&spec, shape, 0).map_err(divergence::load_error)?;
        model.registry.move_to(processor.device())?;
        if !processor.is_gpu() {
            model.prefer_channels_last()?;
        }
        let is_whole = model
            .starting_weights
            .iter()
            .all(|start| start.fit.new_layers.is_none());
        ensure!(
            is_whole,
            "{} lacks weights of its last layer",
            file.display()
        );
        let custom = MetricSums::for_model(&model, processor)
            .filter(|_| arguments.evaluate && arguments.exchange.is_none());
        check(arguments, &model, custom.is_some())?;
        Ok(Self {
            pictures: arguments.draw.as_deref().map(Pictures::new).transpose()?,
            tally: arguments
                .evaluate
                .then(|| MetricAccumulator::new(&model.task)),
            masks: arguments.masks.as_deref().map(Pictures::new).transpose()?,
            original: arguments.evaluate.then(|| OriginalTally::new(&model.task)),
            reviewer: arguments
                .review
                .as_ref()
                .and_then(|_| Reviewer::new(&model.task, &trained)),
            custom,
            arguments,
            processor,
            model,
            trained,
        })
    }

    fn run(mut self) -> anyhow::Result<()> {
        if self.arguments.exchange == Some(Exchange::Noise) {
            self.send_noise()?;
            return line::tell(&PredictReply::Finished(Vec::new()));
        }
        let mut warnings = Vec::new();
        let sources = Samples::open(
            self.arguments,
            &self.model.task,
            &self.trained,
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
            return line::tell(&PredictReply::Finished(Vec::new()));
        }
        line::tell(&PredictReply::Started {
            samples: sources.iter().map(Samples::len).sum(),
            is_classifier: self.model.task.is_classifier,
            class_names: self.trained.classes.clone(),
        })?;
        for source in &sources {
            for batch in source.batches() {
                self.predict(source, &batch)?;
            }
        }
        if let Some((reviewer, folder)) = self.reviewer.as_ref().zip(self.arguments.review.as_ref())
        {
            line::tell(&PredictReply::Review(reviewer.finish(folder)?))?;
        }
        let mut metrics = self.tally.map_or(Vec::new(), |tally| tally.results());
        for mut custom in self.custom.iter().flat_map(MetricSums::results) {
            // A classifier may have its own `f1`.
            if metrics.iter().any(|standard| standard.name == custom.name) {
                custom.name.insert_str(0, "custom.");
            }
            metrics.push(custom);
        }
        metrics.extend(self.original.iter().flat_map(OriginalTally::results));
        line::tell(&PredictReply::Finished(metrics))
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
        let Inference { rows, not_finite } = self.rows(&readable)?;
        let not_finite = Vec::from_iter(not_finite.into_iter().map(|row| readable[row].0));
        if let Some(index) = not_finite.first() {
            self.check_on_noise()?;
            ensure!(
                !self.arguments.evaluate,
                "the model's outputs are not finite for {:?}: check its values, or take an earlier checkpoint with --step or --best",
                source.path(*index)
            );
        }
        let width = rows.len() / readable.len().max(1);
        let mut rows = rows.chunks(width.max(1));
        for (index, sample) in batch {
            let (file, label) = (source.path(*index), source.label(*index));
            let mut predicted = SamplePrediction {
                file_name: file.display().to_string(),
                size: None,
                targets: BTreeMap::new(),
                error: sample.as_ref().err().cloned(),
            };
            if not_finite.contains(index) {
                rows.next();
                predicted.error = Some("the model's outputs are not finite for it".to_owned());
            } else if let Ok(sample) = sample {
                let row = rows.next().unwrap_or_default();
                // An evaluation shows single samples only where they have a label.
                if !self.arguments.evaluate || label.is_some() {
                    self.answer(row, source, *index, &mut predicted)?;
                }
                if let Some((original, table)) = self.original.as_mut().zip(source.table()) {
                    original.add(table, *index, row)?;
                }
                if let Some(reviewer) = &mut self.reviewer {
                    reviewer.add(&predicted.file_name, sample, row);
                }
                if self.arguments.explain {
                    self.explain(&sample.image, &file)?;
                }
            }
            line::tell(&PredictReply::Sample { label, predicted })?;
        }
        Ok(())
    }

    /// A row of predictions for each sample. An evaluation also adds them to its metrics.
    fn rows(&mut self, samples: &[(usize, &Sample)]) -> anyhow::Result<Inference> {
        let Some((_, first)) = samples.first() else {
            return Ok(Inference::default());
        };
        let (mut images, mut fields) = (Vec::new(), vec![Vec::new(); first.fields.len()]);
        for (_, sample) in samples {
            images.extend(&sample.image);
            for (all, own) in fields.iter_mut().zip(&sample.fields) {
                all.extend(own);
            }
        }
        let inference = match self.arguments.exchange {
            Some(_) => Inference {
                rows: self.ask_for_rows(samples.len(), &images, &fields)?,
                not_finite: Vec::new(),
            },
            None => self
                .model
                .predict(&self.tensor(&images)?, &fields, self.custom.as_mut())?,
        };
        if let Some(tally) = &mut self.tally {
            let indexes: Vec<u64> = samples.iter().map(|(index, _)| *index as u64).collect();
            tally.add(&indexes, &inference.rows, &fields);
        }
        Ok(inference)
    }

    fn tensor(&self, images: &[f32]) -> anyhow::Result<Tensor> {
        let [channels, height, width] = self.model.task.images.map(|side| side as i64);
        let images = Tensor::f_from_slice(images)?.f_view([-1, channels, height, width])?;
        Ok(images.f_to_device(self.processor.device())?)
    }

    /// Saves what the network saw, with Grad-CAM over it.
    fn explain(&mut self, image: &[f32], file: &Path) -> anyhow::Result<()> {
        let heat = self.model.explain(&self.tensor(image)?)?;
        let heat = heat.context("--explain needs a network whose answer comes from feature maps by pooling or flatten(), as a CNN's does")?;
        let (shape, input) = (self.model.task.images, &self.trained.images);
        let mut drawing = Drawing::from_normalised(image, shape, &input.mean, &input.std);
        drawing.draw_heatmap(&heat, shape[2]);
        if let Some(pictures) = &mut self.pictures {
            drawing.save(&pictures.path(file, "gradcam"))?;
        }
        Ok(())
    }
}

/// A GPU computes as in `"bitwise"`: in full f32, with the same answers each time.
fn prepare_processor(gpu: bool) -> anyhow::Result<DeviceType> {
    if !gpu {
        return Ok(DeviceType::Cpu);
    }
    crate::check::library(DeviceType::Gpu)?;
    convoy_torch::use_deterministic_kernels(true)?;
    convoy_torch::check_kernels(DeviceType::Gpu.device())?;
    Ok(DeviceType::Gpu)
}

/// Whether the model can do what is asked.
fn check(arguments: &PredictArguments, model: &Model, has_metrics: bool) -> anyhow::Result<()> {
    let task = &model.task;
    let needs_only_outputs = arguments.probe || arguments.exchange == Some(Exchange::Noise);
    ensure!(
        has_metrics || !task.predictions.is_empty() || needs_only_outputs,
        "the network predicts nothing: give its module a method predict(outputs) before it is exported"
    );
    ensure!(
        task.is_classifier || !arguments.explain,
        "--explain is for classifiers of images; this network declares inputs or targets"
    );
    let kinds = || task.predictions.iter().filter_map(|one| task.kind_of(one));
    ensure!(
        !arguments.needs_boxes || kinds().any(|kind| matches!(kind, FieldKind::Boxes { .. })),
        "this network predicts no boxes: choose another --output than coco"
    );
    let is_mask =
        |kind: &FieldKind| matches!(kind, FieldKind::Mask { .. } | FieldKind::Instances { .. });
    ensure!(
        arguments.masks.is_none() || kinds().any(is_mask),
        "this network predicts no masks: leave --masks out"
    );
    let is_drawn = kinds().any(|kind| task.shape(kind).len() > 1);
    let refusal = match task.is_classifier {
        true => "a classifier has no masks or boxes to draw: add --explain for Grad-CAM",
        false => "this network predicts no masks, boxes or images: leave --draw out",
    };
    ensure!(
        arguments.draw.is_none() || arguments.explain || is_drawn,
        refusal
    );
    Ok(())
}
