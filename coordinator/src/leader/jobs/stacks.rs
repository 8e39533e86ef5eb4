//! Asks a job's workers for their stack traces, which `convoy stack` shows and which are attached
//! to timeout errors.
//!
//! Nothing here waits: a caller that gets `None` tries again later, and has an answer within
//! [`ANSWER_TIMEOUT_MS`].

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::WorkerRef;
use convoy_common::stacks::{ProcessStack, StackGroup, group, truncated};
use convoy_state_machine::Command;
use convoy_state_machine::failure::with_trace;
use convoy_state_machine::time::MonotonicTime;

use super::{JobContext, LiveJob};
use crate::leader::{AgentDirective, WorkerDirective};

/// How long to wait for the workers' answers. A worker stops waiting for the stacks of its data
/// loader processes well before this.
const ANSWER_TIMEOUT_MS: u64 = 4_000;
/// How long a completed request is reused for other callers. This also limits how often workers are
/// asked.
const REUSE_MS: u64 = 1_000;
/// The size limit for the stacks in a failure reason, which is stored in the replicated state.
const MAX_CAUSE_STACKS_BYTES: usize = 8 << 10;
/// The number of evictions per decision whose reasons include stacks. With more, the job's status
/// might not fit into one message.
pub(super) const MAX_EXPLAINED_EVICTIONS: usize = 4;

/// One request to all workers of a job.
#[derive(Debug)]
pub(super) struct StackRequest {
    pending: BTreeSet<WorkerRef>,
    answers: BTreeMap<WorkerRef, Vec<ProcessStack>>,
    /// When the last answer arrived or, while some are missing, when the wait times out.
    complete_at: MonotonicTime,
}

/// The stacks of the workers that block a job. All parts are empty if none has reported.
#[derive(Clone, Debug, Default)]
pub(super) struct StackReport {
    /// The first of those workers.
    pub(super) worker: Option<WorkerRef>,
    /// A short description of where the first of those workers is, with a leading colon.
    pub(super) summary: String,
    /// The grouped stacks of all workers, starting with those that block the job.
    pub(super) stacks: String,
}

impl StackReport {
    /// An error whose headline ends with the summary, and whose trace has the stacks.
    pub(super) fn failure(&self, code: Code, headline: &str) -> Diagnostic {
        let failure = Diagnostic::error(code, format!("{headline}{}", self.summary));
        with_trace(failure, self.stacks.trim_end())
    }

    /// Formats an eviction's reason: `reason`, the summary and `advice` on the first line, with
    /// the stacks below.
    pub(super) fn explain(&self, reason: &str, advice: &str) -> String {
        let line = format!("{reason}{}{advice}", self.summary);
        if self.stacks.is_empty() {
            return line;
        }
        // End with a newline: an evicted worker's exit status is appended later, and must not look
        // like part of the last stack frame.
        format!("{line}\n{}\n", self.stacks)
    }
}

impl LiveJob {
    /// The stacks of all live workers, once they are known.
    pub(in crate::leader) fn stack_groups(
        &mut self,
        cx: &mut JobContext<'_>,
    ) -> Option<Vec<StackGroup>> {
        let request = self.complete_stack_request(cx)?;
        // Placeholders for the workers that sent no stacks, one for each reason.
        let silent = [ProcessStack::without_frames("no answer")];
        let absent = [ProcessStack::without_frames("not connected")];
        let stacks = cx.job.live_workers().flat_map(|worker| {
            let stacks: &[ProcessStack] = match request.answers.get(&worker) {
                Some(answer) => answer,
                None if cx.is_connected(&worker) => &silent,
                None => &absent,
            };
            let id = worker.worker;
            stacks.iter().map(move |stack| (id, stack))
        });
        Some(group(stacks))
    }

    /// The stacks of `suspects`, once they are known.
    pub(super) fn locate(
        &mut self,
        cx: &mut JobContext<'_>,
        suspects: &[WorkerRef],
    ) -> Option<StackReport> {
        if !suspects.iter().any(|worker| cx.is_connected(worker)) {
            return Some(StackReport::default());
        }
        let suspects = BTreeSet::from_iter(suspects);
        let is_command = cx.job.is_command();
        let mut answers = Vec::from_iter(&self.complete_stack_request(cx)?.answers);
        if is_command {
            sort_by_suspicion(&mut answers);
        }
        // Put the suspects first. If the first answer is then not a suspect's, none of them has
        // answered.
        answers.sort_by_key(|(worker, _)| !suspects.contains(worker));
        let first = answers.first();
        let Some((worker, stacks)) = first.filter(|(worker, _)| suspects.contains(worker)) else {
            return Some(StackReport::default());
        };
        let summary = stacks.first().map(|stack| stack.summary(worker.worker));
        let all = answers.iter().flat_map(|(worker, stacks)| {
            let id = worker.worker;
            stacks.iter().map(move |stack| (id, stack))
        });
        let groups = Vec::from_iter(group(all).iter().map(ToString::to_string));
        Some(StackReport {
            worker: Some((*worker).clone()),
            summary: summary.map_or_else(String::new, |summary| format!(": {summary}")),
            stacks: truncated(&groups.join("\n"), MAX_CAUSE_STACKS_BYTES),
        })
    }

