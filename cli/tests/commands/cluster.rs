//! A test cluster: an in-process coordinator, with fake agents that open a session but run no
//! workers.
#![allow(
    clippy::unwrap_used,
    reason = "helpers of tests; clippy's allowance reaches only test functions"
)]

use std::time::Duration;

use convoy_client::{AgentSession, CoordinatorAddress, Endpoints, JobsClient};
use convoy_common::ids::JobId;
use convoy_common::spec::JobSpec;
use convoy_coordinator::{Coordinator, CoordinatorSettings};
use convoy_proto::v1::agent_directive::Directive;
use convoy_proto::{PROTOCOL_VERSION, v1};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::time::{Instant, timeout_at};

use crate::fixture::{CommandOutput, SPEC, TestDir};

/// Exceeded only by a hang.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A single coordinator, and a test folder with a job spec.
pub(crate) struct TestCluster {
    pub(crate) dir: TestDir,
    pub(crate) address: String,
    runtime: Runtime,
    coordinator: Option<Coordinator>,
    _data: TempDir,
}

impl TestCluster {
    pub(crate) fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let runtime = Runtime::new().unwrap();
        let settings = CoordinatorSettings::embedded(data.path().join("coordinator"));
        let coordinator = runtime.block_on(Coordinator::start(settings)).unwrap();
        Self {
            dir: TestDir::new(),
            address: format!("http://{}", coordinator.address()),
            runtime,
            coordinator: Some(coordinator),
            _data: data,
        }
    }

    /// Runs `convoy` against this cluster.
    pub(crate) fn convoy(&self, arguments: &[&str]) -> CommandOutput {
        let mut command = self.dir.command(arguments);
        CommandOutput::capture(command.env("CONVOY_COORDINATORS", &self.address))
    }

    /// Runs `convoy`, asserts success with empty stderr, and returns stdout.
    #[track_caller]
    pub(crate) fn run_ok(&self, arguments: &[&str]) -> String {
        let output = self.convoy(arguments);
        assert_eq!(
            (output.code, output.stderr.as_str()),
            (Some(0), ""),
            "{output:?}"
        );
        output.stdout
    }

    #[track_caller]
    pub(crate) fn json(&self, arguments: &[&str]) -> serde_json::Value {
        serde_json::from_str(&self.run_ok(arguments)).unwrap()
    }

    /// Submits `job.toml` and returns the job id.
    #[track_caller]
    pub(crate) fn submit(&self, workers: &str) -> String {
        let output = self.convoy(&["submit", "job.toml", "--workers", workers]);
        // Expect one message about the data's location, besides the warning that the job can't fit.
        let lines = output
            .stderr
            .lines()
            .filter(|line| !line.starts_with(' ') && !line.contains("can't fit"));
        assert_eq!((output.code, lines.count()), (Some(0), 1), "{output:?}");
        assert!(output.stderr.contains("the nodes"), "{output:?}");
        output.stdout.strip_suffix('\n').unwrap().to_owned()
    }

    /// Submits `count` jobs directly through the client.
    pub(crate) fn submit_many(&self, count: usize) {
        let spec_json = JobSpec::parse(SPEC, "job.toml").unwrap().to_json().unwrap();
        self.runtime.block_on(async {
            let client = JobsClient::connect(&self.endpoints(), TIMEOUT)
                .await
                .unwrap();
            for _ in 0..count {
                client.submit(spec_json.clone(), 1).await.unwrap();
            }
        });
    }

    /// Returns the submitted spec of `job`.
    pub(crate) fn spec(&self, job: &str) -> v1::JobSpecReply {
        let job = JobId::try_from(job.to_owned()).unwrap();
        self.runtime.block_on(async {
            let jobs = JobsClient::connect(&self.endpoints(), TIMEOUT)
                .await
                .unwrap();
            jobs.spec(&job).await.unwrap()
        })
    }

    /// Opens an agent session, which the test then drives.
    pub(crate) fn connect_agent(&self, node: &str, slots: u32) -> AgentSession {
        let hello = v1::AgentHello {
            protocol_version: PROTOCOL_VERSION,
            build: "test".to_owned(),
            node_id: node.to_owned(),
            incarnation: 1,
            slots,
            advertised_host: "127.0.0.1".to_owned(),
            labels: [("rack".to_owned(), "r1".to_owned())].into(),
            worker_memory_bytes: Some(2 << 30),
            ..v1::AgentHello::default()
        };
        let endpoints = self.endpoints();
        let open = AgentSession::open(&endpoints, hello, TIMEOUT);
        self.runtime.block_on(open).unwrap()
    }

    /// Waits until `agent` is assigned this number of workers, and returns them.
    pub(crate) fn wait_for_workers(
        &self,
        agent: &mut AgentSession,
        workers: usize,
    ) -> Vec<v1::WorkerRef> {
        self.runtime.block_on(async {
            let deadline = Instant::now() + TIMEOUT;
            loop {
                let directive = timeout_at(deadline, agent.next_directive()).await.unwrap();
                if let Directive::Desired(desired) = directive.unwrap().unwrap()
                    && desired.workers.len() == workers
                {
                    let assigned = desired.workers.into_iter();
                    return assigned
                        .map(|assignment| assignment.worker.unwrap())
                        .collect();
                }
            }
        })
    }

    fn endpoints(&self) -> Endpoints {
        let address: CoordinatorAddress = self.address.parse().unwrap();
        address.into()
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if let Some(coordinator) = self.coordinator.take() {
            self.runtime.block_on(coordinator.shutdown());
        }
    }
}
