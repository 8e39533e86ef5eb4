//! Lists of jobs and nodes, page by page.

use std::sync::Arc;

use convoy_common::ids::{JobId, NodeId, UserName};
use convoy_common::scheduling::JobRequest;
use convoy_state_machine::Rejection;
use convoy_state_machine::history::JobLedger;
use convoy_state_machine::job::{Job, PhaseName};
use convoy_state_machine::limits::MAX_SUMMARY_WARNINGS;
use convoy_state_machine::node::Node;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::view::{JobSummary, NodeView, job_summary, node_view};

use crate::command_log::Log;
use crate::leader::jobs::LiveJob;
use crate::leader::{Leader, Refused, WireLoad};

/// Lines of one page: with the longest reasons and all labels, it stays below the limit of a message.
const PAGE_LINES: usize = 500;

/// The same of nodes, with all labels and loads.
const PAGE_NODES: usize = 300;

/// Some lines of a list.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Page<T> {
    pub(crate) lines: Vec<T>,
    /// Whether others follow.
    pub(crate) more: bool,
}

/// A node with what this leader hears of it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ListedNode {
    pub(crate) view: NodeView,
    /// Since its agent was heard, if that has a session here.
    pub(crate) silent_ms: Option<u64>,
    /// What its agent said last.
    pub(crate) load: Option<WireLoad>,
    /// Whether a job may pin what is uploaded to it.
    pub(crate) takes_uploads: bool,
    pub(crate) warnings: Vec<String>,
    pub(crate) drain_waits_for: Option<String>,
    pub(crate) would_lose: Option<String>,
}

/// What was submitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SubmittedSpec {
    pub(crate) json: Arc<str>,
    pub(crate) workers: u32,
    pub(crate) request: JobRequest,
    pub(crate) owner: Option<UserName>,
}

/// Which jobs somebody wants to see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JobsWanted {
    pub(crate) selection: Selection,
    /// Only those behind the job of this number, in the order that is wanted.
    pub(crate) after: Option<u64>,
    /// So many at most, if not as many as fit.
    pub(crate) most: Option<usize>,
    pub(crate) newest_first: bool,
}

/// Jobs by where they stand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    All,
    Open,
    Over,
    In(PhaseName),
}

impl Selection {
    fn has(self, job: &Job) -> bool {
        match self {
            Self::All => true,
            Self::Open => !job.phase.is_over(),
            Self::Over => job.phase.is_over(),
            Self::In(state) => job.state() == state,
        }
    }

    /// Whether all of them are open, of which there are few among many that are over.
    fn is_open(self) -> bool {
        match self {
            Self::All | Self::Over => false,
            Self::Open => true,
            Self::In(name) => match name {
                PhaseName::Waiting
                | PhaseName::Forming
                | PhaseName::Training
                | PhaseName::Paused => true,
                PhaseName::Finished | PhaseName::Failed | PhaseName::Cancelled => false,
            },
        }
    }
}

impl<T> Page<T> {
    fn of(most: Option<usize>, mut lines: impl Iterator<Item = T>) -> Self {
        let most = most.unwrap_or(PAGE_LINES).clamp(1, PAGE_LINES);
        Self {
            lines: lines.by_ref().take(most).collect(),
            more: lines.next().is_some(),
        }
    }
}

impl<L: Log> Leader<L> {
    /// Jobs in the order of their submission, or the other way round.
    pub(super) fn list_jobs(&self, wanted: JobsWanted) -> Page<JobSummary> {
        let JobsWanted {
            selection,
            after,
            most,
            newest_first,
        } = wanted;
        let first = after.map_or(0, |after| after.saturating_add(1));
        let jobs: Box<dyn Iterator<Item = &Job>> = if newest_first {
            Box::new(self.cluster.jobs_before(after.unwrap_or(u64::MAX)))
        } else if selection.is_open() {
            let open = self.cluster.open_jobs();
            Box::new(open.skip_while(move |job| job.number < first))
        } else {
            Box::new(self.cluster.jobs_from(first))
        };
        let wanted = jobs.filter(|job| selection.has(job));
        let line = |job: &Job| self.look_at(job, |live| job_summary(&self.cluster, job, live));
        Page::of(most, wanted.map(line))
    }

    pub(super) fn listed_node(&self, id: NodeId) -> Result<ListedNode, Refused> {
        match self.cluster.node(&id) {
            Some(node) => Ok(self.listed(&id, node)),
            None => Err(Refused::State(Rejection::UnknownNode { node: id })),
        }
    }

    fn listed(&self, id: &NodeId, node: &Node) -> ListedNode {
        let session = self.sessions.agent(id);
        let silent_ms = session.and_then(|_| self.sessions.silent_ms(id, self.clock.now()));
        let mut view = node_view(&self.cluster, id, node);
        let drain_waits_for = view.is_drained.then(|| self.drain_waits_for(id)).flatten();
        view.is_drained &= drain_waits_for.is_none();
        let would_lose = view.is_drained.then(|| self.would_lose(id)).flatten();
        view.is_drained &= would_lose.is_none();
        let slow = self.cluster.holders_on(id).filter_map(|(_, worker)| {
            let job = self.cluster.job(&worker.job)?;
            let (slow, warning) = self.jobs.get(&job.id)?.slow_worker(job)?;
            (slow == worker).then(|| format!("in job {}, {warning}", job.id))
        });
        let warnings = self.node_copy_warning(id).into_iter().chain(slow);
        let pins_uploads = self.cluster.version() >= ClusterVersion::PORTABLE;
        ListedNode {
            view,
            warnings: warnings.take(MAX_SUMMARY_WARNINGS).collect(),
            drain_waits_for,
            would_lose,
            takes_uploads: pins_uploads && self.inputs.has_store(id),
            silent_ms,
            load: session.and_then(|session| session.load.clone()),
        }
    }

    /// Nodes with a larger id.
    pub(super) fn list_nodes(
        &self,
        after: Option<&NodeId>,
        most: Option<usize>,
    ) -> Page<ListedNode> {
        let view = |(id, node)| self.listed(id, node);
        let most = Some(most.unwrap_or(PAGE_NODES).min(PAGE_NODES));
        match after {
            None => Page::of(most, self.cluster.nodes().map(view)),
            Some(after) => {
                let from = self.cluster.nodes_from(after);
                Page::of(most, from.filter(|(id, _)| *id != after).map(view))
            }
        }
    }

    /// What an audit looks at, with what is known beyond the state about how far the job is.
    pub(super) fn ledger(&self, id: JobId) -> Result<JobLedger, Refused> {
        let Some(job) = self.cluster.job(&id) else {
            return Err(Refused::NoSuchJob { job: id });
        };
        let mut ledger = job.ledger();
        if let Some(newest) = self.jobs.get(&id).and_then(LiveJob::progress) {
            ledger.skipped_steps.clone_from(&newest.skipped_steps);
            ledger.skipped = newest.skipped;
            if !job.phase.is_over() {
                ledger.reached = ledger.reached.max(newest.position.step);
            }
        }
        Ok(ledger)
    }

    pub(super) fn submitted_spec(&self, id: JobId) -> Result<SubmittedSpec, Refused> {
        match self.cluster.job(&id) {
            None => Err(Refused::NoSuchJob { job: id }),
            Some(job) => Ok(SubmittedSpec {
                json: Arc::clone(job.spec.json()),
                workers: job.max_workers,
                request: job.request.clone(),
                owner: job.owner_name().cloned(),
            }),
        }
    }
}
