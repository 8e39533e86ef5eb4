//! Decides which sandboxed workers may open all GPUs of the node, which NVLink needs.
//!
//! A job that starts with every slot of the node is *exclusive*: its workers may open all GPUs. A
//! running sandbox can't be changed, so these workers are restarted with only their own GPUs before
//! another job starts on the node.
//!
//! **Invariant:** unless the admin allows it, no worker runs beside another job's worker that can
//! open its GPU. All workers of a job on this node have the same access, which NCCL needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use convoy_common::ids::WorkerRef;
use convoy_common::owner::OwnerToken;
use tokio::sync::watch;

const RESTART_REASON: &str = "another job is about to start on the node, so this sandboxed worker must restart without access to the node's other GPUs";

#[derive(Debug)]
pub(crate) struct PeerAccess {
    /// The agent's `member_nvlink` setting, with which the admin lets every worker open all GPUs.
    is_always_granted: bool,
    state: Arc<watch::Sender<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The workers that have been admitted.
    workers: BTreeSet<WorkerRef>,
    /// The token of the admitted workers' job, if they can open all GPUs.
    exclusive_job: Option<OwnerToken>,
    /// The workers that wait to be admitted, with the tokens of their jobs.
    waiting: BTreeMap<WorkerRef, OwnerToken>,
}

/// Removes a worker from those that wait, also if its launch is cancelled.
struct Waiting<'a> {
    worker: &'a WorkerRef,
    state: &'a watch::Sender<State>,
}

/// Lets a worker run. Drop it when its process has exited.
#[derive(Debug)]
pub(crate) struct Admission {
    pub(crate) has_all_gpus: bool,
    worker: WorkerRef,
    state: Arc<watch::Sender<State>>,
}

impl PeerAccess {
    pub(crate) fn new(is_always_granted: bool) -> Self {
        Self {
            is_always_granted,
            state: Arc::default(),
        }
    }

    /// Waits until the worker may start. `wants_all` is set for a sandboxed worker whose job has
    /// every slot.
    pub(crate) async fn admit(
        &self,
        worker: &WorkerRef,
        job: OwnerToken,
        wants_all: bool,
    ) -> Admission {
        let wants_all = wants_all && !self.is_always_granted;
        let mut changes = self.state.subscribe();
        let state = &self.state;
        let _waiting = Waiting { worker, state };
        loop {
            let mut is_exclusive = None;
            self.state.send_if_modified(|state| {
                is_exclusive = state.try_admit(worker, job, wants_all);
                // Don't wake the other waiters: they can start only when a worker exits or stops
                // waiting.
                false
            });
            if let Some(is_exclusive) = is_exclusive {
                return Admission {
                    has_all_gpus: is_exclusive || self.is_always_granted,
                    worker: worker.clone(),
                    state: Arc::clone(&self.state),
                };
            }
            // This can't fail, since `self` has the sender.
            let _ = changes.changed().await;
        }
    }

    pub(crate) fn restart_reason(&self, worker: &WorkerRef) -> Option<String> {
        let state = self.state.borrow();
        (state.is_contested() && state.workers.contains(worker)).then(|| RESTART_REASON.to_owned())
    }
}

impl State {
    /// Whether another job waits for the exclusive job's workers to leave.
    fn is_contested(&self) -> bool {
        self.exclusive_job
            .is_some_and(|job| self.has_other_waiting(job))
    }

    fn has_other_waiting(&self, job: OwnerToken) -> bool {
        self.waiting.values().any(|other| *other != job)
    }

    /// Returns whether the worker's job is exclusive, or `None` if the worker must wait.
    fn try_admit(&mut self, worker: &WorkerRef, job: OwnerToken, wants_all: bool) -> Option<bool> {
        match self.exclusive_job {
            // Wait if another job is exclusive. A worker of the exclusive job itself waits too once
            // another job does, so that the exclusive workers can all leave.
            Some(exclusive) if exclusive != job || self.is_contested() => {
                self.waiting.insert(worker.clone(), job);
                return None;
            }
            // A job becomes exclusive only on an empty node for which no other job waits.
            None if wants_all && self.workers.is_empty() && !self.has_other_waiting(job) => {
                self.exclusive_job = Some(job);
            }
            Some(_) | None => {}
        }
        self.workers.insert(worker.clone());
        Some(self.exclusive_job.is_some())
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.state.send_modify(|state| {
            state.workers.remove(&self.worker);
            if state.workers.is_empty() {
                state.exclusive_job = None;
            }
        });
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.state
            .send_if_modified(|state| state.waiting.remove(self.worker).is_some());
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use convoy_common::ids::{Incarnation, JobId, WorkerId};

    use super::*;

    fn worker_of(job: u64, worker: u32) -> WorkerRef {
        WorkerRef {
            job: JobId::try_from(format!("job-{job}")).unwrap(),
            worker: WorkerId(worker),
            incarnation: Incarnation(1),
        }
    }

    /// Returns whether the worker gets all GPUs, or `None` if it waits.
    fn admit(state: &mut State, job: u64, worker: u32, wants_all: bool) -> Option<bool> {
        state.try_admit(&worker_of(job, worker), OwnerToken(job), wants_all)
    }

    #[tokio::test]
    async fn workers_with_all_gpus_are_not_restarted_for_a_job_that_was_cancelled() {
        let access = PeerAccess::new(false);
        let (running, cancelled) = (worker_of(1, 0), worker_of(2, 0));
        let _admission = access.admit(&running, OwnerToken(1), true).await;
        let mut launch = Box::pin(access.admit(&cancelled, OwnerToken(2), false));
        let mut context = Context::from_waker(Waker::noop());
        assert!(launch.as_mut().poll(&mut context).is_pending());
        assert!(access.restart_reason(&running).is_some());
        drop(launch);
        assert_eq!(access.restart_reason(&running), None);
    }

    #[test]
    fn other_job_and_replacements_wait_for_the_workers_that_have_all_gpus() {
        let mut state = State::default();
        assert_eq!(admit(&mut state, 1, 0, true), Some(true));
        assert_eq!(admit(&mut state, 1, 1, false), Some(true));
        assert!(!state.is_contested());
        assert_eq!(admit(&mut state, 2, 0, false), None);
        assert!(state.is_contested());
        assert_eq!(admit(&mut state, 1, 2, true), None);
        state.workers.clear();
        state.exclusive_job = None;
        assert_eq!(admit(&mut state, 1, 2, true), Some(false));
    }

    #[test]
    fn job_that_grows_to_the_whole_node_keeps_the_access_of_its_first_workers() {
        let mut state = State::default();
        assert_eq!(admit(&mut state, 1, 0, false), Some(false));
        assert_eq!(admit(&mut state, 1, 1, true), Some(false));
    }
}
