//! `convoy evaluate`: the standard and custom metrics of a model. A classifier's are shown with
//! what became of each class.

mod overlap;
mod report;

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::Context;
use comfy_table::Cell;
use convoy_cli::display::list::{Column, list, or_dash};
use convoy_cli::formatting::{count, grouped, percent, printable};
use convoy_cli::result_file;
use convoy_common::redaction::redacted_path;
use convoy_common::trained::MetricResult;
use convoy_output::{eprint_line, print_line};
use serde::Serialize;

use super::predict::predictor::{Results, classes, option};
use super::predict::sheet::Sheet;
use crate::arguments::{EvaluateArguments, ResultForm};
use crate::checkpoints::ModelFile;

const BY_CLASS: [Column<ClassResult>; 5] = [
    Column::always("CLASS", |one| Cell::new(printable(&one.name))),
    Column::always("IMAGES", |one| Cell::new(grouped(one.images))),
    Column::always("CORRECT", |one| Cell::new(grouped(one.correct))),
    Column::always("ACCURACY", |one| or_dash(one.accuracy().map(percent))),
    Column::always("CONFUSED WITH", |one| {
        let others = one.predicted.iter().filter(|(name, _)| **name != one.name);
        let most = others.max_by_key(|(_, count)| **count);
        or_dash(most.map(|(name, count)| format!("{} {}", printable(name), grouped(*count))))
    }),
];

const BY_METRIC: [Column<(String, String, Option<f64>)>; 3] = [
    Column::always("METRIC", |line| Cell::new(printable(&line.0))),
    Column::always("CLASS", |line| Cell::new(printable(&line.1))),
    Column::always("VALUE", |line| or_dash(line.2.map(decimal))),
];

/// The metrics of a classifier that have fields of their own in [`ByClass`].
const STANDARD: [&str; 3] = ["top1", "top5", "f1"];

#[derive(Serialize)]
struct ByMetric<'a> {
    /// Those that could be read.
    samples: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    training_samples: Option<u64>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    warnings: &'a [String],
    /// Why each of the others could not.
    unreadable: Vec<&'a String>,
    class_names: &'a [String],
    metrics: &'a [MetricResult],
}

#[derive(Serialize)]
struct ByClass<'a> {
    /// Those that could be read.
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

/// What became of the images of a class.
#[derive(Debug, Default, Serialize)]
struct ClassResult {
    name: String,
    images: u64,
    correct: u64,
    /// How many images were predicted to be of which class.
    predicted: BTreeMap<String, u64>,
}

impl ClassResult {
    fn accuracy(&self) -> Option<f64> {
        (self.images > 0).then(|| self.correct as f64 / self.images as f64)
    }
}

pub(crate) fn evaluate(arguments: &EvaluateArguments) -> anyhow::Result<ExitCode> {
    let data = std::slice::from_ref(&arguments.data);
    let mut options = vec!["--evaluate".into()];
    options.extend(arguments.gpu.then(|| "--gpu".into()));
    let scratch = tempfile::tempdir().context("cannot make a temporary folder")?;
    if let Some(file) = &arguments.report {
        result_file::check("--report", file)?;
        options.push(option("--review=", scratch.path()));
    }
    let warnings = scratch.path().join("warnings.json");
    options.push(option("--warnings=", &warnings));
    let model = ModelFile::find(&arguments.model)?;
    let mut results = Results::compute(&model, &options, data)?;
    let warnings = std::fs::read(&warnings).context("cannot read the worker's warnings")?;
    results.warnings = serde_json::from_slice(&warnings)?;
    match overlap::training_samples(arguments, model.path(), &results) {
        Ok(found) => results.training_samples = (found > 0).then_some(found),
        Err(why) => results.warnings.push(format!(
            "note: not checked for training images, which would make the result too good: {why}"
        )),
    }
    if let Some(file) = &arguments.report {
        let title = format!(
            "{} on {}",
            results.model,
            redacted_path(&arguments.data).display()
        );
        result_file::write_text(file, &report::page(&title, &results)?)?;
        eprint_line(format_args!("the report is {}", file.display()));
    }
    let code = results.exit_code();
    match results.is_classifier {
        true => print_by_class(&results, arguments.output)?,
        false => print_by_metric(&results, arguments.output)?,
    }
    for warning in &results.warnings {
        eprint_line(printable(warning));
    }
    overlap_warning(&results).iter().for_each(eprint_line);
    Ok(code)
}

fn overlap_warning(results: &Results) -> Option<String> {
    Some(format!(
        "warning: the job's training split has {} of these {}, so the result is too good: name new images in --data, or the job's spec for its test split",
        grouped(results.training_samples?),
        count(results.samples.len() as u64, "sample")
    ))
}

