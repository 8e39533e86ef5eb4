//! The fixture of the leader tests: one leader, one agent (node `n1`) with two slots, and one job
//! (`talk-1`) with two workers. Its methods act as the agent, the workers and a client.

mod answers;
mod fleet;
mod messages;
mod nodes;
mod reports;
mod running;

use std::collections::BTreeMap;
use std::time::Duration;

use convoy_common::ids::{Attempt, JobId, Position, ReplicaId, WorkerId, WorkerRef};
use convoy_common::scheduling::JobRequest;
use convoy_common::spec::JobSpec;
use convoy_state_machine::command::Origin;
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::records::GenerationRecord;
use convoy_state_machine::replica::Replica;
use convoy_state_machine::spec::StoredSpec;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command};
use tokio::sync::{oneshot, watch};

use super::super::{
    AgentAttach, AgentDirective, AgentHello, AgentReport, ClientRequest, DetachReason,
    DirectiveReceiver, Event, Leader, LeaderError, LeaderParams, LiveRequest, NumberedView, Reply,
    SessionId, StateChange, StateRead, Submission, SwitchReport, WorkerAttach, WorkerDirective,
    WorkerHello, WorkerReport, WriteRequest, channel,
};
use crate::command_log::{InMemoryLog, Log};
use crate::config::Timings;
use crate::replication::{Directory, FatalErrorHandler};

pub(super) use fleet::Fleet;
pub(super) use messages::{
    activity, agent_hello, checkpoint, close_error, dataset, digest, drain_directives, job_id,
    node, origin, position, progress, sigkill_report, worker_hello,
};
pub(super) use nodes::numerics_class;
pub(super) use running::{RunningCluster, SHARD_MS};

/// Shorter than the default, so that tests pass fewer ticks.
pub(super) const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) const SPEC: &str = r#"{
  "name": "talk", "model": {"name": "small_cnn", "classes": 4},
  "data": {"format": "idx", "train_images": "/a", "train_labels": "/b", "test_images": "/c", "test_labels": "/d", "mean": [0.3], "std": [0.3]},
  "training": {"epochs": 1, "global_batch": 8, "data_shards": 4},
  "optimizer": {"name": "sgd", "learning_rate": 0.1},
  "elastic": {"min_workers": 1, "max_workers": 2},
  "checkpoints": {"folder": "/checkpoints"}
}"#;

/// Parameters for a coordinator that does not know the leader yet.
pub(super) fn leader_params<L>(log: L) -> LeaderParams<L> {
    let replica = Replica::new("127.0.0.1:7700".to_owned(), "test".to_owned());
    let mut cluster = Cluster::default();
    let version = ClusterVersion::NEWEST;
    cluster
        .apply(Command::SetClusterVersion { version })
        .unwrap();
    LeaderParams {
        log,
        cluster,
        directory: Directory::isolated(ReplicaId(1)),
        introduction: (ReplicaId(1), replica),
        timings: Timings {
            attach_timeout: STARTUP_TIMEOUT,
            forming_timeout: STARTUP_TIMEOUT,
            ..Timings::default()
        },
        shutdown_stops_agents: true,
        is_single_run: true,
        failure: FatalErrorHandler::default(),
        newest_event: watch::Sender::new(0),
        accounts: watch::Sender::default(),
    }
}

pub(super) struct Fixture<L> {
    pub(super) leader: Leader<L>,
    spec_json: String,
    now_ms: u64,
    session_count: u64,
    agent: (SessionId, DirectiveReceiver<AgentDirective>),
    pub(super) agent_sends_heartbeats: bool,
    /// Whether workers at once answer that they have no stacks and no state to save.
    pub(super) answers_requests: bool,
    worker_refs: Vec<WorkerRef>,
    workers: BTreeMap<u32, (SessionId, DirectiveReceiver<WorkerDirective>)>,
    /// The attempt that formed the generation.
    pub(super) attempt: Attempt,
}

impl Fixture<InMemoryLog> {
    /// The job's workers have been assigned slots, but have not connected.
    pub(super) fn placed() -> Self {
        Self::placed_with(InMemoryLog::default())
    }

    /// Like [`Self::placed`], with another spec of the same name.
    pub(super) fn placed_for(spec_json: &str) -> Self {
        let mut fixture = Self::new(InMemoryLog::default());
        spec_json.clone_into(&mut fixture.spec_json);
        fixture.place();
        fixture
    }

    /// Both workers have sessions.
    pub(super) fn attached() -> Self {
        let mut fixture = Self::placed();
        fixture.attach(0);
        fixture.attach(1);
        fixture
    }

    /// Generation 1 is committed.
    pub(super) fn training() -> Self {
        Self::training_with(InMemoryLog::default())
    }
}

