//! Shared test fixtures: a small cluster with one job, and builders for commands and records.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{
    Attempt, EpochIndex, Generation, Incarnation, JobId, NodeId, Phase, Position, Rank, SlotIndex,
    StepIndex, WorkerId, WorkerRef,
};
use convoy_common::ledger::EpochSums;
use convoy_common::partition::owned_shards;

use crate::cause::Evidence;
use crate::command::{AgentRef, Command, Envelope, Fence, Formation, Outcome};
use crate::job::{ExitReport, Job};
use crate::membership::WorkerState;
use crate::node::NodeOffer;
use crate::numerics::NumericsClass;
use crate::records::{
    CheckpointKey, DatasetFingerprint, Digest, Evaluation, Member, Progress, Slice, SliceReport,
};
use crate::scheduler::{Plan, SchedulerContext, WaitReason, schedule};
use crate::spec::StoredSpec;
use crate::version::ClusterVersion;
use crate::view::{LiveState, job_view};
use crate::{Cluster, Rejection};

pub(super) const SHARDS: u32 = 4;

/// A spec with four data shards for one to four workers. Its JSON is a stub, since it is never
/// parsed.
pub(super) fn spec() -> StoredSpec {
    let spec = serde_json::json!({
        "json": r#"{"name":"digits"}"#,
        "name": "digits",
        "bounds": { "data_shards": SHARDS, "min_workers": 1, "max_workers": 4 },
        "epochs": 3,
    });
    serde_json::from_value(spec).unwrap()
}

pub(super) fn node(name: &str) -> NodeId {
    NodeId::try_from(name.to_owned()).unwrap()
}

pub(super) fn job(name: &str) -> JobId {
    JobId::try_from(name.to_owned()).unwrap()
}

