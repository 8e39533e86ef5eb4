//! Orders agents to upload checkpoints to jobs' buckets, and handles the results. Also cancels
//! uploads that delay a job's *saved step*: the newest checkpoint of a job that has stopped, which
//! is urgent because the job's machines may be about to shut down.

use std::sync::Arc;

use convoy_common::bucket::MAX_RECORD_BYTES;
use convoy_common::ids::NodeId;
use convoy_common::redaction::masked_spec;
use convoy_state_machine::Command;
use convoy_state_machine::codec::encode_record;
use convoy_state_machine::job::Job;
use convoy_state_machine::node::Node;
use convoy_state_machine::records::Checkpoint;

use super::node_files::{self, FilesVersion};
use super::{Order, Summary, SyncBucket, SyncResult, Uploads, contains, is_settled, saved_step};
use crate::command_log::Log;
use crate::leader::copies::SWEEP_JOBS;
use crate::leader::proposals::Waiter;
use crate::leader::{AgentDirective, Leader};

/// An unreadable copy is retried, because its disk may recover or the copy may be repaired. The
/// interval is long because each retry reads the copy.
const UNREADABLE_RETRY_MS: u64 = 60_000;

/// Stores reject single requests now and then, so shorter retries get no warning.
const RETRY_WARNING_MS: u64 = 10_000;

