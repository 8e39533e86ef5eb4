//! Slices of checkpoints, read part by part from the nodes that have them: asked for and answered as parts of logs are, and bounded
//! together with them.
//!
//! **Invariant:** folder and file are those of a committed checkpoint; a client only says which one, and whose disk.

use convoy_common::ids::{JobId, NodeId, Rank, StepIndex};
use convoy_state_machine::Cluster;
use convoy_state_machine::records::Checkpoint;
use convoy_state_machine::time::MonotonicTime;

use super::logs::{FileReads, ReadOf};
use super::questions::Question;
use crate::leader::sessions::Sessions;
use crate::leader::{AgentDirective, LogPart, Refused, Reply};

/// Part of a slice, as it is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SliceWanted {
    pub(crate) job: JobId,
    /// Of the checkpoint.
    pub(crate) step: StepIndex,
    pub(crate) rank: Rank,
    pub(crate) offset: u64,
    /// From whose disk.
    pub(crate) node: NodeId,
}

/// Where an agent finds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SliceFile {
    pub(crate) job: JobId,
    pub(crate) step: StepIndex,
    pub(crate) folder: String,
    pub(crate) file: String,
    pub(crate) offset: u64,
}

impl FileReads {
    /// Asks the agent of the node; the answer comes later.
    pub(super) fn read_slice(
        &mut self,
        wanted: SliceWanted,
        reply: Reply<LogPart>,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        let SliceWanted {
            job, step, node, ..
        } = wanted.clone();
        let file = match slice_file(wanted, cluster) {
            Ok(file) => file,
            Err(refused) => return reply.give(Err(refused)),
        };
        let question = Question {
            about: ReadOf::Slice { job, step },
            node,
            since: now,
            reply,
        };
        let directive = |request| AgentDirective::ReadSlice { request, file };
        self.ask(question, directive, cluster, sessions);
    }
}

fn slice_file(wanted: SliceWanted, cluster: &Cluster) -> Result<SliceFile, Refused> {
    let SliceWanted {
        job,
        step,
        rank,
        offset,
        node,
    } = wanted;
    let Some(known) = cluster.job(&job) else {
        return Err(Refused::NoSuchJob { job });
    };
    let checkpoints = known.checkpoints.iter();
    let checkpoint = checkpoints
        .rev()
        .find(|checkpoint| checkpoint.key.step == step && checkpoint.manifest_written);
    let place = checkpoint.and_then(|checkpoint| {
        let slice = checkpoint.slices.iter().find(|slice| slice.rank == rank)?;
        Some((folder_on(checkpoint, &node)?, slice.file.clone()))
    });
    match place {
        Some((folder, file)) => Ok(SliceFile {
            job,
            step,
            folder,
            file,
            offset,
        }),
        None => {
            let why = match checkpoint {
                Some(_) => "it does not lie there, or has no such part",
                None => "it is not kept",
            };
            let why = why.to_owned();
            Err(ReadOf::Slice { job, step }.unread(node, why))
        }
    }
}

/// Where the checkpoint lies on this node. Without holders all have one folder, or whoever has it is found out by asking.
fn folder_on(checkpoint: &Checkpoint, node: &NodeId) -> Option<String> {
    if checkpoint.holders.is_empty() {
        return Some(checkpoint.key.folder.clone());
    }
    let holder = checkpoint.holders.iter().find(|one| one.node == *node);
    holder.map(|holder| holder.folder.clone())
}
