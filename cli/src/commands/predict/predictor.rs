//! A worker that computes what a model makes of images.

use std::io::{BufRead, BufReader, PipeReader, PipeWriter, Write, pipe};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use convoy_checkpoint::WeightsFile;
use convoy_cli::worker_program::WorkerProgram;
use convoy_common::trained::{Guess, Question};
use convoy_network::NetworkFile;
use convoy_process::{Child, Signal, Spawner};
use indicatif::{ProgressBar, ProgressDrawTarget};
use serde::de::DeserializeOwned;

use super::model_file::ModelFile;
use crate::arguments::ModelArgument;

/// Images that are computed together: more are no faster on processors.
const AT_ONCE: usize = 32;
/// A process that is killed is gone at once.
const END_LIMIT: Duration = Duration::from_secs(10);

/// The likeliest classes of an image, or why it can't be read.
pub(in crate::commands) type Guesses = Result<Vec<Guess>, String>;

/// The worker; it ends with this.
pub(in crate::commands) struct Predictor {
    /// Whether the network declares inputs or targets.
    pub(in crate::commands) has_task: bool,
    classes: Vec<String>,
    input: PipeWriter,
    output: BufReader<PipeReader>,
    child: Child,
    _spawner: Spawner,
    _model: ModelFile,
}

impl Predictor {
    pub(in crate::commands) fn start(
        model: &ModelArgument,
        draw: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let model = ModelFile::find(model)?;
        let trained = WeightsFile::open(model.path())?.trained_model()?;
        let (for_input, input) = pipe().context("cannot make a pipe")?;
        let (output, for_output) = pipe().context("cannot make a pipe")?;
        let mut command = WorkerProgram::ready()?.command();
        command
            .args(["predict", "--model"])
            .arg(model.path())
            .stdin(Stdio::from(for_input))
            .stdout(Stdio::from(for_output));
        if let Some(folder) = draw {
            command.arg("--draw").arg(folder);
        }
        let has_task =
            trained.network.is_none() && NetworkFile::open(model.path())?.network.task.is_some();
        let spawner = Spawner::start()?;
        let child = spawner.spawn_with_input(command, |_| {})?;
        Ok(Self {
            has_task,
            classes: trained.classes,
            input,
            output: BufReader::new(output),
            child,
            _spawner: spawner,
            _model: model,
        })
    }

    /// Their names.
    pub(in crate::commands) fn classes(&self) -> &[String] {
        &self.classes
    }

    /// For each image the likeliest `count` classes, or why it can't be read.
    pub(in crate::commands) fn classify(
        &mut self,
        images: &[PathBuf],
        count: usize,
    ) -> anyhow::Result<Vec<Guesses>> {
        // It draws nothing where there is no terminal.
        let target = ProgressDrawTarget::stderr();
        let bar = ProgressBar::with_draw_target(Some(images.len() as u64), target);
        let mut guesses = Vec::with_capacity(images.len());
        for images in images.chunks(AT_ONCE) {
            let names: Vec<Option<&str>> = images.iter().map(|image| image.to_str()).collect();
            let question = Question::Classes {
                images: names
                    .iter()
                    .flatten()
                    .map(|name| (*name).to_owned())
                    .collect(),
                classes: count,
            };
            let mut answers = self.ask::<Vec<Guesses>>(&question)?.into_iter();
            let unnamed = || Err("its name is no UTF-8: rename it".to_owned());
            let answer = |name: Option<&str>| name.and_then(|_| answers.next());
            guesses.extend(
                names
                    .into_iter()
                    .map(answer)
                    .map(|answer| answer.unwrap_or_else(unnamed)),
            );
            bar.inc(images.len() as u64);
        }
        bar.finish_and_clear();
        Ok(guesses)
    }

    pub(in crate::commands) fn ask<T: DeserializeOwned>(
        &mut self,
        question: &Question,
    ) -> anyhow::Result<T> {
        let mut line = serde_json::to_vec(question)?;
        line.push(b'\n');
        let mut told = String::new();
        let asked = self.input.write_all(&line);
        let heard = asked.and_then(|()| self.output.read_line(&mut told));
        if heard.is_err() || told.is_empty() {
            // It has said why on standard error, which it shares with this program.
            let how = self.child.wait().how;
            bail!("the worker that computes ended: {how}");
        }
        serde_json::from_str::<Result<T, String>>(&told)?.map_err(anyhow::Error::msg)
    }
}

impl Drop for Predictor {
    fn drop(&mut self) {
        // Else it would complain that this program is gone. Refused only for processes that are not ours.
        if self.child.signal(Signal::KILL).unwrap_or(false) {
            let _ = self.child.wait_for(END_LIMIT);
        }
    }
}
