//! Moments of a re-form that only a group that the test controls comes to for sure: a member that finished a step which others saw
//! fail, and a member that dies while it hands its state over.
#![expect(clippy::unwrap_used, reason = "a test that can not go on should panic")]

#[path = "../src/replica/announcement.rs"]
mod announcement;
#[expect(dead_code, reason = "only what a handover carries is used")]
#[path = "../src/replica/epoch_end.rs"]
mod epoch_end;
#[path = "../src/replica/handover.rs"]
mod handover;
#[path = "../src/replica/reducer.rs"]
mod reducer;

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
use convoy_membership::TrainingPosition;
use convoy_torch::DeviceType;
use convoy_training::{
    EvaluationCounts, LossFunction, ReduceTag, Trainer, TrainerSpec, TrainingError, layout,
};
use epoch_end::{EpochEnd, EpochSkips};
use handover::{Handover, HandoverError, History, Holding, hand_over};
use reducer::GroupReducer;

const SEED: u64 = 31;
const CLASSES: u32 = 4;
const SAMPLES: u32 = 203;
const GLOBAL_BATCH: u64 = 41;
/// Neither 2 nor 3 members have equally many.
const DATA_SHARDS: u32 = 5;
/// The step that not everyone finishes.
const FATAL: u64 = 2;
const STEPS: u64 = 5;

/// Data, and how it is cut.
struct Bench {
    data: DataSpec,
    splits: Splits,
    plan: EpochPlan,
    model: ModelSpec,
    _folder: tempfile::TempDir,
}

impl Bench {
    fn new() -> Self {
        // As in the members' threads: with two, gradients have other bits.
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
            memory: convoy_training::MemorySpec::default(),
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
        Member {
            trainer: self.trainer(seed),
            step: 0,
        }
    }

    /// A member that trained so many steps alone.
    fn ahead(&self, steps: u64) -> Member {
        let mut member = self.member(SEED);
        let alone = group(&[Fate::None]).remove(0);
        self.train(&mut member, alone, steps).unwrap();
        member
    }

    /// Trains as a member of `group` until `steps` are complete or it breaks.
    fn train(
        &self,
        member: &mut Member,
        group: Arc<dyn Collective>,
        steps: u64,
    ) -> Result<(), TrainingError> {
        let owned = owned_shards(DATA_SHARDS, group.world(), group.rank());
        let train = Arc::clone(&self.splits.train);
        let DataSpec {
            mean, std, augment, ..
        } = &self.data;
        let transform = Transform::training(train.shape(), mean, std, augment, SEED)
            .unwrap()
            .with_layout(layout(MemoryFormat::ChannelsLast));
        let epochs = EpochIndex(0)..EpochIndex(1);
        let requests = training_requests(&self.plan, epochs, &owned, StepIndex(member.step));
        let order = SampleOrdering::Shuffled { seed: SEED };
        let mut batches = Pipeline::start(train, transform, order, requests, 1, 6).unwrap();
        let reducer = GroupReducer::new(group, member.trainer.reductions());
        member.trainer.connect(Arc::new(reducer));
        while member.step < steps {
            let batch = self.plan.batch(member.step);
            let tag = ReduceTag {
                generation: Generation(1),
                step: StepIndex(member.step),
                phase: Phase::Train,
            };
            let samples = batch.end - batch.start;
            let stepped = member.trainer.step(tag, owned.len(), samples, &mut batches);
            if let Err(error) = stepped {
                member.trainer.disconnect();
                return Err(error);
            }
            member.step += 1;
        }
        member.trainer.disconnect();
        Ok(())
    }
}

/// A trainer and its completed steps.
struct Member {
    trainer: Trainer,
    step: u64,
}

impl Member {
    fn state(&self) -> StateDigest {
        self.trainer.state_digest()
    }
}

/// What happens to a member in its group.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    None,
    /// Everything of this step is reduced, but to this member its last reduction seems broken.
    Misled {
        step: u64,
    },
    /// It leaves when it has begun to copy so many parts of the state.
    DiesAfter {
        copies: u32,
    },
    /// A bit of what it receives is another one.
    Garbles,
}

/// A place in a group, with its fate.
struct Seat {
    inner: InProcess,
    fate: Fate,
    /// The newest submitted operation's.
    step: AtomicU64,
    /// Submitted and not waited for.
    open: AtomicU64,
}

impl Seat {
    fn submitted(&self, tag: OpTag) {
        self.step.store(tag.step, Ordering::Relaxed);
        self.open.fetch_add(1, Ordering::Relaxed);
    }
}

impl Collective for Seat {
    fn submit(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        op: ReduceOp,
        tag: OpTag,
        ready: ReadyEvent,
    ) -> Result<Ticket, CollectiveError> {
        let ticket = self.inner.submit(buffer, op, tag, ready)?;
        self.submitted(tag);
        Ok(ticket)
    }

