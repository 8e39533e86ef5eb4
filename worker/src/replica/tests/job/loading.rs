//! What a worker of the job loads, without a thread that trains it.

use std::sync::Arc;

use convoy_common::ids::{Incarnation, JobId, WorkerId, WorkerRef};
use convoy_common::spec::JobSpec;
use convoy_data::Files;

use super::Job;
use crate::replica::load::{Loaded, load};

impl Job {
    /// Loads a changed copy of its spec.
    pub(in crate::replica::tests) fn load(&self, change: impl FnOnce(&mut JobSpec)) -> Loaded {
        let mut spec = self.spec.clone();
        change(&mut spec);
        let me = WorkerRef {
            job: JobId::try_from("tiny-1".to_owned()).unwrap(),
            worker: WorkerId(0),
            incarnation: Incarnation(1),
        };
        load(Arc::new(spec), &Files::default(), me, self.processor).unwrap()
    }
}
