//! `convoy fetch`: a job's model from wherever in the cluster its checkpoint lies.

mod download;
mod place;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};
use convoy_checkpoint::{
    CheckpointError, Digest, ExportReport, FORMAT_VERSION, Manifest, Overwrite, SliceRecord,
    export_fetched,
};
use convoy_cli::result_file;
use convoy_cli::words::grouped;
use convoy_client::JobsClient;
use convoy_common::ids::{Attempt, EpochIndex, Generation, JobId, Rank, StepIndex};
use convoy_output::{answer, notice};
use convoy_proto::v1;

use super::block_on;
use super::checkpoint::exported;
use super::unknown::explained;
use crate::arguments::FetchArguments;
use download::download;
use place::places;

/// The newest checkpoint of a job that trains may be deleted for a newer one while it is fetched.
const TRIES: u32 = 5;

/// Brings a model here.
pub(crate) fn fetch(arguments: &FetchArguments) -> anyhow::Result<ExitCode> {
    answer(exported(&fetch_model(arguments)?));
    Ok(ExitCode::SUCCESS)
}

/// The same, not yet told.
pub(super) fn fetch_model(arguments: &FetchArguments) -> anyhow::Result<ExportReport> {
    let jobs = JobsClient::of(arguments.coordinators.caller()?);
    let fetched = block_on(fetched(&jobs, arguments))?;
    let Fetched {
        checkpoint,
        slices,
        out,
    } = fetched;
    let folder = PathBuf::from(&checkpoint.folder);
    let overwrite = match arguments.force {
        true => Overwrite::Replace,
        false => Overwrite::Refuse,
    };
    let manifest = manifest(&checkpoint)?;
    Ok(export_fetched(&folder, manifest, slices, &out, overwrite)?)
}

struct Fetched {
    checkpoint: v1::Manifest,
    /// In the order of ranks.
    slices: Vec<Vec<u8>>,
    out: PathBuf,
}

async fn fetched(jobs: &JobsClient, arguments: &FetchArguments) -> anyhow::Result<Fetched> {
    let mut before = None;
    for _ in 0..TRIES {
        let view = match jobs.describe(&arguments.job).await {
            Ok(view) => view,
            Err(error) => return Err(explained(jobs, &arguments.job, error).await),
        };
        let checkpoint = chosen(&view, (arguments.step, arguments.best))?;
        // The same once more would come to the same.
        if let Some((step, error)) = before.take()
            && step == checkpoint.step
        {
            return Err(error);
        }
        let out = out(arguments, checkpoint);
        check(&out, arguments.force)?;
        let places = places(&view, checkpoint, jobs.list_nodes().await?);
        match download(jobs, &manifest(checkpoint)?, &places).await {
            Ok(slices) => {
                let checkpoint = checkpoint.clone();
                let note = convoy_status::Job::from(view.clone()).best_not_kept;
                if let Some(note) = note.filter(|_| arguments.best) {
                    notice(format_args!(
                        "warning: this is only the best kept checkpoint: {note}"
                    ));
                }
                return Ok(Fetched {
                    checkpoint,
                    slices,
                    out,
                });
            }
            Err(error) => before = Some((checkpoint.step, error)),
        }
    }
    match before {
        Some((_, error)) => Err(error),
        None => bail!("nothing was fetched"),
    }
}

/// The checkpoint after this step, the best one if that is asked for, or the newest.
fn chosen(
    view: &v1::JobView,
    (step, wants_best): (Option<u64>, bool),
) -> anyhow::Result<&v1::Manifest> {
    let (job, checkpoints) = (&view.job_id, view.checkpoints.iter());
    let Some(newest) = view.checkpoints.last() else {
        let is_over = convoy_status::JobState::from(view.state()).is_over();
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

/// The file that was named, or one of the job's name in the folder that was.
fn out(arguments: &FetchArguments, checkpoint: &v1::Manifest) -> PathBuf {
    let name = format!("{}-step-{}.safetensors", arguments.job, checkpoint.step);
    match &arguments.out {
        None => PathBuf::from(name),
        Some(folder) if folder.is_dir() => folder.join(name),
        Some(file) => file.clone(),
    }
}

/// Better known before a gigabyte came than after.
fn check(out: &Path, may_replace: bool) -> anyhow::Result<()> {
    if !may_replace && out.exists() {
        let path = out.to_owned();
        return Err(CheckpointError::OutputExists { path }.into());
    }
    result_file::check("--out", out)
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
