//! One leader, one agent with two slots, one job of two workers, and short ways to say what happens.

mod fleet;
mod nodes;
mod words;

use std::collections::BTreeMap;
use std::time::Duration;

use convoy_common::ids::{
    Attempt, EpochIndex, Generation, JobId, Phase, Position, Rank, ReplicaId, StepIndex, WorkerId,
    WorkerRef,
};
use convoy_common::scheduling::JobRequest;
use convoy_common::spec::JobSpec;
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::membership::WorkerState;
use convoy_state_machine::records::{
    CheckpointKey, DatasetFingerprint, Evaluation, GenerationRecord, Slice, SliceReport,
};
use convoy_state_machine::replica::Replica;
use convoy_state_machine::spec::StoredSpec;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command};
use tokio::sync::{oneshot, watch};

use super::super::{
    AgentAttach, AgentDirective, AgentHello, AgentReport, Beginning, ClientRequest, Detached,
    Event, Leader, NumberedView, Outgoing, Refused, Reply, SessionId, SliceWritten, Submission,
    SwitchReport, WorkerAttach, WorkerDirective, WorkerHello, WorkerReport, channel,
};
use crate::command_log::{InMemoryLog, Log};
use crate::config::Timings;
use crate::replication::{Directory, Failure};

pub(super) use fleet::Fleet;
pub(super) use nodes::class;
use words::read;
pub(super) use words::{
    agent_hello, checkpoint, closed, dataset, digest, job_id, killed, node, origin, position,
    progress, worker_hello,
};

/// Shorter than the default, so that tests pass fewer ticks.
pub(super) const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);

const SPEC: &str = r#"{
  "name": "talk", "model": {"name": "small_cnn", "classes": 4},
  "data": {"format": "idx", "train_images": "/a", "train_labels": "/b", "test_images": "/c", "test_labels": "/d", "mean": [0.3], "std": [0.3]},
  "training": {"epochs": 1, "global_batch": 8, "data_shards": 4},
  "optimizer": {"name": "sgd", "learning_rate": 0.1},
  "elastic": {"min_workers": 1, "max_workers": 2},
  "checkpoints": {"folder": "/checkpoints"}
}"#;

/// A coordinator that has not heard yet who leads.
pub(super) fn beginning<L>(log: L) -> Beginning<L> {
    let own = Replica {
        raft_address: "127.0.0.1:7700".to_owned(),
        api_address: "127.0.0.1:7700".to_owned(),
        build: "test".to_owned(),
        supports: ClusterVersion::NEWEST,
    };
    let mut cluster = Cluster::default();
    let version = ClusterVersion::NEWEST;
    cluster
        .apply(Command::SetClusterVersion { version })
        .unwrap();
    Beginning {
        log,
        cluster,
        directory: Directory::of_one(ReplicaId(1)),
        introduction: (ReplicaId(1), own),
        timings: Timings {
            attach: STARTUP_TIMEOUT,
            forming: STARTUP_TIMEOUT,
            ..Timings::default()
        },
        shutdown_ends_agents: true,
        is_run: true,
        failure: Failure::default(),
        newest_event: watch::Sender::new(0),
        accounts: watch::Sender::default(),
    }
}

pub(super) struct Scene<L> {
    pub(super) leader: Leader<L>,
    now_ms: u64,
    sessions: u64,
    agent: (SessionId, Outgoing<AgentDirective>),
    pub(super) agent_is_heard: bool,
    refs: Vec<WorkerRef>,
    workers: BTreeMap<u32, (SessionId, Outgoing<WorkerDirective>)>,
    /// The attempt that formed the generation.
    pub(super) attempt: Attempt,
}

impl Scene<InMemoryLog> {
    /// The workers have slots.
    pub(super) fn placed() -> Self {
        Self::placed_with(InMemoryLog::default())
    }

