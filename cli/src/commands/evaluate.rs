//! `convoy evaluate`: a model's accuracy, class by class.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use comfy_table::Cell;
use convoy_cli::display::list::{Column, known, list};
use convoy_cli::words::{count, grouped, percent, printable};
use convoy_common::trained::Guess;
use convoy_data::labelled_images;
use convoy_output::{answer, notice};
use serde::Serialize;

use super::predict::predictor::{Guesses, Predictor};
use super::predict::{sheet::Sheet, shown, tasks};
use crate::arguments::{EvaluateArguments, ResultForm};

/// Of top-5 accuracy.
const TOP: usize = 5;

const COLUMNS: [Column<ClassResult>; 5] = [
    Column::always("CLASS", |one| Cell::new(printable(&one.name))),
    Column::always("IMAGES", |one| Cell::new(grouped(one.images))),
    Column::always("CORRECT", |one| Cell::new(grouped(one.correct))),
    Column::always("ACCURACY", |one| {
        known(accuracy(one.correct, one.images).map(percent))
    }),
    Column::always("CONFUSED WITH", |one| {
        let others = one.predicted.iter().filter(|(name, _)| **name != one.name);
        let most = others.max_by_key(|(_, count)| **count);
        known(most.map(|(name, count)| format!("{} {}", printable(name), grouped(*count))))
    }),
];

