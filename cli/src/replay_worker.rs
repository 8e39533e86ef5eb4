//! Runs a worker in `replay` mode on this machine, with the spec and the inputs (code, weights and
//! data) of an existing job. `convoy replay`, `verify` and `samples` use it to recompute steps and
//! to look at samples.

mod inputs;
mod process;
mod progress;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use clap::Args;
use convoy_checkpoint::write_weights;
use convoy_cli::formatting::grouped;
use convoy_cli::result_file;
use convoy_cli::worker_program::WorkerProgram;
use convoy_common::ids::StepIndex;
use convoy_common::ledger::comparability_note;
use convoy_common::spec::{JobSpec, Reproducibility};
use convoy_process::{PARENT_PID_FLAG, job_environment};
use convoy_proto::v1;
use convoy_replay::inspection::SampleDescription;
use convoy_replay::profile::repair_trace;
use convoy_replay::protocol::{
    LoadedJob, OperatorCost, PartDigest, Reply, Request, StateComparison, StepInspection,
};
use convoy_session::OUTPUT_VARIABLE;
use tempfile::TempDir;

use crate::checkpoints::Checkpoint;
use crate::job_locator::LocatedJob;
use crate::script_check::has_gpu;
use crate::trust::{Author, TrustFlag};
pub(crate) use inputs::LocalInputs;
use process::WorkerProcess;
pub(crate) use progress::StepProgress;

const BREAKPOINT_VARIABLE: &str = "PYTHONBREAKPOINT";
const UNEXPECTED_REPLY: &str = "unexpected reply from convoy-worker: make sure that all Convoy programs are from the same release";

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ReplayFlags {
    /// The Python for a job with a script; by default CONVOY_PYTHON, or else the active one.
    #[arg(long, value_name = "PATH")]
    python: Option<PathBuf>,
    /// Compute on the CPU, even if the job trained on GPUs.
    #[arg(long)]
    cpu: bool,
    /// Fail with the worker's stack after this long without progress. Default: the job's
    /// elastic.step_timeout_s.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..=86_400))]
    step_timeout: Option<u32>,
    #[command(flatten)]
    trust: TrustFlag,
    /// The folder against which the spec's relative paths are resolved on this machine.
    #[arg(long, value_name = "DIR")]
    spec_folder: Option<PathBuf>,
    /// The job's model.file, if the nodes can't provide it.
    #[arg(long, value_name = "FILE")]
    network: Option<PathBuf>,
    /// The job's model.init, if the nodes can't provide it.
    #[arg(long, value_name = "FILE")]
    init: Option<PathBuf>,
}

impl ReplayFlags {
    /// The flags that [`LocalInputs`] needs for a job with a script.
    pub(crate) fn for_script(python: Option<PathBuf>, spec_folder: Option<PathBuf>) -> Self {
        Self {
            python,
            spec_folder,
            ..Self::default()
        }
    }
}

/// A worker that has loaded a job, and has the state with which the job began.
pub(crate) struct ReplayWorker {
    pub(crate) loaded: LoadedJob,
    /// The number of steps that were complete in that initial state. It is 0 unless the job is a
    /// fork.
    pub(crate) start_step: u64,
    /// If set, this worker can't be expected to reproduce the job's results exactly, for this
    /// reason.
    pub(crate) inexact_reason: Option<String>,
    /// Possible causes of a mismatch, apart from a faulty node.
    other_causes: Vec<String>,
    process: WorkerProcess,
    folder: TempDir,
    inputs: LocalInputs,
}

impl ReplayWorker {
    /// Starts a worker and loads the job. Fails if the local data differs from the job's.
    pub(crate) async fn start(job: &LocatedJob, flags: &ReplayFlags) -> anyhow::Result<Self> {
        Self::start_with_code(job, flags, None).await
    }

