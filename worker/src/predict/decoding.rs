//! Decodes a row of network predictions into readable results and drawings, according to the kind
//! of each target.

use convoy_common::task::{FieldKind, decode};
use convoy_common::trained::{PredictedValue, SamplePrediction, ScoredLabel};
use convoy_data::{Drawing, save_mask};
use convoy_metrics::LABEL_THRESHOLD;
use tch::Tensor;

use super::Predictor;
use super::samples::Samples;

/// How many of the likeliest classes a `class` target reports.
const MAX_CLASSES: usize = 5;

impl Predictor<'_> {
    /// Fills in the prediction of sample `index`, and saves the drawings and masks that the flags
    /// request.
    pub(super) fn decode_row(
        &mut self,
        row: &[f32],
        source: &Samples,
        index: usize,
        sample_prediction: &mut SamplePrediction,
    ) -> anyhow::Result<()> {
        let (task, file) = (&self.model.task, source.path(index));
        for (prediction, range) in task.prediction_ranges() {
            let (name, kind, values) = (&prediction.name, task.kind_of(prediction), &row[range]);
            // Boxes and masks are spatial: they must be mapped back to the original image.
            let (mut value, drawing) = match source.table().filter(|_| task.is_spatial(prediction))
            {
                None => self.decode_non_spatial(kind, values)?,
                Some(table) => {
                    let mut drawing = Drawing::from_sample(table, index)?;
                    let frame = table.frame(drawing.size());
                    sample_prediction.size = Some(frame.size);
                    let value = if let Some(FieldKind::Boxes { nms_iou, .. }) = kind {
                        self.boxes(values, *nms_iou, frame, &mut drawing)
                    } else {
                        let mask = frame.map_mask(values);
                        if let Some(masks) = &mut self.mask_dir {
                            save_mask(
                                &mask,
                                frame.size,
                                &masks.unique_path(&file, &format!("{name}-ids")),
                            )?;
                        }
                        let has_classes = matches!(kind, Some(FieldKind::Mask { .. }));
                        let names = if has_classes {
                            &self.metadata.classes[..]
                        } else {
                            &[]
                        };
                        self.regions(&mask, names, &mut drawing)
                    };
                    (value, Some(drawing))
                }
            };
            if let Some((draw_dir, drawing)) = self.draw_dir.as_mut().zip(drawing) {
                let path = draw_dir.unique_path(&file, name);
                drawing.save(&path)?;
                // For an image prediction, replace the placeholder text with the saved file's path.
                if let PredictedValue::Text(text) = &mut value {
                    *text = path.display().to_string();
                }
            }
            sample_prediction.targets.insert(name.clone(), value);
        }
        Ok(())
    }

    fn decode_non_spatial(
        &self,
        kind: Option<&FieldKind>,
        values: &[f32],
    ) -> anyhow::Result<(PredictedValue, Option<Drawing>)> {
        let (names, shape) = (&self.metadata.classes[..], self.model.task.images);
        let value = match kind {
            None | Some(FieldKind::Numbers { .. }) => {
                PredictedValue::Numbers(values.iter().copied().map(Some).collect())
            }
            Some(FieldKind::Text { alphabet, .. }) => {
                PredictedValue::Text(decode(values, alphabet.as_deref()))
            }
            Some(FieldKind::Class) => {
                let probabilities =
                    Tensor::f_from_slice(values)?.f_softmax(0, tch::Kind::Double)?;
                let probabilities = Vec::<f64>::try_from(probabilities)?;
                ranked(probabilities.into_iter().enumerate(), names, MAX_CLASSES)
            }
            Some(FieldKind::Classes) => {
                let scores = values.iter().copied().map(f64::from).enumerate();
                let present =
                    scores.filter(|(_, probability)| *probability >= LABEL_THRESHOLD.into());
                ranked(present, names, usize::MAX)
            }
            Some(
                FieldKind::Mask { .. } | FieldKind::Instances { .. } | FieldKind::Boxes { .. },
            ) => {
                unreachable!("only tables have these, and they are spatial")
            }
            Some(FieldKind::Image | FieldKind::View) => {
                let input = &self.metadata.images;
                let drawing = Drawing::from_normalised(values, shape, &input.mean, &input.std);
                return Ok((
                    PredictedValue::Text("an image (add --draw to save it)".to_owned()),
                    Some(drawing),
                ));
            }
        };
        Ok((value, None))
    }
}

/// The `limit` classes with the highest finite scores, best first.
pub(super) fn ranked(
    scores: impl Iterator<Item = (usize, f64)>,
    names: &[String],
    limit: usize,
) -> PredictedValue {
    let mut scores: Vec<_> = scores.filter(|(_, score)| score.is_finite()).collect();
    scores.sort_by(|a, b| b.1.total_cmp(&a.1));
    let to_label = |(class, score): (usize, f64)| ScoredLabel {
        name: names
            .get(class)
            .cloned()
            .unwrap_or_else(|| class.to_string()),
        score,
        edges: None,
    };
    PredictedValue::Labels(scores.into_iter().take(limit).map(to_label).collect())
}
