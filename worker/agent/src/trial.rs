//! Runs a *trial*: a worker that only loads its libraries and exits, to test whether workers can
//! start on this node.

use convoy_process::{Environment, SiblingError, default_environment};

use crate::environment::network_environment;
use crate::preflight::{Check, CheckFailure, check_python};
use crate::worker_process::WorkerContext;

/// Why a worker can't start here.
#[derive(Debug, thiserror::Error)]
enum TrialError {
    #[error(transparent)]
    Missing(#[from] SiblingError),
    #[error(transparent)]
    Check(#[from] CheckFailure),
    #[error(
        "{worker}. Python scripts can't run either, because the agent's `python` failed the \
         PyTorch check: {python}"
    )]
    Both {
        worker: String,
        python: CheckFailure,
    },
}

/// Tests whether workers can start. On a GPU node, tries the GPUs in turn until one works, and
/// excludes those that fail.
pub(crate) async fn run_trial(context: &WorkerContext) -> Result<(), String> {
    let gpus = &context.gpus;
    if gpus.count() == 0 {
        // Test on the CPU (`on_gpu` is false), without variables that select a GPU.
        let result = run_check(context, Environment::new(), false).await;
        return result.map_err(|error| error.to_string());
    }
    let (mut failed, mut usable) = (Vec::new(), None);
    for gpu in gpus.trial_order() {
        // Stop testing once a GPU works. The exception is GPUs whose last worker used several GPUs
        // and failed: any of them may be the cause, so all are tested.
        if usable.is_some() && !gpu.is_multi_gpu_suspect {
            continue;
        }
        let environment = gpu.environment().into_iter().collect();
        match run_check(context, environment, true).await {
            Ok(()) => usable = Some(gpu),
            Err(error) => failed.push((gpu, error.to_string())),
        }
    }
    match failed.first() {
        // No GPU passed and none is running a worker, so the cause is probably node-wide. Fail the
        // trial instead of excluding the GPUs one by one.
        Some((_, reason)) if usable.is_none() && !gpus.any_in_use() => Err(reason.clone()),
        Some(_) | None => {
            gpus.record_trials(usable.as_ref(), failed);
            Ok(())
        }
    }
}

/// Runs the worker binary's self-check once. `device_env` has the variables that select the GPU.
async fn run_check(
    context: &WorkerContext,
    device_env: Environment,
    on_gpu: bool,
) -> Result<(), TrialError> {
    let program = context.worker_program()?;
    let mut environment = default_environment(on_gpu);
    environment.extend(network_environment(&context.data_plane, on_gpu));
    environment.extend(device_env);
    let check = Check {
        program: &program,
        job_env: &Environment::new(),
        environment: &environment,
        on_gpu,
        folder: context.log_dir.as_ref().unwrap_or(&context.work_dir),
    };
    let result = context.preflight.recheck(&context.spawner, check).await;
    match result {
        // A node with a configured Python may be meant for scripts alone, which need no libtorch.
        Err(error) if context.python.is_some() && error.lacks_libtorch() => {
            let (program, worker) = (&context.python()?, error.to_string());
            let result = check_python(&context.spawner, Check { program, ..check }).await;
            result.map_err(|python| TrialError::Both { worker, python })
        }
        Ok(()) | Err(_) => Ok(result?),
    }
}