/// What became of the images.
#[derive(Debug, Serialize)]
struct Evaluation {
    /// Those that could be read.
    images: u64,
    correct: u64,
    accuracy: Option<f64>,
    top5_accuracy: Option<f64>,
    /// The mean over the classes that occur or were predicted.
    macro_f1: Option<f64>,
    /// Those that could not.
    unreadable: u64,
    /// That there are images of, the worst first.
    classes: Vec<ClassResult>,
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

/// Asks a model about images whose classes are known.
pub(crate) fn evaluate(arguments: &EvaluateArguments) -> anyhow::Result<ExitCode> {
    let mut predictor = Predictor::start(&arguments.model, None)?;
    if predictor.has_task {
        tasks::evaluate(&mut predictor, arguments)
    } else {
        by_class(&mut predictor, arguments)
    }
}

fn by_class(predictor: &mut Predictor, arguments: &EvaluateArguments) -> anyhow::Result<ExitCode> {
    let images = labelled_images("--data", &arguments.data, predictor.classes())?;
    let (files, labels): (Vec<PathBuf>, Vec<u32>) = images.into_iter().unzip();
    let guesses = predictor.classify(&files, TOP)?;
    let evaluation = Evaluation::of(&labels, &guesses, predictor.classes());
    let first = |guesses: Guesses| guesses.map(|guesses| guesses.into_iter().next());
    let best: Vec<Result<Option<Guess>, String>> = guesses.into_iter().map(first).collect();
    for (file, best) in files.iter().zip(&best) {
        if let Err(reason) = best {
            notice(format_args!(
                "{} is left out: {}",
                printable(&shown(file)),
                printable(reason)
            ));
        }
    }
    match arguments.output {
        ResultForm::Table => {
            answer(list(&COLUMNS, false, &evaluation.classes));
            answer(evaluation.line());
        }
        ResultForm::Json => answer(serde_json::to_string_pretty(&evaluation)?),
        ResultForm::Csv => {
            let name = |class| predictor.classes().get(class).cloned().unwrap_or_default();
            let mut sheet = Sheet::new(["file_name", "label", "predicted", "probability"])?;
            for ((file, label), best) in files.iter().zip(&labels).zip(&best) {
                let [predicted, probability] = match best {
                    Ok(Some(Guess { class, probability })) => {
                        [name(*class), probability.to_string()]
                    }
                    Ok(None) | Err(_) => Default::default(),
                };
                sheet.line([shown(file), name(*label as usize), predicted, probability])?;
            }
            sheet.print()?;
        }
    }
    Ok(match evaluation.unreadable {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}

impl Evaluation {
    fn line(&self) -> String {
        let [top1, top5, f1] = [self.accuracy, self.top5_accuracy, self.macro_f1]
            .map(|share| share.map_or_else(|| "unknown".to_owned(), percent));
        format!(
            "accuracy {top1} of {}; top-5 accuracy {top5}, macro F1 {f1}",
            count(self.images, "image")
        )
    }

    fn of(labels: &[u32], best: &[Guesses], names: &[String]) -> Self {
        let name = |class: usize| names.get(class).cloned().unwrap_or_default();
        let mut classes: BTreeMap<usize, ClassResult> = BTreeMap::new();
        let mut top5 = 0;
        for (label, best) in labels.iter().zip(best) {
            let label = *label as usize;
            let class = classes.entry(label).or_default();
            if let Ok(all @ [Guess { class: guess, .. }, ..]) = best.as_deref() {
                top5 += u64::from(all.iter().any(|one| one.class == label));
                class.images += 1;
                class.correct += u64::from(*guess == label);
                *class.predicted.entry(name(*guess)).or_default() += 1;
            }
        }
        let mut classes: Vec<ClassResult> = classes
            .into_iter()
            .map(|(label, class)| ClassResult {
                name: name(label),
                ..class
            })
            .collect();
        let share = |class: &ClassResult| accuracy(class.correct, class.images).unwrap_or(0.0);
        classes.sort_by(|one, other| share(one).total_cmp(&share(other)));
        let images = classes.iter().map(|class| class.images).sum();
        let correct = classes.iter().map(|class| class.correct).sum();
        Self {
            images,
            correct,
            accuracy: accuracy(correct, images),
            top5_accuracy: accuracy(top5, images),
            macro_f1: macro_f1(&classes),
            unreadable: labels.len() as u64 - images,
            classes,
        }
    }
}

fn macro_f1(classes: &[ClassResult]) -> Option<f64> {
    let mut true_or_predicted: BTreeMap<&str, u64> = BTreeMap::new();
    for class in classes {
        for (predicted, count) in &class.predicted {
            *true_or_predicted.entry(predicted).or_default() += count;
            *true_or_predicted.entry(&class.name).or_default() += count;
        }
    }
    let f1 =
        |class: &ClassResult| accuracy(2 * class.correct, *true_or_predicted.get(&*class.name)?);
    let sum = classes
        .iter()
        .filter_map(f1)
        .reduce(|one, other| one + other)?;
    Some(sum / true_or_predicted.len() as f64)
}

fn accuracy(correct: u64, images: u64) -> Option<f64> {
    (images > 0).then(|| correct as f64 / images as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worst_class_comes_first_and_what_cannot_be_read_counts_nowhere() {
        let names = ["ants", "bees", "wasps"].map(str::to_owned);
        let guess = |class| {
            let probability = 0.9;
            Ok(vec![
                Guess { class, probability },
                Guess {
                    class: 1 - class,
                    probability: 0.1,
                },
            ])
        };
        let best = [guess(0), guess(0), guess(1), Err("it is empty".to_owned())];
        let found = Evaluation::of(&[0, 1, 1, 1], &best, &names);
        assert_eq!((found.images, found.correct, found.unreadable), (3, 2, 1));
        assert_eq!(
            (found.top5_accuracy, found.macro_f1),
            (Some(1.0), Some(2.0 / 3.0))
        );
        let [bees, ants] = &found.classes[..] else {
            panic!("{found:?}");
        };
        assert_eq!(
            (bees.name.as_str(), bees.images, bees.correct),
            ("bees", 2, 1)
        );
        assert_eq!(
            bees.predicted,
            BTreeMap::from([("ants".to_owned(), 1), ("bees".to_owned(), 1)])
        );
        assert_eq!((ants.name.as_str(), ants.correct), ("ants", 1));
    }
}
