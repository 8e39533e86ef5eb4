//! Loads the test job's data and model without starting a training thread.

use std::sync::Arc;

use convoy_common::spec::JobSpec;
use convoy_data::Files;
use convoy_graph::GraphEngine;

use super::Job;

impl Job {
    /// Loads the job with `change` applied to a copy of its spec.
    pub(in crate::training_thread::tests) fn load(
        &self,
        change: impl FnOnce(&mut JobSpec),
    ) -> GraphEngine {
        let mut spec = self.spec.clone();
        change(&mut spec);
        GraphEngine::load(Arc::new(spec), &Files::default(), self.device_type).unwrap()
    }
}
