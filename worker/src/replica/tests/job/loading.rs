//! Loads the test job's data and model without starting a training thread.

use std::sync::Arc;

use convoy_common::ids::{Incarnation, JobId, WorkerId, WorkerRef};
use convoy_common::spec::JobSpec;
use convoy_data::Files;

use super::Job;
use crate::replica::load::{LoadedJob, load};

impl Job {
    /// Loads the job with `change` applied to a copy of its spec.
    pub(in crate::replica::tests) fn load(&self, change: impl FnOnce(&mut JobSpec)) -> LoadedJob {
        let mut spec = self.spec.clone();
        change(&mut spec);
        let me = WorkerRef {
            job: JobId::try_from("tiny-1".to_owned()).unwrap(),
            worker: WorkerId(0),
            incarnation: Incarnation(1),
        };
        load(Arc::new(spec), &Files::default(), me, self.device_type).unwrap()
    }
}
