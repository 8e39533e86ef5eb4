//! Renders the HTML page of `convoy evaluate --report`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use convoy_cli::formatting::{count, grouped, percent};
use convoy_common::trained::{Review, ReviewUnit};
use convoy_data::Drawing;
use convoy_files::FileError;

use super::{format_decimal, overlap_warning};
use crate::commands::predict::predictor::PredictionResults;
use crate::html::{escape, image, page};

/// A larger confusion matrix would be unreadable.
const MAX_MATRIX_CLASSES: usize = 40;

/// A class index. `None` is the background or an absent class.
type Class = Option<usize>;

#[derive(Clone, Copy, Default)]
struct Totals {
    truths: u64,
    predictions: u64,
    correct: u64,
}

pub(super) fn render_page(title: &str, results: &PredictionResults) -> anyhow::Result<String> {
    let mut html = String::new();
    let unreadable = results
        .samples
        .iter()
        .filter(|sample| sample.error.is_some())
        .count();
    write!(
        html,
        "<p>{}",
        count((results.samples.len() - unreadable) as u64, "sample")
    )?;
    if unreadable > 0 {
        write!(
            html,
            "; {} more could not be read",
            grouped(unreadable as u64)
        )?;
    }
    if let Some(warning) = overlap_warning(results) {
        write!(html, "; <strong>{}</strong>", escape(&warning.to_string()))?;
    }
    html += ".</p>";
    for warning in &results.warnings {
        write!(html, "<p>{}</p>", escape(warning))?;
    }
    html += "<h2>Metrics</h2><table id=\"metrics\">";
    for metric in &results.metrics {
        let value = metric.value.map_or_else(|| "–".to_owned(), format_decimal);
        write!(
            html,
            "<tr><th scope=\"row\">{}<td>{value}",
            escape(&metric.name)
        )?;
    }
    html += "</table>\n";
    match &results.review {
        Some(review) => {
            let totals = class_totals(review);
            write_class_table(&mut html, review, &totals, &results.class_names)?;
            write_confusion_matrix(&mut html, review, &totals, &results.class_names)?;
            write_mistakes(&mut html, review)?;
        }
        None => {
            html += "<p>This model does not predict classes, so it has no confusion matrix.</p>"
        }
    }
    Ok(page(title, &html))
}

fn class_totals(review: &Review) -> BTreeMap<Class, Totals> {
    let mut totals = BTreeMap::<Class, Totals>::new();
    for &(truth, prediction, count) in &review.confusions {
        totals.entry(truth).or_default().truths += count;
        let predicted = totals.entry(prediction).or_default();
        predicted.predictions += count;
        predicted.correct += if truth == prediction { count } else { 0 };
    }
    totals
}

fn write_class_table(
    html: &mut String,
    review: &Review,
    totals: &BTreeMap<Class, Totals>,
    names: &[String],
) -> std::fmt::Result {
    let unit = review.unit;
    *html += "<h2>Precision and recall</h2>";
    if unit == ReviewUnit::Boxes {
        write!(
            html,
            "<p>For boxes with a score of {} or more, at an IoU of 0.5.</p>",
            convoy_metrics::MIN_SCORE
        )?;
    }
    write!(
        html,
        "<div class=\"scrolls\" tabindex=\"0\"><table id=\"classes\"><thead><tr><th>Class<th>True {}<th>Predicted<th>Precision<th>Recall<tbody>",
        unit.name()
    )?;
    for (class, counts) in totals
        .iter()
        .filter_map(|(class, counts)| class.zip(Some(counts)))
    {
        let ratio = |total: u64| {
            if total == 0 {
                "–".to_owned()
            } else {
                percent(counts.correct as f64 / total as f64)
            }
        };
        *html += "<tr><th scope=\"row\">";
        // Class 0 is not coloured in masks.
        if unit == ReviewUnit::Boxes || unit == ReviewUnit::Pixels && class > 0 {
            let [red, green, blue] = Drawing::colour(class);
            write!(
                html,
                "<span class=\"swatch\" style=\"background: rgb({red} {green} {blue})\"></span>"
            )?;
        }
        let cells = [
            grouped(counts.truths),
            grouped(counts.predictions),
            ratio(counts.predictions),
            ratio(counts.truths),
        ];
        write!(
            html,
            "{}<td>{}",
            class_name(Some(class), names),
            cells.join("<td>")
        )?;
    }
    html.write_str("</table></div>\n")
}

