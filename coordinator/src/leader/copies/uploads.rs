//! Keeps the bucket of a job up to date. The leader orders one agent at a time to upload a
//! checkpoint and the job's record. Training never waits for this, and checkpoints that expire
//! before their turn are skipped.

use std::collections::BTreeMap;
use std::sync::Arc;

use convoy_common::bucket::{MAX_RECORD_BYTES, UPLOADED_ANNOTATION, uploaded_note};
use convoy_common::ids::{Attempt, Generation, JobId, NodeId, StepIndex};
use convoy_common::owner::JobOwner;
use convoy_common::redaction::masked_spec;
use convoy_state_machine::Command;
use convoy_state_machine::codec::encode_record;
use convoy_state_machine::job::{Job, JobPhase};
use convoy_state_machine::records::Checkpoint;
use convoy_state_machine::retention::{Retention, expired_checkpoints};
use convoy_state_machine::time::MonotonicTime;

use super::SWEEP_JOBS;
use crate::command_log::Log;
use crate::leader::planner::Planner;
use crate::leader::proposals::Waiter;
use crate::leader::sessions::{SessionId, Sessions};
use crate::leader::{AgentDirective, Leader};

/// Marks the note of a job whose folder lacks older checkpoints.
const WITHOUT_STEPS: &str = ", still without steps";

/// A disk may recover, or the copy be repaired. Each retry reads the copy, so they are rare.
const UNREADABLE_RETRY_MS: u64 = 60_000;

/// A new leader, as that of a resumed run, has no sessions until the agents have connected.
const RECONNECT_GRACE_MS: u64 = 10_000;

/// The generations of checkpoints, by step.
type Steps = BTreeMap<u64, u64>;

/// See [`convoy_proto::v1::SyncBucket`].
#[derive(Clone, Debug)]
pub(crate) struct SyncBucket {
    pub(crate) job: JobId,
    pub(crate) spec_json: Arc<str>,
    pub(crate) owner: JobOwner,
    pub(crate) is_confined: bool,
    pub(crate) checkpoint: Option<Checkpoint>,
    pub(crate) kept: Steps,
    pub(crate) record: Vec<u8>,
    pub(crate) revision: Attempt,
}

/// The address of the job's folder and the kept checkpoints in it, or why the order failed.
pub(crate) type SyncResult = Result<(String, Steps), String>;

/// The leader's volatile state about buckets. Jobs are identified by their numbers.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    planner: Planner<u64, Order>,
    jobs: BTreeMap<u64, BucketState>,
    /// The job at which the next sweep begins.
    cursor: u64,
}

#[derive(Debug, Default)]
struct BucketState {
    /// The next annotation. It ends a command's wait, so an idle job first uploads all it can.
    note: Option<String>,
    uploaded: Steps,
    /// The copies that their nodes could not read, and when to try each again.
    unreadable: BTreeMap<((Generation, StepIndex), NodeId), MonotonicTime>,
    /// As of the last order that succeeded.
    synced: Option<Summary>,
    problem: Option<String>,
    /// When to warn that no node with a missing checkpoint is connected.
    reconnect_deadline: Option<MonotonicTime>,
}

#[derive(Clone, Debug)]
struct Order {
    session: SessionId,
    job: u64,
    checkpoint: Option<(Generation, StepIndex)>,
    summary: Summary,
}

/// The parts of a job whose change calls for a new record.
#[derive(Clone, Debug, PartialEq)]
struct Summary {
    kept: Steps,
    evaluated: Option<StepIndex>,
    is_finished: bool,
}

impl Summary {
    fn new(job: &Job) -> Self {
        let kept = job.bucket_checkpoints().into_iter().map(Checkpoint::id);
        Self {
            kept: kept
                .map(|(generation, step)| (step.0, generation.0))
                .collect(),
            evaluated: job.evaluations.last().map(|last| last.step),
            is_finished: matches!(job.phase, JobPhase::Finished { .. }),
        }
    }

    fn note(&self) -> Option<String> {
        let (step, generation) = self.kept.last_key_value()?;
        Some(uploaded_note(*generation, *step, self.is_finished))
    }
}

fn contains(steps: &Steps, (generation, step): (Generation, StepIndex)) -> bool {
    steps.get(&step.0) == Some(&generation.0)
}

/// Whether the job has ended and has nothing left to upload.
fn is_settled(job: &Job) -> bool {
    let noted = job.annotations.get(UPLOADED_ANNOTATION);
    let noted = noted.filter(|noted| !noted.contains(WITHOUT_STEPS));
    let is_noted = |note: String| noted.is_some_and(|noted| noted.ends_with(&note));
    job.phase.is_over() && Summary::new(job).note().is_none_or(is_noted)
}

