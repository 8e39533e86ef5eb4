//! Downloads a checkpoint's slices (one file per rank) in parts, from the nodes that have them.

use std::path::Path;

use anyhow::bail;
use convoy_checkpoint::{Manifest, SliceRecord, Spool, check_slice};
use convoy_client::{ClientError, JobsClient, SliceLocation};
use convoy_common::ids::NodeId;
use convoy_common::limits::MAX_LOG_PART_BYTES;
use futures::{StreamExt, TryStreamExt, stream};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// The number of parts requested at once. Two hide the round-trip time; more would crowd out other
/// clients, because an agent serves few requests at a time.
const MAX_PARTS_IN_FLIGHT: usize = 2;

const PROGRESS_TEMPLATE: &str = "{bytes} of {total_bytes}  {wide_bar}  {bytes_per_sec}";

/// Returns the slices in rank order, verified against the manifest. If a node's copy is missing or
/// corrupt, tries the next node.
///
/// # Errors
/// If the coordinators are unreachable, or all `sources` fail for a slice; the error lists each
/// node's reason.
pub(super) async fn download(
    jobs: &JobsClient,
    manifest: &Manifest,
    sources: &[NodeId],
) -> anyhow::Result<Vec<Spool>> {
    let bytes = manifest.slices.iter().map(|slice| slice.bytes).sum();
    // Hidden if stderr is not a terminal.
    let bar = ProgressBar::with_draw_target(Some(bytes), ProgressDrawTarget::stderr());
    // The template is a constant; a test parses it.
    bar.set_style(
        ProgressStyle::with_template(PROGRESS_TEMPLATE)
            .unwrap_or_else(|_| ProgressStyle::default_bar()),
    );
    let mut sources = sources.to_vec();
    let mut slices = Vec::new();
    for slice in &manifest.slices {
        let start_position = bar.position();
        let mut errors = Vec::new();
        for index in 0..sources.len() {
            bar.set_position(start_position);
            match download_slice(jobs, manifest, slice, &sources[index], &bar).await? {
                Ok(bytes) => {
                    slices.push(bytes);
                    // Try this node first from now on: it probably has the other slices too.
                    sources.swap(0, index);
                    break;
                }
                Err(reason) => errors.push(reason),
            }
        }
        // Every node failed for this slice.
        if errors.len() == sources.len() {
            bar.finish_and_clear();
            let (job, step) = (&manifest.job, manifest.step);
            bail!(
                "no node can provide the checkpoint of job {job} after step {step}:\n  {}",
                errors.join("\n  ")
            );
        }
    }
    bar.finish_and_clear();
    Ok(slices)
}

/// The inner error means that this node has no valid copy; the outer one is fatal.
async fn download_slice(
    jobs: &JobsClient,
    manifest: &Manifest,
    slice: &SliceRecord,
    node: &NodeId,
    bar: &ProgressBar,
) -> Result<Result<Spool, String>, ClientError> {
    let location = SliceLocation {
        job: manifest.job.clone(),
        step: manifest.step,
        rank: slice.rank,
        node: node.clone(),
    };
    let offsets = (0..slice.bytes).step_by(MAX_LOG_PART_BYTES);
    let parts = stream::iter(offsets).map(|offset| jobs.read_slice(&location, offset));
    let mut parts = parts.buffered(MAX_PARTS_IN_FLIGHT);
    // If the file is longer than recorded, its last part may be full-sized.
    let capacity = usize::try_from(slice.bytes).unwrap_or(0) + MAX_LOG_PART_BYTES;
    let total_bytes = manifest.slices.iter().map(|slice| slice.bytes).sum();
    let (mut spool, mut filled) = (Spool::part_of(total_bytes, capacity), 0);
    loop {
        match parts.try_next().await {
            Ok(Some(part)) => {
                bar.inc(part.len() as u64);
                let part = &part[..part.len().min(capacity - filled)];
                spool.write(|bytes| bytes[filled..][..part.len()].copy_from_slice(part));
                filled += part.len();
            }
            Ok(None) => break,
            Err(ClientError::Rejected { message, .. }) => return Ok(Err(message)),
            Err(error) => return Err(error),
        }
    }
    spool.truncate(filled);
    // The "path" only names the slice in an error message.
    let result = check_slice(Path::new(&format!("of node {node}")), slice, spool.bytes());
    Ok(result.map(|()| spool).map_err(|error| error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_can_be_parsed() {
        ProgressStyle::with_template(PROGRESS_TEMPLATE).unwrap();
    }
}
