//! Builds the confusion matrix of an evaluation, and draws the samples with the worst mistakes.

use std::ops::Range;
use std::path::Path;

use convoy_common::task::{FieldKind, Task};
use convoy_common::trained::{Mistake, Review, ReviewUnit, TrainedModel};
use convoy_data::Drawing;
use convoy_metrics::{Confusions, boxes, confident_detections, confusions};

use super::samples::Sample;
use super::spatial::{class_label, draw_boxes};

/// How many mistakes are drawn. This fills a few screens, and keeps a report to a few megabytes.
const MAX_MISTAKES: usize = 24;
/// Drawings are scaled so that their longer side has this length.
const SIDE_PX: u32 = 320;

/// Collects the confusions and worst mistakes for the first of the model's predictions that has
/// classes.
pub(super) struct Reviewer {
    kind: FieldKind,
    /// The prediction's range within a row.
    range: Range<usize>,
    /// The index of the prediction's target in `Sample::fields`.
    field: usize,
    shape: [usize; 3],
    model: TrainedModel,
    /// The confusion matrix of all samples so far.
    cells: Confusions,
    /// Sorted by descending severity.
    worst: Vec<Candidate>,
}

struct Candidate {
    severity: f64,
    file_name: String,
    summary: String,
    image: Vec<f32>,
    target: Vec<f32>,
    predicted: Vec<f32>,
}

impl Reviewer {
    /// None if no prediction has classes.
    pub(super) fn new(task: &Task, model: &TrainedModel) -> Option<Self> {
        task.prediction_ranges().find_map(|(prediction, range)| {
            let kind = task.kind_of(prediction)?.clone();
            // Skip this prediction if its kind has no classes: `confusions` then returns `None`.
            confusions(&kind, &[], &[], 0)?;
            Some(Self {
                kind,
                range,
                field: task.inputs.len() + task.target_of(prediction)?,
                shape: task.images,
                model: model.clone(),
                cells: Confusions::new(),
                worst: Vec::new(),
            })
        })
    }

    /// Adds one sample. `row` holds all of the model's predictions for it.
    pub(super) fn add(&mut self, file_name: &str, sample: &Sample, row: &[f32]) {
        let (predicted, target) = (&row[self.range.clone()], &sample.fields[self.field]);
        let cells =
            confusions(&self.kind, predicted, target, self.model.classes.len()).unwrap_or_default();
        for (cell, count) in &cells {
            *self.cells.entry(*cell).or_default() += count;
        }
        let Some((severity, summary)) = self.score_mistakes(&cells, predicted) else {
            return;
        };
        // The index at which the sample belongs in `worst`, after any that are equally severe.
        let rank = self
            .worst
            .partition_point(|other| other.severity >= severity);
        if rank < MAX_MISTAKES {
            let candidate = Candidate {
                severity,
                file_name: file_name.to_owned(),
                summary,
                image: sample.image.clone(),
                target: target.clone(),
                predicted: predicted.to_vec(),
            };
            self.worst.insert(rank, candidate);
            self.worst.truncate(MAX_MISTAKES);
        }
    }

    /// The severity and a summary of a sample's mistakes, or `None` if it has none. The severity is
    /// the cross-entropy for a class, the share of wrong pixels for a mask, and otherwise the
    /// number of mistakes.
    fn score_mistakes(&self, cells: &Confusions, predicted: &[f32]) -> Option<(f64, String)> {
        // Each cell is ((true class, predicted class), count). A class of `None` means "nothing",
        // as for a missed box.
        let wrong = || {
            cells
                .iter()
                .filter(|((truth, predicted_class), _)| truth != predicted_class)
        };
        let (&(truth, predicted_class), _) = wrong().max_by_key(|(_, count)| **count)?;
        let errors = wrong().map(|(_, count)| count).sum::<u64>() as f64;
        let name =
            |class: Option<usize>| class.map_or("nothing", |class| &self.model.classes[class]);
        let top_confusion = format!("{} predicted as {}", name(truth), name(predicted_class));
        if self.kind == FieldKind::Class {
            // Softmax via log-sum-exp. The predicted class has the probability `1 / sum`.
            let top = f64::from(predicted[predicted_class?]);
            let sum: f64 = predicted
                .iter()
                .map(|score| (f64::from(*score) - top).exp())
                .sum();
            let cross_entropy = top + sum.ln() - f64::from(predicted[truth?]);
            return Some((
                cross_entropy,
                format!("{top_confusion} ({:.1}%)", 100.0 / sum),
            ));
        }
        if matches!(self.kind, FieldKind::Mask { .. }) {
            let share = errors / cells.values().sum::<u64>() as f64;
            return Some((
                share,
                format!(
                    "{:.1}% of pixels wrong, most often {top_confusion}",
                    100.0 * share
                ),
            ));
        }
        Some((
            errors,
            format!("{errors} wrong, most often {top_confusion}"),
        ))
    }

    /// Saves the drawings to `folder` and returns the review.
    pub(super) fn finish(&self, folder: &Path) -> anyhow::Result<Review> {
        let mut worst = Vec::new();
        for (candidate, rank) in self.worst.iter().zip(1..) {
            let mut paths = Vec::new();
            for (drawing, index) in self.drawings(candidate).iter().zip(1..) {
                let path = folder.join(format!("{rank}-{index}.png"));
                drawing.save(&path)?;
                paths.push(path);
            }
            let (file_name, summary) = (candidate.file_name.clone(), candidate.summary.clone());
            worst.push(Mistake {
                file_name,
                summary,
                images: paths,
            });
        }
        let unit = match self.kind {
            FieldKind::Boxes { .. } => ReviewUnit::Boxes,
            FieldKind::Mask { .. } => ReviewUnit::Pixels,
            FieldKind::Classes => ReviewUnit::Labels,
            FieldKind::Class
            | FieldKind::Instances { .. }
            | FieldKind::Text { .. }
            | FieldKind::Numbers { .. }
            | FieldKind::Image
            | FieldKind::View => ReviewUnit::Images,
        };
        let confusions = self
            .cells
            .iter()
            .map(|(&(truth, predicted_class), &count)| (truth, predicted_class, count));
        Ok(Review {
            unit,
            confusions: confusions.collect(),
            worst,
        })
    }

    /// Draws the input image. With masks or boxes, draws it twice: with the targets and with the
    /// predictions.
    fn drawings(&self, item: &Candidate) -> Vec<Drawing> {
        let ([_, height, width], input, names) =
            (self.shape, &self.model.images, &self.model.classes);
        let scale = f64::from(SIDE_PX) / height.max(width) as f64;
        let size = [width, height].map(|side| ((side as f64 * scale).round() as u32).max(1));
        let image = || {
            Drawing::from_normalised(&item.image, self.shape, &input.mean, &input.std)
                .resized(size.into())
        };
        if let FieldKind::Boxes { nms_iou, .. } = self.kind {
            let box_sets = [
                boxes(&item.target, names.len()).collect(),
                confident_detections(&item.predicted, names.len(), nms_iou),
            ];
            return Vec::from(box_sets.map(|mut detections: Vec<_>| {
                let mut drawing = image();
                detections
                    .iter_mut()
                    .for_each(|item| item.edges = item.edges.map(|edge| edge * scale));
                draw_boxes(&detections, &mut drawing, |item| {
                    class_label(names, item.class)
                });
                drawing
            }));
        }
        if !matches!(self.kind, FieldKind::Mask { .. }) {
            return vec![image()];
        }
        Vec::from([&item.target, &item.predicted].map(|mask| {
            let mut drawing = image();
            drawing.draw_mask(mask, width);
            drawing
        }))
    }
}
