//! Runs a model over samples in a worker process, since this program does not load libtorch.

use std::ffi::OsString;
use std::io::{BufRead, BufReader, pipe};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};

use anyhow::{Context, bail};
use convoy_cli::formatting::printable;
use convoy_cli::worker_program::WorkerProgram;
use convoy_common::task::LABEL;
use convoy_common::trained::{
    MetricResult, PredictReply, PredictedValue, Review, SamplePrediction, ScoredLabel,
};
use convoy_output::eprint_line;
use convoy_process::Spawner;
use indicatif::{ProgressBar, ProgressDrawTarget};

use crate::checkpoints::ModelFile;

/// The collected replies of a `convoy-worker predict` process.
#[derive(Default)]
pub(in crate::commands) struct PredictionResults {
    /// The model's display name.
    pub(in crate::commands) model: String,
    pub(in crate::commands) is_classifier: bool,
    pub(in crate::commands) class_names: Vec<String>,
    pub(in crate::commands) samples: Vec<SamplePrediction>,
    /// The true class of each sample, when a classifier is evaluated.
    pub(in crate::commands) labels: Vec<u32>,
    pub(in crate::commands) metrics: Vec<MetricResult>,
    pub(in crate::commands) review: Option<Review>,
    /// Evaluation only: the number of samples that are also in the training split, if any.
    pub(in crate::commands) training_samples: Option<u64>,
    /// Evaluation only: warnings about missing, skipped or unchecked data.
    pub(in crate::commands) warnings: Vec<String>,
}

impl PredictionResults {
    /// Runs `convoy-worker predict` with `options` over `data`, showing its progress.
    pub(in crate::commands) fn compute(
        model: &ModelFile,
        options: &[OsString],
        data: &[PathBuf],
    ) -> anyhow::Result<Self> {
        let (output, output_writer) =
            pipe().context("cannot create a pipe to the inference worker")?;
        let mut command = WorkerProgram::find_with_libtorch()?.command();
        command.args(["predict", "--model"]).arg(model.path());
        command.args(options);
        command.args(data.iter().map(|path| path_flag("--data=", path)));
        command.stdout(Stdio::from(output_writer));
        let spawner = Spawner::start()?;
        let child = spawner.spawn(command, |_| {})?;
        // The bar is hidden if standard error is not a terminal.
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
        let mut results = Self {
            model: model.name().to_owned(),
            ..Self::default()
        };
        for line in BufReader::new(output).lines() {
            match serde_json::from_str(&line?)? {
                PredictReply::Started {
                    samples,
                    is_classifier,
                    class_names,
                } => {
                    bar.set_length(samples as u64);
                    (results.is_classifier, results.class_names) = (is_classifier, class_names);
                }
                PredictReply::Sample {
                    label,
                    predicted: sample_prediction,
                } => {
                    bar.inc(1);
                    results.labels.extend(label);
                    results.samples.push(sample_prediction);
                }
                PredictReply::Review(review) => results.review = Some(review),
                PredictReply::Finished(metrics) => {
                    bar.finish_and_clear();
                    let _ = child.wait();
                    return Ok(Self { metrics, ..results });
                }
                PredictReply::Failed(reason) => bail!(reason),
            }
        }
        // The worker has printed its error to the inherited standard error.
        bail!("the inference worker exited: {}", child.wait().message)
    }

    /// Prints the unreadable samples and returns a failure code if there are any.
    pub(in crate::commands) fn exit_code(&self) -> ExitCode {
        let mut code = ExitCode::SUCCESS;
        for sample in &self.samples {
            if let Some(reason) = &sample.error {
                let (file, reason) = (printable(&sample.file_name), printable(reason));
                eprint_line(format_args!("{file} was skipped: {reason}"));
                code = ExitCode::FAILURE;
            }
        }
        code
    }
}

/// Joins flag and path into one argument, so that the path may start with a dash.
pub(in crate::commands) fn path_flag(flag: &str, path: &Path) -> OsString {
    [flag.as_ref(), path.as_os_str()].into_iter().collect()
}

/// A classifier's most likely classes for a sample, in descending order.
pub(in crate::commands) fn top_classes(sample: &SamplePrediction) -> &[ScoredLabel] {
    match sample.targets.get(LABEL) {
        Some(PredictedValue::Labels(classes)) => classes,
        Some(PredictedValue::Text(_) | PredictedValue::Numbers(_)) | None => &[],
    }
}
