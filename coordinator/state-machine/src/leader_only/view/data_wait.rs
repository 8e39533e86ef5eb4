//! Shows how much a job waits for its data, and what would shorten the wait.

use convoy_common::spec::{DataFiles, JobSpec};

use crate::job::Job;

/// Below this share of time spent waiting for data, no change to the spec is suggested.
const MIN_SHARE_FOR_ADVICE: f64 = 0.1;

/// How much a job waits for its data, and why.
#[derive(Clone, Debug, PartialEq)]
pub struct DataWait {
    /// The share of recent steps spent waiting for batches, on the worker where it is largest.
    pub share: f64,
    /// The job's [`data_advice`].
    pub cure: &'static str,
    /// Set while a worker waits for the storage that its data comes from.
    pub reason: Option<String>,
}

impl DataWait {
    /// The cure, if the share is significant.
    #[must_use]
    pub fn advice(&self) -> Option<&'static str> {
        (self.share >= MIN_SHARE_FOR_ADVICE).then_some(self.cure)
    }
}

/// The change to a job's spec that shortens its waits for data. This parses the spec.
#[must_use]
pub fn data_advice(job: &Job) -> &'static str {
    let spec = JobSpec::from_json(job.spec.json()).ok();
    let Some(DataFiles::Images(images)) = spec.and_then(|spec| Some(spec.data?.files)) else {
        return "raise training.data_threads";
    };
    match images.stream {
        true => {
            "raise training.data_threads; if downloads are the bottleneck, raise data.cache_mb, \
             pack the images with `convoy data pack`, or use a store closer to the nodes"
        }
        false => "raise training.data_threads, or pack the images with `convoy data pack`",
    }
}
