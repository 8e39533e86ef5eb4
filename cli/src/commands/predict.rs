//! `convoy predict`: what a trained model says of images.

mod model_file;
pub(super) mod predictor;
pub(super) mod sheet;
pub(super) mod tasks;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use comfy_table::Cell;
use convoy_cli::display::list::{Column, known, list};
use convoy_cli::words::{percent, printable};
use convoy_common::trained::Guess;
use convoy_data::image_files;
use convoy_output::{answer, notice};
use serde::Serialize;

use crate::arguments::{PredictArguments, ResultForm};
use predictor::{Guesses, Predictor};

/// Classes that are told of each image.
const CLASSES: usize = 5;

const COLUMNS: [Column<Prediction>; 4] = [
    Column::always("IMAGE", |one| Cell::new(printable(&one.file_name))),
    Column::always("CLASS", |one| match &one.error {
        Some(error) => Cell::new(format!("can't be read: {}", printable(error))),
        None => known(one.classes.first().map(|best| printable(&best.name))),
    }),
    Column::always("PROBABILITY", |one| {
        known(one.classes.first().map(|best| percent(best.probability)))
    }),
    Column::always("NEXT", |one| {
        let next = one.classes.get(1);
        known(next.map(|next| format!("{} {}", printable(&next.name), percent(next.probability))))
    }),
];

/// What is told of an image.
#[derive(Debug, Serialize)]
struct Prediction {
    file_name: String,
    /// The likeliest first.
    classes: Vec<Class>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Debug, Serialize)]
struct Class {
    name: String,
    probability: f64,
}

#[derive(Serialize)]
struct Predictions<'a> {
    predictions: &'a [Prediction],
}

/// Asks a model.
pub(crate) fn predict(arguments: &PredictArguments) -> anyhow::Result<ExitCode> {
    let mut images = Vec::new();
    for named in &arguments.images {
        images.extend(image_files(named)?);
    }
    anyhow::ensure!(
        (0.0..=1.0).contains(&arguments.min_score),
        "--min-score is from 0 to 1: 0.5 for 50 %"
    );
    let usual = arguments.explain.then_some(Path::new("explained"));
    let folder = arguments.draw.as_deref().or(usual);
    let mut predictor = Predictor::start(&arguments.model, folder)?;
    let code = if predictor.has_task {
        anyhow::ensure!(
            !arguments.explain,
            "--explain is for classifiers of images; this network declares inputs or targets"
        );
        tasks::predict(&mut predictor, arguments)?
    } else {
        anyhow::ensure!(
            folder.is_none() || arguments.explain,
            "a classifier has no masks or boxes to draw: add --explain for Grad-CAM"
        );
        classify(&mut predictor, &images, arguments.output)?
    };
    if let Some(folder) = folder {
        notice(format_args!("the pictures are in {}", folder.display()));
    }
    Ok(code)
}

fn classify(
    predictor: &mut Predictor,
    images: &[PathBuf],
    form: ResultForm,
) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(!images.is_empty(), "there are no images in these folders");
    let guesses = predictor.classify(images, CLASSES)?;
    let names = predictor.classes();
    let predictions = images.iter().zip(guesses);
    let predictions: Vec<Prediction> = predictions
        .map(|(image, guesses)| Prediction::of(image, guesses, names))
        .collect();
    match form {
        ResultForm::Table => answer(list(&COLUMNS, false, &predictions)),
        ResultForm::Json => {
            let predictions = &predictions;
            answer(serde_json::to_string_pretty(&Predictions { predictions })?);
        }
        ResultForm::Csv => {
            let mut sheet = sheet::Sheet::new(["file_name", "label", "probability"])?;
            for one in &predictions {
                let best = one.classes.first();
                let [name, probability] = best.map_or_else(Default::default, |best| {
                    [best.name.clone(), best.probability.to_string()]
                });
                sheet.line([one.file_name.clone(), name, probability])?;
            }
            sheet.print()?;
        }
    }
    let is_whole = predictions.iter().all(|one| one.error.is_none());
    Ok(if is_whole {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

impl Prediction {
    fn of(image: &Path, guesses: Guesses, names: &[String]) -> Self {
        let (guesses, error) = match guesses {
            Ok(guesses) => (guesses, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let class = |Guess { class, probability }| Class {
            name: names.get(class).cloned().unwrap_or_default(),
            probability,
        };
        Self {
            file_name: shown(image),
            classes: guesses.into_iter().map(class).collect(),
            error,
        }
    }
}

/// A file as it was named.
pub(super) fn shown(file: &Path) -> String {
    file.display().to_string()
}
