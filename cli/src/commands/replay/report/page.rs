//! Renders the HTML page that `convoy replay --report` writes.

use convoy_cli::formatting::grouped;
use convoy_replay::inspection::InspectedSample;

use super::{Outcome, StepReport, format_number, layer_table, sort_value};
use crate::html::gallery::{Card, Gallery, is_wrong};
use crate::html::{escape, key_figures, panel, sortable_page};

/// Keeps the page at a few megabytes.
const MAX_PAGE_SAMPLES: usize = 256;

impl StepReport {
    pub(crate) fn html(&self) -> String {
        let mut body = String::new();
        if let Some(choice) = &self.choice {
            body += &format!("<p class=\"lead is-sentence\">{}</p>", escape(choice));
        }
        body += &key_figures(&self.figures());
        body += &self.findings();
        body += &self.samples_panel();
        let diagnosis = self.inspection.diagnosis.as_ref();
        let failing_layer = diagnosis.and_then(|diagnosis| diagnosis.layer.as_deref());
        body += &layer_table::render(&self.inspection.layers, failing_layer);
        let title = format!("Step {} of job {}", grouped(self.step), self.job);
        sortable_page(&title, &body)
    }

    fn figures(&self) -> Vec<(&'static str, String)> {
        let samples = &self.inspection.samples;
        let recorded_loss = self.recorded_loss.map(Into::into);
        let mut figures = vec![
            ("Loss", format_number(Some(self.loss.into()))),
            ("Recorded loss", format_number(recorded_loss)),
            ("Samples", grouped(samples.len() as u64)),
        ];
        let is_scored = |one: &InspectedSample| one.label.is_some() && one.prediction.is_some();
        if samples.iter().any(is_scored) {
            let samples = samples.iter();
            let wrong = samples.filter(|sample| is_wrong(sample.label, sample.prediction));
            figures.push(("Wrong predictions", grouped(wrong.count() as u64)));
        }
        figures.push(("Replayed from step", grouped(self.from_step + 1)));
        figures
    }

    /// Renders how the replay compares with the original run and, if the step had NaN or infinite
    /// values, the diagnosis.
    fn findings(&self) -> String {
        let class = match self.outcome {
            Outcome::Equal => "notice is-good",
            Outcome::Close | Outcome::NotFiniteAgain | Outcome::NotRecorded => "notice",
            Outcome::Different => "problem",
        };
        let explanation = escape(&self.explanation);
        let mut html = format!("<p class=\"{class}\"><b>Result:</b> {explanation}</p>");
        if let Some(diagnosis) = &self.inspection.diagnosis {
            html += &format!(
                "<div class=\"problem\"><p><b>Diagnosis:</b> {}</p><p><b>To fix it:</b> {}</p></div>",
                escape(&diagnosis.summary),
                escape(&diagnosis.hint)
            );
        }
        html
    }

    fn samples_panel(&self) -> String {
        let samples = &self.inspection.samples;
        let shown = samples.iter().take(MAX_PAGE_SAMPLES);
        let gallery = Gallery {
            measures: &["Loss"],
            class_names: &self.loaded.class_names,
            cards: shown.map(|sample| self.card(sample)).collect(),
        };
        let remark = if samples.iter().all(|sample| sample.loss.is_none()) {
            self.heading(MAX_PAGE_SAMPLES)
        } else if samples.len() > MAX_PAGE_SAMPLES {
            format!("the {MAX_PAGE_SAMPLES} samples with the highest loss, as the model saw them")
        } else {
            "as the model saw them".to_owned()
        };
        panel("Samples", &remark, &gallery.render())
    }

    fn card<'a>(&self, sample: &'a InspectedSample) -> Card<'a> {
        let description = &sample.description;
        let diagnosis = self.inspection.diagnosis.iter();
        let mut failing = diagnosis.flat_map(|diagnosis| &diagnosis.samples);
        // The diagnosis lists the samples that produce non-finite values even when run on their
        // own.
        let fails_alone = failing.any(|failing| failing.index == description.index);
        let headline = |loss| format!("loss {}", format_number(Some(loss)));
        Card {
            index: description.index,
            file: description.file.as_deref(),
            picture: description.picture.as_ref(),
            headline: sample.loss.map(headline).unwrap_or_default(),
            alert: fails_alone.then_some("fails alone"),
            label: sample.label.map(|class| self.class_name(class)),
            prediction: sample.prediction.map(|class| self.class_name(class)),
            is_wrong: is_wrong(sample.label, sample.prediction),
            remark: None,
            measures: vec![sample.loss.map(sort_value)],
        }
    }
}
