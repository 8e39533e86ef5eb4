//! Client for the coordinators' `Jobs` service, with which the CLI manages jobs and nodes.

use std::time::Duration;

use convoy_common::ids::{JobId, NodeId};
use convoy_common::limits::{CANCEL_POLL_PERIOD, MAX_MESSAGE_BYTES};
use convoy_common::scheduling::JobRequest;
use convoy_proto::v1;
use convoy_proto::v1::jobs_client::JobsClient as Stub;
use convoy_wire::parse_job_id;

use crate::caller::{Caller, Origin};
use crate::connection::Connection;
use crate::endpoints::Endpoints;
use crate::error::ClientError;
use crate::watch::JobWatch;

/// A call answered by a healthy leader takes milliseconds; this leaves time for a leader change.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Calls go to the current leader and are retried on failover. A retried submission or cancellation
/// runs only once. Clones share one client id.
#[derive(Clone, Debug)]
pub struct JobsClient {
    pub(crate) caller: Caller,
}

impl JobsClient {
    /// Connects to any coordinator, retrying until one responds.
    ///
    /// # Errors
    /// If none responds within `timeout`.
    pub async fn connect(endpoints: &Endpoints, timeout: Duration) -> Result<Self, ClientError> {
        Caller::connect(endpoints, timeout).await.map(Self::new)
    }

    #[must_use]
    pub fn new(caller: Caller) -> Self {
        Self { caller }
    }

    /// For other calls to the same cluster.
    #[must_use]
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Submits a job to run on exactly `workers` workers. `spec_json` is the validated spec; its
    /// relative paths are resolved against each node's work folder.
    ///
    /// # Errors
    /// If the leader rejects the job or can't be found.
    pub async fn submit(&self, spec_json: String, workers: u32) -> Result<JobId, ClientError> {
        self.submit_with(spec_json, workers, &JobRequest::default())
            .await
    }

    /// Submits a job with scheduling options: a range of workers up to `workers`, a priority or
    /// required labels.
    ///
    /// # Errors
    /// As [`JobsClient::submit`].
    pub async fn submit_with(
        &self,
        spec_json: String,
        workers: u32,
        request: &JobRequest,
    ) -> Result<JobId, ClientError> {
        self.submit_continuing(spec_json, workers, request, &[])
            .await
    }

    /// Like [`JobsClient::submit_with`]. Unless `record` is empty, the job continues the one that
    /// left this record in the spec's bucket.
    ///
    /// # Errors
    /// As [`JobsClient::submit_with`].
    pub async fn submit_continuing(
        &self,
        spec_json: String,
        workers: u32,
        request: &JobRequest,
        record: &[u8],
    ) -> Result<JobId, ClientError> {
        let submit = |connection, origin: Origin| {
            let request = v1::SubmitRequest {
                client_id: origin.client_id,
                sequence: origin.sequence,
                spec_json: spec_json.clone(),
                workers,
                request: Some(convoy_wire::scheduling::request(request)),
                continues: record.to_vec(),
            };
            async move { stub(connection).submit(request).await }
        };
        let (address, reply) = self
            .caller
            .command_with_address("submit the job", CALL_TIMEOUT, submit)
            .await?;
        parse_job_id(&reply.job_id).map_err(|error| ClientError::Malformed {
            address,
            description: error.to_string(),
        })
    }

    /// Cancels a job, and waits while it saves its last step. A job that has ended is unchanged.
    ///
    /// # Errors
    /// If there is no such job, or the leader can't be found.
    pub async fn cancel(&self, job: &JobId, reason: &str) -> Result<(), ClientError> {
        while self.start_cancel(job, reason).await?.is_saving {
            tokio::time::sleep(CANCEL_POLL_PERIOD).await;
        }
        Ok(())
    }

    /// Like [`Self::cancel`], but does not wait.
    ///
    /// # Errors
    /// As [`Self::cancel`].
    pub async fn start_cancel(
        &self,
        job: &JobId,
        reason: &str,
    ) -> Result<v1::CancelReply, ClientError> {
        self.send_cancel(job, reason, false).await
    }