    /// Both workers have sessions.
    pub(super) fn attached() -> Self {
        let mut scene = Self::placed();
        scene.attach(0);
        scene.attach(1);
        scene
    }

    /// Generation 1 is committed.
    pub(super) fn training() -> Self {
        Self::training_with(InMemoryLog::default())
    }

    /// A new cluster, in which nothing was committed yet.
    pub(super) fn of_new_cluster() -> Self {
        Self::of(Beginning {
            cluster: Cluster::default(),
            ..beginning(InMemoryLog::default())
        })
    }
}

impl<L: Log> Scene<L> {
    fn new(log: L) -> Self {
        Self::of(beginning(log))
    }

    fn of(beginning: Beginning<L>) -> Self {
        let (outbound, outgoing, _) = channel();
        drop(outbound);
        Self {
            leader: Leader::new(beginning),
            now_ms: 0,
            sessions: 0,
            agent: (SessionId(0), outgoing),
            agent_is_heard: true,
            refs: Vec::new(),
            workers: BTreeMap::new(),
            attempt: Attempt::default(),
        }
    }

    fn placed_with(log: L) -> Self {
        let mut scene = Self::new(log);
        scene.attach_agent("n1", 2);
        assert_eq!(scene.submit(1, 2), Ok(job_id("talk-1")));
        let told = scene.read_agent();
        let Some(AgentDirective::Desired { workers, .. }) = told.last() else {
            panic!("{told:?}")
        };
        scene.refs = workers.iter().map(|one| one.worker.clone()).collect();
        scene
    }

    pub(super) fn training_with(log: L) -> Self {
        let mut scene = Self::placed_with(log);
        scene.attach(0);
        scene.attach(1);
        let attempt = scene.stop_attempt(0);
        scene.form(attempt);
        assert_eq!(scene.phase(), JobPhase::Training);
        scene.entered(0);
        scene.entered(1);
        scene.read_all(0);
        scene.read_all(1);
        scene
    }

    /// Asks as a client; the answer comes at once.
    pub(super) fn ask<T>(
        &mut self,
        request: impl FnOnce(Reply<T>) -> ClientRequest,
    ) -> Result<T, Refused> {
        let (reply, mut answer) = oneshot::channel();
        self.handle(Event::Client(request(Reply(reply))));
        answer.try_recv().expect("answered at once")
    }

    /// Another coordinator says who it is.
    pub(super) fn introduce(&mut self, id: ReplicaId, replica: Replica) -> Result<(), Refused> {
        let (reply, mut answer) = oneshot::channel();
        self.handle(Event::Introduced {
            id,
            replica,
            reply: Reply(reply),
        });
        answer.try_recv().unwrap()
    }

    /// The client `cli` submits the job of the scene.
    pub(super) fn submit(&mut self, sequence: u64, workers: u32) -> Result<JobId, Refused> {
        self.submit_range(sequence, None, workers)
    }

    pub(super) fn submit_range(
        &mut self,
        sequence: u64,
        min_workers: Option<u32>,
        workers: u32,
    ) -> Result<JobId, Refused> {
        let spec: JobSpec = serde_json::from_str(SPEC).unwrap();
        let submission = Box::new(Submission {
            request: JobRequest {
                min_workers,
                ..JobRequest::default()
            },
            origin: origin(sequence),
            spec: StoredSpec::new(&spec).unwrap(),
            workers,
        });
        self.ask(|reply| ClientRequest::Submit { submission, reply })
    }

    pub(super) fn handle(&mut self, event: Event) {
        self.leader
            .handle(event, MonotonicTime::from_ms(self.now_ms));
    }

    /// Ticks every 100 ms; heartbeats come from these workers, and from the agent while it is heard.
    pub(super) fn pass_ms(&mut self, ms: u64, heard: &[u32]) {
        for _ in 0..ms / 100 {
            self.now_ms += 100;
            for worker in heard {
                if self.workers.contains_key(worker) {
                    self.report(*worker, WorkerReport::Heartbeat { unwritten: None });
                }
            }
            if self.agent_is_heard {
                self.agent_reports(AgentReport::Heartbeat {
                    load: None,
                    withheld: None,
                });
            }
            self.handle(Event::Tick);
        }
    }

