//! `convoy predict`: runs a trained model on samples and prints its predictions. A classifier gets
//! one row per image; other networks get one row per target.

mod coco;
pub(super) mod csv_table;
pub(super) mod predictor;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use comfy_table::Cell;
use convoy_cli::display::list::{Column, list, or_dash};
use convoy_cli::formatting::{percent, printable};
use convoy_common::trained::{PredictedValue, SamplePrediction, ScoredLabel};
use convoy_output::{eprint_line, print_line};
use serde::Serialize;

use crate::arguments::{PredictArguments, PredictionFormat, ResultFormat};
use crate::checkpoints::ModelFile;
use csv_table::CsvTable;
use predictor::{PredictionResults, path_flag, top_classes};

/// Tables truncate longer lists.
const MAX_LISTED_ITEMS: usize = 5;

const IMAGE_COLUMNS: [Column<SamplePrediction>; 4] = [
    Column::always("IMAGE", |sample| Cell::new(printable(&sample.file_name))),
    Column::always("CLASS", |sample| match &sample.error {
        Some(error) => Cell::new(format!("can't be read: {}", printable(error))),
        None => or_dash(
            top_classes(sample)
                .first()
                .map(|best| printable(&best.name)),
        ),
    }),
    Column::always("PROBABILITY", |sample| {
        or_dash(top_classes(sample).first().map(|best| percent(best.score)))
    }),
    Column::always("NEXT", |sample| {
        or_dash(
            top_classes(sample)
                .get(1)
                .map(|next| printable(&format_with_score(next))),
        )
    }),
];

const TARGET_COLUMNS: [Column<[String; 3]>; 3] = [
    Column::always("SAMPLE", |line| Cell::new(printable(&line[0]))),
    Column::always("TARGET", |line| Cell::new(printable(&line[1]))),
    Column::always("PREDICTION", |line| Cell::new(printable(&line[2]))),
];

/// A classifier's prediction for one image, as printed in JSON.
#[derive(Serialize)]
struct ImageOutput<'a> {
    file_name: &'a str,
    classes: Vec<ClassOutput>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

#[derive(Serialize)]
struct ClassOutput {
    name: String,
    probability: f64,
}

pub(crate) fn predict(arguments: &PredictArguments) -> anyhow::Result<ExitCode> {
    // Report missing paths before fetching the model. `image_files` is called only for its error
    // message.
    for missing in arguments.images.iter().filter(|path| !path.exists()) {
        convoy_data::image_files(missing)?;
    }
    anyhow::ensure!(
        (0.0..=1.0).contains(&arguments.min_score),
        "--min-score must be between 0 and 1, such as 0.5 for 50%"
    );
    let default_folder = arguments.explain.then_some(Path::new("explained"));
    let folder = arguments.draw.as_deref().or(default_folder);
    let mut options = vec![format!("--min-score={}", arguments.min_score).into()];
    options.extend(arguments.explain.then(|| "--explain".into()));
    options.extend(folder.map(|folder| path_flag("--draw=", folder)));
    let masks = arguments.masks.as_deref();
    options.extend(masks.map(|folder| path_flag("--masks=", folder)));
    options.extend((arguments.output == PredictionFormat::Coco).then(|| "--needs-boxes".into()));
    options.extend(arguments.gpu.then(|| "--gpu".into()));
    let model = ModelFile::find(&arguments.model)?;
    let results = PredictionResults::compute(&model, &options, &arguments.images)?;
    let print = |form| match results.is_classifier {
        true => print_by_image(&results.samples, form),
        false => print_by_target(&results.samples, form),
    };
    match arguments.output {
        PredictionFormat::Table => print(ResultFormat::Table)?,
        PredictionFormat::Json => print(ResultFormat::Json)?,
        PredictionFormat::Csv => print(ResultFormat::Csv)?,
        PredictionFormat::Coco => print_line(coco::document(&results)),
    }
    for (kind, folder) in [("pictures", folder), ("masks", masks)] {
        if let Some(folder) = folder {
            eprint_line(format_args!("the {kind} are in {}", folder.display()));
        }
    }
    Ok(results.exit_code())
}