    /// Like [`Self::cancel`], but the steps since the job's newest checkpoint are lost.
    ///
    /// # Errors
    /// As [`Self::cancel`].
    pub async fn cancel_now(&self, job: &JobId, reason: &str) -> Result<(), ClientError> {
        self.send_cancel(job, reason, true).await?;
        Ok(())
    }

    async fn send_cancel(
        &self,
        job: &JobId,
        reason: &str,
        is_immediate: bool,
    ) -> Result<v1::CancelReply, ClientError> {
        let cancel = |connection, origin: Origin| {
            let request = v1::CancelRequest {
                job_id: job.to_string(),
                reason: reason.to_owned(),
                client_id: origin.client_id,
                sequence: origin.sequence,
                is_immediate,
            };
            async move { stub(connection).cancel(request).await }
        };
        self.caller
            .command("cancel the job", CALL_TIMEOUT, cancel)
            .await
    }

    /// Pauses a job: its workers save its state and leave.
    ///
    /// # Errors
    /// If the job is unknown or has ended, or the leader can't be found.
    pub async fn pause(&self, job: &JobId, reason: &str) -> Result<(), ClientError> {
        let pause = |connection, origin: Origin| {
            let request = v1::PauseRequest {
                job_id: job.to_string(),
                reason: reason.to_owned(),
                client_id: origin.client_id,
                sequence: origin.sequence,
            };
            async move { stub(connection).pause(request).await }
        };
        let caller = &self.caller;
        caller.command("pause the job", CALL_TIMEOUT, pause).await?;
        Ok(())
    }

    /// Resumes a paused, cancelled or failed job. With `from_start`, a job that no worker is
    /// training restarts from its first step.
    ///
    /// # Errors
    /// If there is no such job, it is finished, or the leader can't be found.
    pub async fn resume(&self, job: &JobId, from_start: bool) -> Result<(), ClientError> {
        let resume = |connection, origin: Origin| {
            let request = v1::ResumeRequest {
                job_id: job.to_string(),
                from_start,
                client_id: origin.client_id,
                sequence: origin.sequence,
            };
            async move { stub(connection).resume(request).await }
        };
        let caller = &self.caller;
        caller
            .command("resume the job", CALL_TIMEOUT, resume)
            .await?;
        Ok(())
    }

    /// Sets the job's annotation `key`, or removes it if `value` is `None`.
    ///
    /// # Errors
    /// If the leader rejects the request (unknown job, value too long) or can't be found.
    pub async fn annotate(
        &self,
        job: &JobId,
        key: &str,
        value: Option<&str>,
    ) -> Result<(), ClientError> {
        let annotate = |connection, origin: Origin| {
            let request = v1::AnnotateRequest {
                job_id: job.to_string(),
                key: key.to_owned(),
                value: value.map(str::to_owned),
                client_id: origin.client_id,
                sequence: origin.sequence,
            };
            async move { stub(connection).annotate(request).await }
        };
        self.caller
            .command("annotate the job", CALL_TIMEOUT, annotate)
            .await?;
        Ok(())
    }

    /// Returns the job's current state.
    ///
    /// # Errors
    /// If there is no such job, or the leader can't be found.
    pub async fn describe(&self, job: &JobId) -> Result<v1::JobView, ClientError> {
        let job_id = job.to_string();
        let request = v1::DescribeRequest { job_id };
        let describe = |connection| async { stub(connection).describe(request.clone()).await };
        self.caller
            .query("describe the job", CALL_TIMEOUT, describe)
            .await
    }

    /// Returns the job's ledger, which `convoy audit` checks.
    ///
    /// # Errors
    /// If there is no such job, or the leader can't be found.
    pub async fn ledger(&self, job: &JobId) -> Result<v1::LedgerReply, ClientError> {
        let job_id = job.to_string();
        let request = v1::LedgerRequest { job_id };
        let ledger = |connection| async { stub(connection).ledger(request.clone()).await };
        self.caller
            .query("read the job's ledger", CALL_TIMEOUT, ledger)
            .await
    }

