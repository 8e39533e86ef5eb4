//! Publishes each job's view (its status as clients see it) on a watch channel. A slow watcher may
//! skip views, but always gets the newest. Views of unwatched jobs are built on demand.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use convoy_common::ids::{JobId, NodeId};
use convoy_state_machine::Cluster;
use convoy_state_machine::job::{Job, PhaseName};
use convoy_state_machine::view::{JobView, LiveState, job_view};
use tokio::sync::watch;

use super::error::find_job;
use super::jobs::LiveJob;
use super::{Leader, LeaderError};
use crate::command_log::Log;

/// Up to this many workers, a job's view is published after every change. A larger job's view is
/// published only once per tick, because each worker's report changes it.
const MAX_WORKERS_FOR_INSTANT_VIEWS: usize = 64;

/// A job view with its revision number.
#[derive(Clone, Debug)]
pub(crate) struct NumberedView {
    /// The term of the leader that published the view.
    pub(crate) term: u64,
    pub(crate) revision: u64,
    pub(crate) view: Arc<JobView>,
}

/// The newest view of each job, and which of them are out of date.
#[derive(Debug, Default)]
pub(super) struct Views {
    term: u64,
    newest: BTreeMap<JobId, watch::Sender<NumberedView>>,
    /// Jobs that changed while unwatched, so their published view is stale.
    outdated: BTreeSet<JobId>,
    /// Jobs that changed since the last [`Leader::publish_changed`].
    changed: BTreeSet<JobId>,
    /// Jobs with per-step changes, which are published only once per tick.
    deferred: BTreeSet<JobId>,
    /// Whether the event being handled is a tick.
    is_tick: bool,
}

impl Views {
    pub(super) fn for_term(term: u64) -> Self {
        Self {
            term,
            ..Self::default()
        }
    }

    pub(super) fn mark_changed(&mut self, job: &JobId) {
        self.changed.insert(job.clone());
    }

    /// Marks the job's view for publishing at the next tick.
    pub(super) fn mark_for_tick(&mut self, job: &JobId) {
        self.deferred.insert(job.clone());
    }

    pub(super) fn on_tick(&mut self) {
        self.changed.append(&mut self.deferred);
        self.is_tick = true;
    }

    pub(super) fn newest(&self, job: &JobId) -> Option<&watch::Sender<NumberedView>> {
        self.newest.get(job)
    }

    fn is_watched(&self, job: &JobId) -> bool {
        let newest = self.newest.get(job);
        newest.is_some_and(|newest| newest.receiver_count() > 0)
    }

    fn publish(&mut self, view: JobView) {
        let Some(newest) = self.newest.get(&view.id) else {
            let id = view.id.clone();
            let first = NumberedView {
                term: self.term,
                revision: 1,
                view: Arc::new(view),
            };
            self.newest.insert(id, watch::Sender::new(first));
            return;
        };
        newest.send_if_modified(|numbered| {
            let has_changed = *numbered.view != view;
            if has_changed {
                *numbered = NumberedView {
                    term: numbered.term,
                    revision: numbered.revision + 1,
                    view: Arc::new(view),
                };
            }
            has_changed
        });
    }

    /// Marks all watched, queued jobs as changed. Called after a new scheduler plan.
    pub(super) fn mark_queued(&mut self, cluster: &Cluster) {
        let watched = self
            .newest
            .iter()
            .filter(|(_, view)| view.receiver_count() > 0);
        let queued = watched.filter(|(id, _)| cluster.job(id).is_some_and(Job::is_queued));
        self.changed.extend(queued.map(|(id, _)| id.clone()));
    }

    /// Drops the views of jobs that were removed from the cluster state.
    pub(super) fn prune(&mut self, cluster: &Cluster) {
        if self.newest.len() > cluster.job_count() {
            self.newest.retain(|id, _| cluster.job(id).is_some());
            self.outdated.retain(|id| cluster.job(id).is_some());
        }
    }
}

