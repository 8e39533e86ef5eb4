//! Serves paged lists of jobs and nodes, a job's submitted spec, and its ledger (the record of
//! steps and epochs that `convoy audit` checks).

use std::sync::Arc;

use convoy_common::ids::{JobId, NodeId, UserName};
use convoy_common::scheduling::JobRequest;
use convoy_state_machine::Rejection;
use convoy_state_machine::history::JobLedger;
use convoy_state_machine::job::{Job, PhaseName};
use convoy_state_machine::limits::MAX_SUMMARY_WARNINGS;
use convoy_state_machine::node::Node;
use convoy_state_machine::view::{JobSummary, NodeView, job_summary, node_view};

use crate::command_log::Log;
use crate::leader::error::find_job;
use crate::leader::jobs::LiveJob;
use crate::leader::{Leader, LeaderError, WireLoad};

/// Limits the time that a page takes. The API shortens one that does not fit into a message.
const MAX_PAGE_ITEMS: usize = 500;

/// Pages of nodes are shorter, because each node also carries its load report.
const MAX_PAGE_NODES: usize = 300;

/// One page of a list.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Page<T> {
    pub(crate) items: Vec<T>,
    /// Whether more items follow.
    pub(crate) more: bool,
}

/// A node's replicated state, plus the leader's volatile information about it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ListedNode {
    pub(crate) view: NodeView,
    /// The time since the agent's last message, if it has a session here.
    pub(crate) silent_ms: Option<u64>,
    /// The agent's latest load report.
    pub(crate) load: Option<WireLoad>,
    /// Whether a job may use inputs (code, weights or data) that are uploaded to this node.
    pub(crate) accepts_uploads: bool,
    pub(crate) warnings: Vec<String>,
    /// What a drain is still waiting for.
    pub(crate) drain_waits_for: Option<String>,
    /// The checkpoints and other files that would be lost with the disk of a draining node.
    pub(crate) would_lose: Option<String>,
}

/// A job as it was submitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SubmittedSpec {
    pub(crate) json: Arc<str>,
    pub(crate) workers: u32,
    pub(crate) request: JobRequest,
    pub(crate) owner: Option<UserName>,
}

/// Filters and paging for jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JobQuery {
    pub(crate) filter: JobFilter,
    /// Only jobs that follow the one with this number, in the requested order.
    pub(crate) after: Option<u64>,
    /// Defaults to a full page.
    pub(crate) limit: Option<usize>,
    pub(crate) newest_first: bool,
}

/// Selects jobs by phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobFilter {
    All,
    Open,
    Ended,
    In(PhaseName),
}

impl JobFilter {
    fn matches(self, job: &Job) -> bool {
        match self {
            Self::All => true,
            Self::Open => !job.phase.is_over(),
            Self::Ended => job.phase.is_over(),
            Self::In(state) => job.state() == state,
        }
    }

    /// Whether the filter matches only open jobs. If so, the far more numerous ended jobs need not
    /// be scanned.
    fn matches_only_open(self) -> bool {
        match self {
            Self::All | Self::Ended => false,
            Self::Open => true,
            Self::In(name) => match name {
                PhaseName::Waiting
                | PhaseName::Forming
                | PhaseName::Training
                | PhaseName::Running
                | PhaseName::Paused => true,
                PhaseName::Finished | PhaseName::Failed | PhaseName::Cancelled => false,
            },
        }
    }
}

impl<T> Page<T> {
    fn from_items(limit: Option<usize>, mut items: impl Iterator<Item = T>) -> Self {
        let limit = limit.unwrap_or(MAX_PAGE_ITEMS).clamp(1, MAX_PAGE_ITEMS);
        Self {
            items: items.by_ref().take(limit).collect(),
            more: items.next().is_some(),
        }
    }
}

