//! Tests the handover of training state when a group re-forms. An in-process group injects faults
//! that are otherwise hard to time: one member completes a step that fails for the others, or the
//! source crashes during the handover.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use convoy_collective::{
    AbortHandle, Collective, CollectiveError, Dtype, Elements, Holders, InProcess, OpTag,
    ReadyEvent, ReduceOp, SharedBuffer, Ticket,
};
use convoy_common::digest::StateDigest;
use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{EpochIndex, Generation, Phase, Rank, StepIndex};
use convoy_common::ledger::EpochSums;
use convoy_common::partition::{EpochPlan, owned_shards};
use convoy_common::schedule::{Curve, Schedule};
use convoy_common::skipped::SkippedSamples;
use convoy_common::spec::{
    AugmentSpec, DataSpec, MemoryFormat, ModelName, ModelSpec, OptimizerName, OptimizerSpec,
    Precision, Reproducibility,
};
use convoy_data::synthetic::write_idx_dataset;
use convoy_data::{Pipeline, SampleOrdering, Splits, Transform, training_requests};
use convoy_engine::GroupReducer;
use convoy_graph::{GraphEngine, shared_reductions};
use convoy_graph_training::{LossFunction, Trainer, TrainerSpec, TrainingError, layout};
use convoy_membership::TrainingPosition;
use convoy_step::reduce::ReduceTag;
use convoy_step::report::EvaluationCounts;
use convoy_torch::DeviceType;

use crate::training_thread::epoch_end::{EpochEnd, EpochSkips};
use crate::training_thread::handover::{Handover, HandoverError, History, StateInfo, hand_over};

const SEED: u64 = 31;
const CLASSES: u32 = 4;
const SAMPLES: u32 = 203;
const GLOBAL_BATCH: u64 = 41;
/// Can't be split evenly among 2 or 3 members.
const DATA_SHARDS: u32 = 5;
/// The step that only some members complete.
const FAILING_STEP: u64 = 2;
const STEPS: u64 = 5;
/// Custom metrics of an evaluation.
const METRIC_COUNT: usize = 2;

