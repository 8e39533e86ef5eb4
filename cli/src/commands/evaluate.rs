//! `convoy evaluate`: prints the standard and custom metrics of a model, with per-class results for
//! a classifier.

mod overlap;
mod report;

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::Context;
use comfy_table::Cell;
use convoy_cli::display::list::{Column, list, or_dash};
use convoy_cli::failure::emit;
use convoy_cli::formatting::{count, grouped, percent, printable, printable_lines};
use convoy_cli::result_file;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::redaction::redacted_path;
use convoy_common::trained::MetricResult;
use convoy_data::Split;
use convoy_output::{eprint_line, print_line};
use serde::Serialize;

use super::predict::csv_table::CsvTable;
use super::predict::predictor::{PredictionResults, path_flag, top_classes};
use crate::arguments::{EvaluateArguments, ResultFormat};
use crate::checkpoints::ModelFile;

const CLASS_COLUMNS: [Column<ClassResult>; 5] = [
    Column::always("CLASS", |class| Cell::new(printable(&class.name))),
    Column::always("IMAGES", |class| Cell::new(grouped(class.images))),
    Column::always("CORRECT", |class| Cell::new(grouped(class.correct))),
    Column::always("ACCURACY", |class| or_dash(class.accuracy().map(percent))),
    Column::always("CONFUSED WITH", |class| {
        let others = class
            .predicted
            .iter()
            .filter(|(name, _)| **name != class.name);
        let most_frequent = others.max_by_key(|(_, count)| **count);
        or_dash(
            most_frequent.map(|(name, count)| format!("{} {}", printable(name), grouped(*count))),
        )
    }),
];

/// A row is (metric, class, value). The class is empty for the value over all classes.
const METRIC_COLUMNS: [Column<(String, String, Option<f64>)>; 3] = [
    Column::always("METRIC", |line| Cell::new(printable(&line.0))),
    Column::always("CLASS", |line| Cell::new(printable(&line.1))),
    Column::always("VALUE", |line| or_dash(line.2.map(format_decimal))),
];

/// The classifier metrics that have dedicated fields in [`ClassifierOutput`].
const STANDARD_METRICS: [&str; 3] = ["top1", "top5", "f1"];

#[derive(Serialize)]
struct MetricsOutput<'a> {
    /// The number of readable samples.
    samples: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    training_samples: Option<u64>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    warnings: &'a [String],
    /// The error of each unreadable sample.
    unreadable: Vec<&'a String>,
    class_names: &'a [String],
    metrics: &'a [MetricResult],
}

#[derive(Serialize)]
struct ClassifierOutput<'a> {
    /// The number of readable images.
    images: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    training_samples: Option<u64>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    warnings: &'a [String],
    correct: u64,
    accuracy: Option<f64>,
    top5_accuracy: Option<f64>,
    /// The mean over the classes that occur or were predicted.
    macro_f1: Option<f64>,
    unreadable: u64,
    classes: Vec<ClassResult>,
    class_names: &'a [String],
    metrics: &'a [MetricResult],
}

/// Results for the images of one true class.
#[derive(Debug, Default, Serialize)]
struct ClassResult {
    name: String,
    images: u64,
    correct: u64,
    /// Image counts by predicted class.
    predicted: BTreeMap<String, u64>,
}

impl ClassResult {
    fn accuracy(&self) -> Option<f64> {
        (self.images > 0).then(|| self.correct as f64 / self.images as f64)
    }
}

