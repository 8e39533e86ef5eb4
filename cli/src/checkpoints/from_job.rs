//! Reads a checkpoint of a job, from this machine or from whichever node has it.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail};
use convoy_bucket::CheckpointBucket;
use convoy_checkpoint::{
    Digest, FORMAT_VERSION, Manifest, SliceRecord, StoredCheckpoint, checkpoint_folder,
};
use convoy_cli::failure::{emit, error_text};
use convoy_cli::formatting::{grouped, one_line};
use convoy_common::bucket::is_bucket;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Attempt, EpochIndex, Generation, JobId, Rank, StepIndex};
use convoy_common::spec::JobSpec;
use convoy_proto::v1;
use convoy_status::job_diagnostic;

use super::download::download;
use super::sources::source_nodes;
use super::{Checkpoint, CheckpointChoice};
use crate::job_locator::LocatedJob;

/// Several attempts are needed because a training job may delete the checkpoint during the
/// download, once it has written a newer one.
const MAX_ATTEMPTS: u32 = 5;
const BEST: CheckpointChoice = CheckpointChoice {
    step: None,
    best: true,
};

/// Reads the chosen checkpoint. `check` is called with its step first, and can abort before the
/// download.
pub(crate) async fn read(
    job: &LocatedJob,
    choice: CheckpointChoice,
    check: impl Fn(u64) -> anyhow::Result<()>,
) -> anyhow::Result<Checkpoint> {
    job.require_steps()?;
    // A local run that was interrupted is only paused, but nothing will save a checkpoint for it.
    if job.view.checkpoints.is_empty() && job.has_stopped() {
        check_not_lost(&job.view, choice)?;
        bail!(no_checkpoint_error(&job.view, true));
    }
    let (mut view, mut attempts) = (job.view.clone(), 1);
    loop {
        let committed = select_checkpoint(&view, choice)?;
        let step = committed.step;
        if choice.best {
            check_is_best(&view, step)?;
        }
        check(step)?;
        let error = match read_committed(job, &view, committed).await {
            Ok(checkpoint) => {
                if choice.best {
                    warn_of_loss(&view);
                }
                return Ok(checkpoint);
            }
            Err(error) => error,
        };
        (view, attempts) = (job.jobs.describe(&job.id).await?, attempts + 1);
        // Retry only if the choice now selects another checkpoint.
        if attempts > MAX_ATTEMPTS || select_checkpoint(&view, choice)?.step == step {
            return Err(error);
        }
    }
}

/// Reads the checkpoint from the disks that hold it. If that fails, tries the job's bucket, with
/// this machine's credentials.
async fn read_committed(
    job: &LocatedJob,
    view: &v1::JobView,
    committed: &v1::Manifest,
) -> anyhow::Result<Checkpoint> {
    let error = match read_from_disks(job, view, committed).await {
        Ok(checkpoint) => return Ok(checkpoint),
        Err(error) => error,
    };
    let submitted = job.jobs.spec(&job.id).await.ok();
    let spec = submitted.and_then(|reply| JobSpec::from_masked_json(&reply.spec_json).ok());
    let Some(address) = spec.and_then(|spec| spec.checkpoints.bucket) else {
        return Err(error);
    };
    let manifest = manifest_from_proto(committed)?;
    let download = move || {
        let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
        // Don't apply the job's `[env]`, which another user may have written.
        CheckpointBucket::open(&address, &BTreeMap::new())?.download(&manifest, folder.path())?;
        let stored = StoredCheckpoint::open(folder.path(), &manifest)?;
        anyhow::Ok(Checkpoint { manifest, stored })
    };
    let downloaded = tokio::task::spawn_blocking(download).await?;
    // If the checkpoint was only ever in the bucket, the error from the disks is irrelevant.
    match is_bucket(&committed.folder) {
        true => downloaded,
        false => downloaded.context(error_text(&error)),
    }
}