    /// One tick after all this time.
    pub(super) fn jump_ms(&mut self, ms: u64) {
        self.pass_ms(100, &[0, 1]);
        self.now_ms += ms;
        self.handle(Event::Tick);
    }

    fn next_session(&mut self) -> SessionId {
        self.sessions += 1;
        SessionId(self.sessions)
    }

    /// An agent of this name attaches; the newest one of node `n1` is the scene's own.
    pub(super) fn attach_agent(&mut self, name: &str, slots: u32) -> SessionId {
        self.attach_agent_with(agent_hello(name, slots)).unwrap()
    }

    pub(super) fn attach_agent_with(&mut self, hello: AgentHello) -> Result<SessionId, Refused> {
        let name = hello.agent.node.clone();
        let (session, outgoing) = self.open_agent(hello)?;
        if name == node("n1") {
            self.agent = (session, outgoing);
        }
        Ok(session)
    }

    pub(super) fn open_agent(
        &mut self,
        hello: AgentHello,
    ) -> Result<(SessionId, Outgoing<AgentDirective>), Refused> {
        let session = self.next_session();
        let (outbound, outgoing, _gone) = channel();
        let (reply, mut answer) = oneshot::channel();
        self.handle(Event::AgentAttach(AgentAttach {
            hello,
            from: None,
            session,
            outbound,
            reply: Reply(reply),
        }));
        answer.try_recv().unwrap().map(|()| (session, outgoing))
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
        self.refs[index as usize].clone()
    }

    pub(super) fn session(&self, index: u32) -> SessionId {
        self.workers[&index].0
    }

    /// Opens a session and has loaded the job; returns the other end of the session before.
    pub(super) fn attach(&mut self, index: u32) -> Option<Outgoing<WorkerDirective>> {
        let old = self.attach_loading(index);
        let dataset = dataset(7);
        let numerics = Some(class(1));
        self.report(index, WorkerReport::Loaded { dataset, numerics });
        old
    }

    /// Opens a session; returns the other end of the one before.
    pub(super) fn attach_loading(&mut self, index: u32) -> Option<Outgoing<WorkerDirective>> {
        let worker = self.worker(index);
        let opened = self.attach_as(&worker).unwrap();
        self.workers.insert(index, opened).map(|(_, old)| old)
    }

    /// The end of a worker's process is reported, after its session ended.
    pub(super) fn dies(&mut self, index: u32, how: &str) {
        self.detach(index, "its connection broke");
        self.buried(index, how);
    }

    /// The end of a worker's process is reported.
    pub(super) fn buried(&mut self, index: u32, how: &str) {
        let worker = self.worker(index);
        let mut obituary = killed();
        obituary.description = how.to_owned();
        self.agent_reports(AgentReport::Exited {
            worker,
            token: None,
            obituary,
        });
    }

    /// The next life of a worker that was replaced, as its agent was told.
    pub(super) fn next_life(&mut self, index: u32) -> WorkerRef {
        let told = self.read_agent();
        let Some(AgentDirective::Desired { workers, .. }) = told.last() else {
            panic!("{told:?}")
        };
        let mut desired = workers.iter().map(|one| one.worker.clone());
        let life = desired.find(|life| life.worker.0 == index).unwrap();
        assert_ne!(life, self.refs[index as usize], "it is another life");
        self.refs[index as usize] = life.clone();
        life
    }

    /// As [`Scene::next_life`], where the agent was told before of both.
    pub(super) fn next_life_again(&mut self, index: u32) -> WorkerRef {
        let job = self.leader.cluster.job(&job_id("talk-1")).unwrap();
        let life = job.worker_ref(WorkerId(index)).unwrap();
        assert_ne!(life, self.refs[index as usize], "it is another life");
        self.refs[index as usize] = life.clone();
        life
    }

