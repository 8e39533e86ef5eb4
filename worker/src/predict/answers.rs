//! From a row of predictions to what people read and see, by the kind of each target.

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
    /// Fills in what is predicted of sample `index`; saves the files that the flags ask for.
    pub(super) fn answer(
        &mut self,
        row: &[f32],
        source: &Samples,
        index: usize,
        predicted: &mut SamplePrediction,
    ) -> anyhow::Result<()> {
        let (task, file) = (&self.model.task, source.path(index));
        for (prediction, range) in task.prediction_ranges() {
            let (name, kind, values) = (&prediction.name, task.kind_of(prediction), &row[range]);
            let (mut answer, drawing) = match source.table().filter(|_| task.is_spatial(prediction))
            {
                None => self.of_whole_image(kind, values)?,
                Some(table) => {
                    let mut drawing = Drawing::from_sample(table, index)?;
                    let frame = table.frame(drawing.size());
                    predicted.size = Some(frame.size);
                    let answer = if let Some(FieldKind::Boxes { nms_iou, .. }) = kind {
                        self.boxes(values, *nms_iou, frame, &mut drawing)
                    } else {
                        let mask = frame.map_mask(values);
                        if let Some(masks) = &mut self.masks {
                            save_mask(
                                &mask,
                                frame.size,
                                &masks.path(&file, &format!("{name}-ids")),
                            )?;
                        }
                        let has_classes = matches!(kind, Some(FieldKind::Mask { .. }));
                        let names = if has_classes {
                            &self.trained.classes[..]
                        } else {
                            &[]
                        };
                        self.regions(&mask, names, &mut drawing)
                    };
                    (answer, Some(drawing))
                }
            };
            if let Some((pictures, drawing)) = self.pictures.as_mut().zip(drawing) {
                let path = pictures.path(&file, name);
                drawing.save(&path)?;
                if let PredictedValue::Text(text) = &mut answer {
                    *text = path.display().to_string();
                }
            }
            predicted.targets.insert(name.clone(), answer);
        }
        Ok(())
    }

    fn of_whole_image(
        &self,
        kind: Option<&FieldKind>,
        values: &[f32],
    ) -> anyhow::Result<(PredictedValue, Option<Drawing>)> {
        let (names, shape) = (&self.trained.classes[..], self.model.task.images);
        let answer = match kind {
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
                let all = values.iter().copied().map(f64::from).enumerate();
                let present = all.filter(|(_, probability)| *probability >= LABEL_THRESHOLD.into());
                ranked(present, names, usize::MAX)
            }
            Some(
                FieldKind::Mask { .. } | FieldKind::Instances { .. } | FieldKind::Boxes { .. },
            ) => {
                unreachable!("only tables have these, and they are spatial")
            }
            Some(FieldKind::Image | FieldKind::View) => {
                let input = &self.trained.images;
                let drawing = Drawing::from_normalised(values, shape, &input.mean, &input.std);
                return Ok((
                    PredictedValue::Text("an image: --draw writes it".to_owned()),
                    Some(drawing),
                ));
            }
        };
        Ok((answer, None))
    }
}

/// The highest first.
pub(super) fn ranked(
    scores: impl Iterator<Item = (usize, f64)>,
    names: &[String],
    most: usize,
) -> PredictedValue {
    let mut scores: Vec<_> = scores.filter(|(_, score)| score.is_finite()).collect();
    scores.sort_by(|one, other| other.1.total_cmp(&one.1));
    let found = |(number, score): (usize, f64)| ScoredLabel {
        name: names
            .get(number)
            .cloned()
            .unwrap_or_else(|| number.to_string()),
        score,
        edges: None,
    };
    PredictedValue::Labels(scores.into_iter().take(most).map(found).collect())
}