    /// Returns a few hundred points of the job's loss curve, by step.
    ///
    /// # Errors
    /// If there is no such job, or the leader can't be found.
    pub async fn curve(&self, job: &JobId) -> Result<v1::CurveReply, ClientError> {
        let job_id = job.to_string();
        let request = v1::CurveRequest { job_id };
        let curve = |connection| async { stub(connection).curve(request.clone()).await };
        self.caller
            .query("read the job's curve", CALL_TIMEOUT, curve)
            .await
    }

    /// Lists jobs in submission order. `open_only` omits jobs that have ended.
    ///
    /// # Errors
    /// If the leader can't be found.
    pub async fn list_jobs(&self, open_only: bool) -> Result<Vec<v1::JobSummary>, ClientError> {
        let mut jobs: Vec<v1::JobSummary> = Vec::new();
        for _ in 0..MAX_PAGES {
            let request = v1::ListJobsRequest {
                open_only,
                after_number: jobs.last().map_or(0, |last| last.number),
            };
            let list = |connection| async move { stub(connection).list_jobs(request).await };
            let page = self
                .caller
                .query("list the jobs", CALL_TIMEOUT, list)
                .await?;
            // Stop at an empty page, or the same request would be repeated forever.
            let more = page.more && !page.jobs.is_empty();
            jobs.extend(page.jobs);
            if !more {
                break;
            }
        }
        Ok(jobs)
    }

    /// Lists all nodes, sorted by id.
    ///
    /// # Errors
    /// If the leader can't be found.
    pub async fn list_nodes(&self) -> Result<Vec<v1::NodeView>, ClientError> {
        let mut nodes: Vec<v1::NodeView> = Vec::new();
        for _ in 0..MAX_PAGES {
            let after = nodes.last().map(|last| last.node_id.clone());
            let request = v1::ListNodesRequest {
                after_node_id: after.unwrap_or_default(),
            };
            let list = |connection| async { stub(connection).list_nodes(request.clone()).await };
            let page = self
                .caller
                .query("list the nodes", CALL_TIMEOUT, list)
                .await?;
            let more = page.more && !page.nodes.is_empty();
            nodes.extend(page.nodes);
            if !more {
                break;
            }
        }
        Ok(nodes)
    }

    /// Drains a node: its workers leave and it gets no new ones. A `reason` of `None` ends the
    /// drain.
    ///
    /// # Errors
    /// If there is no such node, or the leader can't be found.
    pub async fn drain_node(&self, node: &NodeId, reason: Option<&str>) -> Result<(), ClientError> {
        let drain = |connection, origin: Origin| {
            let request = v1::DrainNodeRequest {
                node_id: node.to_string(),
                reason: reason.map(str::to_owned),
                client_id: origin.client_id,
                sequence: origin.sequence,
            };
            async move { stub(connection).drain_node(request).await }
        };
        self.caller
            .command("drain the node", CALL_TIMEOUT, drain)
            .await?;
        Ok(())
    }

    /// Returns the submitted spec.
    ///
    /// # Errors
    /// If there is no such job, or the leader can't be found.
    pub async fn spec(&self, job: &JobId) -> Result<v1::JobSpecReply, ClientError> {
        let job_id = job.to_string();
        let request = v1::JobSpecRequest { job_id };
        let spec = |connection| async { stub(connection).job_spec(request.clone()).await };
        self.caller
            .query("show the job's spec", CALL_TIMEOUT, spec)
            .await
    }

    /// Streams the job's current state and later changes, across leader changes.
    ///
    /// # Errors
    /// If there is no such job, or the leader can't be found.
    pub async fn watch(&self, job: &JobId) -> Result<JobWatch, ClientError> {
        JobWatch::start(self.caller.clone(), job, CALL_TIMEOUT).await
    }
}

/// Bounds pagination, in case a coordinator never reports the last page.
const MAX_PAGES: u32 = 1_000;

pub(crate) fn stub(connection: Connection) -> Stub<Connection> {
    Stub::new(connection).max_decoding_message_size(MAX_MESSAGE_BYTES)
}
