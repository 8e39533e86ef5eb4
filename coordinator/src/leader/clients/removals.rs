//! Has agents delete the files of removed jobs.
//!
//! **Invariant:** what is deleted follows from the state; a client only names node and jobs.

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

use super::questions::{Question, Questions, Unasked, why_away};
use crate::leader::sessions::{SessionId, Sessions};
use crate::leader::{AgentDirective, Refused, Reply};

/// An agent begins no further job after a second, but one job may have many large files.
const ANSWER_LIMIT_MS: u64 = 45_000;

/// A client that gets no answer in time asks again while the first question is still open.
const MAX_UNDER_WAY: usize = 8;

/// What a client wants done on one node.
#[derive(Debug)]
pub(crate) struct CleanWanted {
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
}

/// What the state knows of a job's files; see `RemovedJob` in `removal.proto`.
#[derive(Clone, Debug)]
pub(crate) struct RemovedJob {
    pub(crate) spec_json: Arc<str>,
    pub(crate) token: OwnerToken,
    pub(crate) adopts_logs: bool,
    /// With the folders of this node only.
    pub(crate) removed: RemovalRecord,
    pub(crate) kept_steps: Vec<StepIndex>,
    pub(crate) inputs: Vec<Digest>,
}

/// Jobs for an agent to clean; a forgotten one has only its id.
type JobsToClean = Vec<(JobId, Option<RemovedJob>)>;

/// The directive to an agent.
#[derive(Clone, Debug)]
pub(crate) struct Clean {
    pub(crate) request: u64,
    pub(crate) jobs: JobsToClean,
    pub(crate) options: CleanOptions,
    pub(crate) known_inputs: BTreeSet<Digest>,
}

/// Questions to agents, each to be answered with an encoded `CleanNodeReply`.
#[derive(Debug, Default)]
pub(in crate::leader) struct Cleanings(Questions<(), Vec<u8>>);

impl Cleanings {
    pub(super) fn begin_term(&mut self, term: u64) {
        self.0.begin_term(term);
    }

    /// Asks the agent of the node; the answer comes later.
    pub(super) fn clean(
        &mut self,
        wanted: CleanWanted,
        reply: Reply<Vec<u8>>,
        cluster: &Cluster,
        sessions: &Sessions,
        now: MonotonicTime,
    ) {
        let checked = check_node(&wanted.node, cluster, sessions);
        let jobs = match checked.and_then(|()| jobs_to_clean(&wanted, cluster)) {
            Ok(jobs) => jobs,
            Err(refused) => return reply.give(Err(refused)),
        };
        let CleanWanted { node, options, .. } = wanted;
        let owners = cluster.jobs().filter(|_| options.uploads_idle_s.is_some());
        let known_inputs = owners.flat_map(|job| job.pins().into_values()).collect();
        let question = Question {
            about: (),
            node,
            since: now,
            reply,
        };
        let directive = |request| {
            AgentDirective::Clean(Clean {
                request,
                jobs,
                options,
                known_inputs,
            })
        };
        let asked = self.0.ask(question, MAX_UNDER_WAY, directive, sessions);
        if let Err((Question { node, reply, .. }, unasked)) = asked {
            let why = match unasked {
                Unasked::NoSession | Unasked::Gone => why_away(&node, cluster),
                Unasked::Busy | Unasked::Slow => "its agent is busy".to_owned(),
            };
            reply.give(Err(Refused::NotNow(format!("node {node}: {why}"))));
        }
    }

    pub(in crate::leader) fn answered(
        &mut self,
        node: &NodeId,
        session: SessionId,
        request: u64,
        answer: Result<Vec<u8>, String>,
    ) {
        if let Some(Question { reply, .. }) = self.0.answered(node, session, request) {
            reply.give(answer.map_err(Refused::NotCleaned));
        }
    }

    pub(super) fn give_up(&mut self, cluster: &Cluster, sessions: &Sessions, now: MonotonicTime) {
        for (question, why) in self.0.give_up(ANSWER_LIMIT_MS, cluster, sessions, now) {
            question.reply.give(Err(Refused::NotCleaned(why)));
        }
    }

    pub(super) fn end_term(&mut self, refused: &Refused) {
        for question in self.0.take_all() {
            question.reply.give(Err(refused.clone()));
        }
    }
}

