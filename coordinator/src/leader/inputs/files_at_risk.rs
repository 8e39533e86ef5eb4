//! Describes what an evacuation can't copy.

use std::collections::BTreeSet;

use convoy_common::ids::{JobId, NodeId};
use convoy_common::units::short_list;

use super::Inputs;

/// The jobs whose uploaded inputs or files would be lost with a node's disk.
#[derive(Debug, Default)]
pub(super) struct FilesAtRisk {
    pub(super) uploads: BTreeSet<JobId>,
    pub(super) files: BTreeSet<JobId>,
    /// Why the most recently checked item can't be copied.
    pub(super) obstacle: String,
}

impl FilesAtRisk {
    pub(super) fn describe(&self) -> Option<String> {
        let kinds = [
            ("the code or other uploads", &self.uploads),
            ("the losses and output files", &self.files),
        ];
        let lost = kinds.into_iter().filter(|(_, jobs)| !jobs.is_empty());
        let phrases = lost.map(|(kind, jobs)| {
            let noun = if jobs.len() == 1 { "job" } else { "jobs" };
            format!("{kind} of {noun} {}", short_list(jobs))
        });
        phrases.reduce(|uploads, files| format!("{uploads} and {files}"))
    }
}

impl Inputs {
    /// Describes what would be lost with the disk of a drained node, and why it can't be copied.
    pub(in crate::leader) fn would_lose(&self, node: &NodeId) -> Option<String> {
        let at_risk = self.evacuations.get(node)?.at_risk.as_ref()?;
        let lost = at_risk.describe()?;
        let obstacle = &at_risk.obstacle;
        Some(format!(
            "{lost} would be lost with the node's disk: {obstacle}"
        ))
    }
}
