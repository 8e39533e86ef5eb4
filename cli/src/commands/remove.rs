//! `convoy rm` and `convoy prune`: delete the files of ended jobs, on a cluster or of local runs.

mod bucket;
mod cluster;
mod kept_outputs;
mod report;
mod runs;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use convoy_cli::failure::UsageError;
use convoy_common::ids::JobId;

use self::kept_outputs::KeptOutputs;
use self::report::RemovalReport;
use super::block_on;
use crate::arguments::{PruneArguments, RemovalOptions, RmArguments};
use crate::job_locator::{Intent, JobSource, Location};

/// The jobs to remove.
#[derive(Clone, Copy)]
enum Selection<'a> {
    /// Jobs given by id. If any of them can't be removed, none is removed.
    Named(&'a [JobId]),
    OlderThan(Duration),
}

/// Frees the files of the named jobs.
pub(crate) fn rm(arguments: &RmArguments) -> anyhow::Result<ExitCode> {
    let (mut ids, mut addresses) = (Vec::new(), Vec::new());
    for job in &arguments.jobs {
        match job {
            JobSource::Id(id) => ids.push(id.clone()),
            JobSource::Bucket(address) => addresses.push(address.as_str()),
        }
    }
    if addresses.is_empty() {
        ensure!(
            !arguments.force,
            UsageError::new(
                "--force only applies to a job in a bucket, such as s3://BUCKET/FOLDER/JOB"
                    .to_owned()
            )
        );
        return remove(Selection::Named(&ids), &arguments.options);
    }
    ensure!(
        ids.is_empty(),
        UsageError::new("specify either job ids or bucket addresses, not both".to_owned())
    );
    bucket::remove(&addresses, arguments)?;
    Ok(ExitCode::SUCCESS)
}

/// Frees the files of all jobs that ended long enough ago.
pub(crate) fn prune(arguments: &PruneArguments) -> anyhow::Result<ExitCode> {
    remove(
        Selection::OlderThan(arguments.older_than),
        &arguments.options,
    )
}

fn remove(selection: Selection<'_>, options: &RemovalOptions) -> anyhow::Result<ExitCode> {
    let mut report = RemovalReport::new(options.dry_run);
    let work_dir = block_on(local_folder(selection, options))?;
    report.kept_outputs = KeptOutputs::new(selection, options, work_dir.is_some());
    match work_dir {
        Some(work_dir) => runs::remove(work_dir, selection, options, &mut report)?,
        None => block_on(cluster::remove(selection, options, &mut report))?,
    }
    report.finish()?;
    Ok(ExitCode::SUCCESS)
}

/// The work folder, if the selection means local runs and not the jobs of a cluster.
async fn local_folder<'a>(
    selection: Selection<'_>,
    options: &'a RemovalOptions,
) -> anyhow::Result<Option<&'a Path>> {
    let locator = &options.locator;
    let is_local = match selection {
        _ if options.forgotten => false,
        Selection::OlderThan(_) => locator.cluster_jobs(true, Intent::Remove).await?.is_none(),
        Selection::Named(jobs) => {
            let mut runs = 0;
            for job in jobs.iter().filter(|job| locator.may_be_run(job)) {
                if let Location::Run(_) = locator.find(job, Intent::Remove).await? {
                    runs += 1;
                }
            }
            ensure!(
                runs == 0 || runs == jobs.len(),
                UsageError::new("only some of these jobs are local runs, so nothing was removed")
                    .hint("remove the runs that `convoy runs` lists with a command of their own")
            );
            runs > 0
        }
    };
    Ok(locator.runs_dir().filter(|_| is_local))
}
