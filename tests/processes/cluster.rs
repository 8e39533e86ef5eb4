//! A test cluster of three coordinator processes, with blocking helpers to query and control them.

use std::time::Duration;

use convoy_client::{Caller, CoordinatorAddress, CoordinatorsClient, Endpoints, JobsClient};
use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_proto::v1::coordinators_client::CoordinatorsClient as CoordinatorsStub;
use convoy_proto::v1::jobs_client::JobsClient as JobsStub;
use harness::coordinators::Coordinators;
use harness::{WAIT_TIMEOUT, eventually};
use tokio::runtime::Runtime;

/// The timeout of one status request. Callers retry.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// A JSON job spec. The job stays queued, since the cluster has no nodes.
pub(crate) fn spec(name: &str) -> String {
    format!(
        r#"{{"name": "{name}", "model": {{"name": "small_cnn", "classes": 4}},
        "data": {{"format": "idx", "train_images": "/a", "train_labels": "/b", "test_images": "/c", "test_labels": "/d",
        "mean": [0.3], "std": [0.3]}}, "training": {{"epochs": 1, "global_batch": 8, "data_shards": 2}},
        "optimizer": {{"name": "sgd", "learning_rate": 0.1}}, "elastic": {{"min_workers": 1, "max_workers": 2}},
        "checkpoints": {{"folder": "/checkpoints"}}}}"#
    )
}

/// Three coordinators and the runtime of their clients.
pub(crate) struct Cluster {
    pub(crate) coordinators: Coordinators,
    runtime: Runtime,
}

impl Cluster {
    pub(crate) fn start() -> Self {
        Self::new(Coordinators::start())
    }

    pub(crate) fn new(coordinators: Coordinators) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build();
        Self {
            coordinators,
            runtime: runtime.expect("a runtime can be started"),
        }
    }

    pub(crate) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.runtime.spawn(future)
    }

    fn endpoints(&self) -> Endpoints {
        let endpoints = self.coordinators.endpoints().parse();
        endpoints.expect("addresses of the harness are addresses")
    }

    /// A new client that shares no connections with others.
    pub(crate) fn client(&self) -> JobsClient {
        JobsClient::new(self.caller())
    }

    pub(crate) fn caller(&self) -> Caller {
        Caller::new(self.endpoints())
    }

    /// Submits a job, waiting for a leader if necessary.
    pub(crate) fn submit(&self, name: &str) -> JobId {
        let jobs = self.client();
        let result = self.block_on(jobs.submit(spec(name), 1));
        result.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Lists all jobs with a number above `after_number`.
    pub(crate) fn jobs_after(&self, mut after_number: u64) -> Vec<v1::JobSummary> {
        let caller = self.caller();
        let mut jobs: Vec<v1::JobSummary> = Vec::new();
        loop {
            let list = |connection| async move {
                let request = v1::ListJobsRequest {
                    open_only: false,
                    after_number,
                };
                JobsStub::new(connection).list_jobs(request).await
            };
            let page = self.block_on(caller.query("list the jobs", WAIT_TIMEOUT, list));
            let page = page.unwrap_or_else(|error| panic!("{error}"));
            jobs.extend(page.jobs);
            if !page.more {
                return jobs;
            }
            after_number = jobs.last().map_or(after_number, |last| last.number);
        }
    }

    /// A coordinator's own status, or `None` if it does not respond.
    pub(crate) fn status(&self, id: u64) -> Option<v1::StatusReply> {
        let address: Option<CoordinatorAddress> = self.coordinators.endpoint(id).parse().ok();
        let caller = Caller::new(Endpoints::from(address?));
        let call = |connection| async move {
            let request = v1::StatusRequest { any: true };
            CoordinatorsStub::new(connection).status(request).await
        };
        let reply = caller.query("tell how it is doing", STATUS_TIMEOUT, call);
        self.block_on(reply).ok()
    }

    /// Waits for a leader and returns its id.
    pub(crate) fn leader(&self) -> u64 {
        self.eventually("a leader", || {
            let running = self.coordinators.running().into_iter();
            let statuses = running.filter_map(|id| self.status(id));
            let is_leader = |status: &v1::StatusReply| status.role() == v1::CoordinatorRole::Leader;
            let newest = statuses.filter(is_leader).max_by_key(|status| status.term);
            newest.map(|status| status.id)
        })
    }

    /// Retries until `id` is the leader.
    pub(crate) fn transfer_leadership(&self, id: u64) {
        let client = CoordinatorsClient::new(self.caller());
        self.eventually(&format!("coordinator {id} to lead"), || {
            // Like any election, a transfer can fail.
            let _ = self.block_on(client.transfer_leader(Some(id)));
            (self.leader() == id).then_some(())
        });
    }

    /// Waits until every coordinator has applied the leader's whole log. Returns its last index.
    pub(crate) fn wait_until_caught_up(&self) -> u64 {
        self.eventually("all coordinators to have caught up", || {
            let ids = self.coordinators.ids().into_iter();
            let statuses: Vec<_> = ids.filter_map(|id| self.status(id)).collect();
            let is_leader =
                |status: &&v1::StatusReply| status.role() == v1::CoordinatorRole::Leader;
            let all_replied = statuses.len() == self.coordinators.ids().len();
            let leader = statuses.iter().find(is_leader).filter(|_| all_replied)?;
            let (last_index, term) = (leader.last_index, leader.term);
            let is_caught_up = |status: &v1::StatusReply| {
                (status.applied, status.last_index, status.term) == (last_index, last_index, term)
            };
            statuses.iter().all(is_caught_up).then_some(last_index)
        })
    }

    pub(crate) fn kill_all(&mut self) {
        let ids = self.coordinators.running();
        self.coordinators.kill(&ids);
    }

    pub(crate) fn restart_all(&mut self) {
        for id in self.coordinators.ids() {
            self.coordinators.restart(id);
        }
    }

    /// Calls `poll` until it returns a value.
    ///
    /// # Panics
    /// On timeout.
    pub(crate) fn eventually<T>(
        &self,
        description: &str,
        mut poll: impl FnMut() -> Option<T>,
    ) -> T {
        let mut value = None;
        eventually(description, || {
            value = poll();
            value.is_some()
        });
        value.expect("the wait has ended with a value")
    }
}