impl<L: Log> Leader<L> {
    /// Publishes the views of changed jobs that have watchers.
    pub(super) fn publish_changed(&mut self) {
        let is_tick = std::mem::take(&mut self.views.is_tick);
        let is_large = |job: &Job| job.workers.len() > MAX_WORKERS_FOR_INSTANT_VIEWS;
        for id in std::mem::take(&mut self.views.changed) {
            let is_watched = self.views.is_watched(&id);
            // A watched view is published now, or at the next tick if the job is large. An
            // unwatched one is only marked as stale, and is rebuilt when someone asks for it.
            if is_watched && !is_tick && self.cluster.job(&id).is_some_and(is_large) {
                self.views.mark_for_tick(&id);
                self.views.outdated.insert(id);
            } else if is_watched {
                self.publish(&id);
            } else if self.views.newest(&id).is_some() {
                self.views.outdated.insert(id);
            }
        }
    }

    /// Marks the jobs that have workers or checkpoint copies on `node`. Called before a command
    /// about that node is applied.
    pub(super) fn mark_node(&mut self, node: &NodeId) {
        for (_, worker) in self.cluster.holders_on(node) {
            self.views.mark_changed(&worker.job);
        }
        let numbers = self.copies.inventory.jobs_on(node).iter();
        for job in numbers.filter_map(|number| self.cluster.job_by_number(*number)) {
            self.views.mark_changed(&job.id);
        }
    }

    /// Builds the job's view from this coordinator's local state. Also works on a follower.
    pub(super) fn local_view(&self, id: JobId) -> Result<NumberedView, LeaderError> {
        let job = find_job(&self.cluster, &id)?;
        let view = self.with_live_state(job, |live| job_view(&self.cluster, job, live));
        Ok(NumberedView {
            // This view is not published, so it has no term or revision.
            term: 0,
            revision: 0,
            view: Arc::new(view),
        })
    }

    /// Publishes the job's view if it is missing or may be stale.
    pub(super) fn publish_now(&mut self, id: &JobId) {
        let is_outdated = self.views.outdated.remove(id) || self.views.changed.contains(id);
        // Always rebuild the views of jobs that don't train, because they change without being
        // marked: inputs are evicted or copied, the job moves up in the queue, or it loses time.
        let may_change_unmarked = self
            .cluster
            .job(id)
            .is_some_and(|job| job.state() != PhaseName::Training || job.paused.is_some());
        if is_outdated || may_change_unmarked || self.views.newest(id).is_none() {
            self.publish(id);
        }
    }

    fn publish(&mut self, id: &JobId) {
        if let Some(job) = self.cluster.job(id) {
            let view = self.with_live_state(job, |live| job_view(&self.cluster, job, live));
            self.views.publish(view);
        }
    }

    /// Calls `read` with the leader's in-memory (unreplicated) information about the job.
    pub(super) fn with_live_state<T>(&self, job: &Job, read: impl FnOnce(LiveState<'_>) -> T) -> T {
        let empty = LiveJob::default();
        let live = self.jobs.get(&job.id).unwrap_or(&empty);
        // Followers get no worker reports, so they show the committed progress. Their clients
        // accept stale data.
        let committed_progress = job
            .progress
            .as_ref()
            .filter(|_| !self.leadership.is_leader());
        let straggler_warning = live.slow_workers_warning(job);
        let warnings = &Vec::from_iter(
            self.job_copy_warning(job)
                .into_iter()
                .chain(self.bucket_warning(job))
                .chain(self.duplicate_run_warning(job))
                .chain(live.failed_starts_warning(job))
                .chain(straggler_warning),
        );
        live.with_live_state(
            job,
            &self.sessions,
            &self.inputs,
            &self.scheduler.plan,
            |live| {
                let progress = live.progress.or(committed_progress);
                read(LiveState {
                    is_single_run: self.is_single_run,
                    unix_ms: self.proposals.unix_ms(),
                    progress,
                    warnings,
                    uploaded: self.newest_uploaded(job),
                    upload_problem: self.upload_problem(job).as_ref(),
                    ..live
                })
            },
        )
    }
}