pub(crate) fn evaluate(arguments: &EvaluateArguments) -> anyhow::Result<ExitCode> {
    // The worker's flags. It writes the report's images and its warnings into `scratch`.
    let mut options = vec!["--evaluate".into()];
    options.extend(arguments.gpu.then(|| "--gpu".into()));
    let scratch = tempfile::tempdir().context("cannot create a temporary folder")?;
    if let Some(file) = &arguments.report {
        result_file::check("--report", file)?;
        options.push(path_flag("--review=", scratch.path()));
    }
    let warnings_file = scratch.path().join("warnings.json");
    options.push(path_flag("--warnings=", &warnings_file));
    let model = ModelFile::find(&arguments.model)?;
    let split = scratch.path().join("split.json");
    let data_warnings =
        super::split_selection::write_split(model.path(), &arguments.data, Split::Test, &split)?;
    let mut results = PredictionResults::compute(&model, &options, &[split])?;
    let warnings = std::fs::read(&warnings_file).context("cannot read the worker's warnings")?;
    let data_warnings = Vec::from_iter(data_warnings.iter().map(Diagnostic::render));
    results.warnings = [data_warnings, serde_json::from_slice(&warnings)?].concat();
    match overlap::count_training_samples(arguments, model.path(), &results) {
        Ok(overlap_count) => {
            results.training_samples = (overlap_count > 0).then_some(overlap_count)
        }
        Err(error) => results.warnings.push(
            Diagnostic::note(format!(
                "cannot check for overlap with the training images: {error}. Any overlap would \
                 inflate the result"
            ))
            .render(),
        ),
    }
    if let Some(file) = &arguments.report {
        let title = format!(
            "{} on {}",
            results.model,
            redacted_path(&arguments.data).display()
        );
        result_file::write_text(file, &report::render_page(&title, &results)?)?;
        eprint_line(format_args!("wrote the report to {}", file.display()));
    }
    let code = results.exit_code();
    match results.is_classifier {
        true => print_by_class(&results, arguments.output)?,
        false => print_by_metric(&results, arguments.output)?,
    }
    for warning in &results.warnings {
        eprint_line(printable_lines(warning));
    }
    overlap_warning(&results).iter().for_each(emit);
    Ok(code)
}

fn overlap_warning(results: &PredictionResults) -> Option<Diagnostic> {
    Some(
        Diagnostic::warning(
            Code::DATA_QUALITY,
            format!(
                "the job's training split has {} of these {}, so the result is inflated",
                grouped(results.training_samples?),
                count(results.samples.len() as u64, "sample")
            ),
        )
        .hint(
            "pass --data with images that the model has not seen, or with the job's spec to use \
             its test split",
        ),
    )
}

fn print_by_metric(results: &PredictionResults, form: ResultFormat) -> anyhow::Result<()> {
    let PredictionResults {
        class_names,
        metrics,
        ..
    } = results;
    let unreadable = Vec::from_iter(results.samples.iter().flat_map(|sample| &sample.error));
    let samples = (results.samples.len() - unreadable.len()) as u64;
    let lines = metrics.iter().flat_map(|metric| {
        let classes = class_names.iter().cloned().zip(metric.classes.clone());
        let values = [(String::new(), metric.value)].into_iter().chain(classes);
        values.map(|(class, value)| (metric.name.clone(), class, value))
    });
    match form {
        ResultFormat::Json => {
            let output = MetricsOutput {
                samples,
                training_samples: results.training_samples,
                warnings: &results.warnings,
                unreadable,
                class_names,
                metrics,
            };
            print_line(serde_json::to_string_pretty(&output)?);
        }
        ResultFormat::Table => {
            print_line(list(&METRIC_COLUMNS, false, &Vec::from_iter(lines)));
            print_line(format_args!("over {}", count(samples, "sample")));
        }
        ResultFormat::Csv => {
            let mut table = CsvTable::new(["metric", "class", "value"])?;
            for (metric, class, value) in lines {
                table.add_row([metric, class], &[value])?;
            }
            table.print()?;
        }
    }
    Ok(())
}