fn print_by_image(samples: &[SamplePrediction], form: ResultFormat) -> anyhow::Result<()> {
    match form {
        ResultFormat::Table => print_line(list(&IMAGE_COLUMNS, false, samples)),
        ResultFormat::Json => {
            let class = |item: &ScoredLabel| ClassOutput {
                name: item.name.clone(),
                probability: item.score,
            };
            let images = samples.iter().map(|item| ImageOutput {
                file_name: &item.file_name,
                classes: top_classes(item).iter().map(class).collect(),
                error: item.error.as_deref(),
            });
            print_json(&Vec::from_iter(images))?;
        }
        ResultFormat::Csv => {
            let mut table = CsvTable::new(["file_name", "label", "probability"])?;
            for item in samples {
                let best = top_classes(item).first();
                let name = best.map(|best| best.name.clone()).unwrap_or_default();
                table.add_row(
                    [item.file_name.clone(), name],
                    &[best.map(|best| best.score)],
                )?;
            }
            table.print()?;
        }
    }
    Ok(())
}

fn print_by_target(samples: &[SamplePrediction], form: ResultFormat) -> anyhow::Result<()> {
    let predictions = samples.iter().flat_map(|sample| {
        let targets = sample.targets.iter();
        targets.map(|(name, prediction)| (sample.file_name.clone(), name.clone(), prediction))
    });
    match form {
        ResultFormat::Json => print_json(&Vec::from_iter(samples.iter().map(round_scores)))?,
        ResultFormat::Table => {
            let lines =
                predictions.map(|(file, name, prediction)| [file, name, summary(prediction)]);
            print_line(list(&TARGET_COLUMNS, false, &Vec::from_iter(lines)));
        }
        ResultFormat::Csv => {
            let mut table = CsvTable::new([
                "file_name",
                "target",
                "text",
                "value",
                "left",
                "top",
                "right",
                "bottom",
            ])?;
            for (file, name, prediction) in predictions {
                for (text, value, edges) in csv_rows(prediction) {
                    let [left, top, right, bottom] =
                        edges.map_or([None; 4], |edges_px| edges_px.map(Some));
                    let numbers = [value, left, top, right, bottom];
                    table.add_row([file.clone(), name.clone(), text], &numbers)?;
                }
            }
            table.print()?;
        }
    }
    Ok(())
}

/// Rounds scores to f32 precision, so that the JSON has no spurious digits.
fn round_scores(sample: &SamplePrediction) -> SamplePrediction {
    let mut sample = sample.clone();
    for prediction in sample.targets.values_mut() {
        if let PredictedValue::Labels(labels) = prediction {
            for ScoredLabel { score, .. } in labels {
                // Parse the shortest decimal form of the f32: a cast back would turn 0.1 into
                // 0.10000000149.
                *score = (*score as f32).to_string().parse().unwrap_or(*score);
            }
        }
    }
    sample
}

fn print_json(predictions: &[impl Serialize]) -> anyhow::Result<()> {
    let document = BTreeMap::from([("predictions", predictions)]);
    print_line(serde_json::to_string_pretty(&document)?);
    Ok(())
}

/// Returns the text, value and box of each CSV row of a prediction.
fn csv_rows(prediction: &PredictedValue) -> Vec<(String, Option<f64>, Option<[f64; 4]>)> {
    let object = |label: &ScoredLabel| (label.name.clone(), Some(label.score), label.edges);
    let number = |number: &Option<f32>| (String::new(), number.map(f64::from), None);
    match prediction {
        PredictedValue::Text(text) => vec![(text.clone(), None, None)],
        PredictedValue::Labels(labels) => labels.iter().map(object).collect(),
        PredictedValue::Numbers(numbers) => numbers.iter().map(number).collect(),
    }
}

fn summary(prediction: &PredictedValue) -> String {
    let number = |number: &Option<f32>| format!("{:.4}", number.unwrap_or(f32::NAN));
    let items: Vec<String> = match prediction {
        PredictedValue::Text(text) => return text.clone(),
        PredictedValue::Labels(labels) => labels.iter().map(format_with_score).collect(),
        PredictedValue::Numbers(numbers) => numbers.iter().map(number).collect(),
    };
    match items.len() {
        0 => "nothing".to_owned(),
        1..=MAX_LISTED_ITEMS => items.join(", "),
        total => format!(
            "{} and {} more",
            items[..MAX_LISTED_ITEMS].join(", "),
            total - MAX_LISTED_ITEMS
        ),
    }
}

fn format_with_score(label: &ScoredLabel) -> String {
    format!("{} {}", label.name, percent(label.score))
}
