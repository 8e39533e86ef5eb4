//! Asks agents to delete the files of removed jobs.
//!
//! **Invariant:** the replicated state determines which files are deleted. A client only chooses
//! the node, the jobs, and whether their output files are deleted too.

use std::collections::BTreeSet;
use std::sync::Arc;

use convoy_common::ids::{JobId, NodeId, StepIndex, WorkerRef};
use convoy_common::inputs::Digest;
use convoy_common::limits::{MAX_CLEANED_JOBS, MAX_SPEC_BYTES};
use convoy_common::owner::{Adoption, OwnerToken};
use convoy_state_machine::job::{Job, RemovalRecord};
use convoy_state_machine::node::Node;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Rejection};

use super::agent_calls::{AgentCall, AgentCalls, CallSendError, unreachable_reason};
use crate::leader::sessions::{SessionId, Sessions};
use crate::leader::{AgentDirective, LeaderError, Reply};

/// An agent stops taking on further jobs after one second, but deleting a single job's files can
/// take much longer.
const RESPONSE_TIMEOUT_MS: u64 = 45_000;

/// The limit on pending calls per agent. It is more than one, because a client that times out
/// retries while its first call is still pending.
const MAX_IN_FLIGHT: usize = 8;

/// A client's request to delete job files on one node.
#[derive(Debug)]
pub(crate) struct CleanupRequest {
    pub(crate) node: NodeId,
    pub(crate) jobs: Vec<JobId>,
    pub(crate) options: CleanOptions,
}

/// See `CleanOptions` in `removal.proto`.
#[derive(Clone, Debug, Default)]
pub(crate) struct CleanOptions {
    pub(crate) dry_run: bool,
    pub(crate) models: bool,
    pub(crate) forgotten_idle_s: Option<u64>,
    pub(crate) list_after: String,
    pub(crate) uploads_idle_s: Option<u64>,
    pub(crate) output_files: bool,
    pub(crate) keeps_unfinished: bool,
}

/// What the state knows of a job's files; see `RemovedJob` in `removal.proto`.
#[derive(Clone, Debug)]
pub(crate) struct RemovedJob {
    pub(crate) spec_json: Arc<str>,
    pub(crate) token: OwnerToken,
    pub(crate) adopts_logs: bool,
    pub(crate) is_confined: bool,
    /// Lists only the folders on the target node.
    pub(crate) removed: RemovalRecord,
    pub(crate) retained_steps: Vec<StepIndex>,
    pub(crate) inputs: Vec<Digest>,
}

/// The jobs for an agent to clean. A job that was dropped from the state has only its id.
type JobsToClean = Vec<(JobId, Option<RemovedJob>)>;

#[derive(Clone, Debug)]
pub(crate) struct CleanDirective {
    pub(crate) request: u64,
    pub(crate) jobs: JobsToClean,
    pub(crate) options: CleanOptions,
    pub(crate) known_inputs: BTreeSet<Digest>,
}

/// The cleanup calls in flight. Each response is an encoded `CleanNodeReply`.
#[derive(Debug, Default)]
pub(in crate::leader) struct Cleanups(pub(super) AgentCalls<(), Vec<u8>>);

impl Cleanups {
    /// Sends the cleanup to the node's agent. `reply` is completed when the agent responds.
    pub(super) fn clean(
        &mut self,
        cleanup: CleanupRequest,
        reply: Reply<Vec<u8>>,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        let checked = check_node(&cleanup.node, cluster, sessions);
        let jobs = match checked.and_then(|()| jobs_to_clean(&cleanup, cluster)) {
            Ok(jobs) => jobs,
            Err(error) => return reply.send(Err(error)),
        };
        let CleanupRequest { node, options, .. } = cleanup;
        // To delete unused uploads, the agent must know which inputs belong to a job.
        let mut known_inputs = BTreeSet::new();
        if options.uploads_idle_s.is_some() {
            known_inputs.extend(cluster.jobs().flat_map(|job| job.pins().into_values()));
        }
        let call = AgentCall {
            subject: (),
            node,
            sent_at: now,
            reply,
        };
        let directive = |request| {
            AgentDirective::Clean(CleanDirective {
                request,
                jobs,
                options,
                known_inputs,
            })
        };
        let result = self.0.send(call, MAX_IN_FLIGHT, directive, sessions);
        if let Err((AgentCall { node, reply, .. }, send_error)) = result {
            let reason = match send_error {
                CallSendError::NoSession | CallSendError::Disconnected => {
                    unreachable_reason(&node, cluster)
                }
                CallSendError::Busy | CallSendError::QueueFull => "its agent is busy".to_owned(),
            };
            reply.send(Err(LeaderError::RetryLater(format!(
                "node {node}: {reason}"
            ))));
        }
    }

    pub(in crate::leader) fn on_response(
        &mut self,
        node: &NodeId,
        session: SessionId,
        request: u64,
        result: Result<Vec<u8>, String>,
    ) {
        if let Some(AgentCall { reply, .. }) = self.0.complete(node, session, request) {
            reply.send(result.map_err(LeaderError::CleanupFailed));
        }
    }

    pub(super) fn expire(&mut self, cluster: &Cluster, sessions: &Sessions, now: MonotonicTime) {
        for (call, reason) in self
            .0
            .take_expired(RESPONSE_TIMEOUT_MS, cluster, sessions, now)
        {
            call.reply.send(Err(LeaderError::CleanupFailed(reason)));
        }
    }
}