/// The dataset, its batch plan and the model.
struct Fixture {
    data: DataSpec,
    splits: Splits,
    plan: EpochPlan,
    model: ModelSpec,
    _folder: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        // Match the members' threads: the bits of gradients depend on the thread count.
        tch::set_num_threads(1);
        let folder = tempfile::tempdir().unwrap();
        let files = write_idx_dataset(folder.path(), SAMPLES, 10, 12, CLASSES, SEED).unwrap();
        let data = DataSpec {
            augment: AugmentSpec {
                crop_padding: 2,
                flip: true,
                ..AugmentSpec::default()
            },
            ..files.data_spec()
        };
        Self {
            splits: convoy_data::open(&data, Some(CLASSES)).unwrap(),
            data,
            plan: EpochPlan::new(u64::from(SAMPLES), GLOBAL_BATCH, DATA_SHARDS).unwrap(),
            model: ModelSpec {
                dropout: 0.2,
                ..ModelSpec::new(ModelName::SmallCnn, CLASSES)
            },
            _folder: folder,
        }
    }

    fn trainer(&self, seed: u64) -> Trainer {
        let optimizer = OptimizerSpec {
            momentum: 0.9,
            nesterov: true,
            weight_decay: 5e-4,
            clip_norm: Some(0.5),
            ema_decay: Some(0.9),
            ..OptimizerSpec::new(OptimizerName::Sgd, 0.05)
        };
        let spec = TrainerSpec {
            device_type: DeviceType::Cpu,
            augment: AugmentSpec::default(),
            model: self.model.clone(),
            shape: self.splits.train.shape(),
            seed,
            precision: Precision::F32,
            reproducibility: Reproducibility::Bitwise,
            data_shards: DATA_SHARDS,
            memory_format: MemoryFormat::ChannelsLast,
            loss: LossFunction::CrossEntropy {
                label_smoothing: 0.1,
            },
            class_names: Vec::new(),
            class_weights: Vec::new(),
            memory: convoy_graph_training::MemorySpec::default(),
            schedule: Schedule {
                peak: optimizer.learning_rate,
                warmup_steps: 2,
                curve: Curve::Constant,
            },
            optimizer,
        };
        Trainer::new(spec).unwrap()
    }

    fn member(&self, seed: u64) -> Member {
        let spec = serde_json::json!({
            "name": "handover",
            "model": self.model,
            "data": self.data,
            "training": { "epochs": 1, "global_batch": GLOBAL_BATCH },
            "optimizer": { "name": "sgd", "learning_rate": 0.1 },
            "checkpoints": { "folder": "unused" },
        });
        let spec = Arc::new(serde_json::from_value(spec).unwrap());
        let mut engine = GraphEngine::load(spec, &Default::default(), DeviceType::Cpu).unwrap();
        engine.trainer = self.trainer(seed);
        Member { engine, step: 0 }
    }

    /// A member that has trained alone for `steps` steps.
    fn trained_member(&self, steps: u64) -> Member {
        let mut member = self.member(SEED);
        let solo_group = group(&[Fault::None]).remove(0);
        self.train(&mut member, solo_group, steps).unwrap();
        member
    }

    /// Trains as a member of `group` until `steps` steps are complete or the group fails.
    fn train(
        &self,
        member: &mut Member,
        group: Arc<dyn Collective>,
        steps: u64,
    ) -> Result<(), TrainingError> {
        let shards = owned_shards(DATA_SHARDS, group.world(), group.rank());
        let train = Arc::clone(&self.splits.train);
        let DataSpec {
            mean, std, augment, ..
        } = &self.data;
        let transform = Transform::training(train.shape(), mean, std, augment, SEED)
            .unwrap()
            .with_layout(layout(MemoryFormat::ChannelsLast));
        let epochs = EpochIndex(0)..EpochIndex(1);
        let requests = training_requests(&self.plan, epochs, &shards, StepIndex(member.step));
        let order = SampleOrdering::Shuffled { seed: SEED };
        let mut batches = Pipeline::start(train, transform, order, requests, 1, 6).unwrap();
        let reducer = GroupReducer::new(group, shared_reductions(&member.engine.trainer));
        member.engine.trainer.connect(Arc::new(reducer));
        while member.step < steps {
            let batch = self.plan.batch(member.step);
            let tag = ReduceTag {
                generation: Generation(1),
                step: StepIndex(member.step),
                phase: Phase::Train,
            };
            let samples = batch.end - batch.start;
            let result = member
                .engine
                .trainer
                .step(tag, shards.len(), samples, &mut batches);
            if let Err(error) = result {
                member.engine.trainer.disconnect();
                return Err(error);
            }
            member.step += 1;
        }
        member.engine.trainer.disconnect();
        Ok(())
    }
}

/// An engine and its completed steps.
struct Member {
    engine: GraphEngine,
    step: u64,
}

impl Member {
    fn state(&self) -> StateDigest {
        self.engine.trainer.state_digest()
    }
}

/// A fault to inject into one member.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    None,
    /// All reductions of this step succeed, but this member sees the last one fail.
    SpuriousFailure {
        step: u64,
    },
    /// The member aborts after it has started to copy this many parts of the state.
    CrashAfter {
        copies: u32,
    },
    /// One bit is flipped in each float buffer that the member receives.
    CorruptCopies,
}

/// One member's end of an in-process group, with fault injection.
struct FaultyCollective {
    inner: InProcess,
    fault: Fault,
    /// The step of the latest submitted operation.
    step: AtomicU64,
    /// Operations submitted but not yet waited for.
    in_flight: AtomicU64,
}

impl FaultyCollective {
    fn record_submit(&self, tag: OpTag) {
        self.step.store(tag.step, Ordering::Relaxed);
        self.in_flight.fetch_add(1, Ordering::Relaxed);
    }
}

impl Collective for FaultyCollective {
    fn submit(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        op: ReduceOp,
        tag: OpTag,
        ready: ReadyEvent,
    ) -> Result<Ticket, CollectiveError> {
        let ticket = self.inner.submit(buffer, op, tag, ready)?;
        self.record_submit(tag);
        Ok(ticket)
    }