fn print_by_metric(results: &Results, form: ResultForm) -> anyhow::Result<()> {
    let Results {
        class_names,
        metrics,
        ..
    } = results;
    let unreadable = Vec::from_iter(results.samples.iter().flat_map(|one| &one.error));
    let samples = (results.samples.len() - unreadable.len()) as u64;
    let lines = metrics.iter().flat_map(|metric| {
        let classes = class_names.iter().cloned().zip(metric.classes.clone());
        let values = [(String::new(), metric.value)].into_iter().chain(classes);
        values.map(|(class, value)| (metric.name.clone(), class, value))
    });
    match form {
        ResultForm::Json => {
            let all = ByMetric {
                samples,
                training_samples: results.training_samples,
                warnings: &results.warnings,
                unreadable,
                class_names,
                metrics,
            };
            print_line(serde_json::to_string_pretty(&all)?);
        }
        ResultForm::Table => {
            print_line(list(&BY_METRIC, false, &Vec::from_iter(lines)));
            print_line(format_args!("over {}", count(samples, "sample")));
        }
        ResultForm::Csv => {
            let mut sheet = Sheet::new(["metric", "class", "value"])?;
            for (metric, class, value) in lines {
                sheet.line([metric, class], &[value])?;
            }
            sheet.print()?;
        }
    }
    Ok(())
}

fn print_by_class(results: &Results, form: ResultForm) -> anyhow::Result<()> {
    let by_class = by_class(results);
    let images: u64 = by_class.iter().map(|class| class.images).sum();
    let metrics = || results.metrics.iter();
    let [top1, top5, f1] = STANDARD.map(|name| metrics().find(|one| one.name == name)?.value);
    match form {
        ResultForm::Table => {
            print_line(list(&BY_CLASS, false, &by_class));
            let unknown = || "unknown".to_owned();
            let [top1, top5, f1] = [top1, top5, f1].map(|one| one.map_or_else(unknown, percent));
            let images = count(images, "image");
            let mut line =
                format!("accuracy {top1} of {images}; top-5 accuracy {top5}, macro F1 {f1}");
            for metric in metrics().filter(|one| !STANDARD.contains(&&*one.name)) {
                let value = metric.value.map_or_else(unknown, decimal);
                line += &format!(", {} {value}", printable(&metric.name));
            }
            print_line(line);
        }
        ResultForm::Json => {
            print_line(serde_json::to_string_pretty(&ByClass {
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
        ResultForm::Csv => {
            let mut sheet = Sheet::new(["file_name", "label", "predicted", "probability"])?;
            for (sample, label) in results.samples.iter().zip(&results.labels) {
                let (label, best) = (
                    &results.class_names[*label as usize],
                    classes(sample).first(),
                );
                let predicted = best.map(|best| best.name.clone()).unwrap_or_default();
                let cells = [sample.file_name.clone(), label.clone(), predicted];
                sheet.line(cells, &[best.map(|best| best.score)])?;
            }
            sheet.print()?;
        }
    }
    Ok(())
}

/// The classes that there are images of, the worst first.
fn by_class(results: &Results) -> Vec<ClassResult> {
    let mut by_label = BTreeMap::<u32, ClassResult>::new();
    for (sample, label) in results.samples.iter().zip(&results.labels) {
        let class = by_label.entry(*label).or_default();
        class.name.clone_from(&results.class_names[*label as usize]);
        class.images += u64::from(sample.error.is_none());
        if let Some(best) = classes(sample).first() {
            class.correct += u64::from(best.name == class.name);
            *class.predicted.entry(best.name.clone()).or_default() += 1;
        }
    }
    let mut all = Vec::from_iter(by_label.into_values());
    let accuracy = |class: &ClassResult| class.accuracy().unwrap_or(0.0);
    all.sort_by(|one, other| accuracy(one).total_cmp(&accuracy(other)));
    all
}

fn decimal(value: f64) -> String {
    format!("{value:.4}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn worst_class_comes_first_and_what_cannot_be_read_counts_nowhere() {
        let guess =
            |name| json!({"file_name": "", "targets": {"label": [{"name": name, "score": 0.9}]}});
        let broken = json!({"file_name": "", "targets": {}, "error": "it is empty"});
        let samples = json!([guess("ants"), guess("ants"), guess("bees"), broken]);
        let results = Results {
            class_names: ["ants", "bees", "wasps"].map(str::to_owned).into(),
            samples: serde_json::from_value(samples).unwrap(),
            labels: vec![0, 1, 1, 1],
            ..Results::default()
        };
        let expected = json!([
            {"name": "bees", "images": 2, "correct": 1, "predicted": {"ants": 1, "bees": 1}},
            {"name": "ants", "images": 1, "correct": 1, "predicted": {"ants": 1}},
        ]);
        assert_eq!(json!(by_class(&results)), expected);
    }
}
