//! The port's side of `convoy verify-port`; see `convoy_worker.comparison`.

use std::path::PathBuf;

use convoy_data::Fingerprint;
use convoy_engine::JobPlan;

use crate::interface::calls;

#[derive(clap::Args)]
pub(crate) struct VerifyPortArguments {
    /// The job spec as JSON.
    #[arg(long)]
    spec_file: PathBuf,
    /// The folder in which the original was recorded.
    #[arg(long)]
    recording: PathBuf,
    /// Compute on a GPU.
    #[arg(long)]
    gpu: bool,
    /// Exit when the process with this pid dies.
    #[arg(long)]
    pub(crate) parent_pid: Option<u32>,
}

/// Prints the findings, and returns the exit code.
pub(crate) fn run(arguments: &VerifyPortArguments) -> anyhow::Result<u8> {
    let spec = convoy_runtime::read_spec(&arguments.spec_file)?;
    calls::require_torch(arguments.gpu)?;
    let (json, folder) = (spec.to_json()?, arguments.recording.as_os_str());
    let (shards, plans_all_draws) = (spec.data_shards(), spec.plans_all_draws());
    let comparison =
        calls::create_comparison(json, arguments.gpu, shards, plans_all_draws, folder)?;
    let runner = comparison.runner()?;
    let [train_samples, _] = runner.sample_counts()?;
    let dataset = Fingerprint {
        train_samples,
        test_samples: 0,
        index_hash: [0; 32],
    };
    let plan = JobPlan::new(&spec, &dataset, 0)?.samples;
    runner.set_pass(plan.pass.steps(), Vec::new())?;
    runner.build(plan.steps_per_epoch(), plan.total_steps(), 0, None)?;
    Ok(u8::from(!comparison.run()?))
}