    /// Like `start`. If `code` is given, the script in that folder replaces the job's script.
    pub(crate) async fn start_with_code(
        job: &LocatedJob,
        flags: &ReplayFlags,
        code: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let submitted = job.jobs.spec(&job.id).await?;
        let ledger = job.jobs.ledger(&job.id).await?;
        let mut spec = JobSpec::from_masked_json(&submitted.spec_json)?;
        let mut other_causes = Vec::new();
        // Masked values are not the real ones, so drop `[env]`, and note that if it had any keys.
        if submitted.is_masked && !std::mem::take(&mut spec.env).is_empty() {
            other_causes.push("the job's [env] variables were not set, because you don't have permission to read them".to_owned());
        }
        let author = Author::from_job(job).await?.with_flag(flags.trust);
        author.check_spec(&spec)?;
        let mut inputs = LocalInputs::stage(job, flags, code, &mut spec).await?;
        if let Some(path) = &spec.model.file {
            author.check_network(path)?;
        }
        other_causes.append(&mut inputs.unpinned);
        if spec.python.is_some() {
            let cause = "the script may use files or packages that have changed, or randomness that Convoy does not seed";
            other_causes.push(cause.to_owned());
        }
        if ledger.numerics.is_none() {
            other_causes.push("the job's hardware and libraries are not recorded".to_owned());
        }

        if let Some(seconds) = flags.step_timeout {
            spec.elastic.step_timeout_s = seconds;
        }
        let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
        let was_on_gpu = ledger.numerics.as_ref().is_some_and(|class| class.on_gpu());
        let on_gpu = was_on_gpu && !flags.cpu && has_gpu();
        let command = worker_command(&spec, &inputs, folder.path(), on_gpu)?;
        let mut process = WorkerProcess::spawn(command)?;
        let Reply::Loaded(loaded) = process.receive()? else {
            bail!(UNEXPECTED_REPLY);
        };
        check_fingerprint(&loaded, &ledger).with_context(|| {
            format!(
                "this dataset differs from the one that job {} trained on",
                job.id
            )
        })?;
        Ok(Self {
            inexact_reason: inexact_reason(&spec, &loaded, &ledger),
            start_step: spec.fork.as_ref().map_or(0, |fork| fork.step),
            loaded,
            other_causes,
            process,
            folder,
            inputs,
        })
    }

    /// Whether the worker runs the exact code that the job stored. If not, it runs the script as it
    /// is now in its folder.
    pub(crate) fn has_pinned_code(&self) -> bool {
        self.inputs.pinned_code.is_some()
    }

    /// Describes these samples of the training split.
    pub(crate) fn describe(
        &mut self,
        samples: &[u64],
        with_pictures: bool,
    ) -> anyhow::Result<Vec<SampleDescription>> {
        let request = Request::Describe {
            samples: samples.to_vec(),
            with_pictures,
        };
        let Reply::Described(descriptions) = self.process.call(&request)? else {
            bail!(UNEXPECTED_REPLY);
        };
        Ok(descriptions)
    }

    pub(crate) fn restore(&mut self, checkpoint: &Checkpoint) -> anyhow::Result<()> {
        let step = checkpoint.manifest.step.0;
        let reply = self.call_with_state(checkpoint, |state| Request::Restore { state, step })?;
        ensure!(matches!(reply, Reply::Done), UNEXPECTED_REPLY);
        Ok(())
    }

    /// Trains from `completed` to `until` steps, and shows the progress. Returns the loss of the
    /// last step, which is NaN if it is not finite, and whether that step was skipped.
    pub(crate) fn train(&mut self, completed: u64, until: u64) -> anyhow::Result<(f64, bool)> {
        self.train_showing(until, &mut StepProgress::start(completed, until))
    }

