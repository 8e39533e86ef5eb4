//! `convoy predict`: what a trained model says of samples. A classifier's answers have a line for
//! each image, all others one for each target.

mod coco;
pub(super) mod predictor;
pub(super) mod sheet;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use comfy_table::Cell;
use convoy_cli::display::list::{Column, list, or_dash};
use convoy_cli::formatting::{percent, printable};
use convoy_common::trained::{PredictedValue, SamplePrediction, ScoredLabel};
use convoy_output::{eprint_line, print_line};
use serde::Serialize;

use crate::arguments::{PredictArguments, PredictionForm, ResultForm};
use crate::checkpoints::ModelFile;
use predictor::{Results, classes, option};
use sheet::Sheet;

/// Of a longer list a table shows the beginning.
const MAX_SHOWN: usize = 5;

const BY_IMAGE: [Column<SamplePrediction>; 4] = [
    Column::always("IMAGE", |one| Cell::new(printable(&one.file_name))),
    Column::always("CLASS", |one| match &one.error {
        Some(error) => Cell::new(format!("can't be read: {}", printable(error))),
        None => or_dash(classes(one).first().map(|best| printable(&best.name))),
    }),
    Column::always("PROBABILITY", |one| {
        or_dash(classes(one).first().map(|best| percent(best.score)))
    }),
    Column::always("NEXT", |one| {
        or_dash(classes(one).get(1).map(|next| printable(&with_score(next))))
    }),
];

const BY_TARGET: [Column<[String; 3]>; 3] = [
    Column::always("SAMPLE", |line| Cell::new(printable(&line[0]))),
    Column::always("TARGET", |line| Cell::new(printable(&line[1]))),
    Column::always("PREDICTION", |line| Cell::new(printable(&line[2]))),
];

/// The JSON of a classifier's answer.
#[derive(Serialize)]
struct Image<'a> {
    file_name: &'a str,
    classes: Vec<Class>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

#[derive(Serialize)]
struct Class {
    name: String,
    probability: f64,
}

pub(crate) fn predict(arguments: &PredictArguments) -> anyhow::Result<ExitCode> {
    // Before a model is fetched.
    for missing in arguments.images.iter().filter(|path| !path.exists()) {
        convoy_data::image_files(missing)?;
    }
    anyhow::ensure!(
        (0.0..=1.0).contains(&arguments.min_score),
        "--min-score is from 0 to 1: 0.5 for 50 %"
    );
    let usual = arguments.explain.then_some(Path::new("explained"));
    let folder = arguments.draw.as_deref().or(usual);
    let mut options = vec![format!("--min-score={}", arguments.min_score).into()];
    options.extend(arguments.explain.then(|| "--explain".into()));
    options.extend(folder.map(|folder| option("--draw=", folder)));
    let masks = arguments.masks.as_deref();
    options.extend(masks.map(|folder| option("--masks=", folder)));
    options.extend((arguments.output == PredictionForm::Coco).then(|| "--needs-boxes".into()));
    options.extend(arguments.gpu.then(|| "--gpu".into()));
    let model = ModelFile::find(&arguments.model)?;
    let results = Results::compute(&model, &options, &arguments.images)?;
    let print = |form| match results.is_classifier {
        true => print_by_image(&results.samples, form),
        false => print_by_target(&results.samples, form),
    };
    match arguments.output {
        PredictionForm::Table => print(ResultForm::Table)?,
        PredictionForm::Json => print(ResultForm::Json)?,
        PredictionForm::Csv => print(ResultForm::Csv)?,
        PredictionForm::Coco => print_line(coco::document(&results)),
    }
    for (what, folder) in [("pictures", folder), ("masks", masks)] {
        if let Some(folder) = folder {
            eprint_line(format_args!("the {what} are in {}", folder.display()));
        }
    }
    Ok(results.exit_code())
}

