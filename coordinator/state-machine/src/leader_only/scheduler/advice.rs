//! Gives each reason for a wait its code, and says what a user can do if the wait won't end by
//! itself.

use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::ids::NodeId;
use convoy_common::job_kind::JobKind;

use super::WaitReason;
use crate::cluster::Cluster;
use crate::job::Job;

const ADD_NODE: &str = "add a node with `convoy join`";

impl WaitReason {
    /// A warning with hints if someone must act, and otherwise a note.
    #[must_use]
    pub fn diagnostic(&self, cluster: &Cluster, job: &Job) -> Diagnostic {
        let note = |code| Diagnostic::new(Severity::Note, code, self);
        let warning = |code| Diagnostic::warning(code, self);
        match self {
            Self::NoNodes { .. } => warning(Code::NO_NODES).hint(format!(
                "{ADD_NODE}, or start the agent of one that has joined"
            )),
            Self::Draining { node, .. } => {
                warning(Code::NODES_UNAVAILABLE).hint(end_drain(cluster, node))
            }
            Self::Excluded { .. } => warning(Code::NODES_UNAVAILABLE).hints(excluded_hints(job)),
            Self::Withheld { .. } => note(Code::NODES_UNAVAILABLE),
            Self::TooFewSlots { .. } | Self::MixedHardware { .. } => note(Code::TOO_FEW_SLOTS),
            Self::MissingLabels { .. } => warning(Code::NO_MATCHING_NODE)
                .hint("add a node with these labels, or submit the job again without needing them"),
            Self::NoUv => warning(Code::NO_MATCHING_NODE)
                .hint("an admin must install uv on a node, and restart its agent"),
            Self::SpecTooLarge { .. } => warning(Code::NO_MATCHING_NODE)
                .hint(match job.kind() {
                    JobKind::Training => "shorten env or training.class_weights",
                    JobKind::Command(_) => "shorten the command's arguments or variables",
                })
                .hint("or add a node with fewer slots"),
            Self::Fragmented {
                slots_per_worker,
                largest,
                ..
            } if largest < slots_per_worker => {
                let setting = match job.kind() {
                    JobKind::Training => "training.gpus_per_worker",
                    JobKind::Command(_) => "--nproc-per-node, --slots or command.slots",
                };
                warning(Code::NO_MATCHING_NODE).hint(format!(
                    "submit the job again with at most {largest} in {setting}, or add a larger node"
                ))
            }
            Self::Fragmented { .. } => note(Code::TOO_FEW_SLOTS),
            Self::GrantedToOthers | Self::Behind { .. } => note(Code::QUEUED),
            Self::PreviousNodes { .. } => note(Code::WAITING_FOR_FILES).hint(
                "`convoy drain NODE` moves the job elsewhere with its files, but also moves all \
                 other workers off that node",
            ),
            Self::SlotCap { slots, cap } if slots > cap => warning(Code::LIMIT_REACHED)
                .hint(shrink(job))
                .hint("or ask an admin to raise the limit with `convoy limit set --max-slots`"),
            Self::SlotCap { .. } => note(Code::LIMIT_REACHED),
            Self::StoredBytes => warning(Code::LIMIT_REACHED)
                .hint("cancel some of them, or let the paused and preempted ones finish"),
        }
    }

    /// Like [`Self::diagnostic`], for a job that would not fit even if all slots were free.
    pub(crate) fn never_fits(&self, cluster: &Cluster, job: &Job) -> Diagnostic {
        let mut wait = self.diagnostic(cluster, job);
        wait.headline += "; the job can't fit on the current nodes, and does not block other jobs";
        if wait.severity == Severity::Warning {
            return wait;
        }
        wait.with_severity(Severity::Warning)
            .hint(format!("{}, or {ADD_NODE}", shrink(job)))
    }
}

/// How to make the job need fewer slots. Commands can't be resized.
fn shrink(job: &Job) -> String {
    match job.kind() {
        JobKind::Training => format!("request fewer workers with `convoy scale {} N`", job.id),
        JobKind::Command(_) => "submit the command again with fewer workers or slots".to_owned(),
    }
}

fn end_drain(cluster: &Cluster, id: &NodeId) -> String {
    match cluster.node(id).is_some_and(|node| node.drained.is_some()) {
        true => format!("run `convoy drain {id} --undo`, or {ADD_NODE}"),
        false => format!("start the agent of node {id} again, or {ADD_NODE}"),
    }
}

fn excluded_hints(job: &Job) -> Vec<String> {
    let mut hints = vec![ADD_NODE.to_owned()];
    if !job.excluded_nodes.is_empty() {
        let id = &job.id;
        hints.push(format!(
            "`convoy describe {id}` shows why nodes are excluded"
        ));
    }
    hints
}
