//! Predicted boxes and masks in pixels of the image's file: reported, drawn, saved and measured.

use std::collections::BTreeMap;

use convoy_common::task::{BOX_VALUES, FieldKind, Task};
use convoy_common::trained::{MetricResult, PredictedValue, ScoredLabel};
use convoy_data::{Drawing, InverseTransform, TaskDataset};
use convoy_metrics::{Detection, MetricAccumulator, detections};

use super::Predictor;
use super::answers::ranked;

/// The metrics of boxes and masks at the size of each image's file.
pub(super) struct OriginalTally {
    task: Task,
    /// Of the task's boxes and masks only.
    tally: MetricAccumulator,
}

impl OriginalTally {
    pub(super) fn new(task: &Task) -> Self {
        let mut spatial = task.clone();
        spatial
            .predictions
            .retain(|prediction| task.is_spatial(prediction));
        Self {
            tally: MetricAccumulator::new(&spatial),
            task: task.clone(),
        }
    }

    /// `row` has all predictions of sample `index`.
    pub(super) fn add(
        &mut self,
        dataset: &TaskDataset,
        index: usize,
        row: &[f32],
    ) -> anyhow::Result<()> {
        let task = &self.task;
        for (prediction, range) in task
            .prediction_ranges()
            .filter(|(one, _)| task.is_spatial(one))
        {
            let Some(target) = task.target_of(prediction) else {
                continue;
            };
            let frame = dataset.frame(Drawing::from_sample(dataset, index)?.size());
            let predicted = match matches!(task.targets[target].kind, FieldKind::Boxes { .. }) {
                true => original_boxes(&row[range], frame),
                false => frame.map_mask(&row[range]),
            };
            let truth = dataset.original_target(index, target, frame.size)?;
            self.tally
                .add_one(&prediction.name, index as u64, &predicted, &truth);
        }
        Ok(())
    }

    pub(super) fn results(&self) -> impl Iterator<Item = MetricResult> {
        self.tally.results().into_iter().map(|metric| MetricResult {
            name: format!("original.{}", metric.name),
            ..metric
        })
    }
}

fn original_boxes(rows: &[f32], frame: InverseTransform) -> Vec<f32> {
    let original = |&[edges @ .., class, score]: &[f32; BOX_VALUES]| {
        let [left, top, right, bottom] =
            frame.map_box(edges.map(f64::from)).map(|edge| edge as f32);
        [left, top, right, bottom, class, score]
    };
    rows.as_chunks().0.iter().flat_map(original).collect()
}

impl Predictor<'_> {
    /// The boxes from `--min-score` on, the surest first.
    pub(super) fn boxes(
        &self,
        rows: &[f32],
        nms_iou: f64,
        frame: InverseTransform,
        drawing: &mut Drawing,
    ) -> PredictedValue {
        let names = &self.trained.classes;
        let mut found = detections(rows, names.len(), nms_iou);
        for one in &mut found {
            one.edges = frame.map_box(one.edges);
        }
        // A box in the padding is not in the image.
        let has_area = |[left, top, right, bottom]: [f64; 4]| left < right && top < bottom;
        found.retain(|one| one.score >= self.arguments.min_score && has_area(one.edges));
        if self.pictures.is_some() {
            let label =
                |one: &Detection| format!("{} {:.2}", writable(names, one.class), one.score);
            draw_boxes(&found, drawing, label);
        }
        let found = found.into_iter().map(|one| ScoredLabel {
            name: names[one.class].clone(),
            score: one.score.into(),
            edges: Some(one.edges),
        });
        PredictedValue::Labels(found.collect())
    }

    /// Each number of a mask with its share of the pixels. Instances have no `names`.
    pub(super) fn regions(
        &self,
        mask: &[f32],
        names: &[String],
        drawing: &mut Drawing,
    ) -> PredictedValue {
        if self.pictures.is_some() {
            drawing.draw_mask(mask, drawing.size().0 as usize);
            if !names.is_empty() {
                drawing.label_regions(mask, |class| writable(names, class));
            }
        }
        let mut pixels = BTreeMap::<usize, usize>::new();
        for run in mask.chunk_by(|one, next| one == next) {
            *pixels.entry(run[0] as usize).or_default() += run.len();
        }
        let share = |(number, count)| (number, count as f64 / mask.len() as f64);
        ranked(pixels.into_iter().map(share), names, usize::MAX)
    }
}

/// The label of the first is on top.
pub(super) fn draw_boxes(
    found: &[Detection],
    drawing: &mut Drawing,
    label: impl Fn(&Detection) -> String,
) {
    for one in found {
        drawing.draw_box(one.edges, one.class);
    }
    for one in found.iter().rev() {
        drawing.label_box(&label(one), one.edges, one.class);
    }
}

/// The name of a class, or its number where the font lacks its letters.
pub(super) fn writable(names: &[String], class: usize) -> String {
    let name = names.get(class).filter(|name| Drawing::can_write(name));
    name.cloned().unwrap_or_else(|| format!("class {class}"))
}