impl BucketState {
    /// The checkpoint to upload next, or `None` for the record alone, and the nodes that can do it.
    fn next_task<'a>(
        &self,
        job: &'a Job,
        summary: &Summary,
        sessions: &Sessions,
        now: MonotonicTime,
    ) -> Option<(Option<&'a Checkpoint>, Vec<&'a NodeId>)> {
        let missing = self.missing(job);
        let on_nodes = missing
            .iter()
            .filter(|entry| job.checkpoints.contains(entry));
        let record = (self.synced.as_ref() != Some(summary)).then_some(None);
        let tasks = on_nodes.copied().map(Some).chain(record);
        let mut tasks = tasks.map(|task| {
            let mut nodes = uploaders(job, task, sessions);
            if let Some(checkpoint) = task {
                nodes.retain(|node| {
                    let retry_at = self.unreadable.get(&(checkpoint.id(), (*node).clone()));
                    retry_at.is_none_or(|retry_at| now >= *retry_at)
                });
            }
            (task, nodes)
        });
        tasks.find(|(_, nodes)| !nodes.is_empty())
    }

    /// Records why a checkpoint stays missing, when there is no task for any node.
    fn update_problem(&mut self, job: &Job, now: MonotonicTime) {
        let Some(missing) = self.missing(job).pop() else {
            self.problem = None;
            return;
        };
        let is_unreadable = self.unreadable.keys().any(|(id, _)| *id == missing.id());
        let deadline = self
            .reconnect_deadline
            .get_or_insert(now.plus_ms(RECONNECT_GRACE_MS));
        if is_unreadable || now >= *deadline {
            let step = missing.key.step;
            self.problem = Some(format!("no connected node can read step {step}"));
        }
    }

    /// The job's annotation, if its newest checkpoint is uploaded.
    fn describe(&self, summary: &Summary, address: &str) -> Option<String> {
        let note = summary.note()?;
        let steps = summary.kept.keys();
        let absent = Vec::from_iter(steps.filter(|step| !self.uploaded.contains_key(step)));
        match absent.last().copied() {
            None => Some(format!("{address}{note}")),
            last if last == summary.kept.keys().next_back() => None,
            Some(_) => Some(format!("{address}{WITHOUT_STEPS} {absent:?},{note}")),
        }
    }

    /// The checkpoints to upload, most urgent first: the newest, but once the bucket has any, those
    /// that retention keeps for long. They would never get a turn if uploads can't keep up.
    fn missing<'a>(&self, job: &'a Job) -> Vec<&'a Checkpoint> {
        let mut missing = job.bucket_checkpoints();
        missing.retain(|entry| !contains(&self.uploaded, entry.id()) && !entry.awaits_download());
        missing.reverse();
        if let Some(rule) = job.spec.retention()
            && !self.uploaded.is_empty()
        {
            let rule = Retention { last: 1, ..rule };
            let expiring = expired_checkpoints(&job.checkpoints, &job.evaluations, rule, []);
            missing.sort_by_key(|entry| (expiring.contains(&&entry.key), entry.key.step));
        }
        missing
    }
}

impl Uploads {
    pub(super) fn on_job_changed(&mut self, job: &Job) {
        if job.spec.has_bucket() && job.phase != JobPhase::Waiting && !is_settled(job) {
            self.jobs.entry(job.number).or_default();
        }
    }

    /// The step that is being uploaded, and so must not be deleted.
    pub(super) fn step_in_use(&self, job: &Job) -> Option<StepIndex> {
        let mut orders = self.planner.orders();
        let (_, order) = orders.find(|(_, order)| order.job == job.number)?;
        order.checkpoint.map(|(_, step)| step)
    }

    pub(super) fn problem(&self, job: &Job) -> Option<&str> {
        self.jobs.get(&job.number)?.problem.as_deref()
    }

    /// Whether the job's checkpoints are in a bucket, or on their way there.
    pub(super) fn is_safe(&self, job: &Job) -> bool {
        job.spec.has_bucket() && self.problem(job).is_none()
    }

    /// Whether the newest checkpoint of a job without workers is still on its way to the bucket.
    pub(super) fn is_saving(&self, job: &Job) -> bool {
        self.jobs.get(&job.number).is_some_and(|state| {
            let newest = job.restorable_checkpoint(None);
            state.problem.is_none()
                && job.busy_nodes().is_empty()
                && newest.is_some_and(|newest| state.missing(job).contains(&newest))
        })
    }
}

/// The connected nodes that can upload `checkpoint`, or else the job's record.
fn uploaders<'a>(
    job: &'a Job,
    checkpoint: Option<&'a Checkpoint>,
    sessions: &Sessions,
) -> Vec<&'a NodeId> {
    let holders = |entry: &'a Checkpoint| entry.holders.iter().map(|holder| &holder.node);
    let mut nodes = Vec::from_iter(checkpoint.into_iter().flat_map(holders));
    if nodes.is_empty() {
        nodes.extend(job.workers.values().map(|worker| &worker.node));
        nodes.extend(job.checkpoints.iter().flat_map(holders));
    }
    nodes.retain(|node| {
        sessions
            .agent(node)
            .is_some_and(|agent| agent.verifies_copies)
    });
    nodes
}