impl<L: Log> Fixture<L> {
    pub(super) fn new(log: L) -> Self {
        Self::from_params(leader_params(log))
    }

    pub(super) fn from_params(params: LeaderParams<L>) -> Self {
        let (sender, receiver, _) = channel();
        drop(sender);
        Self {
            leader: Leader::new(params),
            spec_json: SPEC.to_owned(),
            now_ms: 0,
            session_count: 0,
            agent: (SessionId(0), receiver),
            agent_sends_heartbeats: true,
            answers_requests: true,
            worker_refs: Vec::new(),
            workers: BTreeMap::new(),
            attempt: Attempt::default(),
        }
    }

    fn placed_with(log: L) -> Self {
        let mut fixture = Self::new(log);
        fixture.place();
        fixture
    }

    fn place(&mut self) {
        self.attach_agent("n1", 2);
        assert_eq!(self.submit(1, 2), Ok(job_id("talk-1")));
        let directives = self.take_agent_directives();
        let Some(AgentDirective::Desired { workers, .. }) = directives.last() else {
            panic!("{directives:?}")
        };
        self.worker_refs = workers.iter().map(|entry| entry.worker.clone()).collect();
    }

    pub(super) fn training_with(log: L) -> Self {
        let mut fixture = Self::placed_with(log);
        fixture.start_training();
        fixture
    }

    /// Takes a job whose workers have been placed to its first generation.
    pub(super) fn start_training(&mut self) {
        self.attach(0);
        self.attach(1);
        let attempt = self.expect_stop(0);
        self.form(attempt);
        assert_eq!(self.phase(), JobPhase::Training);
        self.report_entered(0);
        self.report_entered(1);
        self.take_directives(0);
        self.take_directives(1);
    }

    /// Sends a client request and expects an immediate response.
    pub(super) fn request<T, R: Into<ClientRequest>>(
        &mut self,
        request: impl FnOnce(Reply<T>) -> R,
    ) -> Result<T, LeaderError> {
        let (reply, mut response) = oneshot::channel();
        self.handle(Event::client(request(Reply(reply))));
        response.try_recv().expect("answered at once")
    }

    /// Requests a change of the replicated state, and expects an immediate response.
    pub(super) fn change(
        &mut self,
        change: impl Into<StateChange>,
        origin: Option<Origin>,
    ) -> Result<(), LeaderError> {
        let change = change.into();
        self.request(|reply| WriteRequest::Change {
            change,
            origin,
            reply,
        })
    }

    pub(super) fn resume(&mut self, from_start: bool) {
        let job = job_id("talk-1");
        self.change(StateChange::ResumeJob { job, from_start }, None)
            .unwrap();
    }

    /// Submits the spec as the client `cli`.
    pub(super) fn submit(&mut self, sequence: u64, workers: u32) -> Result<JobId, LeaderError> {
        self.submit_range(sequence, None, workers)
    }

    pub(super) fn submit_range(
        &mut self,
        sequence: u64,
        min_workers: Option<u32>,
        workers: u32,
    ) -> Result<JobId, LeaderError> {
        let spec: JobSpec = serde_json::from_str(&self.spec_json).unwrap();
        let submission = Box::new(Submission {
            request: JobRequest {
                min_workers,
                ..JobRequest::default()
            },
            origin: origin(sequence),
            spec: StoredSpec::new(&spec).unwrap(),
            workers,
        });
        self.request(|reply| WriteRequest::Submit { submission, reply })
    }

    pub(super) fn handle(&mut self, event: Event) {
        self.leader
            .handle(event, MonotonicTime::from_ms(self.now_ms));
        if self.answers_requests {
            self.answer_request();
        }
    }

    /// Advances time in ticks of 100 ms, with heartbeats from `live_workers` and, if enabled, the
    /// agent.
    pub(super) fn advance_ms(&mut self, ms: u64, live_workers: &[u32]) {
        for _ in 0..ms / 100 {
            self.now_ms += 100;
            for worker in live_workers {
                if self.workers.contains_key(worker) {
                    self.report(*worker, WorkerReport::Heartbeat { write_errors: None });
                }
            }
            if self.agent_sends_heartbeats {
                self.agent_reports(AgentReport::Heartbeat {
                    load: None,
                    withheld: None,
                });
            }
            self.handle(Event::Tick);
        }
    }

    /// Simulates a stalled leader: `ms` pass between two ticks.
    pub(super) fn stall_ms(&mut self, ms: u64) {
        self.advance_ms(100, &[0, 1]);
        self.now_ms += ms;
        self.handle(Event::Tick);
    }

    fn next_session(&mut self) -> SessionId {
        self.session_count += 1;
        SessionId(self.session_count)
    }

