//! Maps predicted boxes and masks back to the original image's pixels, for reporting, drawing and
//! metrics.

use std::collections::BTreeMap;

use convoy_common::task::{BOX_VALUES, FieldKind, Task};
use convoy_common::trained::{MetricResult, PredictedValue, ScoredLabel};
use convoy_data::{Drawing, InverseTransform, TaskDataset};
use convoy_metrics::{Detection, MetricAccumulator, detections};

use super::Predictor;
use super::decoding::ranked;

/// Box and mask metrics, computed at each image's original size.
pub(super) struct OriginalSizeMetrics {
    task: Task,
    /// Covers only the task's boxes and masks.
    accumulator: MetricAccumulator,
}

impl OriginalSizeMetrics {
    pub(super) fn new(task: &Task) -> Self {
        let mut spatial = task.clone();
        spatial
            .predictions
            .retain(|prediction| task.is_spatial(prediction));
        Self {
            accumulator: MetricAccumulator::new(&spatial),
            task: task.clone(),
        }
    }

    /// Adds sample `index` to the metrics. `row` holds all of the model's predictions for it.
    pub(super) fn add(
        &mut self,
        dataset: &TaskDataset,
        index: usize,
        row: &[f32],
    ) -> anyhow::Result<()> {
        let task = &self.task;
        for (prediction, range) in task
            .prediction_ranges()
            .filter(|(candidate, _)| task.is_spatial(candidate))
        {
            let Some(target) = task.target_of(prediction) else {
                continue;
            };
            let inverse_transform = dataset.frame(Drawing::from_sample(dataset, index)?.size());
            let predicted = if matches!(task.targets[target].kind, FieldKind::Boxes { .. }) {
                original_boxes(&row[range], inverse_transform)
            } else {
                inverse_transform.map_mask(&row[range])
            };
            let truth = dataset.original_target(index, target, inverse_transform.size)?;
            self.accumulator
                .add_one(&prediction.name, index as u64, &predicted, &truth);
        }
        Ok(())
    }

    pub(super) fn results(&self) -> impl Iterator<Item = MetricResult> {
        self.accumulator
            .results()
            .into_iter()
            .map(|metric| MetricResult {
                name: format!("original.{}", metric.name),
                ..metric
            })
    }
}

fn original_boxes(rows: &[f32], inverse_transform: InverseTransform) -> Vec<f32> {
    let original = |&[edges @ .., class, score]: &[f32; BOX_VALUES]| {
        let [left, top, right, bottom] = inverse_transform
            .map_box(edges.map(f64::from))
            .map(|edge| edge as f32);
        [left, top, right, bottom, class, score]
    };
    rows.as_chunks().0.iter().flat_map(original).collect()
}

impl Predictor<'_> {
    /// The boxes that reach `--min-score`, highest score first.
    pub(super) fn boxes(
        &self,
        rows: &[f32],
        nms_iou: f64,
        inverse_transform: InverseTransform,
        drawing: &mut Drawing,
    ) -> PredictedValue {
        let names = &self.metadata.classes;
        let mut boxes = detections(rows, names.len(), nms_iou);
        for detection in &mut boxes {
            detection.edges = inverse_transform.map_box(detection.edges);
        }
        // A box that lay entirely in the padding has no area in the original image, so drop it.
        let has_area = |[left, top, right, bottom]: [f64; 4]| left < right && top < bottom;
        boxes.retain(|detection| {
            detection.score >= self.arguments.min_score && has_area(detection.edges)
        });
        if self.draw_dir.is_some() {
            let label = |detection: &Detection| {
                format!(
                    "{} {:.2}",
                    class_label(names, detection.class),
                    detection.score
                )
            };
            draw_boxes(&boxes, drawing, label);
        }
        let boxes = boxes.into_iter().map(|detection| ScoredLabel {
            name: names[detection.class].clone(),
            score: detection.score.into(),
            edges: Some(detection.edges),
        });
        PredictedValue::Labels(boxes.collect())
    }

    /// Each class or instance id in a mask, with its share of the pixels. `names` is empty for
    /// instances.
    pub(super) fn regions(
        &self,
        mask: &[f32],
        names: &[String],
        drawing: &mut Drawing,
    ) -> PredictedValue {
        if self.draw_dir.is_some() {
            drawing.draw_mask(mask, drawing.size().0 as usize);
            if !names.is_empty() {
                drawing.label_regions(mask, |class| class_label(names, class));
            }
        }
        let mut pixels = BTreeMap::<usize, usize>::new();
        for run in mask.chunk_by(|value, next| value == next) {
            *pixels.entry(run[0] as usize).or_default() += run.len();
        }
        let share = |(number, count)| (number, count as f64 / mask.len() as f64);
        ranked(pixels.into_iter().map(share), names, usize::MAX)
    }
}

/// Draws boxes and labels, with the first box's label on top.
pub(super) fn draw_boxes(
    boxes: &[Detection],
    drawing: &mut Drawing,
    label: impl Fn(&Detection) -> String,
) {
    for detection in boxes {
        drawing.draw_box(detection.edges, detection.class);
    }
    for detection in boxes.iter().rev() {
        drawing.label_box(&label(detection), detection.edges, detection.class);
    }
}

/// The class's name, or its number if the font can't render the name.
pub(super) fn class_label(names: &[String], class: usize) -> String {
    let name = names.get(class).filter(|name| Drawing::can_write(name));
    name.cloned().unwrap_or_else(|| format!("class {class}"))
}
