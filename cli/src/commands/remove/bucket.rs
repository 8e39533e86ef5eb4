//! Removes jobs from a bucket by their addresses, with this machine's credentials.

use anyhow::{bail, ensure};
use convoy_cleanup::KeepCheckpoints;
use convoy_common::spec::JobSpec;
use convoy_launch::bucket::{resolve, step_needed_by_successor};
use convoy_proto::v1::JobFiles;

use super::RemovalReport;
use crate::arguments::RmArguments;

pub(super) fn remove(addresses: &[&str], arguments: &RmArguments) -> anyhow::Result<()> {
    let options = &arguments.options;
    let mut plans = Vec::new();
    for address in addresses {
        let (bucket, folder, job) = resolve(address)?;
        let job = if options.unfinished {
            job.ok()
        } else {
            Some(job?)
        };
        let finished = job.map(|job| job.record).filter(|job| job.is_finished);
        ensure!(
            finished.is_some() || options.unfinished,
            "nothing was removed: {address} is unfinished, and may still be running; add --unfinished to give it up"
        );
        let mut best = None;
        if let Some(record) = finished {
            let spec = JobSpec::from_masked_json(&record.spec_json)?;
            best = spec
                .checkpoints
                .keep_best
                .or(spec.training.patience)
                .and(record.best_step());
        }
        let keep = match options.models {
            true => KeepCheckpoints::Nothing,
            false => KeepCheckpoints::FinalAnd(Vec::from_iter(best)),
        };
        plans.push((bucket, folder, keep));
    }
    let removed = Vec::from_iter(
        plans
            .iter()
            .map(|(bucket, folder, _)| bucket.address_of(folder)),
    );
    for ((bucket, folder, _), address) in plans.iter().zip(addresses) {
        if !arguments.force
            && let Some(step) = step_needed_by_successor(bucket, folder, &removed)?
        {
            bail!(
                "nothing was removed: another job continues {address} after step {step}, and no other folder would have that step or a later one; wait until that job has uploaded a checkpoint, or add --force if it was given up"
            );
        }
    }
    let mut report = RemovalReport::new(options.dry_run);
    for (bucket, job_id, keep) in plans {
        let groups = bucket.remove(&job_id, &keep, options.dry_run)?;
        report.add(
            None,
            &JobFiles {
                job_id,
                groups,
                ..JobFiles::default()
            },
        );
    }
    report.finish()
}