    /// Like [`Self::train`], but reports to an existing `progress` that spans several calls.
    pub(crate) fn train_showing(
        &mut self,
        until: u64,
        progress: &mut StepProgress,
    ) -> anyhow::Result<(f64, bool)> {
        let mut last = (f64::NAN, false);
        let mut reply = self.process.call(&Request::Train { until })?;
        while let Reply::Stepped {
            step,
            loss,
            is_skipped,
        } = reply
        {
            progress.update(step);
            last = (loss.unwrap_or(f64::NAN), is_skipped);
            reply = self.process.receive()?;
        }
        ensure!(matches!(reply, Reply::Done), UNEXPECTED_REPLY);
        Ok(last)
    }

    /// Computes the next step without applying it.
    pub(crate) fn inspect(&mut self, with_pictures: bool) -> anyhow::Result<StepInspection> {
        let request = Request::Inspect { with_pictures };
        let Reply::Inspected(inspection) = self.process.call(&request)? else {
            bail!(UNEXPECTED_REPLY);
        };
        Ok(*inspection)
    }

    /// Returns whether the worker's state is bit-identical to `checkpoint`, and the details.
    pub(crate) fn compare(
        &mut self,
        checkpoint: &Checkpoint,
    ) -> anyhow::Result<(bool, StateComparison)> {
        let reply = self.call_with_state(checkpoint, |state| Request::Compare { state })?;
        let Reply::Compared(comparison) = reply else {
            bail!(UNEXPECTED_REPLY);
        };
        let is_equal = comparison.different_tensors.is_empty()
            && comparison.weights_sha256 == checkpoint.manifest.weights_sha256.0;
        Ok((is_equal, comparison))
    }

    /// Runs the evaluation if one is due, and returns a hash of each part of a script's state.
    pub(crate) fn digest(&mut self) -> anyhow::Result<Vec<PartDigest>> {
        let Reply::Digested(parts) = self.process.call(&Request::Digest)? else {
            bail!(UNEXPECTED_REPLY);
        };
        Ok(parts)
    }

    /// Runs a script's next step in a debugger, which reads this process's standard input.
    pub(crate) fn debug(&mut self, shard: u32) -> anyhow::Result<()> {
        let terminal = Path::new("/proc/self").canonicalize()?.join("fd/0");
        let reply = self.process.call(&Request::Debug { shard, terminal })?;
        ensure!(matches!(reply, Reply::Done), UNEXPECTED_REPLY);
        Ok(())
    }

    pub(crate) fn start_profile(&mut self) -> anyhow::Result<()> {
        let reply = self.process.call(&Request::StartProfile)?;
        ensure!(matches!(reply, Reply::Done), UNEXPECTED_REPLY);
        Ok(())
    }

    /// Writes the trace to `file`.
    pub(crate) fn finish_profile(&mut self, file: &Path) -> anyhow::Result<Vec<OperatorCost>> {
        let trace = self.folder.path().join("trace.json");
        let request = Request::FinishProfile {
            trace: trace.clone(),
        };
        let Reply::Profiled(operators) = self.process.call(&request)? else {
            bail!(UNEXPECTED_REPLY);
        };
        let content = std::fs::read(trace).context("the profiler wrote no trace")?;
        result_file::write_text(file, &repair_trace(&content))?;
        Ok(operators)
    }

    /// Lists the possible causes of a mismatch that [`Self::inexact_reason`] does not explain.
    pub(crate) fn explain_mismatch(&self, nodes: &[String]) -> String {
        let fault = match nodes {
            [] => "a hardware fault on this machine or on one of the job's nodes".to_owned(),
            [..] => format!(
                "a hardware fault on this machine or on one of the nodes that trained these steps ({})",
                nodes.join(", ")
            ),
        };
        let causes = Vec::from_iter(self.other_causes.iter().cloned().chain([fault]));
        format!("Possible causes: {}", causes.join("; "))
    }