    fn submit_copy(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        holders: &Holders,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        let buffer = match self.fate {
            Fate::DiesAfter { copies } if tag.bucket >= copies => {
                self.inner.abort_handle().abort("killed");
                buffer
            }
            Fate::Garbles => Arc::new(Garbled(buffer)),
            Fate::None | Fate::Misled { .. } | Fate::DiesAfter { .. } => buffer,
        };
        let ticket = self.inner.submit_copy(buffer, holders, tag)?;
        self.submitted(tag);
        Ok(ticket)
    }

    fn check(&self) -> Result<(), CollectiveError> {
        self.inner.check()
    }

    fn wait(&self, ticket: Ticket) -> Result<(), CollectiveError> {
        self.inner.wait(ticket)?;
        let open = self.open.fetch_sub(1, Ordering::Relaxed) - 1;
        let step = self.step.load(Ordering::Relaxed);
        if open == 0 && self.fate == (Fate::Misled { step }) {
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

/// Memory that does not keep what is written to it.
struct Garbled(Arc<dyn SharedBuffer>);

impl SharedBuffer for Garbled {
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

/// A group whose members have these fates.
fn group(fates: &[Fate]) -> Vec<Arc<dyn Collective>> {
    let places = InProcess::group(fates.len() as u32).into_iter().zip(fates);
    places
        .map(|(inner, fate)| {
            Arc::new(Seat {
                inner,
                fate: *fate,
                step: AtomicU64::new(0),
                open: AtomicU64::new(0),
            }) as Arc<dyn Collective>
        })
        .collect()
}

/// Each member on a thread of its own.
fn each<R: Send>(
    members: &mut [Member],
    fates: &[Fate],
    act: impl Fn(&mut Member, Arc<dyn Collective>) -> R + Sync,
) -> Vec<R> {
    std::thread::scope(|scope| {
        let act = &act;
        let threads: Vec<_> = members
            .iter_mut()
            .zip(group(fates))
            .map(|(member, group)| {
                scope.spawn(move || {
                    tch::set_num_threads(1);
                    act(member, group)
                })
            })
            .collect();
        let ends = threads.into_iter().map(|thread| thread.join().unwrap());
        ends.collect()
    })
}

fn handover(source: u32, receivers: &[u32]) -> Handover {
    Handover {
        generation: Generation(1),
        source: Rank(source),
        receivers: receivers.iter().copied().map(Rank).collect(),
        metric_count: 0,
        has_skipped_samples: true,
    }
}

fn place(step: u64) -> TrainingPosition {
    TrainingPosition {
        step: StepIndex(step),
        phase: Phase::Train,
        generation_start: StepIndex(1),
    }
}

/// What the member of this rank has seen, of a network with so many metrics of its own.
fn history(rank: Rank, metrics: usize) -> History {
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
                metrics: vec![-0.5; metrics],
            },
            validation: (rank.0 == 0).then_some(EvaluationCounts {
                samples: 5,
                correct: 4,
                loss: 0.25,
                metrics: vec![0.25; metrics],
            }),
            sums: EpochSums {
                epoch: EpochIndex(rank.0),
                samples: SAMPLES.into(),
                hash_sum: u64::MAX,
            },
        }),
    }
}

/// All take part in a handover; receivers stand at the source's step then.
fn hand_over_all(
    members: &mut [Member],
    fates: &[Fate],
    plan: &Handover,
) -> Vec<Result<Holding, HandoverError>> {
    each(members, fates, |member, group| {
        let own = Holding {
            place: place(member.step),
            state_digest: member.trainer.state_digest(),
            history: history(group.rank(), plan.metric_count.min(2)),
        };
        let handed = hand_over(&*group, plan, &mut member.trainer, &own)?;
        member.step = handed.place.step.0;
        Ok(handed)
    })
}

#[test]
fn member_that_finished_a_step_which_others_saw_fail_is_ahead_and_hands_it_over() {
    let bench = Bench::new();
    let expected = bench.ahead(STEPS).state();
    for ahead in 0..3 {
        let mut members: Vec<_> = (0..3).map(|_| bench.member(SEED)).collect();
        let mut fates = [Fate::Misled { step: FATAL }; 3];
        fates[ahead] = Fate::None;
        let ends = each(&mut members, &fates, |member, group| {
            bench.train(member, group, STEPS)
        });
        assert!(ends.iter().all(Result::is_err));
        for (member, rank) in members.iter().zip(0..) {
            let steps = FATAL + u64::from(rank == ahead);
            assert_eq!(member.step, steps, "rank {rank}, {ahead} is ahead");
            assert_eq!(member.state(), bench.ahead(steps).state());
        }
        let behind: Vec<u32> = (0..3).filter(|rank| *rank as usize != ahead).collect();
        let plan = handover(ahead as u32, &behind);
        for handed in hand_over_all(&mut members, &[Fate::None; 3], &plan) {
            let handed = handed.unwrap();
            assert_eq!(handed.place, place(FATAL + 1));
            assert_eq!(handed.history, history(plan.source, 0));
        }
        let ends = each(&mut members, &[Fate::None; 3], |member, group| {
            bench.train(member, group, STEPS)
        });
        for (member, end) in members.iter().zip(ends) {
            end.unwrap();
            assert_eq!(member.state(), expected);
        }
    }
}