/// Calls `inspect` with the soft state of a leader that has received no reports.
pub(super) fn with_fresh_leader<T>(inspect: impl FnOnce(LiveState<'_>) -> T) -> T {
    let (no_workers, evidence) = (BTreeSet::new(), Evidence::default());
    inspect(LiveState {
        is_single_run: false,
        unix_ms: 0,
        inputs: crate::view::LiveInputs::default(),
        attached: &no_workers,
        loaded: &no_workers,
        broken: None,
        repeated_breaks: None,
        stall: None,
        watched: None,
        warnings: &[],
        uploaded: None,
        upload_problem: None,
        trained: &no_workers,
        forming: None,
        planning: None,
        paces: &BTreeMap::new(),
        data_wait: None,
        gpus: None,
        ring: None,
        write_errors: &BTreeMap::new(),
        progress: None,
        evidence: &evidence,
        plan: &Plan::default(),
    })
}

/// Like [`with_fresh_leader`], but the members have reported the committed progress.
pub(super) fn with_committed_progress<T>(job: &Job, inspect: impl FnOnce(LiveState<'_>) -> T) -> T {
    let progress = job.progress.as_ref();
    with_fresh_leader(|live| inspect(LiveState { progress, ..live }))
}

/// The job's status message under a leader that has received no reports.
pub(super) fn status_message(cluster: &Cluster, id: &JobId) -> String {
    let plan = &plan(cluster);
    with_fresh_leader(|live| {
        job_view(
            cluster,
            cluster.job(id).unwrap(),
            LiveState { plan, ..live },
        )
        .reason
    })
}

pub(super) fn plan(cluster: &Cluster) -> Plan {
    let context = SchedulerContext {
        now_unix_ms: 0,
        resize_ms: 30_000,
        holders: &BTreeMap::new(),
    };
    schedule(cluster, context)
}

/// The scheduler's decision about a waiting job.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Place(Vec<(NodeId, SlotIndex)>),
    Wait(Option<WaitReason>),
}

pub(super) fn decide(cluster: &Cluster, job: &Job) -> Decision {
    let plan = plan(cluster);
    match plan
        .commands
        .iter()
        .find(|command| command.job() == Some(&job.id))
    {
        Some(Command::PlaceWorkers { slots, .. }) => Decision::Place(slots.clone()),
        _ => Decision::Wait(plan.wait_reason(cluster, job)),
    }
}

/// The slots for the job's lost workers, assuming that no node was tried yet.
pub(super) fn replacements(cluster: &Cluster, job: &Job) -> Vec<(WorkerId, NodeId, SlotIndex)> {
    let is_lost = |worker| !job.workers[&worker].is_live();
    plan(cluster).replacements(cluster, job, is_lost, |_| false)
}

pub(super) fn digest(byte: u8) -> Digest {
    Digest(vec![byte; 32])
}

pub(super) fn dataset() -> DatasetFingerprint {
    DatasetFingerprint {
        train_samples: 640,
        test_samples: 100,
        index_hash: digest(7),
    }
}

pub(super) fn numerics_class(canary: u8) -> NumericsClass {
    NumericsClass {
        declared: "AVX512, 1 thread".to_owned(),
        canary: digest(canary),
        on_gpu: None,
        script: None,
    }
}

pub(super) fn attempt(counter: u64) -> Attempt {
    Attempt { term: 1, counter }
}

pub(super) fn worker_state(step: u64) -> WorkerState {
    let position = Position {
        generation: Generation(0),
        step: StepIndex(step),
        phase: Phase::Train,
    };
    WorkerState {
        position,
        dataset: dataset(),
        state_digest: digest(1),
        generation_start: StepIndex(0),
    }
}

pub(super) fn submit(sequence: u64, workers: u32) -> Envelope {
    let command = Command::SubmitJob {
        request: Default::default(),
        spec: spec(),
        workers,
    };
    command.from_client("cli", sequence)
}

pub(super) fn annotate(job: &JobId, key: &str, value: Option<&str>) -> Command {
    Command::AnnotateJob {
        job: job.clone(),
        key: key.to_owned(),
        value: value.map(str::to_owned),
    }
}

pub(super) fn agent(name: &str, incarnation: u64) -> AgentRef {
    AgentRef {
        node: node(name),
        incarnation,
    }
}

pub(super) fn offer(slots: u32) -> NodeOffer {
    NodeOffer {
        has_certificate: false,
        slots,
        advertised_host: "127.0.0.1".to_owned(),
        labels: BTreeMap::from([("rack".to_owned(), "r1".to_owned())]),
        build: "convoy test".to_owned(),
        protocol_version: 1,
        worker_memory_bytes: Some(1 << 30),
        copies_address: String::new(),
        withheld: None,
    }
}

pub(super) fn register(name: &str, incarnation: u64, slots: u32) -> Command {
    Command::RegisterNode {
        agent: agent(name, incarnation),
        offer: offer(slots),
    }
}

/// As [`register`], with two slots and an agent that copies checkpoints.
pub(super) fn register_with_copies(name: &str, incarnation: u64) -> Command {
    let offer = NodeOffer {
        copies_address: format!("{name}:7713"),
        ..offer(2)
    };
    let agent = agent(name, incarnation);
    Command::RegisterNode { agent, offer }
}

pub(super) fn node_lost(name: &str, incarnation: u64) -> Command {
    Command::NodeLost {
        agent: agent(name, incarnation),
        reason: "silent".to_owned(),
    }
}

/// The first agent of node `a` reports a start.
pub(super) fn worker_started(worker: WorkerRef) -> Command {
    Command::WorkerStarted {
        agent: agent("a", 1),
        worker,
        pid: 5,
        log_path: "/log".to_owned(),
    }
}

/// The first agent of node `a` reports that the worker was killed.
pub(super) fn worker_exited(worker: WorkerRef) -> Command {
    Command::WorkerEnded {
        agent: agent("a", 1),
        worker,
        exit_report: sigkill_report(),
    }
}

pub(super) fn place_workers(id: &JobId, slots: &[(&str, u32)]) -> Command {
    let slots = slots
        .iter()
        .map(|(name, slot)| (node(name), SlotIndex(*slot)))
        .collect();
    Command::PlaceWorkers {
        job: id.clone(),
        slots,
    }
}

pub(super) fn sigkill_report() -> ExitReport {
    ExitReport {
        pid: 42,
        description: "killed by signal 9 (SIGKILL)".to_owned(),
        clean: false,
        last_lines: vec!["last words".to_owned()],
        log_path: "/logs/worker-0.log".to_owned(),
        cause: None,
        rank_failure: None,
    }
}

pub(super) fn worker(id: &JobId, worker: u32, incarnation: u64) -> WorkerRef {
    WorkerRef {
        job: id.clone(),
        worker: WorkerId(worker),
        incarnation: Incarnation(incarnation),
    }
}

/// The fence of worker 0, incarnation 1, for this generation and attempt 1.
pub(super) fn worker0_fence(id: &JobId, generation: u64) -> Fence {
    Fence {
        worker: worker(id, 0, 1),
        generation: Generation(generation),
        attempt: attempt(1),
    }
}

/// All live workers of the job as members, as the leader would propose them.
pub(super) fn formation(job: &Job, counter: u64, start: u64) -> Formation {
    let workers: Vec<_> = job.live_workers().collect();
    let world_size = u32::try_from(workers.len()).unwrap();
    let members = (0..).map(Rank).zip(workers).map(|(rank, worker)| Member {
        worker,
        rank,
        data_address: format!("127.0.0.1:{}", 9_000 + rank.0),
        shards: owned_shards(SHARDS, world_size, rank),
    });
    Formation {
        job: job.id.clone(),
        parent: job.current_generation(),
        parent_start: None,
        current: None,
        attempt: attempt(counter),
        members: members.collect(),
        start: StepIndex(start),
        dataset: dataset(),
        build: Some("0.1.0".to_owned()),
        numerics: None,
    }
}

pub(super) fn progress(step: u64) -> Progress {
    Progress {
        position: Position {
            generation: Generation(1),
            step: StepIndex(step),
            phase: Phase::Train,
        },
        epoch: EpochIndex(0),
        epochs: 3,
        steps: 30,
        loss: 0.5,
        accuracy: 0.75,
        images_per_second: 1000.0,
        samples: step * 64,
        step_seconds: 1.0,
        other_seconds: 0.5,
        skipped_steps: Vec::new(),
        skipped: 0,
        coordinator_waits: 0,
        values: Vec::new(),
        time: None,
    }
}

pub(super) fn evaluation(step: u64, correct: u64) -> Evaluation {
    Evaluation {
        step: StepIndex(step),
        samples: 100,
        correct,
        loss: 0.4,
        epoch: None,
        validation: None,
        metrics: Vec::new(),
        score: None,
        without_accuracy: false,
        ranking: None,
        skipped_samples: None,
        older_wins_tie: false,
    }
}

/// The sums of the first epoch.
pub(super) fn epoch_sums(samples: u64) -> EpochSums {
    EpochSums {
        epoch: EpochIndex(0),
        samples,
        hash_sum: 77,
    }
}

pub(super) fn checkpoint(step: u64, last: bool) -> CheckpointKey {
    CheckpointKey {
        generation: Generation(1),
        attempt: attempt(1),
        step: StepIndex(step),
        epoch: EpochIndex(1),
        folder: format!("/c/digits-1/step-{step:08}"),
        last,
    }
}

pub(super) fn slice(rank: u32, weights: u8) -> SliceReport {
    let file = format!("rank-{rank}.safetensors");
    let slice = Slice {
        rank: Rank(rank),
        file,
        bytes: 10,
        blake3: digest(2),
    };
    SliceReport {
        slice,
        weights_sha256: digest(weights),
    }
}

/// A cluster with one node of two slots and one job of two workers.
pub(super) struct Scenario {
    pub(super) cluster: Cluster,
    pub(super) id: JobId,
}

impl Scenario {
    /// The job is waiting, and node `a` has two free slots.
    pub(super) fn submitted() -> Self {
        Self::submitted_with(spec())
    }

    pub(super) fn submitted_with(spec: StoredSpec) -> Self {
        let mut scenario = Self {
            cluster: Cluster::default(),
            id: job("digits-1"),
        };
        scenario.apply_ok(register("a", 1, 2));
        let command = Command::SubmitJob {
            request: Default::default(),
            spec,
            workers: 2,
        };
        scenario.apply_ok(command.from_client("cli", 1));
        scenario
    }

    /// The job's two workers, incarnations 1 and 2, have slots.
    pub(super) fn placed() -> Self {
        let mut scenario = Self::submitted();
        scenario.apply_ok(place_workers(&scenario.id.clone(), &[("a", 0), ("a", 1)]));
        scenario
    }

    /// Generation 1 is committed and started.
    pub(super) fn training() -> Self {
        let mut scenario = Self::placed();
        scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 1, 0)));
        let by = worker0_fence(&scenario.id, 1);
        scenario.apply_ok(Command::GenerationStarted { by, start: None });
        scenario
    }

    /// Both workers train on node a, which keeps the checkpoint of step 4; node b could copy it.
    pub(super) fn saved_on_one_node() -> Self {
        Self::saved_on_one_node_at_version(ClusterVersion::RESUMABLE)
    }

    pub(super) fn saved_on_one_node_at_version(version: ClusterVersion) -> Self {
        let mut scenario = Self::submitted();
        scenario.apply_ok(Command::SetClusterVersion { version });
        for (name, incarnation) in [("a", 1), ("b", 2)] {
            scenario.apply_ok(register_with_copies(name, incarnation));
        }
        scenario.apply_ok(place_workers(&scenario.id.clone(), &[("a", 0), ("a", 1)]));
        scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 1, 0)));
        let by = worker0_fence(&scenario.id, 1);
        scenario.apply_ok(Command::GenerationStarted {
            by: by.clone(),
            start: None,
        });
        scenario.apply_ok(Command::CommitCheckpoint {
            worker: by.worker.clone(),
            key: checkpoint(4, false),
            slices: vec![slice(0, 5), slice(1, 5)],
        });
        let step = StepIndex(4);
        scenario.apply_ok(Command::ManifestWritten { by, step });
        scenario
    }

    pub(super) fn job(&self) -> &Job {
        self.cluster.job(&self.id).unwrap()
    }

    pub(super) fn apply_ok(&mut self, command: impl Into<Envelope>) -> Outcome {
        self.cluster.apply(command).unwrap()
    }

    /// Asserts that the command is rejected with `expected` and changes no job or node.
    pub(super) fn assert_rejected(&mut self, command: impl Into<Envelope>, expected: &Rejection) {
        let before = self.cluster.clone();
        let rejection = self.cluster.apply(command).unwrap_err();
        assert_eq!(&rejection, expected, "{rejection}");
        assert!(
            before.jobs().eq(self.cluster.jobs()),
            "a refused command changed a job"
        );
        assert!(
            before.nodes().eq(self.cluster.nodes()),
            "a refused command changed a node"
        );
    }
}