impl<L: Log> Leader<L> {
    /// Sends the orders that are due, for the next part of the jobs.
    pub(in crate::leader) fn sweep_uploads(&mut self) {
        let Uploads {
            planner,
            jobs,
            cursor,
        } = &mut self.copies.uploads;
        planner.retain(|node, order| {
            self.sessions
                .agent_with_session(node, order.session)
                .is_some()
        });
        let next = jobs.range(*cursor..).chain(jobs.range(..*cursor));
        for number in Vec::from_iter(next.take(SWEEP_JOBS).map(|(number, _)| *number)) {
            self.copies.uploads.cursor = number + 1;
            self.order_upload(number);
        }
    }

    /// Returns `None` if no order is sent.
    fn order_upload(&mut self, number: u64) -> Option<()> {
        let Uploads { planner, jobs, .. } = &mut self.copies.uploads;
        let Some(job) = self
            .cluster
            .job_by_number(number)
            .filter(|job| !is_settled(job))
        else {
            jobs.remove(&number);
            return None;
        };
        let state = jobs
            .get_mut(&number)
            .filter(|_| !planner.is_running(&number))?;
        let summary = Summary::new(job);
        let task = state.next_task(job, &summary, &self.sessions, self.clock.now());
        if (task.is_none() || !job.busy_nodes().is_empty()) && state.note.is_some() {
            let (job, key, value) = (
                job.id.clone(),
                UPLOADED_ANNOTATION.to_owned(),
                state.note.take(),
            );
            self.proposals
                .propose(Command::AnnotateJob { job, key, value }, Waiter::Nobody);
        }
        let Some((checkpoint, nodes)) = task else {
            state.update_problem(job, self.clock.now());
            return None;
        };
        state.reconnect_deadline = None;
        let (checkpoint, nodes) = (
            checkpoint.cloned(),
            Vec::from_iter(nodes.into_iter().cloned()),
        );
        self.send_upload(number, checkpoint, &nodes, summary)
    }

    fn send_upload(
        &mut self,
        number: u64,
        checkpoint: Option<Checkpoint>,
        nodes: &[NodeId],
        summary: Summary,
    ) -> Option<()> {
        let Uploads { planner, jobs, .. } = &mut self.copies.uploads;
        let (job, state) = (self.cluster.job_by_number(number)?, jobs.get_mut(&number)?);
        let id = checkpoint.as_ref().map(Checkpoint::id);
        let node = planner.choose(
            &number,
            nodes.iter().map(|node| (node, ())),
            self.clock.now(),
        )?;
        let record = encode_record(&job.record(masked_spec(job.spec.json()))).ok();
        let Some(record) = record.filter(|record| record.len() <= MAX_RECORD_BYTES) else {
            state.problem = Some(format!(
                "the job's record exceeds {MAX_RECORD_BYTES} bytes; keep fewer checkpoints"
            ));
            return None;
        };
        let directive = AgentDirective::SyncBucket(Box::new(SyncBucket {
            job: job.id.clone(),
            spec_json: Arc::clone(job.spec.json()),
            owner: job.owner_on(node),
            is_confined: job.is_confined(),
            checkpoint,
            kept: summary.kept.clone(),
            record,
            revision: self.leadership.next_attempt(),
        }));
        let agent = self.sessions.agent(node)?;
        agent.outbound.send(directive).ok()?;
        let order = Order {
            session: agent.id,
            job: number,
            checkpoint: id,
            summary,
        };
        planner.start(node, number, order);
        Some(())
    }

    pub(in crate::leader) fn on_bucket_synced(&mut self, node: &NodeId, result: SyncResult) {
        let Uploads { planner, jobs, .. } = &mut self.copies.uploads;
        let Some(order) = planner.order(node).cloned() else {
            return;
        };
        match &result {
            Ok(_) => planner.retain(|other, _| other != node),
            Err(reason) => _ = planner.fail(node, reason, self.clock.now()),
        }
        let Some((job, state)) = self
            .cluster
            .job_by_number(order.job)
            .zip(jobs.get_mut(&order.job))
        else {
            return;
        };
        self.views.mark_changed(&job.id);
        let (address, uploaded) = match result {
            Ok(synced) => synced,
            Err(reason) => {
                state.problem = Some(format!("on node {node}, {reason}"));
                return;
            }
        };
        let skipped = order.checkpoint.filter(|id| !contains(&uploaded, *id));
        let retry_at = self.clock.now().plus_ms(UNREADABLE_RETRY_MS);
        let earlier = skipped.and_then(|id| state.unreadable.insert((id, node.clone()), retry_at));
        // A retry that failed must not interrupt the warning, whose duration commands measure.
        if earlier.is_none() {
            state.problem = None;
        }
        state
            .unreadable
            .retain(|(id, _), _| contains(&order.summary.kept, *id));
        state.uploaded = uploaded;
        state.note = state.describe(&order.summary, &address);
        state.synced = Some(order.summary);
        // Other jobs get their turn first.
        self.copies.uploads.cursor = order.job + 1;
    }
}
