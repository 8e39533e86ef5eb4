//! Jobs are bound to their inputs: by whoever uploaded them, or by the first node that lists them.

use convoy_common::ids::JobId;
use convoy_common::inputs::{InputKind, Pins};

use super::Cluster;
use crate::command::{Answer, Outcome};
use crate::job::Job;
use crate::version::ClusterVersion;

impl Cluster {
    /// The kinds of input that a node may still pin for `job`. Not the data of a job that trained
    /// on them unpinned: what a node finds now need not be what it began with.
    #[must_use]
    pub fn unpinned_inputs(&self, job: &Job) -> Vec<InputKind> {
        let pins = job.pins();
        let is_open = |kind: &InputKind| {
            let is_too_late = *kind == InputKind::Data && job.dataset.is_some();
            self.version >= ClusterVersion::PORTABLE && !is_too_late && !pins.contains_key(kind)
        };
        InputKind::ALL.into_iter().filter(is_open).collect()
    }

    /// The first pin of each kind wins.
    pub(super) fn pin_inputs(&mut self, id: &JobId, mut pins: Pins) -> Answer {
        let unpinned = self.unpinned_inputs(self.open_job(id)?);
        pins.retain(|kind, _| unpinned.contains(kind));
        if pins.is_empty() {
            return Ok(Outcome::Unchanged);
        }
        self.changed_job(id)?.inputs.append(&mut pins);
        Ok(Outcome::Done)
    }
}

impl Job {
    /// The inputs that it is bound to.
    #[must_use]
    pub fn pins(&self) -> Pins {
        let all = self.inputs.iter().chain(self.spec.uploads());
        all.map(|(kind, id)| (*kind, *id)).collect()
    }
}
