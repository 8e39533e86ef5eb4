//! Reads a checkpoint of a job, from this machine or from whichever node has it.

use std::path::Path;

use anyhow::{Context, bail};
use convoy_checkpoint::{
    Digest, FORMAT_VERSION, Manifest, SliceRecord, StoredCheckpoint, checkpoint_folder,
};
use convoy_cli::formatting::{grouped, one_line};
use convoy_common::ids::{Attempt, EpochIndex, Generation, JobId, Rank, StepIndex};
use convoy_output::eprint_line;
use convoy_proto::v1;

use super::Checkpoint;
use super::download::download;
use super::place::places;
use crate::arguments::CheckpointChoice;
use crate::job_place::FoundJob;

/// The newest checkpoint of a job that trains may be deleted for a newer one while it is fetched.
const TRIES: u32 = 5;

/// `check` sees the step before anything large is read.
pub(crate) async fn read(
    job: &FoundJob,
    choice: CheckpointChoice,
    check: impl Fn(u64) -> anyhow::Result<()>,
) -> anyhow::Result<Checkpoint> {
    let (mut view, mut tries) = (job.view.clone(), 1);
    loop {
        let committed = chosen(&view, (choice.step, choice.best))?;
        let step = committed.step;
        check(step)?;
        let error = match read_committed(job, &view, committed).await {
            Ok(checkpoint) => {
                warn_unless_best(&view, choice);
                return Ok(checkpoint);
            }
            Err(error) => error,
        };
        (view, tries) = (job.jobs.describe(&job.id).await?, tries + 1);
        if tries > TRIES || chosen(&view, (choice.step, choice.best))?.step == step {
            return Err(error);
        }
    }
}

async fn read_committed(
    job: &FoundJob,
    view: &v1::JobView,
    committed: &v1::Manifest,
) -> anyhow::Result<Checkpoint> {
    let (manifest, folder) = (manifest(committed)?, Path::new(&committed.folder));
    let stored = if let Some(spec) = job.local_spec().await? {
        // The run's folders may have been moved or copied since.
        let moved = checkpoint_folder(&spec.checkpoints.folder, &job.id, manifest.step);
        StoredCheckpoint::open(if moved.is_dir() { &moved } else { folder }, &manifest)?
    } else {
        let places = places(view, committed, job.jobs.list_nodes().await?);
        let slices = download(&job.jobs, &manifest, &places).await?;
        StoredCheckpoint::from_fetched(folder, &manifest, slices)?
    };
    Ok(Checkpoint { manifest, stored })
}

/// The manifest of the best checkpoint, without reading that.
pub(super) fn best(view: &v1::JobView) -> anyhow::Result<Manifest> {
    let best = manifest(chosen(view, (None, true))?)?;
    warn_unless_best(
        view,
        CheckpointChoice {
            step: None,
            best: true,
        },
    );
    Ok(best)
}

fn warn_unless_best(view: &v1::JobView, choice: CheckpointChoice) {
    if let Some(lost) = view
        .lost_checkpoints
        .values()
        .next_back()
        .filter(|_| choice.best)
    {
        eprint_line(format_args!("warning: {}", one_line(lost)));
    }
    let note = convoy_status::Job::from(view.clone()).best_not_kept;
    if let Some(note) = note.filter(|_| choice.best) {
        eprint_line(format_args!(
            "warning: this is only the best kept checkpoint: {note}"
        ));
    }
}

/// The checkpoint after this step, the best one if that is asked for, or the newest.
fn chosen(
    view: &v1::JobView,
    (step, wants_best): (Option<u64>, bool),
) -> anyhow::Result<&v1::Manifest> {
    let (job, checkpoints) = (&view.job_id, view.checkpoints.iter());
    check_not_lost(view, step, wants_best)?;
    let Some(newest) = view.checkpoints.last() else {
        let is_over = convoy_status::JobState::from(view.state()).has_ended();
        let yet = if is_over { "" } else { " yet" };
        bail!("job {job} has no checkpoint{yet}: {}", view.reason);
    };
    if wants_best {
        let best = checkpoints.clone().find(|checkpoint| checkpoint.best);
        return best.with_context(|| {
            format!("none of the checkpoints of job {job} was evaluated yet; leave out --best for the newest")
        });
    }
    let Some(step) = step else {
        return Ok(newest);
    };
    let found = checkpoints
        .clone()
        .find(|checkpoint| checkpoint.step == step);
    found.with_context(|| {
        let kept: Vec<String> = checkpoints.map(|one| grouped(one.step)).collect();
        let kept = kept.join("; ");
        format!("job {job} keeps no checkpoint after step {step}, only after {kept}")
    })
}

/// Another checkpoint must not be taken for one that was lost.
fn check_not_lost(view: &v1::JobView, step: Option<u64>, wants_best: bool) -> anyhow::Result<()> {
    let kept = view.checkpoints.iter().map(|kept| kept.step);
    let newest = kept
        .clone()
        .chain(view.lost_checkpoints.keys().copied())
        .max();
    let wanted = match wants_best && !view.checkpoints.is_empty() {
        true => view.best_step,
        false => step.or(newest),
    };
    let Some(lost) = wanted.and_then(|step| view.lost_checkpoints.get(&step)) else {
        return Ok(());
    };
    let other = kept.max().map_or_else(String::new, |step| {
        format!("; --step {step} takes the newest one that is left")
    });
    bail!(
        "job {}: {}. It is found again if a node of that name returns with its files{other}",
        view.job_id,
        one_line(lost)
    )
}

/// What the coordinators committed, as whoever reads checkpoints knows it.
fn manifest(told: &v1::Manifest) -> anyhow::Result<Manifest> {
    let attempt = told.attempt.unwrap_or_default();
    let slice = |slice: &v1::Slice| -> anyhow::Result<SliceRecord> {
        Ok(SliceRecord {
            rank: Rank(slice.rank),
            file: slice.file.clone(),
            bytes: slice.bytes,
            blake3: Digest::try_from(slice.blake3.as_slice())?,
        })
    };
    let slices = told.slices.iter().map(slice).collect::<Result<_, _>>();
    Ok(Manifest {
        format_version: FORMAT_VERSION,
        job: JobId::try_from(told.job_id.clone())?,
        step: StepIndex(told.step),
        epoch: EpochIndex(told.epoch),
        generation: Generation(told.generation),
        attempt: Attempt {
            term: attempt.term,
            counter: attempt.counter,
        },
        slices: slices?,
        weights_sha256: Digest::try_from(told.weights_sha256.as_slice())?,
        is_final: told.r#final,
        // Where copies lie is no part of what is compared.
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
        let told = |view: &v1::JobView, step| match chosen(view, (step, false)) {
            Ok(found) => found.step.to_string(),
            Err(error) => error.to_string(),
        };
        let none = "job tiny-1 has no checkpoint yet: waits for 2 slots";
        assert_eq!(told(&view, None), none);
        view.checkpoints = vec![checkpoint(10), checkpoint(2_000)];
        assert_eq!(told(&view, None), "2000");
        assert_eq!(told(&view, Some(10)), "10");
        let best = chosen(&view, (None, true)).unwrap_err().to_string();
        assert!(best.contains("was evaluated yet"), "{best}");
        view.checkpoints[0].best = true;
        assert_eq!(chosen(&view, (None, true)).unwrap().step, 10);
        let gone = "job tiny-1 keeps no checkpoint after step 7, only after 10; 2,000";
        assert_eq!(told(&view, Some(7)), gone);
    }
}