    fn submit_copy(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        holders: &Holders,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        let buffer = match self.fault {
            Fault::CrashAfter { copies } if tag.bucket >= copies => {
                self.inner.abort_handle().abort("killed");
                buffer
            }
            Fault::CorruptCopies => Arc::new(CorruptingBuffer(buffer)),
            Fault::None | Fault::SpuriousFailure { .. } | Fault::CrashAfter { .. } => buffer,
        };
        let ticket = self.inner.submit_copy(buffer, holders, tag)?;
        self.record_submit(tag);
        Ok(ticket)
    }

    fn check(&self) -> Result<(), CollectiveError> {
        self.inner.check()
    }

    fn wait(&self, ticket: Ticket) -> Result<(), CollectiveError> {
        self.inner.wait(ticket)?;
        let in_flight = self.in_flight.fetch_sub(1, Ordering::Relaxed) - 1;
        let step = self.step.load(Ordering::Relaxed);
        if in_flight == 0 && self.fault == (Fault::SpuriousFailure { step }) {
            self.inner.abort_handle().abort("the cable was cut");
            return self.inner.check();
        }
        Ok(())
    }

    fn abort_handle(&self) -> AbortHandle {
        self.inner.abort_handle()
    }

    fn rank(&self) -> Rank {
        self.inner.rank()
    }

    fn world(&self) -> u32 {
        self.inner.world()
    }
}

/// A buffer that negates its first float after every access.
struct CorruptingBuffer(Arc<dyn SharedBuffer>);

