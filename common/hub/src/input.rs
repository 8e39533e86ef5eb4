//! Downloads a job's starting weights from the Hugging Face Hub. The address is first pinned to a
//! commit, so that all nodes get the same file even if the branch moves.

use std::ops::ControlFlow;
use std::path::PathBuf;

use convoy_common::spec::{HubAddress, JobSpec};
use convoy_inputs::Progress;
use convoy_stores::Environment;

use crate::{Hub, HubError};

/// A Hub configured by this process's environment, overridden by the job's `[env]`.
#[must_use]
pub fn for_job(spec: &JobSpec) -> Hub {
    Hub::new(Environment::from_process().overridden_by(spec.env.clone()))
}

/// Returns the address pinned to a commit, and the local path of the file.
///
/// # Errors
/// If it can't be downloaded, or `progress` is cancelled.
pub fn pin_and_download(
    hub: &Hub,
    address: &HubAddress,
    progress: &Progress,
) -> Result<(HubAddress, PathBuf), HubError> {
    let description = format!("downloading {address}");
    progress.start_stage(description.clone(), 0);
    let pinned = hub.pin(address)?;
    let mut on_progress = |download: crate::DownloadProgress| {
        progress.mirror(&description, download.bytes, download.total_bytes);
        // Advancing by 0 bytes checks whether the work was cancelled.
        match progress.advance(0) {
            Ok(()) => ControlFlow::Continue(()),
            Err(_cancelled) => ControlFlow::Break(()),
        }
    };
    let path = hub.download(&pinned, &mut on_progress)?;
    Ok((pinned, path))
}
