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

/// All that the worker reported; see [`Reply`].
#[derive(Default)]
pub(in crate::commands) struct Results {
    /// Which one it was, in a few words.
    pub(in crate::commands) model: String,
    pub(in crate::commands) is_classifier: bool,
    pub(in crate::commands) class_names: Vec<String>,
    pub(in crate::commands) samples: Vec<SamplePrediction>,
    /// One for each sample in the evaluation of a classifier.
    pub(in crate::commands) labels: Vec<u32>,
    pub(in crate::commands) metrics: Vec<MetricResult>,
    pub(in crate::commands) review: Option<Review>,
    /// Of an evaluation: how many samples were found in the training split, if any.
    pub(in crate::commands) training_samples: Option<u64>,
    /// Of an evaluation: what is missing from the data, left out, or not checked.
    pub(in crate::commands) warnings: Vec<String>,
}

impl Results {
    /// Runs `convoy-worker predict` with `options` over `data`, showing its progress.
    pub(in crate::commands) fn compute(
        model: &ModelFile,
        options: &[OsString],
        data: &[PathBuf],
    ) -> anyhow::Result<Self> {
        let (output, for_output) = pipe().context("cannot make a pipe")?;
        let mut command = WorkerProgram::find_with_libtorch()?.command();
        command.args(["predict", "--model"]).arg(model.path());
        command.args(options);
        command.args(data.iter().map(|path| option("--data=", path)));
        command.stdout(Stdio::from(for_output));
        let spawner = Spawner::start()?;
        let child = spawner.spawn(command, |_| {})?;
        // It draws nothing where there is no terminal.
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
                PredictReply::Sample { label, predicted } => {
                    bar.inc(1);
                    results.labels.extend(label);
                    results.samples.push(predicted);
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
        // It has said why on standard error, which it shares with this program.
        bail!("the worker that computes ended: {}", child.wait().message)
    }

    /// Names the samples that could not be read, which make the command fail.
    pub(in crate::commands) fn exit_code(&self) -> ExitCode {
        let mut code = ExitCode::SUCCESS;
        for sample in &self.samples {
            if let Some(reason) = &sample.error {
                let (file, reason) = (printable(&sample.file_name), printable(reason));
                eprint_line(format_args!("{file} is left out: {reason}"));
                code = ExitCode::FAILURE;
            }
        }
        code
    }
}

/// One argument, so that a path may begin with a dash.
pub(in crate::commands) fn option(flag: &str, path: &Path) -> OsString {
    [flag.as_ref(), path.as_os_str()].into_iter().collect()
}

/// The likeliest classes that a classifier gave a sample, the likeliest first.
pub(in crate::commands) fn classes(sample: &SamplePrediction) -> &[ScoredLabel] {
    match sample.targets.get(LABEL) {
        Some(PredictedValue::Labels(classes)) => classes,
        Some(PredictedValue::Text(_) | PredictedValue::Numbers(_)) | None => &[],
    }
}
