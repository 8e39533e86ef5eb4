//! Detects that another job is continuing the same training and uploading to the same bucket. This
//! happens when a job is resumed elsewhere while a machine that seemed lost is still running it.

use std::collections::BTreeMap;

/// A related job counts as stopped if it uploads nothing while this job uploads this many new
/// steps.
const MAX_IDLE_UPLOADS: u32 = 3;

/// The jobs in the bucket that began with the same submission as this one, by address.
#[derive(Debug, Default)]
pub(super) struct RelatedJobs {
    /// `None` before the first report.
    jobs: Option<BTreeMap<String, RelatedJob>>,
    /// The newest step of this job, as of the last report.
    own_step: u64,
}

#[derive(Debug)]
struct RelatedJob {
    last_step: u64,
    /// How many new steps this job has uploaded since `last_step` changed.
    idle_uploads: u32,
}

impl RelatedJobs {
    /// `last_steps` has the last uploaded step of each related job.
    pub(super) fn update(&mut self, last_steps: BTreeMap<String, u64>, own_step: u64) {
        let previous = self.jobs.take();
        let has_advanced = own_step > self.own_step;
        let idle_uploads = |address: &String, last_step: u64| {
            // A job that is already in the first report is most likely a predecessor of this one,
            // so treat it as stopped.
            let Some(previous) = &previous else {
                return MAX_IDLE_UPLOADS;
            };
            // The count restarts for a job that is new or has uploaded another step. Otherwise it
            // grows if this job has advanced.
            let unchanged = previous
                .get(address)
                .filter(|job| job.last_step == last_step);
            unchanged.map_or(0, |job| {
                job.idle_uploads.saturating_add(has_advanced.into())
            })
        };
        let jobs = last_steps.into_iter().map(|(address, last_step)| {
            let job = RelatedJob {
                last_step,
                idle_uploads: idle_uploads(&address, last_step),
            };
            (address, job)
        });
        self.jobs = Some(jobs.collect());
        self.own_step = own_step;
    }

    /// The bucket address of a related job that is still training, or has reached a later step than
    /// this job.
    pub(super) fn duplicate(&self) -> Option<&str> {
        let mut jobs = self.jobs.iter().flatten();
        let (address, _) = jobs.find(|(_, job)| {
            job.idle_uploads < MAX_IDLE_UPLOADS || job.last_step > self.own_step
        })?;
        Some(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_noticed(jobs: &mut RelatedJobs, other_step: u64, own_step: u64) -> bool {
        jobs.update([("s3://b/a-1".to_owned(), other_step)].into(), own_step);
        jobs.duplicate().is_some()
    }

    #[test]
    fn predecessor_is_noticed_only_while_it_uploads() {
        let mut jobs = RelatedJobs::default();
        assert!(!is_noticed(&mut jobs, 10, 10));
        assert!(!is_noticed(&mut jobs, 10, 20));
        assert!(is_noticed(&mut jobs, 15, 30));
        let later = [30, 40, 50, 60].map(|step| is_noticed(&mut jobs, 15, step));
        assert_eq!(later, [true, true, true, false]);
    }

    #[test]
    fn job_that_came_further_is_noticed_at_once() {
        assert!(is_noticed(&mut RelatedJobs::default(), 90, 10));
    }

    #[test]
    fn job_that_starts_later_is_noticed() {
        let mut jobs = RelatedJobs::default();
        jobs.update(BTreeMap::new(), 10);
        assert!(is_noticed(&mut jobs, 10, 20));
    }
}
