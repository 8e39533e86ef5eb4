//! Messages between the leading coordinator and a node's agent about *staging* job inputs: getting
//! a job's code, weights and data onto the node. An input is *pinned* once the coordinators have
//! committed the digest of its content. Each message carries the full state, so the next one makes
//! up for a lost message or a leader change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Digest, InputKind, Pins};
use crate::ids::{JobId, NodeId};
use crate::owner::JobOwner;

/// From the leader to an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InputOrders {
    /// Orders for the jobs that have workers on the node.
    pub jobs: BTreeMap<JobId, JobInputOrder>,
    /// Inputs of unfinished jobs that the node holds or must fetch. It must not evict them.
    pub pinned: BTreeSet<Digest>,
    /// An input to replicate, possibly for a job that does not run on this node.
    pub repair: Option<Repair>,
}

/// How a node obtains the inputs of one job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobInputOrder {
    /// The committed digests.
    pub pins: Pins,
    /// The kinds of input that still need pinning, if the job uses them. One node pins them on
    /// behalf of all.
    pub unpinned: Vec<InputKind>,
    /// Whether this node pins the `unpinned` inputs.
    pub is_pinner: bool,
    /// Nodes that hold the job's inputs or may have its files. May include this node.
    pub sources: Arc<[InputSource]>,
    /// Whether every node has reported its inputs. If so, an input that no source has is lost.
    pub all_nodes_reported: bool,
    /// Only for the node that pins: the job's other nodes, which help it to index streamed data.
    pub index_peers: Vec<InputSource>,
    /// Whether the job has started training before, which shows that its data could be read.
    pub has_trained: bool,
    /// If the job continues earlier jobs from a bucket: when the first of them began. That time
    /// identifies their folders in the bucket.
    pub continued_training_unix_ms: Option<u64>,
}

/// A node with an input store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InputSource {
    pub node: NodeId,
    /// `host:port` of its agent.
    pub address: String,
}

/// An order to store another copy of something, so that it survives the loss of a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    pub subject: RepairSubject,
    /// The nodes that held the input when the repair started.
    pub sources: Vec<InputSource>,
    /// Present for [`RepairSubject::JobFiles`].
    pub job_files: Option<Box<JobFilesOrder>>,
}

/// What an agent needs to copy a job's files, since the job may never have run on its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobFilesOrder {
    /// Distinguishes this order from earlier ones for the same files, which may have changed since.
    pub id: u64,
    pub spec_json: Arc<str>,
    /// Identifies the job as the owner of its folders on the receiving node.
    pub owner: JobOwner,
    /// Whether the job belongs to a member (a non-admin user), whose paths are restricted.
    pub is_confined: bool,
    /// Whether a copy counts although it lacks files that can't be listed. That is so if the disk
    /// goes away in any case.
    pub allows_omissions: bool,
}

/// The work that a [`JobFilesOrder`] takes, which the receiver knows once it has listed the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyCost {
    pub order_id: u64,
    /// The size of the missing files, plus a fixed amount for the time that each file takes.
    pub bytes: u64,
}

/// The result of a [`JobFilesOrder`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopiedJobFiles {
    pub order_id: u64,
    /// False if the draining node had nothing to copy.
    pub has_files: bool,
    /// Where the copies of the script's files are, if there are any.
    pub output_folder: Option<String>,
}

/// What a [`Repair`] copies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RepairSubject {
    /// An input that too few nodes hold.
    Input(Digest),
    /// The loss files and the script's output files that a job has on a draining node.
    JobFiles { job: JobId, node: NodeId },
}

/// A node's next action for one input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StagingStep {
    /// Fetch the input with this digest.
    Fetch(Digest),
    /// List the files that the spec refers to, propose their digest, and wait for the commit.
    Pin,
    /// Wait for another node to pin the input.
    AwaitPin,
    /// Use the spec's files as they are: the job started training before inputs were pinned.
    UseUnpinned,
}

impl JobInputOrder {
    /// What to do about the input of this kind.
    #[must_use]
    pub fn step(&self, kind: InputKind) -> StagingStep {
        match self.pins.get(&kind) {
            Some(id) => StagingStep::Fetch(*id),
            None if !self.unpinned.contains(&kind) => StagingStep::UseUnpinned,
            None if self.is_pinner => StagingStep::Pin,
            None => StagingStep::AwaitPin,
        }
    }
}

/// From an agent to the leader, at the start of each session and on every change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InputReport {
    /// The complete inputs in its store.
    pub held: BTreeSet<Digest>,
    /// The jobs whose inputs are being staged.
    pub staging: BTreeMap<JobId, JobStaging>,
    /// The assigned repair and its error, if it failed.
    pub failed: Option<(RepairSubject, String)>,
    /// Set once the assigned repair has copied a job's files.
    pub copied: Option<Box<CopiedJobFiles>>,
    /// Set once the assigned repair has begun to copy a job's files.
    pub copy_cost: Option<Box<CopyCost>>,
}

/// A node's progress in staging a job's inputs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobStaging {
    /// `None` while waiting for a pin.
    pub status: Option<super::StagingStatus>,
    /// Changes whenever staging makes progress.
    pub progress_counter: u64,
    /// Pins that the node proposes for commit.
    pub proposed: Pins,
}