    /// Attaches an agent for node `name`. An agent for `n1` becomes the fixture's default agent.
    pub(super) fn attach_agent(&mut self, name: &str, slots: u32) -> SessionId {
        self.attach_agent_with(agent_hello(name, slots)).unwrap()
    }

    pub(super) fn attach_agent_with(
        &mut self,
        hello: AgentHello,
    ) -> Result<SessionId, LeaderError> {
        let name = hello.agent.node.clone();
        let (session, receiver) = self.open_agent(hello)?;
        if name == node("n1") {
            self.agent = (session, receiver);
        }
        Ok(session)
    }

    pub(super) fn open_agent(
        &mut self,
        hello: AgentHello,
    ) -> Result<(SessionId, DirectiveReceiver<AgentDirective>), LeaderError> {
        let session = self.next_session();
        let (sender, receiver, _receiver_dropped) = channel();
        let (reply, mut response) = oneshot::channel();
        self.handle(Event::AgentAttach(AgentAttach {
            hello,
            remote_address: None,
            session,
            outbound: sender,
            reply: Reply(reply),
        }));
        response.try_recv().unwrap().map(|()| (session, receiver))
    }

    pub(super) fn agent_reports(&mut self, report: AgentReport) {
        let session = self.agent.0;
        self.agent_reports_as("n1", session, report);
    }

    pub(super) fn agent_reports_as(&mut self, name: &str, session: SessionId, report: AgentReport) {
        let node = node(name);
        self.handle(Event::AgentReport {
            node,
            session,
            report,
        });
    }

    pub(super) fn worker(&self, index: u32) -> WorkerRef {
        self.worker_refs[index as usize].clone()
    }

    pub(super) fn session(&self, index: u32) -> SessionId {
        self.workers[&index].0
    }

    /// Opens a worker session and reports `Loaded`. Returns the receiver of the previous session.
    pub(super) fn attach(&mut self, index: u32) -> Option<DirectiveReceiver<WorkerDirective>> {
        let old = self.attach_loading(index);
        let dataset = dataset(7);
        let numerics = Some(numerics_class(1));
        self.report(index, WorkerReport::Loaded { dataset, numerics });
        old
    }

    /// Like [`Self::attach`], but does not report `Loaded`.
    pub(super) fn attach_loading(
        &mut self,
        index: u32,
    ) -> Option<DirectiveReceiver<WorkerDirective>> {
        let worker = self.worker(index);
        let opened = self.attach_as(&worker).unwrap();
        self.workers.insert(index, opened).map(|(_, old)| old)
    }

    /// Ends the worker's session, then reports its exit.
    pub(super) fn crash(&mut self, index: u32, description: &str) {
        self.detach(index, "its connection broke");
        self.report_exit(index, description);
    }

    /// The agent reports that the worker's process exited.
    pub(super) fn report_exit(&mut self, index: u32, description: &str) {
        let worker = self.worker(index);
        let mut exit_report = sigkill_report();
        exit_report.description = description.to_owned();
        self.agent_reports(AgentReport::Exited {
            worker,
            token: None,
            exit_report,
        });
    }

    /// Asserts that the agent was instructed to start a new incarnation of the worker. `index`
    /// refers to that incarnation from now on.
    pub(super) fn expect_replacement(&mut self, index: u32) -> WorkerRef {
        let directives = self.take_agent_directives();
        let Some(AgentDirective::Desired { workers, .. }) = directives.last() else {
            panic!("{directives:?}")
        };
        let mut desired = workers.iter().map(|entry| entry.worker.clone());
        let replacement = desired
            .find(|replacement| replacement.worker.0 == index)
            .unwrap();
        assert_ne!(
            replacement, self.worker_refs[index as usize],
            "it is another life"
        );
        self.worker_refs[index as usize] = replacement.clone();
        replacement
    }

    /// Like [`Self::expect_replacement`], but reads the cluster state instead of the agent's
    /// directives.
    pub(super) fn expect_replacement_in_state(&mut self, index: u32) -> WorkerRef {
        let job = self.leader.cluster.job(&job_id("talk-1")).unwrap();
        let replacement = job.worker_ref(WorkerId(index)).unwrap();
        assert_ne!(
            replacement, self.worker_refs[index as usize],
            "it is another life"
        );
        self.worker_refs[index as usize] = replacement.clone();
        replacement
    }

    /// Each listed worker responds to `Stop` with its position, then reports `Ready` and `Entered`.
    pub(super) fn form_next_generation(&mut self, positions: &[(u32, Position)]) -> Attempt {
        let first = positions[0].0;
        let attempt = self.expect_stop(first);
        for (index, position) in positions {
            self.report_stopped_at(*index, attempt, *position);
        }
        for (index, _) in positions {
            self.report_ready(*index, attempt);
        }
        for (index, _) in positions {
            self.report_entered(*index);
        }
        self.attempt = attempt;
        attempt
    }