impl<L: Log> Leader<L> {
    /// Lists jobs in submission order or its reverse.
    pub(super) fn list_jobs(&self, query: JobQuery) -> Page<JobSummary> {
        let JobQuery {
            filter,
            after,
            limit,
            newest_first,
        } = query;
        let first = after.map_or(0, |after| after.saturating_add(1));
        let jobs: Box<dyn Iterator<Item = &Job>> = if newest_first {
            Box::new(self.cluster.jobs_before(after.unwrap_or(u64::MAX)))
        } else if filter.matches_only_open() {
            let open = self.cluster.open_jobs();
            Box::new(open.skip_while(move |job| job.number < first))
        } else {
            Box::new(self.cluster.jobs_from(first))
        };
        let matching = jobs.filter(|job| filter.matches(job));
        let summarize =
            |job: &Job| self.with_live_state(job, |live| job_summary(&self.cluster, job, live));
        Page::from_items(limit, matching.map(summarize))
    }

    pub(super) fn listed_node(&self, id: NodeId) -> Result<ListedNode, LeaderError> {
        let Some(node) = self.cluster.node(&id) else {
            return Err(LeaderError::State(Rejection::UnknownNode { node: id }));
        };
        let mut listed = self.describe_node(&id, node);
        // This check is done only for a single node. It is too slow for a list, which may have
        // thousands of lost nodes.
        if let Some(files) = self.last_files_on(&id) {
            listed
                .warnings
                .push(format!("no other available node has {files}"));
        }
        Ok(listed)
    }

    fn describe_node(&self, id: &NodeId, node: &Node) -> ListedNode {
        let session = self.sessions.agent(id);
        let silent_ms = session.and_then(|_| self.sessions.silent_ms(id, self.clock.now()));
        let mut view = node_view(&self.cluster, id, node);
        // A node that the state considers drained is shown as drained only once its files are safe
        // too: no copy is pending, and nothing would be lost with its disk.
        let drain_waits_for = view.is_drained.then(|| self.drain_waits_for(id)).flatten();
        view.is_drained &= drain_waits_for.is_none();
        let would_lose = view.is_drained.then(|| self.would_lose(id)).flatten();
        view.is_drained &= would_lose.is_none();
        let straggler_warnings = self.cluster.holders_on(id).filter_map(|(_, worker)| {
            let job = self.cluster.job(&worker.job)?;
            let warning = self.jobs.get(&job.id)?.slow_worker_warning(job, worker)?;
            Some(format!("in job {}, {warning}", job.id))
        });
        let warnings = self
            .node_copy_warning(id)
            .into_iter()
            .chain(straggler_warnings);
        ListedNode {
            view,
            warnings: warnings.take(MAX_SUMMARY_WARNINGS).collect(),
            drain_waits_for,
            would_lose,
            accepts_uploads: self.inputs.has_store(id),
            silent_ms,
            load: session.and_then(|session| session.load.clone()),
        }
    }

    /// Lists the nodes whose id is greater than `after`.
    pub(super) fn list_nodes(
        &self,
        after: Option<&NodeId>,
        limit: Option<usize>,
    ) -> Page<ListedNode> {
        let view = |(id, node)| self.describe_node(id, node);
        let limit = Some(limit.unwrap_or(MAX_PAGE_NODES).min(MAX_PAGE_NODES));
        match after {
            None => Page::from_items(limit, self.cluster.nodes().map(view)),
            Some(after) => {
                let remaining = self.cluster.nodes_from(after);
                Page::from_items(limit, remaining.filter(|(id, _)| *id != after).map(view))
            }
        }
    }

    /// The job's ledger for `convoy audit`, updated with progress that isn't committed yet.
    pub(super) fn ledger(&self, id: JobId) -> Result<JobLedger, LeaderError> {
        let job = find_job(&self.cluster, &id)?;
        let mut ledger = job.ledger();
        if let Some(progress) = self.jobs.get(&id).and_then(LiveJob::progress) {
            ledger.skipped_steps.clone_from(&progress.skipped_steps);
            ledger.skipped = progress.skipped;
            if !job.phase.is_over() {
                ledger.reached = ledger.reached.max(progress.position.step);
            }
        }
        Ok(ledger)
    }

    pub(super) fn submitted_spec(&self, id: JobId) -> Result<SubmittedSpec, LeaderError> {
        let job = find_job(&self.cluster, &id)?;
        Ok(SubmittedSpec {
            json: Arc::clone(job.spec.json()),
            workers: job.max_workers,
            request: job.request.clone(),
            owner: job.owner_name().cloned(),
        })
    }
}
