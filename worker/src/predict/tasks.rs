//! Predictions and metrics of networks with named inputs and targets.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use convoy_common::task::{EMBEDDING, Kind, Task, decode};
use convoy_common::trained::{Answer, Found, Measures, Predicted};
use convoy_data::{Dataset, Drawing, Sample, TaskDataset};
use convoy_metrics::{THRESHOLD, Tally, detections};
use tch::Tensor;

use super::{Pictures, Predictor};

/// Of a target with one class, so many of the likeliest are told.
const CLASSES: usize = 5;

/// A sample that is told of.
struct Subject<'a> {
    dataset: &'a TaskDataset,
    index: usize,
    min_score: f32,
}

impl Predictor {
    /// Of each sample at `data`, which needs no targets.
    pub(super) fn predict(
        &self,
        data: &Path,
        min_score: f32,
        mut pictures: Option<&mut Pictures>,
    ) -> anyhow::Result<Vec<Predicted>> {
        let task = self.task()?;
        let is_drawn = |one| {
            task.target_of(one)
                .is_some_and(|target| task.shape(&task.targets[target].kind).len() > 1)
        };
        anyhow::ensure!(
            pictures.is_none() || task.predictions.iter().any(is_drawn),
            "this network predicts no masks, boxes or images: leave --draw out"
        );
        let inputs = Task {
            targets: Vec::new(),
            ..task.clone()
        };
        let dataset = &TaskDataset::for_model("IMAGE", data, inputs, &self.trained)?;
        let predicted = |index| {
            let (targets, error) = match dataset.get(index, None) {
                Ok(sample) => (
                    self.answers(
                        &self.row(dataset, &sample)?,
                        &Subject {
                            dataset,
                            index,
                            min_score,
                        },
                        pictures.as_deref_mut(),
                    )?,
                    None,
                ),
                Err(error) => (BTreeMap::new(), Some(error.to_string())),
            };
            Ok(Predicted {
                file_name: dataset.path(index).display().to_string(),
                targets,
                error,
            })
        };
        (0..dataset.len()).map(predicted).collect()
    }

    /// As an evaluation in training has them.
    pub(super) fn measure(&self, data: &Path) -> anyhow::Result<Measures> {
        let task = self.task()?;
        let dataset = TaskDataset::for_model("--data", data, task.clone(), &self.trained)?;
        dataset
            .notes()
            .iter()
            .for_each(|note| convoy_output::notice(format_args!("note: {note}")));
        let (mut tally, mut unreadable) = (Tally::new(task), Vec::new());
        for index in 0..dataset.len() {
            match dataset.get(index, None) {
                Ok(sample) => tally.add(
                    &[index as u64],
                    &self.row(&dataset, &sample)?,
                    &sample.fields,
                ),
                Err(error) => unreadable.push(error.to_string()),
            }
        }
        Ok(Measures {
            samples: (dataset.len() - unreadable.len()) as u64,
            unreadable,
            class_names: self.trained.classes.clone(),
            metrics: tally.results(),
        })
    }

    fn task(&self) -> anyhow::Result<&Task> {
        let task = self
            .model
            .task()
            .filter(|task| !task.predictions.is_empty());
        task.context("the network predicts nothing: give its module a method predict(outputs) before it is exported")
    }

    fn row(&self, dataset: &TaskDataset, sample: &Sample<'_>) -> anyhow::Result<Vec<f32>> {
        let [channels, height, width] = self.task()?.images.map(|side| side as i64);
        let image = Tensor::f_from_slice(&dataset.normalised(&sample.pixels))?;
        Ok(self
            .model
            .predict(&image.f_view([1, channels, height, width])?, &sample.fields)?)
    }

    fn answers(
        &self,
        row: &[f32],
        subject: &Subject<'_>,
        mut pictures: Option<&mut Pictures>,
    ) -> anyhow::Result<BTreeMap<String, Answer>> {
        let (task, mut answers) = (self.task()?, BTreeMap::new());
        for (prediction, place) in task.predicted() {
            let target = task
                .target_of(prediction)
                .filter(|_| prediction.name != EMBEDDING);
            let (mut answer, drawing) = self.answer_of(
                target.map(|target| &task.targets[target].kind),
                &row[place],
                subject,
            )?;
            if let Some((pictures, drawing)) = pictures.as_deref_mut().zip(drawing) {
                let file = pictures.save(
                    &drawing,
                    &subject.dataset.path(subject.index),
                    &prediction.name,
                )?;
                if let Answer::Text(text) = &mut answer {
                    *text = file.display().to_string();
                }
            }
            answers.insert(prediction.name.clone(), answer);
        }
        Ok(answers)
    }

