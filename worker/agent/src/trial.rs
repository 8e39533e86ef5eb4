//! A worker on trial: it loads its libraries, says so and ends.

use convoy_process::SiblingError;

use crate::environment::shared;
use crate::life::Workplace;
use crate::preflight::{Check, CheckFailure, Environment};

/// Why a worker can't start here.
#[derive(Debug, thiserror::Error)]
enum TrialError {
    #[error(transparent)]
    Missing(#[from] SiblingError),
    #[error(transparent)]
    Check(#[from] CheckFailure),
}

/// Whether workers can start here, or why not. Where they compute on GPUs, one after the other is tried until a worker could use one; those
/// that none could use are left out from then on.
pub(crate) async fn try_worker(workplace: &Workplace) -> Result<(), String> {
    let gpus = &workplace.gpus;
    if gpus.count() == 0 {
        let tried = try_with(workplace, Environment::new(), false).await;
        return tried.map_err(|error| error.to_string());
    }
    let (mut failed, mut usable) = (Vec::new(), None);
    for gpu in gpus.to_try() {
        if usable.is_some() && !gpu.is_partner {
            continue;
        }
        let environment = gpu.environment().into_iter().collect();
        match try_with(workplace, environment, true).await {
            Ok(()) => usable = Some(gpu),
            Err(error) => failed.push((gpu, error.to_string())),
        }
    }
    match failed.first() {
        // What all of them have in common is likely to be wrong.
        Some((_, reason)) if usable.is_none() && !gpus.are_some_used() => Err(reason.clone()),
        Some(_) | None => {
            gpus.note_trials(usable.as_ref(), failed);
            Ok(())
        }
    }
}

async fn try_with(
    workplace: &Workplace,
    device: Environment,
    on_gpu: bool,
) -> Result<(), TrialError> {
    let program = workplace.worker_program()?;
    let mut environment = shared(&workplace.data_plane, on_gpu);
    environment.extend(device);
    let check = Check {
        program: &program,
        given: &Environment::new(),
        environment: &environment,
        on_gpu,
        folder: workplace.log_dir.as_ref().unwrap_or(&workplace.work_dir),
    };
    Ok(workplace.preflight.renew(&workplace.spawner, check).await?)
}