async fn read_from_disks(
    job: &LocatedJob,
    view: &v1::JobView,
    committed: &v1::Manifest,
) -> anyhow::Result<Checkpoint> {
    let (manifest, folder) = (
        manifest_from_proto(committed)?,
        Path::new(&committed.folder),
    );
    let stored = if let Some(spec) = job.local_spec().await? {
        // The run's folders may have been moved or copied since.
        let moved = checkpoint_folder(&spec.checkpoints.folder, &job.id, manifest.step);
        StoredCheckpoint::open(if moved.is_dir() { &moved } else { folder }, &manifest)?
    } else {
        let sources = source_nodes(view, committed, job.jobs.list_nodes().await?);
        let slices = download(&job.jobs, &manifest, &sources).await?;
        StoredCheckpoint::from_fetched(folder, &manifest, slices)?
    };
    Ok(Checkpoint { manifest, stored })
}

/// The manifest of the best checkpoint; reads no slices.
pub(super) fn best_manifest(view: &v1::JobView) -> anyhow::Result<Manifest> {
    let best = manifest_from_proto(select_checkpoint(view, BEST)?)?;
    check_is_best(view, best.step.0)?;
    warn_of_loss(view);
    Ok(best)
}

/// Fails if a better epoch than that of the checkpoint at `step` has no checkpoint.
fn check_is_best(view: &v1::JobView, step: u64) -> Result<(), Diagnostic> {
    let Some(note) = convoy_status::Job::from(view.clone()).best_not_kept else {
        return Ok(());
    };
    let headline = format!("job {}: {note}", view.job_id);
    let hint = format!("use --step {step} for the best checkpoint that exists");
    Err(Diagnostic::error(Code::INVALID_CHECKPOINT, headline).hint(hint))
}

/// Fails if the job has a best epoch, but not its checkpoint.
pub(crate) fn check_best_exists(view: &v1::JobView) -> anyhow::Result<()> {
    if view.best_step.is_some() {
        best_manifest(view)?;
    }
    Ok(())
}

/// Warns if a checkpoint was lost, since one that was never evaluated may have been better.
fn warn_of_loss(view: &v1::JobView) {
    if let Some(lost) = view.lost_checkpoints.values().next_back() {
        emit(&Diagnostic::warning(
            Code::INVALID_CHECKPOINT,
            one_line(lost),
        ));
    }
}

/// Without `--best` or `--step`, selects the newest checkpoint.
fn select_checkpoint(
    view: &v1::JobView,
    choice: CheckpointChoice,
) -> anyhow::Result<&v1::Manifest> {
    let (job, checkpoints) = (&view.job_id, view.checkpoints.iter());
    check_not_lost(view, choice)?;
    let Some(newest) = view.checkpoints.last() else {
        let is_over = convoy_status::JobState::from(view.state()).has_ended();
        bail!(no_checkpoint_error(view, is_over));
    };
    if choice.best {
        let best = checkpoints.clone().find(|checkpoint| checkpoint.best);
        return best.ok_or_else(|| {
            Diagnostic::error(
                Code::JOB_STATE,
                format!("none of the checkpoints of job {job} has been evaluated yet"),
            )
            .hint("omit --best for the newest")
            .into()
        });
    }
    let Some(step) = choice.step else {
        return Ok(newest);
    };
    let matching = checkpoints
        .clone()
        .find(|checkpoint| checkpoint.step == step);
    matching.ok_or_else(|| {
        let retained: Vec<String> = checkpoints.map(|entry| grouped(entry.step)).collect();
        let retained = retained.join("; ");
        Diagnostic::error(
            Code::INVALID_CHECKPOINT,
            format!("job {job} has no checkpoint at step {step}"),
        )
        .hint(format!("available steps: {retained}"))
        .into()
    })
}

