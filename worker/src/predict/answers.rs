//! From a row of predictions to what people read and see, by the kind of each target.

use std::collections::BTreeMap;

use convoy_common::task::{EMBEDDING, Kind, decode};
use convoy_common::trained::{Answer, Found};
use convoy_data::Drawing;
use convoy_metrics::{THRESHOLD, detections};
use tch::Tensor;

use super::Predictor;
use super::samples::Samples;

/// How many of the likeliest classes a `class` target reports.
const MAX_CLASSES: usize = 5;

impl Predictor<'_> {
    /// The answers for sample `index` by target; saves their pictures where `--draw` asks for them.
    pub(super) fn answers(
        &mut self,
        row: &[f32],
        source: &Samples,
        index: usize,
    ) -> anyhow::Result<BTreeMap<String, Answer>> {
        let (task, mut answers) = (&self.model.task, BTreeMap::new());
        for (prediction, range) in task.predicted() {
            let name = &prediction.name;
            let target = task.target_of(prediction).filter(|_| name != EMBEDDING);
            let kind = target.map(|target| &task.targets[target].kind);
            let (mut answer, drawing) = self.answer(kind, &row[range], || source.drawing(index))?;
            if let Some((pictures, drawing)) = self.pictures.as_mut().zip(drawing) {
                let file = pictures.save(&drawing, &source.path(index), name)?;
                if let Answer::Text(text) = &mut answer {
                    *text = file.display().to_string();
                }
            }
            answers.insert(name.clone(), answer);
        }
        Ok(answers)
    }

    fn answer(
        &self,
        kind: Option<&Kind>,
        values: &[f32],
        image: impl Fn() -> anyhow::Result<Drawing>,
    ) -> anyhow::Result<(Answer, Option<Drawing>)> {
        let (names, shape) = (&self.trained.classes[..], self.model.task.images);
        let regions = |names| -> anyhow::Result<_> {
            let mut drawing = image()?;
            drawing.mask(values, shape[2]);
            Ok((ranked(shares(values), names, usize::MAX), Some(drawing)))
        };
        let answer = match kind {
            None | Some(Kind::Numbers { .. }) => {
                Answer::Numbers(values.iter().copied().map(Some).collect())
            }
            Some(Kind::Text { alphabet, .. }) => Answer::Text(decode(values, alphabet.as_deref())),
            Some(Kind::Class) => {
                let probabilities =
                    Tensor::f_from_slice(values)?.f_softmax(0, tch::Kind::Double)?;
                let probabilities = Vec::<f64>::try_from(probabilities)?;
                ranked(probabilities.into_iter().enumerate(), names, MAX_CLASSES)
            }
            Some(Kind::Classes) => {
                let all = values.iter().copied().map(f64::from).enumerate();
                let present = all.filter(|(_, probability)| *probability >= THRESHOLD.into());
                ranked(present, names, usize::MAX)
            }
            Some(Kind::Mask { .. }) => return regions(names),
            Some(Kind::Instances { .. }) => return regions(&[]),
            Some(Kind::Boxes { nms_iou, .. }) => return Ok(self.boxes(values, *nms_iou, image()?)),
            Some(Kind::Image | Kind::View) => {
                let input = &self.trained.images;
                let drawing = Drawing::of_values(values, shape, &input.mean, &input.std);
                return Ok((
                    Answer::Text("an image: --draw writes it".to_owned()),
                    Some(drawing),
                ));
            }
        };
        Ok((answer, None))
    }

    fn boxes(
        &self,
        values: &[f32],
        nms_iou: f64,
        mut drawing: Drawing,
    ) -> (Answer, Option<Drawing>) {
        let (names, [_, height, width]) = (&self.trained.classes, self.model.task.images);
        let (across, down) = drawing.size();
        let scales = [
            f64::from(across) / width as f64,
            f64::from(down) / height as f64,
        ];
        let all = detections(values, names.len(), nms_iou).into_iter();
        let found = all
            .filter(|one| one.score >= self.arguments.min_score)
            .map(|one| {
                let edges = std::array::from_fn(|edge| one.edges[edge] * scales[edge % 2]);
                drawing.outline(edges, one.class);
                Found {
                    name: names[one.class].clone(),
                    score: one.score.into(),
                    edges: Some(edges),
                }
            });
        (Answer::Found(found.collect()), Some(drawing))
    }
}

/// Each number of a mask with its share of the pixels.
fn shares(mask: &[f32]) -> impl Iterator<Item = (usize, f64)> {
    let mut pixels = BTreeMap::<usize, usize>::new();
    mask.iter()
        .for_each(|number| *pixels.entry(*number as usize).or_default() += 1);
    pixels
        .into_iter()
        .map(|(number, count)| (number, count as f64 / mask.len() as f64))
}

/// The highest first.
fn ranked(scores: impl Iterator<Item = (usize, f64)>, names: &[String], most: usize) -> Answer {
    let mut scores: Vec<_> = scores.filter(|(_, score)| score.is_finite()).collect();
    scores.sort_by(|one, other| other.1.total_cmp(&one.1));
    let found = |(number, score): (usize, f64)| Found {
        name: names
            .get(number)
            .cloned()
            .unwrap_or_else(|| number.to_string()),
        score,
        edges: None,
    };
    Answer::Found(scores.into_iter().take(most).map(found).collect())
}
