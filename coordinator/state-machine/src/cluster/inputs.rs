//! Pins a job's inputs (network, starting weights, data) to content hashes. A pin comes from the
//! upload, or from the first node that lists the input's files.

use convoy_common::ids::JobId;
use convoy_common::inputs::{InputKind, Pins};

use super::Cluster;
use crate::command::{CommandResult, Outcome};
use crate::job::Job;

impl Cluster {
    /// The kinds of input that a node may still pin for `job`. The data is excluded if the job has
    /// already trained on it without a pin, because the files may have changed since.
    #[must_use]
    pub fn unpinned_inputs(&self, job: &Job) -> Vec<InputKind> {
        let pins = job.pins();
        let can_pin = |kind: &InputKind| {
            // A job with a bucket never trains without a pin. If it has a `dataset` already, it
            // inherited that from the job that it continues, so it may still pin its data.
            let is_too_late =
                *kind == InputKind::Data && job.dataset.is_some() && !job.spec.has_bucket();
            !is_too_late && !pins.contains_key(kind)
        };
        InputKind::ALL.into_iter().filter(can_pin).collect()
    }

    /// Records the pins of the inputs that are still unpinned. An existing pin is never replaced.
    pub(super) fn pin_inputs(&mut self, id: &JobId, mut pins: Pins) -> CommandResult {
        let unpinned = self.unpinned_inputs(self.open_job(id)?);
        pins.retain(|kind, _| unpinned.contains(kind));
        if pins.is_empty() {
            return Ok(Outcome::Unchanged);
        }
        self.job_mut(id)?.inputs.append(&mut pins);
        Ok(Outcome::Done)
    }
}

impl Job {
    /// All pinned inputs, whether uploaded or listed by a node.
    #[must_use]
    pub fn pins(&self) -> Pins {
        let all = self.inputs.iter().chain(self.spec.uploads());
        all.map(|(kind, id)| (*kind, *id)).collect()
    }
}
