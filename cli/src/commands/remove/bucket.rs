//! `convoy rm s3://...`: deletes the files of jobs from a bucket, using this machine's credentials.
//! All jobs are checked before anything is deleted.

use anyhow::{bail, ensure};
use convoy_cleanup::KeepCheckpoints;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::StepIndex;
use convoy_common::spec::JobSpec;
use convoy_coordinator::JobRecord;
use convoy_launch::bucket::ListedJob;
use convoy_proto::v1::JobFiles;

use super::kept_outputs::KeptOutputs;
use super::{RemovalReport, Selection};
use crate::arguments::RmArguments;

pub(super) fn remove(addresses: &[&str], arguments: &RmArguments) -> anyhow::Result<()> {
    let options = &arguments.options;
    let mut plans = Vec::new();
    for address in addresses {
        let listed = ListedJob::resolve(address)?;
        let keep = checkpoints_to_keep(&listed, address, arguments)?;
        plans.push((listed, keep));
    }
    // The addresses of all jobs that this command is about to remove.
    let removed = Vec::from_iter(
        plans
            .iter()
            .map(|(listed, _)| listed.bucket.address_of(&listed.folder().name)),
    );
    // A job that resumed from one of these jobs may still depend on its checkpoint.
    for ((listed, _), address) in plans.iter().zip(addresses) {
        if !arguments.force
            && let Some(needed) = listed.checkpoint_needed_by_successor(&removed)?
        {
            let step = needed.step;
            let Some(successor) = needed.successor else {
                bail!(
                    Diagnostic::error(
                        Code::JOB_STATE,
                        format!(
                            "nothing was removed: another job resumed from {address} at step \
                             {step}, and still needs that checkpoint"
                        )
                    )
                    .hint(
                        "wait until that job has uploaded a checkpoint, or add --force if it was \
                         abandoned"
                    )
                );
            };
            bail!(
                "nothing was removed: {successor} has inherited the checkpoint of {address} \
                 after step {step}, but has not uploaded its own copy yet. Wait for the upload, \
                 or add --force to discard that checkpoint"
            );
        }
    }
    let mut report = RemovalReport::new(options.dry_run);
    let is_local = false;
    report.kept_outputs = KeptOutputs::new(Selection::Named(&[]), options, is_local);
    for (listed, keep) in plans {
        let groups =
            listed
                .bucket
                .remove(listed.folder(), &keep, options.files, options.dry_run)?;
        report.add(
            None,
            &JobFiles {
                job_id: listed.folder().name.clone(),
                groups,
                ..JobFiles::default()
            },
        );
    }
    report.finish()
}

/// Returns which of the job's checkpoints to keep. Fails if removing the job needs `--unfinished`
/// or `--force`, and that flag is missing.
fn checkpoints_to_keep(
    listed: &ListedJob,
    address: &str,
    arguments: &RmArguments,
) -> anyhow::Result<KeepCheckpoints> {
    let options = &arguments.options;
    let record = match listed.read() {
        Ok(job) => Some(job.record),
        Err(error) if !options.unfinished => return Err(error),
        Err(_) => None,
    };
    ensure!(
        options.unfinished || record.as_ref().is_some_and(|record| record.is_finished),
        Diagnostic::error(
            Code::JOB_STATE,
            format!("nothing was removed: {address} is unfinished, and may still be running")
        )
        .hint("add --unfinished to remove it anyway")
    );
    // `FinalAnd` keeps the final model and the listed steps. Only a job that has a final model also
    // keeps its best checkpoint.
    let keep = if options.models {
        KeepCheckpoints::Nothing
    } else if !listed.folder().has_final_model() {
        KeepCheckpoints::FinalAnd(Vec::new())
    } else {
        ensure!(
            record.is_some() || arguments.force,
            "nothing was removed: cannot tell which checkpoint of {address} is the best one to \
             keep, because there is no readable record of the job. Try again, or add --force to \
             keep only the final model"
        );
        let best = record.as_ref().map(kept_best_step).transpose()?;
        KeepCheckpoints::FinalAnd(Vec::from_iter(best.flatten()))
    };
    Ok(keep)
}

/// Returns the step of the best checkpoint, if the job's spec keeps the best checkpoint.
fn kept_best_step(record: &JobRecord) -> anyhow::Result<Option<StepIndex>> {
    let spec = JobSpec::from_masked_json(&record.spec_json)?;
    Ok(record.best_step().filter(|_| spec.keeps_best_checkpoint()))
}