fn no_checkpoint_error(view: &v1::JobView, is_over: bool) -> Diagnostic {
    let job = &view.job_id;
    let yet = if is_over { "" } else { " yet" };
    let reason = one_line(&job_diagnostic(view).summary());
    let headline = format!("job {job} has no checkpoint{yet}: {reason}");
    Diagnostic::error(Code::JOB_STATE, headline).hint(if is_over {
        format!("run `convoy describe {job}` for details")
    } else {
        "try again after it has saved a checkpoint".to_owned()
    })
}

/// Fails if the requested checkpoint was lost, so that another is not silently used instead.
pub(crate) fn check_not_lost(view: &v1::JobView, choice: CheckpointChoice) -> anyhow::Result<()> {
    let retained = view.checkpoints.iter().map(|retained| retained.step);
    let newest = retained
        .clone()
        .chain(view.lost_checkpoints.keys().copied())
        .max();
    // With no checkpoint left, `--best` reports the loss of the newest one.
    let requested_step = match choice.best && !view.checkpoints.is_empty() {
        true => view.best_step,
        false => choice.step.or(newest),
    };
    let Some(lost) = requested_step.and_then(|step| view.lost_checkpoints.get(&step)) else {
        return Ok(());
    };
    let headline = format!("job {}: {}", view.job_id, one_line(lost));
    let remaining = retained
        .max()
        .map(|step| format!("use --step {step} for the newest remaining checkpoint"));
    bail!(
        Diagnostic::error(Code::INVALID_CHECKPOINT, headline)
            .hint(
                "the checkpoint becomes available again if the lost node rejoins with the same \
                 name and its files intact"
            )
            .hints(remaining)
    )
}

fn manifest_from_proto(proto: &v1::Manifest) -> anyhow::Result<Manifest> {
    let attempt = proto.attempt.unwrap_or_default();
    let slice = |slice: &v1::Slice| -> anyhow::Result<SliceRecord> {
        Ok(SliceRecord {
            rank: Rank(slice.rank),
            file: slice.file.clone(),
            bytes: slice.bytes,
            blake3: Digest::try_from(slice.blake3.as_slice())?,
        })
    };
    let slices = proto.slices.iter().map(slice).collect::<Result<_, _>>();
    Ok(Manifest {
        format_version: FORMAT_VERSION,
        job: JobId::try_from(proto.job_id.clone())?,
        step: StepIndex(proto.step),
        epoch: EpochIndex(proto.epoch),
        generation: Generation(proto.generation),
        attempt: Attempt {
            term: attempt.term,
            counter: attempt.counter,
        },
        slices: slices?,
        weights_sha256: Digest::try_from(proto.weights_sha256.as_slice())?,
        is_final: proto.r#final,
        // Copy locations play no part in verification.
        holders: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_checkpoint_is_chosen_or_the_one_that_was_named() {
        let checkpoint = |step| v1::Manifest {
            step,
            ..Default::default()
        };
        let mut view = v1::JobView {
            job_id: "tiny-1".to_owned(),
            reason: "waits for 2 slots".to_owned(),
            ..Default::default()
        };
        let selection = |view: &v1::JobView, step| match select_checkpoint(
            view,
            CheckpointChoice { step, best: false },
        ) {
            Ok(matching) => matching.step.to_string(),
            Err(error) => error.to_string(),
        };
        let no_checkpoint = "job tiny-1 has no checkpoint yet: waits for 2 slots; try again after \
                             it has saved a checkpoint";
        assert_eq!(selection(&view, None), no_checkpoint);
        view.checkpoints = vec![checkpoint(10), checkpoint(2_000)];
        assert_eq!(selection(&view, None), "2000");
        assert_eq!(selection(&view, Some(10)), "10");
        let best = select_checkpoint(&view, BEST).unwrap_err().to_string();
        assert!(best.contains("has been evaluated yet"), "{best}");
        view.checkpoints[0].best = true;
        assert_eq!(select_checkpoint(&view, BEST).unwrap().step, 10);
        let not_retained = "job tiny-1 has no checkpoint at step 7; available steps: 10; 2,000";
        assert_eq!(selection(&view, Some(7)), not_retained);
    }
}
