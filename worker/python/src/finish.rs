//! The process of `convoy finish`, in which a Trainer script gets its job's result and runs to its
//! end. It has no timeouts, since it is an ordinary program from there on.

use std::path::PathBuf;

use anyhow::Context;

use crate::interface::calls;

#[derive(clap::Args)]
pub(crate) struct FinishArguments {
    /// The job spec as JSON.
    #[arg(long)]
    spec_file: PathBuf,
    /// The job's checkpoints and metrics as JSON; see `cli/src/commands/finish/job_result.rs`.
    #[arg(long)]
    result_file: PathBuf,
    /// Compute on a GPU.
    #[arg(long)]
    gpu: bool,
    /// Exit when the process with this pid dies.
    #[arg(long)]
    pub(crate) parent_pid: Option<u32>,
}

/// Returns the script's exit code.
pub(crate) fn run(arguments: &FinishArguments) -> anyhow::Result<u8> {
    let spec = convoy_runtime::read_spec(&arguments.spec_file)?;
    let result_json = std::fs::read_to_string(&arguments.result_file)
        .with_context(|| format!("cannot read {}", arguments.result_file.display()))?;
    calls::require_torch(arguments.gpu)?;
    let code = calls::finish_script(spec.to_json()?, result_json, arguments.gpu)?;
    Ok(u8::try_from(code).unwrap_or(1))
}
