//! Weights of the Hub as an input of a job.

use std::ops::ControlFlow;
use std::path::PathBuf;

use convoy_common::spec::{HubAddress, JobSpec};
use convoy_inputs::Progress;
use convoy_stores::Environment;

use crate::{Hub, HubError};

/// The Hub by the variables of this process and the job's `[env]`.
#[must_use]
pub fn for_job(spec: &JobSpec) -> Hub {
    Hub::new(Environment::from_process().overridden_by(spec.env.clone()))
}

/// The address with its commit, and where the file of that commit lies here.
///
/// # Errors
/// If it can't be downloaded, or `progress` is cancelled.
pub fn pinned_file(
    hub: &Hub,
    address: &HubAddress,
    progress: &Progress,
) -> Result<(HubAddress, PathBuf), HubError> {
    let what = format!("downloading {address}");
    progress.start_stage(what.clone(), 0);
    let pinned = hub.pin(address)?;
    let path = hub.download(&pinned, &mut |crate::Progress { bytes, total_bytes }| {
        progress.mirror(&what, bytes, total_bytes);
        progress
            .advance(0)
            .map_or(ControlFlow::Break(()), ControlFlow::Continue)
    })?;
    Ok((pinned, path))
}