    /// Adds stacks to the reasons of `evictions`. Evictions whose stacks haven't arrived yet are
    /// left out of the result, so the caller must try again later.
    pub(super) fn with_stacks(
        &mut self,
        cx: &mut JobContext<'_>,
        evictions: Vec<Command>,
    ) -> Vec<Command> {
        let mut ready = Vec::new();
        for (index, mut eviction) in evictions.into_iter().enumerate() {
            if let Command::EvictWorker { worker, reason } = &mut eviction
                && index < MAX_EXPLAINED_EVICTIONS
            {
                let Some(stack_report) = self.locate(cx, std::slice::from_ref(worker)) else {
                    continue;
                };
                *reason = stack_report.explain(reason, "");
            }
            ready.push(eviction);
        }
        ready
    }

    pub(in crate::leader) fn on_stacks(
        &mut self,
        cx: &mut JobContext<'_>,
        worker: &WorkerRef,
        stacks: Vec<ProcessStack>,
    ) {
        let Some(request) = &mut self.stack_request else {
            return;
        };
        if !request.pending.remove(worker) {
            return;
        }
        request.answers.insert(worker.clone(), stacks);
        if request.pending.is_empty() {
            request.complete_at = request.complete_at.min(cx.now);
            cx.request_round();
        }
    }

    #[cfg(test)]
    pub(in crate::leader) fn awaited_stacks(&self) -> impl Iterator<Item = &WorkerRef> {
        self.stack_request
            .iter()
            .flat_map(|request| &request.pending)
    }

    pub(super) fn drop_old_stack_request(&mut self, now: MonotonicTime) {
        self.stack_request
            .take_if(|request| now.ms_since(request.complete_at) > REUSE_MS);
    }

    /// A command's workers have no sessions, so their agents answer for them.
    fn request_stacks(&mut self, cx: &mut JobContext<'_>, worker: &WorkerRef) {
        if !cx.job.is_command() {
            self.send(cx, worker, WorkerDirective::ReportStacks);
        } else if let Some(agent) = cx.agent_of(worker) {
            // If the agent's queue is full, the request ends at its timeout.
            let _ = agent
                .outbound
                .send(AgentDirective::ReportStacks(worker.clone()));
        }
    }

    /// Starts a request unless there is a recent one, and returns it once it is complete.
    fn complete_stack_request(&mut self, cx: &mut JobContext<'_>) -> Option<&StackRequest> {
        self.drop_old_stack_request(cx.now);
        if self.stack_request.is_none() {
            let workers = cx.job.live_workers();
            let pending = BTreeSet::from_iter(workers.filter(|worker| cx.is_connected(worker)));
            for worker in &pending {
                self.request_stacks(cx, worker);
            }
            self.stack_request = Some(StackRequest {
                pending,
                answers: BTreeMap::new(),
                complete_at: cx.now.plus_ms(ANSWER_TIMEOUT_MS),
            });
        }
        let request = self.stack_request.as_mut()?;
        // With nobody left to answer, the request is complete now instead of at its timeout.
        if request.pending.is_empty() {
            request.complete_at = request.complete_at.min(cx.now);
        }
        (cx.now >= request.complete_at).then_some(&*request)
    }
}

/// A command doesn't report which of its ranks wait for others. Those are usually inside a library,
/// and in the same place as each other, so the other workers come first.
fn sort_by_suspicion(answers: &mut [(&WorkerRef, &Vec<ProcessStack>)]) {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for stack in answers.iter().filter_map(|(_, stacks)| stacks.first()) {
        *counts.entry(stack.location.clone()).or_default() += 1;
    }
    answers.sort_by_key(|(_, stacks)| match stacks.first() {
        Some(stack) if !stack.frames.is_empty() => {
            (!stack.is_in_own_line(), counts[&stack.location])
        }
        Some(_) | None => (true, usize::MAX),
    });
}