    fn answer_of(
        &self,
        kind: Option<&Kind>,
        values: &[f32],
        subject: &Subject<'_>,
    ) -> anyhow::Result<(Answer, Option<Drawing>)> {
        let (names, input, images) = (
            &self.trained.classes[..],
            &self.trained.images,
            self.task()?.images,
        );
        let regions = |names| -> anyhow::Result<_> {
            let mut drawing = Drawing::of_sample(subject.dataset, subject.index)?;
            drawing.mask(values, images[2]);
            Ok((ranked(shares(values), names, usize::MAX), Some(drawing)))
        };
        Ok(match kind {
            None | Some(Kind::Numbers { .. }) => (
                Answer::Numbers(values.iter().copied().map(Some).collect()),
                None,
            ),
            Some(Kind::Text { alphabet, .. }) => {
                (Answer::Text(decode(values, alphabet.as_deref())), None)
            }
            Some(Kind::Class) => {
                let probabilities =
                    Vec::<f32>::try_from(Tensor::f_from_slice(values)?.f_softmax(0, None)?)?;
                (
                    ranked(probabilities.into_iter().enumerate(), names, CLASSES),
                    None,
                )
            }
            Some(Kind::Classes) => {
                let present = values
                    .iter()
                    .copied()
                    .enumerate()
                    .filter(|(_, probability)| *probability >= THRESHOLD);
                (ranked(present, names, usize::MAX), None)
            }
            Some(Kind::Mask { .. }) => regions(names)?,
            Some(Kind::Instances { .. }) => regions(&[])?,
            Some(Kind::Boxes { nms_iou, .. }) => self.boxes(values, *nms_iou, subject)?,
            Some(Kind::Image | Kind::View) => (
                Answer::Text("an image: --draw writes it".to_owned()),
                Some(Drawing::of_values(values, images, &input.mean, &input.std)),
            ),
        })
    }

    fn boxes(
        &self,
        values: &[f32],
        nms_iou: f64,
        subject: &Subject<'_>,
    ) -> anyhow::Result<(Answer, Option<Drawing>)> {
        let mut drawing = Drawing::of_sample(subject.dataset, subject.index)?;
        let (names, [_, height, width], (across, down)) =
            (&self.trained.classes, self.task()?.images, drawing.size());
        let scales = [
            f64::from(across) / width as f64,
            f64::from(down) / height as f64,
        ];
        let sure = detections(values, names.len(), nms_iou)
            .into_iter()
            .filter(|one| one.score >= subject.min_score);
        let found = sure.map(|one| {
            let edges = std::array::from_fn(|edge| one.edges[edge] * scales[edge % 2]);
            drawing.outline(edges, one.class);
            Found {
                name: names[one.class].clone(),
                score: one.score,
                edges: Some(edges),
            }
        });
        Ok((Answer::Found(found.collect()), Some(drawing)))
    }
}

/// Each number of a mask with its share of the pixels.
fn shares(mask: &[f32]) -> impl Iterator<Item = (usize, f32)> {
    let mut pixels = BTreeMap::<usize, usize>::new();
    mask.iter()
        .for_each(|number| *pixels.entry(*number as usize).or_default() += 1);
    pixels
        .into_iter()
        .map(|(number, count)| (number, count as f32 / mask.len() as f32))
}

/// The highest first.
fn ranked(scores: impl Iterator<Item = (usize, f32)>, names: &[String], most: usize) -> Answer {
    let mut scores: Vec<_> = scores.filter(|(_, score)| score.is_finite()).collect();
    scores.sort_by(|one, other| other.1.total_cmp(&one.1));
    let found = |(number, score): (usize, f32)| Found {
        name: names
            .get(number)
            .cloned()
            .unwrap_or_else(|| number.to_string()),
        score,
        edges: None,
    };
    Answer::Found(scores.into_iter().take(most).map(found).collect())
}