fn check_node(node: &NodeId, cluster: &Cluster, sessions: &Sessions) -> Result<(), LeaderError> {
    let unknown = || LeaderError::State(Rejection::UnknownNode { node: node.clone() });
    let record = cluster.node(node).ok_or_else(unknown)?;
    // If the node isn't lost, its agent will reconnect shortly.
    if record.is_alive() || sessions.agent(node).is_some() {
        return Ok(());
    }
    let reason = format!("it is down ({})", unreachable_reason(node, cluster));
    Err(LeaderError::CleanupFailed(reason))
}

/// Returns as many of the requested jobs, in order, as can be cleaned now and fit into one message.
/// Fails if the first job can't be cleaned.
fn jobs_to_clean(cleanup: &CleanupRequest, cluster: &Cluster) -> Result<JobsToClean, LeaderError> {
    let mut jobs = Vec::new();
    let mut spec_bytes = 0;
    // The inputs that must not be listed for deletion: those of the remaining jobs and, as the loop
    // goes on, those that are already listed.
    let mut excluded_inputs = retained_inputs(cleanup, cluster);
    for id in cleanup.jobs.iter().take(MAX_CLEANED_JOBS) {
        let record = match cluster.job(id) {
            Some(job) => removed_job(job, cleanup, cluster).map(Some),
            // The state has forgotten the job, and the client asked to clean such jobs too.
            None if cleanup.options.forgotten_idle_s.is_some() => Ok(None),
            None => Err(LeaderError::NoSuchJob { job: id.clone() }),
        };
        match record {
            Ok(mut record) => {
                if let Some(record) = &mut record {
                    // Keep only the inputs that are not excluded yet, and exclude them from later
                    // jobs. So a shared input is deleted with the first job that uses it.
                    record.inputs.retain(|input| excluded_inputs.insert(*input));
                }
                spec_bytes += record.as_ref().map_or(0, |record| record.spec_json.len());
                jobs.push((id.clone(), record));
            }
            Err(error) if jobs.is_empty() => return Err(error),
            // Return the jobs before this one. Its error is reported when it is requested first.
            Err(_) => break,
        }
        if spec_bytes >= MAX_SPEC_BYTES {
            break;
        }
    }
    Ok(jobs)
}

/// The inputs of all jobs that aren't removed. In a dry run, the requested jobs count as removed if
/// they have ended.
fn retained_inputs(cleanup: &CleanupRequest, cluster: &Cluster) -> BTreeSet<Digest> {
    let dry_run_jobs: BTreeSet<&JobId> = cleanup
        .jobs
        .iter()
        .filter(|_| cleanup.options.dry_run)
        .collect();
    let is_removed = |job: &Job| {
        job.removed.is_some() || (job.phase.is_over() && dry_run_jobs.contains(&job.id))
    };
    let remaining = cluster.jobs().filter(|job| !is_removed(job));
    remaining.flat_map(|job| job.pins().into_values()).collect()
}

/// Describes the job's files on the node to be cleaned. Fails if they can't be deleted yet.
fn removed_job(
    job: &Job,
    cleanup: &CleanupRequest,
    cluster: &Cluster,
) -> Result<RemovedJob, LeaderError> {
    let CleanOptions {
        dry_run, models, ..
    } = cleanup.options;
    // A real removal has already recorded whether models are deleted. A dry run has no such record,
    // so it passes the client's option.
    let (mut removal_record, retained_steps) = job
        .plan_removal(dry_run && models)
        .map_err(LeaderError::State)?;
    // A folder that names no node counts as being on every node.
    let is_on_node = |node: &Option<NodeId>| node.as_ref().is_none_or(|node| *node == cleanup.node);
    removal_record.folders.retain(|(node, _)| is_on_node(node));
    let id = &job.id;
    if !dry_run && job.removed.is_none() {
        let reason = format!("job {id} was not removed: call RemoveJob first");
        return Err(LeaderError::Invalid(reason));
    }
    if let Some((node, worker)) = exiting_worker(job, cluster) {
        let reason = format!(
            "a worker of job {} has not ended yet on node {node}",
            worker.job
        );
        return Err(LeaderError::RetryLater(reason));
    }
    let owner = job.owner_on(&cleanup.node);
    let ran_on_node = job
        .workers
        .values()
        .any(|worker| worker.node == cleanup.node);
    Ok(RemovedJob {
        spec_json: Arc::clone(job.spec.json()),
        token: owner.token,
        is_confined: job.is_confined(),
        adopts_logs: ran_on_node && owner.logs == Adoption::Always,
        removed: removal_record,
        retained_steps,
        inputs: job.pins().into_values().collect(),
    })
}

/// Finds a worker that is about to exit but may still write the files of `job` or hold one of its
/// inputs. Workers on lost nodes are ignored, so that they don't block other nodes.
fn exiting_worker<'a>(job: &Job, cluster: &'a Cluster) -> Option<(&'a NodeId, &'a WorkerRef)> {
    let inputs: BTreeSet<Digest> = job.pins().into_values().collect();
    let is_related = |other: &Job| {
        let shares_input = || other.pins().values().any(|input| inputs.contains(input));
        other.phase.is_over() && (other.id == job.id || shares_input())
    };
    let mut holders = cluster
        .slot_holders()
        .map(|(node, _, worker)| (node, worker));
    holders.find(|(node, worker)| {
        cluster.job(&worker.job).is_some_and(is_related)
            && cluster.node(node).is_some_and(Node::is_alive)
    })
}
