//! What watchers see: the newest view of each job, conflated. A slow watcher misses views, never the newest one. A view that
//! nobody watches is made when somebody asks for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use convoy_common::ids::{JobId, NodeId};
use convoy_state_machine::Cluster;
use convoy_state_machine::job::Job;
use convoy_state_machine::view::{JobView, LiveState, job_view};
use tokio::sync::watch;

use super::jobs::LiveJob;
use super::{Leader, Refused};
use crate::command_log::Log;

/// A view with the number of its change.
#[derive(Clone, Debug)]
pub(crate) struct NumberedView {
    /// Of the leader that shows it.
    pub(crate) term: u64,
    pub(crate) revision: u64,
    pub(crate) view: Arc<JobView>,
}

/// The newest view of each job, and which of them are out of date.
#[derive(Debug, Default)]
pub(super) struct Views {
    term: u64,
    newest: BTreeMap<JobId, watch::Sender<NumberedView>>,
    /// Of these the newest view is out of date, and nobody watched when it became so.
    outdated: BTreeSet<JobId>,
    changed: BTreeSet<JobId>,
    /// Changes that come with every step: published once per tick.
    slowly_changed: BTreeSet<JobId>,
}

impl Views {
    pub(super) fn of_term(term: u64) -> Self {
        Self {
            term,
            ..Self::default()
        }
    }

    pub(super) fn mark(&mut self, job: &JobId) {
        self.changed.insert(job.clone());
    }

    /// The job's view changes at the next tick.
    pub(super) fn mark_for_tick(&mut self, job: &JobId) {
        self.slowly_changed.insert(job.clone());
    }

    /// A tick has come.
    pub(super) fn mark_slow(&mut self) {
        self.changed.append(&mut self.slowly_changed);
    }

    pub(super) fn newest(&self, job: &JobId) -> Option<&watch::Sender<NumberedView>> {
        self.newest.get(job)
    }

    /// Whether somebody sees the job's view change.
    fn is_watched(&self, job: &JobId) -> bool {
        let newest = self.newest.get(job);
        newest.is_some_and(|newest| newest.receiver_count() > 0)
    }

    fn publish(&mut self, view: JobView) {
        let Some(newest) = self.newest.get(&view.id) else {
            let (id, first) = (
                view.id.clone(),
                NumberedView {
                    term: self.term,
                    revision: 1,
                    view: Arc::new(view),
                },
            );
            self.newest.insert(id, watch::Sender::new(first));
            return;
        };
        newest.send_if_modified(|numbered| {
            let changes = *numbered.view != view;
            if changes {
                *numbered = NumberedView {
                    term: numbered.term,
                    revision: numbered.revision + 1,
                    view: Arc::new(view),
                };
            }
            changes
        });
    }

    /// After a new plan: the queued jobs that somebody watches.
    pub(super) fn mark_queued(&mut self, cluster: &Cluster) {
        let watched = self
            .newest
            .iter()
            .filter(|(_, view)| view.receiver_count() > 0);
        let queued = watched.filter(|(id, _)| cluster.job(id).is_some_and(Job::is_queued));
        self.changed.extend(queued.map(|(id, _)| id.clone()));
    }

    /// Forgets jobs that the state forgot; says whether there were any.
    pub(super) fn forget_old(&mut self, cluster: &Cluster) -> bool {
        let is_any_old = self.newest.len() > cluster.job_count();
        if is_any_old {
            self.newest.retain(|id, _| cluster.job(id).is_some());
            self.outdated.retain(|id| cluster.job(id).is_some());
        }
        is_any_old
    }
}

impl<L: Log> Leader<L> {
    /// Publishes the views of jobs that changed, where somebody watches them.
    pub(super) fn publish_changed(&mut self) {
        for id in std::mem::take(&mut self.views.changed) {
            if self.views.is_watched(&id) {
                self.publish(&id);
            } else if self.views.newest(&id).is_some() {
                self.views.outdated.insert(id);
            }
        }
    }

    /// Before a command about a node: marks the jobs that have workers or copies there.
    pub(super) fn mark_node(&mut self, node: &NodeId) {
        for (_, worker) in self.cluster.holders_on(node) {
            self.views.mark(&worker.job);
        }
        let numbers = self.copies.inventory.jobs_on(node).iter();
        for job in numbers.filter_map(|number| self.cluster.job_by_number(*number)) {
            self.views.mark(&job.id);
        }
    }

    /// The job as this coordinator has it, also where it does not lead.
    pub(super) fn view_here(&self, id: JobId) -> Result<NumberedView, Refused> {
        let Some(job) = self.cluster.job(&id) else {
            return Err(Refused::NoSuchJob { job: id });
        };
        let view = self.look_at(job, |live| job_view(&self.cluster, job, live));
        Ok(NumberedView {
            term: 0,
            revision: 0,
            view: Arc::new(view),
        })
    }

    /// Publishes the view of a job that has none yet, or an old one.
    pub(super) fn publish_now(&mut self, id: &JobId) {
        let is_outdated = self.views.outdated.remove(id) || self.views.changed.contains(id);
        // Nothing marks a job that is over when its inputs are evicted, one that moves up the
        // queue, or one that was paused before its start when its inputs are copied.
        let is_unmarked = self
            .cluster
            .job(id)
            .is_some_and(|job| job.phase.is_over() || job.is_queued() || job.paused.is_some());
        if is_outdated || is_unmarked || self.views.newest(id).is_none() {
            self.publish(id);
        }
    }

    fn publish(&mut self, id: &JobId) {
        if let Some(job) = self.cluster.job(id) {
            let view = self.look_at(job, |live| job_view(&self.cluster, job, live));
            self.views.publish(view);
        }
    }

    /// Looks at a job with what this leader knows beyond the state.
    pub(super) fn look_at<T>(&self, job: &Job, look: impl FnOnce(LiveState<'_>) -> T) -> T {
        let nothing = LiveJob::default();
        let live = self.jobs.get(&job.id).unwrap_or(&nothing);
        // No worker reports to a follower, and whoever asks one accepts an old step.
        let logged = job.progress.as_ref().filter(|_| !self.leadership.leads());
        let slow = live.slow_worker(job).map(|(_, warning)| warning);
        let warnings = &Vec::from_iter(self.job_copy_warning(job).into_iter().chain(slow));
        live.look_at(
            job,
            &self.sessions,
            &self.inputs,
            &self.queue.plan,
            |live| {
                let progress = live.progress.or(logged);
                look(LiveState {
                    progress,
                    warnings,
                    ..live
                })
            },
        )
    }
}