impl<L: Log> Leader<L> {
    /// Sends the upload orders that are due. Each call covers the next batch of jobs, round-robin.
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
            self.cancel_uploads_that_delay(number);
            self.order_upload(number);
        }
    }

    /// If the job's saved step is waiting to be uploaded, cancels the job's upload of an older
    /// checkpoint. On a node that is leaving, also cancels another job's upload that is in the way.
    fn cancel_uploads_that_delay(&mut self, number: u64) {
        for node in self.nodes_that_delay(number).unwrap_or_default() {
            let order = self.copies.uploads.planner.order_mut(&node);
            let agent = self.sessions.agent(&node);
            if let (Some(order), Some(agent)) = (order, agent)
                && !order.is_cancelled
            {
                order.is_cancelled = agent.outbound.send(AgentDirective::CancelUpload).is_ok();
            }
        }
    }

    /// The nodes whose current uploads delay the job's saved step. Returns `None` unless the saved
    /// step is the job's next upload.
    fn nodes_that_delay(&self, number: u64) -> Option<Vec<NodeId>> {
        let Uploads { planner, jobs, .. } = &self.copies.uploads;
        let job = self.cluster.job_by_number(number)?;
        let saved = saved_step(job)?;
        let state = jobs.get(&number)?;
        let summary = Summary::new(job);
        let (next, holders) = state.next_task(job, &summary, &self.sessions, self.clock.now())?;
        if next != Some(saved) {
            return None;
        }
        // Whether an order uploads something other than the saved step of its own job.
        let is_older_upload = |order: &Order| {
            let job = self.cluster.job_by_number(order.job);
            let saved = job.and_then(saved_step).map(Checkpoint::id);
            // An order without a checkpoint may be uploading the job's inputs.
            order.checkpoint != saved
        };
        let is_leaving = |node: &NodeId| !self.cluster.node(node).is_some_and(Node::is_in_service);
        // The job is blocked if it has no upload running, and all nodes with its saved step are
        // busy with other uploads. A job whose own uploads are failing doesn't count, so that it
        // cancels no other job's upload.
        let is_blocked = state.problem.is_none()
            && !planner.is_running(&number)
            && holders.iter().all(|node| planner.order(node).is_some());
        let delaying = planner.orders().filter(|(node, order)| {
            let blocks_a_holder = is_blocked && holders.contains(node) && is_leaving(node);
            is_older_upload(order) && (order.job == number || blocks_a_holder)
        });
        Some(Vec::from_iter(delaying.map(|(node, _)| node.clone())))
    }

    /// Sends the job's next upload order, and commits its pending note. Returns `None` if no order
    /// is sent.
    fn order_upload(&mut self, number: u64) -> Option<()> {
        let Uploads { planner, jobs, .. } = &mut self.copies.uploads;
        // A note from the training does not cover the files that were written after it.
        let has_due_files = |job: &Job| {
            let state = jobs.get(&number);
            state.is_some_and(|state| node_files::are_due(job, &state.files, &self.sessions))
        };
        let job = self.cluster.job_by_number(number);
        let Some(job) = job.filter(|job| !is_settled(job) || has_due_files(job)) else {
            jobs.remove(&number);
            return None;
        };
        let state = jobs
            .get_mut(&number)
            .filter(|_| !planner.is_running(&number))?;
        let summary = Summary::new(job);
        let task = state.next_task(job, &summary, &self.sessions, self.clock.now());
        // A job that trains publishes its note at once. One that has stopped waits until there is
        // nothing more to upload, because the note ends the CLI's wait.
        let is_due = match job.phase.is_over() || job.paused.is_some() {
            true => task.is_none() && !node_files::may_change(job, &self.sessions),
            false => task.is_none() || !job.busy_nodes().is_empty(),
        };
        if let Some(note) = state.note.take_if(|_| is_due) {
            let job = job.id.clone();
            let command = Command::RecordUpload { job, note };
            self.proposals.propose(command, Waiter::Nobody);
        }
        let Some((checkpoint, nodes)) = task else {
            state.update_problem(job, self.clock.now());
            return None;
        };
        state.reconnect_deadline = None;
        let checkpoint = checkpoint.cloned();
        let nodes = Vec::from_iter(nodes.into_iter().cloned());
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
            // All nodes have the same rank.
            nodes.iter().map(|node| (node, ())),
            self.clock.now(),
        )?;
        let record = encode_record(&job.record(masked_spec(job.spec.json()))).ok();
        let Some(record) = record.filter(|record| record.len() <= MAX_RECORD_BYTES) else {
            state.problem = Some(format!(
                "the job's metadata exceeds {MAX_RECORD_BYTES} bytes; keep fewer checkpoints"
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
            inputs: job.pins(),
            began_unix_ms: job.training_began_unix_ms(),
        }));
        let agent = self.sessions.agent(node)?;
        agent.outbound.send(directive).ok()?;
        let order = Order {
            session: agent.id,
            job: number,
            checkpoint: id,
            files: FilesVersion::new(job, &summary, node),
            summary,
            is_cancelled: false,
            retried_since: None,
            delay: None,
        };
        planner.start(node, number, order);
        Some(())
    }

    /// Records why the node retries its current upload, or that it doesn't.
    pub(in crate::leader) fn on_upload_retry(&mut self, node: &NodeId, reason: Option<String>) {
        let Some(order) = self.copies.uploads.planner.order_mut(node) else {
            return;
        };
        let now = self.clock.now();
        let since = order.retried_since.unwrap_or(now);
        order.retried_since = reason.is_some().then_some(since);
        let lasting = reason.filter(|_| now.ms_since(since) >= RETRY_WARNING_MS);
        let delay = lasting.map(|reason| format!("on node {node}, {reason}"));
        if delay != order.delay {
            order.delay = delay;
            if let Some(job) = self.cluster.job_by_number(order.job) {
                self.views.mark_changed(&job.id);
            }
        }
    }

    pub(in crate::leader) fn on_bucket_synced(&mut self, node: &NodeId, result: SyncResult) {
        let Uploads { planner, jobs, .. } = &mut self.copies.uploads;
        let Some(order) = planner.order(node).cloned() else {
            return;
        };
        match &result {
            // Both arms end the node's order. A failure also delays the next try on that node,
            // unless the cancellation may have caused it.
            Err(reason) if !order.is_cancelled => _ = planner.fail(node, reason, self.clock.now()),
            Ok(_) | Err(_) => planner.retain(|other, _| other != node),
        }
        let Some((job, state)) = self
            .cluster
            .job_by_number(order.job)
            .zip(jobs.get_mut(&order.job))
        else {
            return;
        };
        self.views.mark_changed(&job.id);
        let synced = match result {
            Ok(synced) => synced,
            Err(_) if order.is_cancelled => return,
            Err(reason) => {
                state.problem = Some(format!("on node {node}, {reason}"));
                // One node's files must not hold back the note of the model. Readers of the bucket
                // notice that they are missing.
                if order.checkpoint.is_none() && state.synced.as_ref() == Some(&order.summary) {
                    state.files.insert(node.clone(), order.files);
                }
                return;
            }
        };
        // If the agent reports success without the ordered checkpoint, it couldn't read its copy.
        let skipped = order
            .checkpoint
            .filter(|id| !order.is_cancelled && !contains(&synced.uploaded, *id));
        let retry_at = self.clock.now().plus_ms(UNREADABLE_RETRY_MS);
        // `earlier` is set if this node had already failed to read the same checkpoint.
        let earlier = skipped.and_then(|id| state.unreadable.insert((id, node.clone()), retry_at));
        // If this was a failed retry, keep the warning set, because CLI commands measure how long
        // it has lasted without interruption.
        if earlier.is_none() {
            state.problem = None;
        }
        state
            .unreadable
            .retain(|(id, _), _| contains(&order.summary.kept, *id));
        state.uploaded = synced.uploaded;
        state.note = state.describe(&order.summary, &synced.address);
        if let Some((own_step, _)) = order.summary.kept.last_key_value() {
            state.related_jobs.update(synced.related_jobs, *own_step);
        }
        state.synced = Some(order.summary);
        if !order.is_cancelled {
            state.files.insert(node.clone(), order.files);
        }
        // Move the cursor past this job, so that other jobs get their turn first.
        self.copies.uploads.cursor = order.job + 1;
    }
}