    fn call_with_state(
        &mut self,
        checkpoint: &Checkpoint,
        request: impl FnOnce(PathBuf) -> Request,
    ) -> anyhow::Result<Reply> {
        let file = self.folder.path().join("state.safetensors");
        write_state(checkpoint, &file)?;
        let reply = self.process.call(&request(file.clone()));
        // Delete the large file now, since an interrupted command would not clean up its temporary
        // folder.
        let _ = std::fs::remove_file(file);
        reply
    }
}

pub(crate) fn write_state(checkpoint: &Checkpoint, file: &Path) -> anyhow::Result<()> {
    let tensors = Vec::from_iter(checkpoint.stored.tensors(""));
    Ok(write_weights(file, &BTreeMap::new(), &tensors)?)
}

/// Writes the spec into `folder`. The worker gets the environment that an agent would give it.
fn worker_command(
    spec: &JobSpec,
    inputs: &LocalInputs,
    folder: &Path,
    on_gpu: bool,
) -> anyhow::Result<Command> {
    let (spec_file, json) = (folder.join("spec.json"), spec.to_json()?);
    // The spec may have secrets in `[env]`.
    convoy_files::replace_private(&spec_file, |file| file.write_all(json.as_bytes()))?;
    let mut command = match inputs.script_folder.as_ref().zip(inputs.python.as_ref()) {
        None => {
            let mut command = WorkerProgram::find_with_libtorch()?.command();
            command.envs(job_environment(
                &spec.env,
                spec.training.threads_per_worker,
                on_gpu,
            ));
            command
        }
        Some((script_folder, python)) => {
            let mut command = python.worker_command(spec, on_gpu)?;
            // What the script writes must not replace the job's own results.
            let output = folder.join("output");
            convoy_files::ensure_folder(&output)?;
            command.current_dir(script_folder);
            command.env(OUTPUT_VARIABLE, output);
            // Disable `breakpoint()`: the debugger would read from standard input, which carries
            // the worker's requests.
            if !spec.env.contains_key(BREAKPOINT_VARIABLE) {
                command.env(BREAKPOINT_VARIABLE, "0");
            }
            command
        }
    };
    command.envs(inputs.environment.iter().cloned());
    command.args(["replay", "--spec-file"]).arg(spec_file);
    command.args(on_gpu.then_some("--gpu"));
    command.args([PARENT_PID_FLAG, &std::process::id().to_string()]);
    Ok(command)
}

fn check_fingerprint(loaded: &LoadedJob, ledger: &v1::LedgerReply) -> anyhow::Result<()> {
    let cure = "restore the original data, or set --spec-folder to the folder of the job's spec";
    ensure!(
        // The ledger has 0 if the job has not recorded its number of samples yet.
        [0, loaded.train_samples].contains(&ledger.train_samples),
        "it has {} training samples, but the job had {}; {cure}",
        grouped(loaded.train_samples),
        grouped(ledger.train_samples)
    );
    let is_same = |dataset: &v1::DatasetFingerprint| {
        dataset.test_samples == loaded.test_samples && dataset.index_hash == loaded.index_hash
    };
    ensure!(
        ledger.dataset.as_ref().is_none_or(is_same),
        "the files, labels or test samples differ; {cure}"
    );
    Ok(())
}

fn inexact_reason(spec: &JobSpec, loaded: &LoadedJob, ledger: &v1::LedgerReply) -> Option<String> {
    if spec.training.reproducibility == Reproducibility::Fast {
        return Some("the job has training.reproducibility = \"fast\"".to_owned());
    }
    if let Some(step) = ledger.comparable_until_step {
        return Some(format!("the job's {}", comparability_note(StepIndex(step))));
    }
    let class = ledger.numerics.as_ref()?;
    // The canary is a fixed test computation. A different result means that this machine rounds
    // differently from the job's nodes.
    (class.canary_digest != loaded.canary).then(|| {
        let (here, there) = (&loaded.numerics, &class.declared);
        format!("this machine ({here}) gives different floating-point results from the job's nodes ({there})")
    })
}