    /// The worker reports that it has entered the newest generation.
    pub(super) fn report_entered(&mut self, index: u32) {
        let GenerationRecord {
            number: generation,
            attempt,
            start,
            ..
        } = self.generation();
        let entered = WorkerReport::Switch(SwitchReport::Entered {
            generation,
            attempt,
            start,
        });
        self.report(index, entered);
    }

    pub(super) fn attach_as(
        &mut self,
        worker: &WorkerRef,
    ) -> Result<(SessionId, DirectiveReceiver<WorkerDirective>), LeaderError> {
        self.attach_with(worker_hello(worker))
    }

    pub(super) fn attach_with(
        &mut self,
        hello: WorkerHello,
    ) -> Result<(SessionId, DirectiveReceiver<WorkerDirective>), LeaderError> {
        let session = self.next_session();
        let (sender, receiver, _receiver_dropped) = channel();
        let (reply, mut response) = oneshot::channel();
        self.handle(Event::WorkerAttach(WorkerAttach {
            hello,
            session,
            outbound: sender,
            reply: Reply(reply),
        }));
        response.try_recv().unwrap().map(|()| (session, receiver))
    }

    pub(super) fn detach(&mut self, index: u32, reason: &str) {
        let (session, _) = self.workers.remove(&index).unwrap();
        self.detach_session(index, session, reason);
    }

    pub(super) fn detach_session(&mut self, index: u32, session: SessionId, reason: &str) {
        let (worker, reason) = (self.worker(index), DetachReason::Closed(reason.to_owned()));
        self.handle(Event::WorkerDetached {
            worker,
            session,
            reason,
        });
    }

    pub(super) fn report(&mut self, index: u32, report: WorkerReport) {
        let session = self.session(index);
        self.report_in_session(index, session, report);
    }

    pub(super) fn report_in_session(
        &mut self,
        index: u32,
        session: SessionId,
        report: WorkerReport,
    ) {
        let worker = self.worker(index);
        self.handle(Event::WorkerReport {
            worker,
            session,
            report,
        });
    }

    /// Takes the worker's unread directives, except `Welcome`.
    pub(super) fn take_directives(&mut self, index: u32) -> Vec<WorkerDirective> {
        let (_, receiver) = self.workers.get_mut(&index).unwrap();
        let mut directives = drain_directives(receiver);
        directives.retain(|directives| !matches!(directives, WorkerDirective::Welcome { .. }));
        if self.answers_requests {
            directives.retain(|directive| !answers::is_request(directive));
        }
        directives
    }

    pub(super) fn take_agent_directives(&mut self) -> Vec<AgentDirective> {
        drain_directives(&mut self.agent.1)
    }

    /// Why the leader closed the agent's session, if it did.
    pub(super) fn agent_close_error(&mut self) -> Option<LeaderError> {
        close_error(&mut self.agent.1)
    }

    /// Why the leader closed a worker's session, if it did.
    pub(super) fn close_error(&mut self, index: u32) -> Option<LeaderError> {
        close_error(&mut self.workers.get_mut(&index).unwrap().1)
    }

    /// Asserts that the worker's last directive is `Stop`, and returns its attempt.
    pub(super) fn expect_stop(&mut self, index: u32) -> Attempt {
        let directives = self.take_directives(index);
        match directives.last() {
            Some(WorkerDirective::Stop { attempt }) => *attempt,
            _ => panic!("the last is no Stop: {directives:?}"),
        }
    }

    pub(super) fn phase(&self) -> JobPhase {
        let job = self.leader.cluster.job(&job_id("talk-1")).unwrap();
        job.phase.clone()
    }

    pub(super) fn generation(&self) -> GenerationRecord {
        let job = self.leader.cluster.job(&job_id("talk-1")).unwrap();
        job.newest_generation().unwrap().clone()
    }

    /// The explanation of the job's status that users see.
    pub(super) fn reason(&mut self) -> String {
        let job = job_id("talk-1");
        let view = self.request(|reply| StateRead::Describe { job, reply });
        view.unwrap().view.reason.clone()
    }

    pub(super) fn assert_failed_with(&self, parts: &[&str]) {
        let phase = self.phase();
        let JobPhase::Failed { reason } = phase else {
            panic!("{phase}")
        };
        for part in parts {
            assert!(reason.contains(part), "{part:?} is not in {reason:?}");
        }
    }

    pub(super) fn watch(&mut self) -> Result<watch::Receiver<NumberedView>, LeaderError> {
        let job = job_id("talk-1");
        self.request(|reply| LiveRequest::Watch { job, reply })
    }
}
