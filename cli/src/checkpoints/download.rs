//! Reads slices part by part, from whoever has them.

use std::path::Path;

use anyhow::bail;
use convoy_checkpoint::{Manifest, SliceRecord, Spool, check_slice};
use convoy_client::{ClientError, JobsClient, SliceLocation};
use convoy_common::ids::NodeId;
use convoy_common::limits::MAX_LOG_PART_BYTES;
use futures::{StreamExt, TryStreamExt, stream};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Parts that are asked for at the same time, so that the way there and back costs less. An agent has few under way, and others want
/// some too.
const AT_ONCE: usize = 2;

const TEMPLATE: &str = "{bytes} of {total_bytes}  {wide_bar}  {bytes_per_sec}";

/// The slices of a checkpoint in the order of ranks, each as the manifest says. One that a node can't show, or shows otherwise, is asked
/// of the next.
///
/// # Errors
/// If the coordinators can't be reached, or none of `places` has a slice: why each of them has not.
pub(super) async fn download(
    jobs: &JobsClient,
    manifest: &Manifest,
    places: &[NodeId],
) -> anyhow::Result<Vec<Spool>> {
    let bytes = manifest.slices.iter().map(|slice| slice.bytes).sum();
    // It draws nothing where there is no terminal.
    let bar = ProgressBar::with_draw_target(Some(bytes), ProgressDrawTarget::stderr());
    // The template is a constant; a test parses it.
    bar.set_style(
        ProgressStyle::with_template(TEMPLATE).unwrap_or_else(|_| ProgressStyle::default_bar()),
    );
    let mut places = places.to_vec();
    let mut slices = Vec::new();
    for slice in &manifest.slices {
        let begin = bar.position();
        let mut refused = Vec::new();
        for at in 0..places.len() {
            bar.set_position(begin);
            match from(jobs, manifest, slice, &places[at], &bar).await? {
                Ok(bytes) => {
                    slices.push(bytes);
                    // It is likely to have the others too.
                    places.swap(0, at);
                    break;
                }
                Err(why) => refused.push(why),
            }
        }
        if refused.len() == places.len() {
            bar.finish_and_clear();
            let (job, step) = (&manifest.job, manifest.step);
            bail!(
                "no node shows the checkpoint of job {job} after step {step}:\n  {}",
                refused.join("\n  ")
            );
        }
    }
    bar.finish_and_clear();
    Ok(slices)
}

/// A slice from this node, or why it does not have it.
async fn from(
    jobs: &JobsClient,
    manifest: &Manifest,
    slice: &SliceRecord,
    node: &NodeId,
    bar: &ProgressBar,
) -> Result<Result<Spool, String>, ClientError> {
    let at = SliceLocation {
        job: manifest.job.clone(),
        step: manifest.step,
        rank: slice.rank,
        node: node.clone(),
    };
    let offsets = (0..slice.bytes).step_by(MAX_LOG_PART_BYTES);
    let parts = stream::iter(offsets).map(|offset| jobs.read_slice(&at, offset));
    let mut parts = parts.buffered(AT_ONCE);
    // The last part of a file that is too long may be whole.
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
            Err(
                error @ (ClientError::Unreachable(_)
                | ClientError::ConnectionLost { .. }
                | ClientError::Untrusted { .. }
                | ClientError::Malformed { .. }),
            ) => return Err(error),
        }
    }
    spool.truncate(filled);
    let checked = check_slice(Path::new(&format!("of node {node}")), slice, spool.bytes());
    Ok(checked.map(|()| spool).map_err(|error| error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_can_be_parsed() {
        ProgressStyle::with_template(TEMPLATE).unwrap();
    }
}