fn write_confusion_matrix(
    html: &mut String,
    review: &Review,
    totals: &BTreeMap<Class, Totals>,
    names: &[String],
) -> std::fmt::Result {
    let mut worst = Vec::from_iter(totals.iter());
    // A class's mistakes are its misses plus its false predictions.
    worst.sort_by_key(|(_, counts)| {
        std::cmp::Reverse(counts.truths + counts.predictions - 2 * counts.correct)
    });
    // The classes with the most mistakes, in class order. The flag sorts `None` last.
    let shown_classes = BTreeSet::from_iter(
        worst
            .iter()
            .take(MAX_MATRIX_CLASSES)
            .map(|(class, _)| (class.is_none(), **class)),
    );
    write!(
        html,
        "<h2>Confusion matrix</h2><p>Counts of {}, with a row for each true class and a column for each predicted one.",
        review.unit.name()
    )?;
    if shown_classes.len() < totals.len() {
        write!(
            html,
            " It shows the {} classes with the most mistakes, out of {}.",
            shown_classes.len(),
            totals.len()
        )?;
    }
    *html += "</p><div class=\"scrolls\" tabindex=\"0\"><table class=\"matrix\"><thead><tr><th>True class";
    for (_, class) in &shown_classes {
        write!(html, "<th>{}", class_name(*class, names))?;
    }
    *html += "<tbody>";
    let cells = BTreeMap::from_iter(
        review
            .confusions
            .iter()
            .map(|&(truth, prediction, count)| ((truth, prediction), count)),
    );
    for &(_, truth) in &shown_classes {
        write!(html, "<tr><th scope=\"row\">{}", class_name(truth, names))?;
        for &(_, prediction) in &shown_classes {
            let Some(&count) = cells.get(&(truth, prediction)) else {
                *html += "<td>";
                continue;
            };
            let (kind, ratio) = (
                if truth == prediction {
                    "right"
                } else {
                    "wrong"
                },
                count as f64 / totals[&truth].truths as f64,
            );
            write!(
                html,
                "<td class=\"{kind}\" style=\"--share: {ratio:.2}\">{}",
                grouped(count)
            )?;
        }
    }
    html.write_str("</table></div>\n")
}

fn write_mistakes(html: &mut String, review: &Review) -> anyhow::Result<()> {
    let introduction = match review.worst.first().map(|first| first.images.len()) {
        None => "There are none.",
        Some(1) => "Images are shown after preprocessing, worst first.",
        Some(_) => {
            "Images are shown after preprocessing, worst first. Each pair shows the ground truth, then the prediction."
        }
    };
    write!(
        html,
        "<h2>Worst mistakes</h2><p>{introduction}</p><div class=\"mistakes\">"
    )?;
    for mistake in &review.worst {
        let roles: &[&str] = if mistake.images.len() == 1 {
            &["Image"]
        } else {
            &["Truth", "Prediction"]
        };
        *html += "\n<figure>";
        for (path, role) in mistake.images.iter().zip(roles) {
            let bytes = std::fs::read(path).map_err(|error| FileError::new("read", path, error))?;
            *html += &image(role, &bytes);
        }
        write!(
            html,
            "<figcaption>{}<small>{}</small></figcaption></figure>",
            escape(&mistake.summary),
            escape(&mistake.file_name)
        )?;
    }
    Ok(html.write_str("</div>")?)
}

fn class_name(class: Class, names: &[String]) -> String {
    class
        .and_then(|class| names.get(class))
        .map_or_else(|| "<i>nothing</i>".to_owned(), |name| escape(name))
}