    /// Every one of these answers Stop from there, and Prepare.
    pub(super) fn re_form(&mut self, worker_state: &[(u32, Position)]) -> Attempt {
        let first = worker_state[0].0;
        let attempt = self.stop_attempt(first);
        for (index, position) in worker_state {
            self.stopped_at(*index, attempt, *position);
        }
        for (index, _) in worker_state {
            self.ready(*index, attempt);
        }
        for (index, _) in worker_state {
            self.entered(*index);
        }
        self.attempt = attempt;
        attempt
    }

    /// A worker trains in the newest generation.
    pub(super) fn entered(&mut self, index: u32) {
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
    ) -> Result<(SessionId, Outgoing<WorkerDirective>), Refused> {
        self.attach_with(worker_hello(worker))
    }

    pub(super) fn attach_with(
        &mut self,
        hello: WorkerHello,
    ) -> Result<(SessionId, Outgoing<WorkerDirective>), Refused> {
        let session = self.next_session();
        let (outbound, outgoing, _gone) = channel();
        let (reply, mut answer) = oneshot::channel();
        self.handle(Event::WorkerAttach(WorkerAttach {
            hello,
            session,
            outbound,
            reply: Reply(reply),
        }));
        answer.try_recv().unwrap().map(|()| (session, outgoing))
    }

    pub(super) fn detach(&mut self, index: u32, why: &str) {
        let (session, _) = self.workers.remove(&index).unwrap();
        self.detach_in(index, session, why);
    }

    pub(super) fn detach_in(&mut self, index: u32, session: SessionId, why: &str) {
        let (worker, why) = (self.worker(index), Detached::Ended(why.to_owned()));
        self.handle(Event::WorkerDetached {
            worker,
            session,
            why,
        });
    }

    pub(super) fn report(&mut self, index: u32, report: WorkerReport) {
        let session = self.session(index);
        self.report_in(index, session, report);
    }

    pub(super) fn report_in(&mut self, index: u32, session: SessionId, report: WorkerReport) {
        let worker = self.worker(index);
        self.handle(Event::WorkerReport {
            worker,
            session,
            report,
        });
    }

    /// Everything that a worker was told and has not read, but for the welcome.
    pub(super) fn read_all(&mut self, index: u32) -> Vec<WorkerDirective> {
        let (_, outgoing) = self.workers.get_mut(&index).unwrap();
        let mut told = read(outgoing);
        told.retain(|told| !matches!(told, WorkerDirective::Welcome { .. }));
        told
    }

    pub(super) fn read_agent(&mut self) -> Vec<AgentDirective> {
        read(&mut self.agent.1)
    }

    /// Why the leader closed the agent's session, if it did.
    pub(super) fn agent_closed(&mut self) -> Option<Refused> {
        closed(&mut self.agent.1)
    }

    /// Why the leader closed a worker's session, if it did.
    pub(super) fn closed(&mut self, index: u32) -> Option<Refused> {
        closed(&mut self.workers.get_mut(&index).unwrap().1)
    }

    /// The newest attempt of which this worker was told Stop.
    pub(super) fn stop_attempt(&mut self, index: u32) -> Attempt {
        let told = self.read_all(index);
        match told.last() {
            Some(WorkerDirective::Stop { attempt }) => *attempt,
            _ => panic!("the last is no Stop: {told:?}"),
        }
    }

    pub(super) fn stopped(&mut self, index: u32, attempt: Attempt) {
        self.stopped_on(index, attempt, dataset(7));
    }

    pub(super) fn stopped_at(&mut self, index: u32, attempt: Attempt, position: Position) {
        self.stopped_since(index, attempt, position, 0);
    }

