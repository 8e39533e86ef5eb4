//! `convoy predict` and `convoy evaluate` for networks with named inputs and targets.

use std::collections::BTreeMap;
use std::process::ExitCode;

use comfy_table::Cell;
use convoy_cli::display::list::{Column, known, list};
use convoy_cli::words::{count, percent, printable};
use convoy_common::trained::{Answer, Found, Measures, Predicted, Question};
use convoy_output::{answer, notice};

use super::predictor::Predictor;
use super::sheet::Sheet;
use crate::arguments::{EvaluateArguments, PredictArguments, ResultForm};

/// Of a longer list a table shows the beginning.
const SHOWN: usize = 5;

const PREDICTIONS: [Column<[String; 3]>; 3] = [
    Column::always("SAMPLE", |line| Cell::new(printable(&line[0]))),
    Column::always("TARGET", |line| Cell::new(printable(&line[1]))),
    Column::always("PREDICTION", |line| Cell::new(printable(&line[2]))),
];

const METRICS: [Column<(String, String, Option<f64>)>; 3] = [
    Column::always("METRIC", |line| Cell::new(printable(&line.0))),
    Column::always("CLASS", |line| Cell::new(printable(&line.1))),
    Column::always("VALUE", |line| {
        known(line.2.map(|value| format!("{value:.4}")))
    }),
];

pub(super) fn predict(
    predictor: &mut Predictor,
    arguments: &PredictArguments,
) -> anyhow::Result<ExitCode> {
    let mut all = Vec::new();
    for data in arguments.images.iter().cloned() {
        all.extend(predictor.ask::<Vec<Predicted>>(&Question::Predictions {
            data,
            min_score: arguments.min_score,
        })?);
    }
    let answers = all.iter().flat_map(|one| {
        one.targets
            .iter()
            .map(|(name, said)| (&one.file_name, name, said))
    });
    match arguments.output {
        ResultForm::Json => answer(serde_json::to_string_pretty(&BTreeMap::from([(
            "predictions",
            &all,
        )]))?),
        ResultForm::Table => {
            let lines: Vec<_> = answers
                .map(|(file, name, said)| [file.clone(), name.clone(), in_short(said)])
                .collect();
            answer(list(&PREDICTIONS, false, &lines));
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
                    let [left, top, right, bottom] =
                        edges.map_or([None; 4], |edges| edges.map(Some));
                    sheet.with_numbers(
                        [file.clone(), name.clone(), text],
                        &[value.map(f64::from), left, top, right, bottom],
                    )?;
                }
            }
            sheet.print()?;
        }
    }
    Ok(ending(all.iter().filter_map(|one| one.error.as_ref())))
}

pub(in crate::commands) fn evaluate(
    predictor: &mut Predictor,
    arguments: &EvaluateArguments,
) -> anyhow::Result<ExitCode> {
    let measures: Measures = predictor.ask(&Question::Metrics {
        data: arguments.data.clone(),
    })?;
    let lines = measures.metrics.iter().flat_map(|metric| {
        let classes = measures
            .class_names
            .iter()
            .cloned()
            .zip(metric.classes.iter().copied());
        [(String::new(), metric.value)]
            .into_iter()
            .chain(classes)
            .map(|(class, value)| (metric.name.clone(), class, value))
    });
    match arguments.output {
        ResultForm::Json => answer(serde_json::to_string_pretty(&measures)?),
        ResultForm::Table => {
            answer(list(&METRICS, false, &Vec::from_iter(lines)));
            answer(format_args!("over {}", count(measures.samples, "sample")));
        }
        ResultForm::Csv => {
            let mut sheet = Sheet::new(["metric", "class", "value"])?;
            for (metric, class, value) in lines {
                sheet.with_numbers([metric, class], &[value])?;
            }
            sheet.print()?;
        }
    }
    Ok(ending(measures.unreadable.iter()))
}

fn ending<'a>(unreadable: impl Iterator<Item = &'a String>) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for reason in unreadable {
        notice(format_args!("left out: {}", printable(reason)));
        code = ExitCode::FAILURE;
    }
    code
}

/// A line of a spreadsheet for each.
fn items(said: &Answer) -> Vec<(String, Option<f32>, Option<[f64; 4]>)> {
    match said {
        Answer::Text(text) => vec![(text.clone(), None, None)],
        Answer::Found(found) => found
            .iter()
            .map(|one| (one.name.clone(), Some(one.score), one.edges))
            .collect(),
        Answer::Numbers(numbers) => numbers
            .iter()
            .map(|number| (String::new(), *number, None))
            .collect(),
    }
}

fn in_short(said: &Answer) -> String {
    let items: Vec<String> = match said {
        Answer::Text(text) => return text.clone(),
        Answer::Found(found) => found
            .iter()
            .map(|Found { name, score, .. }| format!("{name} {}", percent((*score).into())))
            .collect(),
        Answer::Numbers(numbers) => numbers
            .iter()
            .map(|number| format!("{:.4}", number.unwrap_or(f32::NAN)))
            .collect(),
    };
    match items.len() {
        0 => "nothing".to_owned(),
        1..=SHOWN => items.join(", "),
        all => format!("{} and {} more", items[..SHOWN].join(", "), all - SHOWN),
    }
}