fn print_by_class(results: &PredictionResults, form: ResultFormat) -> anyhow::Result<()> {
    let by_class = class_results(results);
    let images: u64 = by_class.iter().map(|class| class.images).sum();
    let metrics = || results.metrics.iter();
    let [top1, top5, f1] =
        STANDARD_METRICS.map(|name| metrics().find(|entry| entry.name == name)?.value);
    match form {
        ResultFormat::Table => {
            print_line(list(&CLASS_COLUMNS, false, &by_class));
            let unknown = || "unknown".to_owned();
            let [top1, top5, f1] =
                [top1, top5, f1].map(|entry| entry.map_or_else(unknown, percent));
            let images = count(images, "image");
            let mut line =
                format!("accuracy {top1} of {images}; top-5 accuracy {top5}, macro F1 {f1}");
            for metric in metrics().filter(|entry| !STANDARD_METRICS.contains(&&*entry.name)) {
                let value = metric.value.map_or_else(unknown, format_decimal);
                line += &format!(", {} {value}", printable(&metric.name));
            }
            print_line(line);
        }
        ResultFormat::Json => {
            print_line(serde_json::to_string_pretty(&ClassifierOutput {
                images,
                training_samples: results.training_samples,
                warnings: &results.warnings,
                correct: by_class.iter().map(|class| class.correct).sum(),
                accuracy: top1,
                top5_accuracy: top5,
                macro_f1: f1,
                unreadable: results.samples.len() as u64 - images,
                classes: by_class,
                class_names: &results.class_names,
                metrics: &results.metrics,
            })?);
        }
        ResultFormat::Csv => {
            let mut table = CsvTable::new(["file_name", "label", "predicted", "probability"])?;
            for (sample, label) in results.samples.iter().zip(&results.labels) {
                let (label, best) = (
                    &results.class_names[*label as usize],
                    top_classes(sample).first(),
                );
                let predicted = best.map(|best| best.name.clone()).unwrap_or_default();
                let cells = [sample.file_name.clone(), label.clone(), predicted];
                table.add_row(cells, &[best.map(|best| best.score)])?;
            }
            table.print()?;
        }
    }
    Ok(())
}

/// Returns the results of all classes that have images, lowest accuracy first.
fn class_results(results: &PredictionResults) -> Vec<ClassResult> {
    let mut by_label = BTreeMap::<u32, ClassResult>::new();
    for (sample, label) in results.samples.iter().zip(&results.labels) {
        let class = by_label.entry(*label).or_default();
        class.name.clone_from(&results.class_names[*label as usize]);
        class.images += u64::from(sample.error.is_none());
        if let Some(best) = top_classes(sample).first() {
            class.correct += u64::from(best.name == class.name);
            *class.predicted.entry(best.name.clone()).or_default() += 1;
        }
    }
    let mut sorted = Vec::from_iter(by_label.into_values());
    let accuracy = |class: &ClassResult| class.accuracy().unwrap_or(0.0);
    sorted.sort_by(|a, b| accuracy(a).total_cmp(&accuracy(b)));
    sorted
}

fn format_decimal(value: f64) -> String {
    format!("{value:.4}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn worst_class_comes_first_and_unreadable_samples_are_not_counted() {
        let prediction =
            |name| json!({"file_name": "", "targets": {"label": [{"name": name, "score": 0.9}]}});
        let broken = json!({"file_name": "", "targets": {}, "error": "it is empty"});
        let samples = json!([
            prediction("ants"),
            prediction("ants"),
            prediction("bees"),
            broken
        ]);
        let results = PredictionResults {
            class_names: ["ants", "bees", "wasps"].map(str::to_owned).into(),
            samples: serde_json::from_value(samples).unwrap(),
            labels: vec![0, 1, 1, 1],
            ..PredictionResults::default()
        };
        let expected = json!([
            {"name": "bees", "images": 2, "correct": 1, "predicted": {"ants": 1, "bees": 1}},
            {"name": "ants", "images": 1, "correct": 1, "predicted": {"ants": 1}},
        ]);
        assert_eq!(json!(class_results(&results)), expected);
    }
}