    /// As [`Scene::stopped_at`], in a generation that began after `start` steps.
    pub(super) fn stopped_since(
        &mut self,
        index: u32,
        attempt: Attempt,
        position: Position,
        start: u64,
    ) {
        let state = WorkerState {
            position,
            dataset: dataset(7),
            state_digest: digest(1),
            generation_start: StepIndex(start),
        };
        self.report(index, WorkerReport::Stopped { attempt, state });
    }

    pub(super) fn stopped_on(&mut self, index: u32, attempt: Attempt, dataset: DatasetFingerprint) {
        let state = WorkerState {
            position: position(0, 0, Phase::Train),
            dataset,
            state_digest: digest(1),
            generation_start: StepIndex(0),
        };
        self.report(index, WorkerReport::Stopped { attempt, state });
    }

    pub(super) fn ready(&mut self, index: u32, attempt: Attempt) {
        let state_digest = digest(1);
        self.report(
            index,
            WorkerReport::Ready {
                attempt,
                state_digest,
            },
        );
    }

    /// Both workers answer Stop and Prepare.
    pub(super) fn form(&mut self, attempt: Attempt) {
        self.stopped(0, attempt);
        self.stopped(1, attempt);
        self.ready(0, attempt);
        self.ready(1, attempt);
        self.attempt = attempt;
    }

    /// A worker has written the slice of its rank; the weights come to this digest.
    pub(super) fn slice_written(
        &mut self,
        (index, rank): (u32, Rank),
        key: CheckpointKey,
        weights: u8,
    ) {
        let slice = Slice {
            rank,
            file: format!("slice-{rank}"),
            bytes: 9,
            blake3: digest(3),
        };
        let report = SliceReport {
            slice,
            weights_sha256: digest(weights),
        };
        let written = SliceWritten { key, report };
        self.report(index, WorkerReport::SliceWritten(written));
    }

    /// Both workers report the last evaluation, their slices of the last checkpoint, its manifest, and their end.
    pub(super) fn all_work_done(&mut self, generation: Generation) {
        for rank in 0..2 {
            let evaluation = Evaluation {
                step: StepIndex(2),
                samples: 4,
                correct: 3,
                loss: 0.5,
                epoch: None,
                validation: None,
                metrics: Vec::new(),
                score: None,
                without_accuracy: false,
                ranking: None,
                skipped_samples: None,
            };
            self.report(
                rank,
                WorkerReport::Evaluated {
                    generation,
                    evaluation,
                    classes: Vec::new(),
                },
            );
            let key = self.last_checkpoint(generation);
            self.slice_written((rank, Rank(rank)), key, 4);
            let position = position(generation.0, 2, Phase::Finish);
            self.report(
                rank,
                WorkerReport::Trained {
                    generation,
                    position,
                },
            );
        }
        let step = StepIndex(2);
        self.report(0, WorkerReport::ManifestWritten { generation, step });
    }

    fn last_checkpoint(&self, generation: Generation) -> CheckpointKey {
        CheckpointKey {
            generation,
            attempt: self.attempt,
            step: StepIndex(2),
            epoch: EpochIndex(1),
            folder: "/checkpoints/talk-1/step-00000002".to_owned(),
            last: true,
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

    /// Why the job is where it is, as a user sees it.
    pub(super) fn reason(&mut self) -> String {
        let job = job_id("talk-1");
        let view = self.ask(|reply| ClientRequest::Describe { job, reply });
        view.unwrap().view.reason.clone()
    }

    pub(super) fn failed_with(&self, parts: &[&str]) {
        let phase = self.phase();
        let JobPhase::Failed { reason } = phase else {
            panic!("{phase}")
        };
        for part in parts {
            assert!(reason.contains(part), "{part:?} is not in {reason:?}");
        }
    }

    pub(super) fn watch(&mut self) -> Result<watch::Receiver<NumberedView>, Refused> {
        let job = job_id("talk-1");
        self.ask(|reply| ClientRequest::Watch { job, reply })
    }
}
