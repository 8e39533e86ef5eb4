//! Answers what `convoy predict` and `convoy evaluate` ask: a line for each line.

mod pictures;
mod tasks;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::Context;
use clap::Args;
use convoy_checkpoint::WeightsFile;
use convoy_common::spec::{ModelSpec, WeightsSource};
use convoy_common::trained::{Guess, Question, TrainedModel};
use convoy_data::{Drawing, ImageReader, ImageShape};
use convoy_training::model::{self, Model, Pass};
use tch::{Kind, Tensor};

use crate::line;
use pictures::Pictures;

#[derive(Clone, Debug, Args)]
pub(crate) struct PredictArguments {
    /// A model that `convoy checkpoint export` wrote.
    #[arg(long)]
    model: PathBuf,
    /// Where masks, boxes and Grad-CAM are drawn.
    #[arg(long)]
    draw: Option<PathBuf>,
    /// The process that must outlive this one.
    #[arg(long)]
    pub(crate) parent_pid: Option<u32>,
}

/// A model, and what makes of files what it takes.
struct Predictor {
    model: Model,
    trained: TrainedModel,
    reader: ImageReader,
}

/// Answers until the input ends.
pub(crate) fn serve(arguments: &PredictArguments) -> anyhow::Result<()> {
    let predictor = Predictor::load(&arguments.model)?;
    let mut pictures = arguments.draw.as_deref().map(Pictures::new).transpose()?;
    while let Some(question) = line::next::<Question>()? {
        match question {
            Question::Classes { images, classes } => {
                reply(predictor.answer(&images, classes, pictures.as_mut()))?
            }
            Question::Predictions { data, min_score } => {
                reply(predictor.predict(&data, min_score, pictures.as_mut()))?
            }
            Question::Metrics { data } => reply(predictor.measure(&data))?,
        }
    }
    Ok(())
}

/// Whoever asked says what went wrong.
fn reply(answer: anyhow::Result<impl serde::Serialize>) -> anyhow::Result<()> {
    line::tell(&answer.map_err(|error| format!("{error:#}")))
}

impl Predictor {
    fn load(file: &Path) -> anyhow::Result<Self> {
        let trained = WeightsFile::open(file)?.trained_model()?;
        let TrainedModel {
            network,
            stem,
            classes,
            images,
        } = trained.clone();
        let reader = ImageReader::new(&images)?;
        let classes = u32::try_from(classes.len())?;
        let spec = match network {
            Some(name) => ModelSpec {
                stem,
                init: Some(WeightsSource::File(file.to_path_buf())),
                ..ModelSpec::new(name, classes)
            },
            None => ModelSpec::own(file.to_path_buf(), classes),
        };
        let shape = match convoy_network::task_of(&spec)?.map(|task| task.images) {
            Some([channels, height, width]) => ImageShape {
                channels,
                height,
                width,
            },
            None => reader.shape(),
        };
        let model = model::build(&spec, shape, 0)?;
        let start = model.start.as_ref();
        let is_whole = start.is_none_or(|start| start.fit.anew.is_none());
        anyhow::ensure!(
            is_whole,
            "{} lacks weights of its last layer",
            file.display()
        );
        Ok(Self {
            model,
            trained,
            reader,
        })
    }

    fn answer(
        &self,
        files: &[String],
        count: usize,
        pictures: Option<&mut Pictures>,
    ) -> anyhow::Result<Vec<Result<Vec<Guess>, String>>> {
        let read = read(&self.reader, files);
        let shape = self.reader.shape();
        let sides = [shape.channels, shape.height, shape.width].map(|side| side as i64);
        let images: Vec<Tensor> = read
            .iter()
            .flatten()
            .map(|values| Tensor::from_slice(values).view(sides))
            .collect();
        if let Some(pictures) = pictures {
            let readable = files
                .iter()
                .zip(&read)
                .filter_map(|(file, values)| Some((file, values.as_ref().ok()?)));
            for ((file, values), image) in readable.zip(&images) {
                pictures.save(&self.explained(values, image)?, Path::new(file), "gradcam")?;
            }
        }
        let mut classes = if images.is_empty() {
            Vec::new()
        } else {
            self.classes(&Tensor::f_stack(&images, 0)?, count)?
        }
        .into_iter();
        // As many as images.
        let mut guesses = |_| classes.next().unwrap_or_default();
        Ok(read
            .into_iter()
            .map(|read| read.map(&mut guesses))
            .collect())
    }

    /// What the network saw, with Grad-CAM over it.
    fn explained(&self, values: &[f32], image: &Tensor) -> anyhow::Result<Drawing> {
        let heat = self.model.explain(&image.f_unsqueeze(0)?)?;
        let heat = heat.context("--explain needs a network whose answer comes from feature maps by pooling or flatten(), as a CNN's does")?;
        let (
            ImageShape {
                channels,
                height,
                width,
            },
            input,
        ) = (self.reader.shape(), &self.trained.images);
        let mut drawing =
            Drawing::of_values(values, [channels, height, width], &input.mean, &input.std);
        drawing.heat(&heat, width);
        Ok(drawing)
    }

    /// For each image the likeliest classes.
    fn classes(&self, images: &Tensor, count: usize) -> anyhow::Result<Vec<Vec<Guess>>> {
        let scores = tch::no_grad(|| self.model.forward(images, Pass::Evaluation))?;
        let probabilities = scores.f_softmax(-1, Kind::Double)?;
        let count = (count as i64).min(probabilities.size()[1]);
        let (likeliest, indexes) = probabilities.f_topk(count, -1, true, true)?;
        let likeliest = Vec::<Vec<f64>>::try_from(likeliest)?;
        let indexes = Vec::<Vec<i64>>::try_from(indexes)?;
        let guess = |(class, probability)| Guess {
            // Indexes are never negative.
            class: i64::cast_unsigned(class) as usize,
            probability,
        };
        let guesses = |(indexes, likeliest): (Vec<i64>, Vec<f64>)| {
            indexes.into_iter().zip(likeliest).map(guess).collect()
        };
        Ok(indexes.into_iter().zip(likeliest).map(guesses).collect())
    }
}

/// On all processors, as decoding takes a while.
fn read(reader: &ImageReader, images: &[String]) -> Vec<Result<Vec<f32>, String>> {
    let threads = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let portion = images.len().div_ceil(threads).max(1);
    let read = |portion: &[String]| -> Vec<_> {
        portion
            .iter()
            .map(|image| reader.read(Path::new(image)))
            .collect()
    };
    thread::scope(|scope| {
        let start = |portion| (portion, scope.spawn(move || read(portion)));
        let readers: Vec<_> = images.chunks(portion).map(start).collect();
        let read = readers.into_iter().flat_map(|(portion, reader)| {
            let lost = |_| vec![Err("reading it panicked".to_owned()); portion.len()];
            reader.join().unwrap_or_else(lost)
        });
        read.collect()
    })
}