#[test]
fn receivers_are_whole_after_their_source_died_halfway_and_another_takes_over() {
    let bench = Bench::new();
    let mut members = vec![
        bench.ahead(FATAL),
        bench.member(SEED + 1),
        bench.member(SEED + 2),
    ];
    let before: Vec<_> = members.iter().map(Member::state).collect();
    for copies in 0..3 {
        let fates = [Fate::DiesAfter { copies }, Fate::None, Fate::None];
        let plan = handover(0, &[1, 2]);
        let ends = hand_over_all(&mut members, &fates, &plan);
        assert!(ends.iter().all(Result::is_err), "{ends:?}");
        for (member, before) in members.iter().zip(&before) {
            assert_eq!(member.state(), *before, "{copies} parts were begun");
        }
    }
    members[0] = bench.member(SEED + 3);
    members.push(bench.ahead(FATAL));
    let plan = handover(3, &[0, 1, 2]);
    for handed in hand_over_all(&mut members, &[Fate::None; 4], &plan) {
        handed.unwrap();
    }
    assert!(members.iter().all(|member| member.state() == before[0]));
}

#[test]
fn several_holders_hand_the_same_state_to_those_between_them() {
    let bench = Bench::new();
    let mut members: Vec<_> = (0..5)
        .map(|rank| match rank {
            1 | 3 => bench.ahead(FATAL),
            _ => bench.member(SEED + rank),
        })
        .collect();
    let expected = members[1].state();
    let plan = handover(1, &[0, 2, 4]);
    let handed = hand_over_all(&mut members, &[Fate::None; 5], &plan);
    let digests: Vec<_> = handed
        .into_iter()
        .map(|h| h.unwrap().state_digest)
        .collect();
    assert!(digests.iter().all(|digest| *digest == digests[0]));
    assert!(members.iter().all(|member| member.state() == expected));
}

#[test]
fn newcomer_learns_the_metrics_of_the_networks_own() {
    let mut bench = Bench::new();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("net.graph");
    convoy_network::example::write(&path, [1, 12, 12], CLASSES).unwrap();
    bench.model = ModelSpec::from_file(path, CLASSES);
    let mut members = [bench.ahead(FATAL), bench.member(SEED + 1)];
    for source in [0, 1] {
        let plan = Handover {
            // The evaluation lacks one, as after an upgrade.
            metric_count: 3,
            ..handover(source, &[1 - source])
        };
        for handed in hand_over_all(&mut members, &[Fate::None; 2], &plan) {
            let handed = handed.unwrap().history;
            assert_eq!(handed, history(Rank(source), 2));
            let end = handed.epoch_end.unwrap();
            let expected = [0.25, -0.5][source as usize];
            assert_eq!(end.decisive().metrics, [expected; 2]);
        }
    }
}

#[test]
fn newcomer_to_a_job_that_may_end_early_learns_the_best_evaluation() {
    let bench = Bench::new();
    let mut members = [bench.ahead(FATAL), bench.member(SEED + 1)];
    for member in &mut members {
        member.trainer.track_best_evaluation();
    }
    members[0].trainer.record_evaluation(7);
    members[0].trainer.record_evaluation(5);
    for handed in hand_over_all(&mut members, &[Fate::None; 2], &handover(0, &[1])) {
        handed.unwrap();
    }
    let best = members.map(|member| member.trainer.best_evaluation());
    assert_eq!((best[0].score, best[0].evaluations_since), (7, 1));
    assert_eq!(best[1], best[0]);
}

#[test]
fn holders_that_differ_hand_nothing_over() {
    let bench = Bench::new();
    let mut members = vec![
        bench.ahead(FATAL),
        bench.ahead(FATAL - 1),
        bench.member(SEED),
    ];
    let before: Vec<_> = members.iter().map(Member::state).collect();
    let plan = handover(0, &[2]);
    for end in hand_over_all(&mut members, &[Fate::None; 3], &plan) {
        let error = end.unwrap_err();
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
fn state_that_was_damaged_on_its_way_is_not_taken() {
    let bench = Bench::new();
    let mut members = vec![bench.ahead(FATAL), bench.member(SEED + 1)];
    let before = members[1].state();
    let plan = handover(0, &[1]);
    let ends = hand_over_all(&mut members, &[Fate::None, Fate::Garbles], &plan);
    let error = ends[1].as_ref().unwrap_err();
    assert!(matches!(error, HandoverError::Damaged { .. }), "{error}");
    assert_eq!(members[1].state(), before);
}