fn check_node(node: &NodeId, cluster: &Cluster, sessions: &Sessions) -> Result<(), Refused> {
    let unknown = || Refused::State(Rejection::UnknownNode { node: node.clone() });
    let known = cluster.node(node).ok_or_else(unknown)?;
    let why = match sessions.agent(node) {
        Some(agent) if !agent.cleans => {
            "its agent is too old to delete jobs: upgrade it".to_owned()
        }
        None if !known.is_alive() => format!("it is down ({})", why_away(node, cluster)),
        // The agent of a node that is not lost comes back within a moment.
        Some(_) | None => return Ok(()),
    };
    Err(Refused::NotCleaned(why))
}

/// As many of the wanted jobs as can be cleaned now and fit into a message; at least the first.
fn jobs_to_clean(wanted: &CleanWanted, cluster: &Cluster) -> Result<JobsToClean, Refused> {
    let mut jobs = Vec::new();
    let mut spec_bytes = 0;
    let mut taken = inputs_that_stay(wanted, cluster);
    for id in wanted.jobs.iter().take(MAX_CLEANED_JOBS) {
        let known = match cluster.job(id) {
            Some(job) => removed_job(job, wanted, cluster).map(Some),
            None if wanted.options.forgotten_idle_s.is_some() => Ok(None),
            None => Err(Refused::NoSuchJob { job: id.clone() }),
        };
        match known {
            Ok(mut known) => {
                if let Some(known) = &mut known {
                    // Each goes with the first of its jobs.
                    known.inputs.retain(|input| taken.insert(*input));
                }
                spec_bytes += known.as_ref().map_or(0, |known| known.spec_json.len());
                jobs.push((id.clone(), known));
            }
            Err(refused) if jobs.is_empty() => return Err(refused),
            Err(_) => break,
        }
        if spec_bytes >= MAX_SPEC_BYTES {
            break;
        }
    }
    Ok(jobs)
}

/// The inputs of all jobs that are not removed, and would not be by a dry run's command.
fn inputs_that_stay(wanted: &CleanWanted, cluster: &Cluster) -> BTreeSet<Digest> {
    let would_go: BTreeSet<&JobId> = wanted
        .jobs
        .iter()
        .filter(|_| wanted.options.dry_run)
        .collect();
    let goes =
        |job: &Job| job.removed.is_some() || (job.phase.is_over() && would_go.contains(&job.id));
    let staying = cluster.jobs().filter(|job| !goes(job));
    staying.flat_map(|job| job.pins().into_values()).collect()
}

fn removed_job(job: &Job, wanted: &CleanWanted, cluster: &Cluster) -> Result<RemovedJob, Refused> {
    let CleanOptions {
        dry_run, models, ..
    } = wanted.options;
    let (mut removed, kept_steps) = job
        .plan_removal(dry_run && models)
        .map_err(Refused::State)?;
    let is_there = |node: &Option<NodeId>| node.as_ref().is_none_or(|node| *node == wanted.node);
    removed.folders.retain(|(node, _)| is_there(node));
    let id = &job.id;
    if !dry_run && job.removed.is_none() {
        let why = format!("job {id} was not removed: call RemoveJob first");
        return Err(Refused::Invalid(why));
    }
    if let Some((node, worker)) = ending_worker(job, cluster) {
        let why = format!(
            "a worker of job {} has not ended yet on node {node}",
            worker.job
        );
        return Err(Refused::NotNow(why));
    }
    let owner = job.owner_on(&wanted.node);
    let ran_there = job
        .workers
        .values()
        .any(|worker| worker.node == wanted.node);
    Ok(RemovedJob {
        spec_json: Arc::clone(job.spec.json()),
        token: owner.token,
        adopts_logs: ran_there && owner.logs == Adoption::Always,
        removed,
        kept_steps,
        inputs: job.pins().into_values().collect(),
    })
}

/// A process that is about to end and may still write the files of `job` or hold one of its inputs.
/// One on a lost node does not count: it must not hold up the other nodes.
fn ending_worker<'a>(job: &Job, cluster: &'a Cluster) -> Option<(&'a NodeId, &'a WorkerRef)> {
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
