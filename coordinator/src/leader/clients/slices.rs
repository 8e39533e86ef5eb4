//! Relays reads of a job's files from the nodes that have them: checkpoint slices (one worker's
//! file of a checkpoint), files of recorded losses, and the job's output files. These reads use the
//! same mechanism and limits as log reads.
//!
//! **Invariant:** a slice's folder and file name come from a committed checkpoint; a client only
//! selects the checkpoint and the node. The agent checks the paths of the other files.

use std::sync::Arc;

use convoy_common::ids::{JobId, NodeId, Rank, StepIndex};
use convoy_common::owner::JobOwner;
use convoy_state_machine::Cluster;
use convoy_state_machine::records::Checkpoint;
use convoy_state_machine::time::MonotonicTime;

use super::agent_calls::AgentCall;
use super::logs::{FileReads, ReadTarget};
use crate::leader::error::find_job;
use crate::leader::sessions::Sessions;
use crate::leader::{AgentDirective, LeaderError, LogPart, Reply};

/// A request for part of a slice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SliceQuery {
    pub(crate) job: JobId,
    /// Identifies the checkpoint.
    pub(crate) step: StepIndex,
    pub(crate) rank: Rank,
    pub(crate) offset: u64,
    /// The node to read from.
    pub(crate) node: NodeId,
}

/// The location of the requested part on an agent's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SliceFile {
    pub(crate) job: JobId,
    pub(crate) step: StepIndex,
    pub(crate) folder: String,
    pub(crate) file: String,
    pub(crate) offset: u64,
}

/// A request for files beside a job's checkpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FolderQuery {
    pub(crate) job: JobId,
    pub(crate) node: NodeId,
    pub(crate) part: FolderPart,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FolderPart {
    /// Part of a loss file or, if `file` is empty, the names after `list_after`.
    Losses {
        file: String,
        offset: u64,
        list_after: String,
    },
    /// An encoded `OutputsPart`.
    Outputs(Vec<u8>),
}

/// A [`FolderQuery`], with what an agent needs to find the job's folder.
#[derive(Clone, Debug)]
pub(crate) struct FolderRead {
    pub(crate) request: u64,
    pub(crate) query: FolderQuery,
    pub(crate) spec_json: Arc<str>,
    pub(crate) owner: JobOwner,
}

impl FileReads {
    /// Sends a read of loss files or output files to the node's agent, like [`Self::read_slice`].
    pub(super) fn read_folder(
        &mut self,
        query: FolderQuery,
        reply: Reply<LogPart>,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        let (job, node) = (query.job.clone(), query.node.clone());
        let (spec_json, owner) = match find_job(cluster, &job) {
            Ok(record) => (record.spec.json().clone(), record.owner_on(&node)),
            Err(error) => return reply.send(Err(error)),
        };
        let subject = match query.part {
            FolderPart::Losses { .. } => ReadTarget::Losses { job },
            FolderPart::Outputs(_) => ReadTarget::Outputs { job },
        };
        let call = AgentCall {
            subject,
            node,
            sent_at: now,
            reply,
        };
        let directive = |request| {
            AgentDirective::ReadFolder(Box::new(FolderRead {
                request,
                query,
                spec_json,
                owner,
            }))
        };
        self.send(call, directive, cluster, sessions);
    }

    /// Sends the read to the node's agent. `reply` is completed when the agent responds.
    pub(super) fn read_slice(
        &mut self,
        query: SliceQuery,
        reply: Reply<LogPart>,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        let SliceQuery {
            job, step, node, ..
        } = query.clone();
        let file = match slice_file(query, cluster) {
            Ok(file) => file,
            Err(error) => return reply.send(Err(error)),
        };
        let call = AgentCall {
            subject: ReadTarget::Slice { job, step },
            node,
            sent_at: now,
            reply,
        };
        let directive = |request| AgentDirective::ReadSlice { request, file };
        self.send(call, directive, cluster, sessions);
    }
}

fn slice_file(query: SliceQuery, cluster: &Cluster) -> Result<SliceFile, LeaderError> {
    let SliceQuery {
        job,
        step,
        rank,
        offset,
        node,
    } = query;
    let record = find_job(cluster, &job)?;
    let checkpoints = record.checkpoints.iter();
    let checkpoint = checkpoints
        .rev()
        .find(|checkpoint| checkpoint.key.step == step && checkpoint.manifest_written);
    let location = checkpoint.and_then(|checkpoint| {
        let slice = checkpoint.slices.iter().find(|slice| slice.rank == rank)?;
        Some((folder_on(checkpoint, &node)?, slice.file.clone()))
    });
    match location {
        Some((folder, file)) => Ok(SliceFile {
            job,
            step,
            folder,
            file,
            offset,
        }),
        None => {
            let reason = match checkpoint {
                Some(_) => "the requested checkpoint file is not stored on that node",
                None => "the job has no such checkpoint",
            };
            let reason = reason.to_owned();
            Err(ReadTarget::Slice { job, step }.read_error(node, reason))
        }
    }
}

/// The checkpoint's folder on `node`. If no holders (nodes with a copy) are recorded, any node is
/// accepted: either the folder is shared, or the client tries each node in turn.
fn folder_on(checkpoint: &Checkpoint, node: &NodeId) -> Option<String> {
    if checkpoint.holders.is_empty() {
        return Some(checkpoint.key.folder.clone());
    }
    checkpoint.holder(node).map(|holder| holder.folder.clone())
}