fn print_by_image(samples: &[SamplePrediction], form: ResultForm) -> anyhow::Result<()> {
    match form {
        ResultForm::Table => print_line(list(&BY_IMAGE, false, samples)),
        ResultForm::Json => {
            let class = |one: &ScoredLabel| Class {
                name: one.name.clone(),
                probability: one.score,
            };
            let images = samples.iter().map(|one| Image {
                file_name: &one.file_name,
                classes: classes(one).iter().map(class).collect(),
                error: one.error.as_deref(),
            });
            print_json(&Vec::from_iter(images))?;
        }
        ResultForm::Csv => {
            let mut sheet = Sheet::new(["file_name", "label", "probability"])?;
            for one in samples {
                let best = classes(one).first();
                let name = best.map(|best| best.name.clone()).unwrap_or_default();
                sheet.line(
                    [one.file_name.clone(), name],
                    &[best.map(|best| best.score)],
                )?;
            }
            sheet.print()?;
        }
    }
    Ok(())
}

fn print_by_target(samples: &[SamplePrediction], form: ResultForm) -> anyhow::Result<()> {
    let answers = samples.iter().flat_map(|one| {
        let targets = one.targets.iter();
        targets.map(|(name, said)| (one.file_name.clone(), name.clone(), said))
    });
    match form {
        ResultForm::Json => print_json(&Vec::from_iter(samples.iter().map(in_f32)))?,
        ResultForm::Table => {
            let lines = answers.map(|(file, name, said)| [file, name, summary(said)]);
            print_line(list(&BY_TARGET, false, &Vec::from_iter(lines)));
        }
        ResultForm::Csv => {
            let mut sheet = Sheet::new([
                "file_name",
                "target",
                "text",
                "value",
                "left",
                "top",
                "right",
                "bottom",
            ])?;
            for (file, name, said) in answers {
                for (text, value, edges) in items(said) {
                    let [left, top, right, bottom] = edges.map_or([None; 4], |all| all.map(Some));
                    let numbers = [value, left, top, right, bottom];
                    sheet.line([file.clone(), name.clone(), text], &numbers)?;
                }
            }
            sheet.print()?;
        }
    }
    Ok(())
}

/// With no more digits in its scores than a network's f32 outputs have.
fn in_f32(sample: &SamplePrediction) -> SamplePrediction {
    let mut sample = sample.clone();
    for said in sample.targets.values_mut() {
        if let PredictedValue::Labels(found) = said {
            for ScoredLabel { score, .. } in found {
                *score = (*score as f32).to_string().parse().unwrap_or(*score);
            }
        }
    }
    sample
}

fn print_json(predictions: &[impl Serialize]) -> anyhow::Result<()> {
    let all = BTreeMap::from([("predictions", predictions)]);
    print_line(serde_json::to_string_pretty(&all)?);
    Ok(())
}

/// Text, value and box of each line that an answer has in a spreadsheet.
fn items(said: &PredictedValue) -> Vec<(String, Option<f64>, Option<[f64; 4]>)> {
    let object = |one: &ScoredLabel| (one.name.clone(), Some(one.score), one.edges);
    let number = |number: &Option<f32>| (String::new(), number.map(f64::from), None);
    match said {
        PredictedValue::Text(text) => vec![(text.clone(), None, None)],
        PredictedValue::Labels(found) => found.iter().map(object).collect(),
        PredictedValue::Numbers(numbers) => numbers.iter().map(number).collect(),
    }
}

fn summary(said: &PredictedValue) -> String {
    let number = |number: &Option<f32>| format!("{:.4}", number.unwrap_or(f32::NAN));
    let items: Vec<String> = match said {
        PredictedValue::Text(text) => return text.clone(),
        PredictedValue::Labels(found) => found.iter().map(with_score).collect(),
        PredictedValue::Numbers(numbers) => numbers.iter().map(number).collect(),
    };
    match items.len() {
        0 => "nothing".to_owned(),
        1..=MAX_SHOWN => items.join(", "),
        all => format!(
            "{} and {} more",
            items[..MAX_SHOWN].join(", "),
            all - MAX_SHOWN
        ),
    }
}

fn with_score(found: &ScoredLabel) -> String {
    format!("{} {}", found.name, percent(found.score))
}