impl SharedBuffer for CorruptingBuffer {
    fn dtype(&self) -> Dtype {
        self.0.dtype()
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn with_elements(&self, visit: &mut dyn FnMut(Elements<'_>)) {
        self.0.with_elements(&mut |elements| match elements {
            Elements::F32(values) => {
                visit(Elements::F32(&mut *values));
                values[0] = -values[0];
            }
            integers @ (Elements::I32(_) | Elements::I64(_)) => visit(integers),
        });
    }
}

/// Creates a group with one member per entry of `faults`.
fn group(faults: &[Fault]) -> Vec<Arc<dyn Collective>> {
    let collectives = InProcess::group(faults.len() as u32)
        .into_iter()
        .zip(faults);
    collectives
        .map(|(inner, fault)| {
            Arc::new(FaultyCollective {
                inner,
                fault: *fault,
                step: AtomicU64::new(0),
                in_flight: AtomicU64::new(0),
            }) as Arc<dyn Collective>
        })
        .collect()
}

/// Forms a group and runs `action` for each member on its own thread.
fn run_each<R: Send>(
    members: &mut [Member],
    faults: &[Fault],
    action: impl Fn(&mut Member, Arc<dyn Collective>) -> R + Sync,
) -> Vec<R> {
    std::thread::scope(|scope| {
        let action = &action;
        let threads: Vec<_> = members
            .iter_mut()
            .zip(group(faults))
            .map(|(member, group)| {
                scope.spawn(move || {
                    tch::set_num_threads(1);
                    action(member, group)
                })
            })
            .collect();
        let results = threads.into_iter().map(|thread| thread.join().unwrap());
        results.collect()
    })
}

fn handover(source: u32, receivers: &[u32]) -> Handover {
    Handover {
        generation: Generation(1),
        source: Rank(source),
        receivers: receivers.iter().copied().map(Rank).collect(),
    }
}

fn position(step: u64) -> TrainingPosition {
    TrainingPosition {
        step: StepIndex(step),
        phase: Phase::Train,
        generation_start: StepIndex(1),
    }
}

/// A training history that differs for each rank.
fn history(rank: Rank) -> History {
    History {
        epoch: EpochIndex(rank.0),
        loss: 0.25,
        accuracy: f64::from(rank.0),
        skipped_steps: vec![3, u64::from(rank.0)],
        epoch_skips: EpochSkips {
            samples: 9,
            skipped: rank.0.into(),
        },
        time: TimeAccount::default(),
        epoch_end: Some(EpochEnd {
            skipped: (rank.0 == 0).then_some(SkippedSamples {
                train: 1,
                train_samples: 2,
                test: 3,
                test_samples: 4,
                validation: 5,
                validation_samples: 6,
                is_lower_bound: true,
            }),
            step: StepIndex(1 + u64::from(rank.0)),
            counts: EvaluationCounts {
                samples: 10,
                correct: 7,
                loss: 0.5,
                metrics: vec![-0.5; METRIC_COUNT],
            },
            validation: (rank.0 == 0).then_some(EvaluationCounts {
                samples: 5,
                correct: 4,
                loss: 0.25,
                metrics: vec![0.25; METRIC_COUNT],
            }),
            sums: EpochSums {
                epoch: EpochIndex(rank.0),
                samples: SAMPLES.into(),
                hash_sum: u64::MAX,
            },
        }),
    }
}

/// Runs a handover on all members. On success, the receivers are at the source's step.
fn hand_over_all(
    members: &mut [Member],
    faults: &[Fault],
    plan: &Handover,
) -> Vec<Result<StateInfo, HandoverError>> {
    run_each(members, faults, |member, group| {
        let own_state = StateInfo {
            position: position(member.step),
            state_digest: member.engine.trainer.state_digest(),
            history: history(group.rank()),
        };
        let outcome = hand_over(&*group, plan, &mut member.engine, &own_state)?;
        member.step = outcome.position.step.0;
        Ok(outcome)
    })
}

#[test]
fn member_that_alone_completed_a_step_hands_its_state_to_the_others() {
    let fixture = Fixture::new();
    let expected = fixture.trained_member(STEPS).state();
    for ahead_rank in 0..3 {
        let mut members: Vec<_> = (0..3).map(|_| fixture.member(SEED)).collect();
        let mut faults = [Fault::SpuriousFailure { step: FAILING_STEP }; 3];
        faults[ahead_rank] = Fault::None;
        let results = run_each(&mut members, &faults, |member, group| {
            fixture.train(member, group, STEPS)
        });
        assert!(results.iter().all(Result::is_err));
        for (member, rank) in members.iter().zip(0..) {
            let steps = FAILING_STEP + u64::from(rank == ahead_rank);
            assert_eq!(member.step, steps, "rank {rank}, {ahead_rank} is ahead");
            assert_eq!(member.state(), fixture.trained_member(steps).state());
        }
        let behind_ranks: Vec<u32> = (0..3).filter(|rank| *rank as usize != ahead_rank).collect();
        let plan = handover(ahead_rank as u32, &behind_ranks);
        for outcome in hand_over_all(&mut members, &[Fault::None; 3], &plan) {
            let outcome = outcome.unwrap();
            assert_eq!(outcome.position, position(FAILING_STEP + 1));
            assert_eq!(outcome.history, history(plan.source));
        }
        let results = run_each(&mut members, &[Fault::None; 3], |member, group| {
            fixture.train(member, group, STEPS)
        });
        for (member, result) in members.iter().zip(results) {
            result.unwrap();
            assert_eq!(member.state(), expected);
        }
    }
}

#[test]
fn receivers_stay_intact_when_the_source_crashes_and_another_takes_over() {
    let fixture = Fixture::new();
    let mut members = vec![
        fixture.trained_member(FAILING_STEP),
        fixture.member(SEED + 1),
        fixture.member(SEED + 2),
    ];
    let before: Vec<_> = members.iter().map(Member::state).collect();
    for copies in 0..3 {
        let faults = [Fault::CrashAfter { copies }, Fault::None, Fault::None];
        let plan = handover(0, &[1, 2]);
        let results = hand_over_all(&mut members, &faults, &plan);
        assert!(results.iter().all(Result::is_err), "{results:?}");
        for (member, before) in members.iter().zip(&before) {
            assert_eq!(member.state(), *before, "{copies} parts were begun");
        }
    }
    members[0] = fixture.member(SEED + 3);
    members.push(fixture.trained_member(FAILING_STEP));
    let plan = handover(3, &[0, 1, 2]);
    for outcome in hand_over_all(&mut members, &[Fault::None; 4], &plan) {
        outcome.unwrap();
    }
    assert!(members.iter().all(|member| member.state() == before[0]));
}

#[test]
fn several_holders_hand_the_same_state_to_interleaved_receivers() {
    let fixture = Fixture::new();
    let mut members: Vec<_> = (0..5)
        .map(|rank| match rank {
            1 | 3 => fixture.trained_member(FAILING_STEP),
            _ => fixture.member(SEED + rank),
        })
        .collect();
    let expected = members[1].state();
    let plan = handover(1, &[0, 2, 4]);
    let results = hand_over_all(&mut members, &[Fault::None; 5], &plan);
    let digests: Vec<_> = results
        .into_iter()
        .map(|outcome| outcome.unwrap().state_digest)
        .collect();
    assert!(digests.iter().all(|digest| *digest == digests[0]));
    assert!(members.iter().all(|member| member.state() == expected));
}

#[test]
fn joiner_receives_the_custom_metrics() {
    let mut fixture = Fixture::new();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("net.graph");
    convoy_network::example::write(&path, [1, 12, 12], CLASSES).unwrap();
    fixture.model = ModelSpec::from_file(path, CLASSES);
    let mut members = [
        fixture.trained_member(FAILING_STEP),
        fixture.member(SEED + 1),
    ];
    for source in [0, 1] {
        let plan = handover(source, &[1 - source]);
        for received in hand_over_all(&mut members, &[Fault::None; 2], &plan) {
            let received = received.unwrap().history;
            assert_eq!(received, history(Rank(source)));
            let epoch_end = received.epoch_end.unwrap();
            let expected = [0.25, -0.5][source as usize];
            assert_eq!(epoch_end.ranking_counts().metrics, [expected; 2]);
        }
    }
}

#[test]
fn joiner_of_an_early_stopping_job_receives_the_best_evaluation() {
    let fixture = Fixture::new();
    let plan = handover(0, &[1]);
    let mut members = [
        fixture.trained_member(FAILING_STEP),
        fixture.member(SEED + 1),
    ];
    for member in &mut members {
        member.engine.trainer.track_best_evaluation();
    }
    members[0].engine.trainer.record_evaluation(7);
    members[0].engine.trainer.record_evaluation(5);
    for outcome in hand_over_all(&mut members, &[Fault::None; 2], &plan) {
        outcome.unwrap();
    }
    let best = members.map(|member| member.engine.trainer.best_evaluation());
    assert_eq!((best[0].score, best[0].evaluations_since), (7, 1));
    assert_eq!(best[1], best[0]);
}

#[test]
fn handover_fails_if_the_holders_disagree() {
    let fixture = Fixture::new();
    let mut members = vec![
        fixture.trained_member(FAILING_STEP),
        fixture.trained_member(FAILING_STEP - 1),
        fixture.member(SEED),
    ];
    let before: Vec<_> = members.iter().map(Member::state).collect();
    let plan = handover(0, &[2]);
    for result in hand_over_all(&mut members, &[Fault::None; 3], &plan) {
        let error = result.unwrap_err();
        assert!(
            matches!(error, HandoverError::Disagreement { .. }),
            "{error}"
        );
    }
    for (member, before) in members.iter().zip(&before) {
        assert_eq!(member.state(), *before);
    }
}

#[test]
fn state_corrupted_in_transit_is_rejected() {
    let fixture = Fixture::new();
    let mut members = vec![
        fixture.trained_member(FAILING_STEP),
        fixture.member(SEED + 1),
    ];
    let before = members[1].state();
    let plan = handover(0, &[1]);
    let results = hand_over_all(&mut members, &[Fault::None, Fault::CorruptCopies], &plan);
    let error = results[1].as_ref().unwrap_err();
    assert!(
        matches!(error, HandoverError::DigestMismatch { .. }),
        "{error}"
    );
    assert_eq!(members[1].state(), before);
}
