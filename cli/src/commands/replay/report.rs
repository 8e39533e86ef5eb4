//! Formats the result of `convoy replay` as text, JSON or an HTML page.

mod layer_table;
mod page;
#[cfg(test)]
mod tests;

use convoy_cli::display::{plain_table, table};
use convoy_cli::formatting::{grouped, printable};
use convoy_common::ids::JobId;
use convoy_replay::inspection::{InspectedSample, Number};
use convoy_replay::protocol::{LoadedJob, StepInspection};
use serde_json::{Value, json};

use super::Outcome;

const MAX_PRINTED_SAMPLES: usize = 10;
const NOT_FINITE: &str = "not finite";

const SAMPLE_COLUMNS: [&str; 5] = ["SAMPLE", "LOSS", "LABEL", "PREDICTION", "FILE"];
const LAYER_COLUMNS: [&str; 5] = [
    "LAYER",
    "OUTPUT RMS",
    "OUTPUT MAX",
    "GRADIENT RMS",
    "GRADIENT MAX",
];

pub(super) struct StepReport {
    pub(super) job: JobId,
    pub(super) step: u64,
    /// The number of steps that were already complete when the replay began.
    pub(super) from_step: u64,
    /// Why this step was chosen. `None` if the user named the step.
    pub(super) choice: Option<String>,
    pub(super) loss: f64,
    pub(super) recorded_loss: Option<f64>,
    pub(super) outcome: Outcome,
    pub(super) explanation: String,
    pub(super) inspection: StepInspection,
    pub(super) loaded: LoadedJob,
}

/// Sorts the samples by descending loss. Non-finite losses come first, and missing ones last.
pub(super) fn highest_loss_first(mut inspection: StepInspection) -> StepInspection {
    let key = |sample: &InspectedSample| sample.loss.map_or(f64::NEG_INFINITY, sort_value);
    inspection.samples.sort_by(|a, b| key(b).total_cmp(&key(a)));
    inspection
}

impl StepReport {
    pub(super) fn text(&self) -> String {
        let mut samples = plain_table(SAMPLE_COLUMNS);
        samples.add_rows(self.sample_rows().take(MAX_PRINTED_SAMPLES));
        let mut layers = plain_table(LAYER_COLUMNS);
        layers.add_rows(self.layer_rows());
        let (summary, heading) = (table(&self.summary()), self.heading(MAX_PRINTED_SAMPLES));
        format!("{summary}\n\n{heading}\n{samples}\n\n{layers}")
    }

    pub(super) fn json(&self) -> Value {
        let samples = self.inspection.samples.iter().map(|sample| {
            json!({
                "index": sample.description.index,
                "file": sample.description.file,
                "loss": json_number(sample.loss),
                "label": sample.label,
                "prediction": sample.prediction,
            })
        });
        let layers = self.inspection.layers.iter().map(|sizes| {
            json!({
                "layer": sizes.layer,
                "activation_rms": json_number(Some(sizes.activation_rms)),
                "activation_largest": json_number(Some(sizes.activation_largest)),
                "gradient_rms": json_number(sizes.gradient_rms),
                "gradient_largest": json_number(sizes.gradient_largest),
            })
        });
        json!({
            "job": self.job,
            "step": self.step,
            "from_step": self.from_step,
            "chosen_as": self.choice,
            "loss": json_number(Some(self.loss.into())),
            "recorded_loss": json_number(self.recorded_loss.map(Number::from)),
            "result": self.outcome,
            "explanation": self.explanation,
            "numerics": self.loaded.numerics,
            "diagnosis": self.inspection.diagnosis,
            "class_names": self.loaded.class_names,
            "samples": Value::from_iter(samples),
            "layers": Value::from_iter(layers),
        })
    }

    fn summary(&self) -> Vec<(&'static str, String)> {
        let choice = self.choice.as_ref().map(|choice| format!(": {choice}"));
        let step = format!("{} of job {}", grouped(self.step), self.job);
        let mut rows = vec![
            ("step", step + &choice.unwrap_or_default()),
            ("loss", format_number(Some(self.loss.into()))),
            ("result", printable(&self.explanation)),
        ];
        if let Some(diagnosis) = &self.inspection.diagnosis {
            rows.push(("diagnosis", printable(&diagnosis.summary)));
            rows.push(("to fix it", printable(&diagnosis.hint)));
        }
        rows
    }

    fn heading(&self, limit: usize) -> String {
        let samples = &self.inspection.samples;
        let order = match samples.iter().any(|sample| sample.loss.is_some()) {
            true => "highest loss first",
            false => "unsorted because there are no per-sample losses",
        };
        let (shown, all) = (limit.min(samples.len()), samples.len());
        format!("{shown} of the step's {all} samples, {order}")
    }

    fn class_name(&self, class: u32) -> String {
        let name = self.loaded.class_names.get(class as usize);
        name.map_or_else(|| class.to_string(), |name| printable(name))
    }

    fn sample_rows(&self) -> impl Iterator<Item = [String; 5]> {
        let class = |class: Option<u32>| {
            class.map_or_else(|| "-".to_owned(), |class| self.class_name(class))
        };
        self.inspection.samples.iter().map(move |sample| {
            [
                sample.description.index.to_string(),
                format_number(sample.loss),
                class(sample.label),
                class(sample.prediction),
                printable(sample.description.file.as_deref().unwrap_or_default()),
            ]
        })
    }

    fn layer_rows(&self) -> impl Iterator<Item = [String; 5]> {
        self.inspection.layers.iter().map(|sizes| {
            [
                printable(&sizes.layer),
                format_number(Some(sizes.activation_rms)),
                format_number(Some(sizes.activation_largest)),
                format_number(sizes.gradient_rms),
                format_number(sizes.gradient_largest),
            ]
        })
    }
}

/// A number that is not finite sorts above all others.
fn sort_value(number: Number) -> f64 {
    number.finite.unwrap_or(f64::MAX)
}

fn format_number(number: Option<Number>) -> String {
    match number.map(|number| number.finite) {
        None => "-".to_owned(),
        Some(None) => NOT_FINITE.to_owned(),
        Some(Some(value)) if value == 0.0 || (0.01..1e4).contains(&value.abs()) => {
            format!("{value:.4}")
        }
        Some(Some(value)) => format!("{value:.2e}"),
    }
}

/// JSON null is used for a missing number, so a non-finite number is written as a string.
fn json_number(number: Option<Number>) -> Value {
    json!(number.map(|number| number.finite.map_or(json!(NOT_FINITE), Value::from)))
}
