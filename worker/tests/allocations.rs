//! Checks that a training step doesn't use Rust's allocator on any thread: training, communication
//! or batch preparation. (libtorch's tensors come from the C allocator.) The count is process-wide,
//! so this must be the only test in its binary.
#![expect(clippy::unwrap_used, reason = "a test that can not go on should panic")]

use std::alloc::System;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use convoy_collective::{AbortHandle, Identity, Peer, Peers, RingListener, TcpRing};
use convoy_common::ids::{
    Attempt, EpochIndex, Generation, Incarnation, JobId, Phase, Rank, ShardIndex, StepIndex,
};
use convoy_common::partition::{EpochPlan, owned_shards};
use convoy_common::schedule::{Curve, Schedule};
use convoy_common::spec::{
    AugmentSpec, DataSpec, MemoryFormat, ModelName, ModelSpec, OptimizerName, OptimizerSpec,
    Precision, Reproducibility,
};
use convoy_data::synthetic::write_idx_dataset;
use convoy_data::{Pipeline, SampleOrdering, Splits, Transform, training_requests};
use convoy_engine::GroupReducer;
use convoy_graph::shared_reductions;
use convoy_graph_training::{LossFunction, Trainer, TrainerSpec, layout};
use convoy_step::reduce::ReduceTag;
use convoy_torch::DeviceType;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, Stats, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const SEED: u64 = 11;
const WORLD_SIZE: u32 = 2;
const CLASSES: u32 = 4;
/// Neither size is a multiple of `DATA_SHARDS`, so micro-batches differ in size.
const SAMPLES: u32 = 203;
const GLOBAL_BATCH: u64 = 41;
const DATA_SHARDS: u32 = 4;
/// A little more than one epoch.
const WARMUP_STEPS: u64 = 8;
const STEPS: u64 = 24;
const EPOCHS: u32 = 8;
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn step_allocates_nothing_once_it_is_warm() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("net.graph");
    convoy_network::example::write(&path, [1, 12, 12], CLASSES).unwrap();
    let models = [
        ModelSpec::new(ModelName::SmallCnn, CLASSES),
        ModelSpec::from_file(path, CLASSES),
    ];
    for model in models {
        for reproducibility in [Reproducibility::Fast, Reproducibility::Bitwise] {
            assert_no_allocations(&model, reproducibility);
        }
    }
}

fn assert_no_allocations(model: &ModelSpec, reproducibility: Reproducibility) {
    let folder = tempfile::tempdir().unwrap();
    let files = write_idx_dataset(folder.path(), SAMPLES, 10, 12, CLASSES, SEED).unwrap();
    let data = files.data_spec();
    let listeners: Vec<_> = (0..WORLD_SIZE).map(|_| listener()).collect();
    let addresses: Vec<_> = listeners.iter().map(RingListener::local_addr).collect();
    let barrier = Barrier::new(WORLD_SIZE as usize);
    let stats = std::thread::scope(|scope| {
        let members: Vec<_> = (0..WORLD_SIZE)
            .zip(&listeners)
            .map(|(rank, listener)| {
                let (data, addresses, barrier) = (&data, &addresses, &barrier);
                scope.spawn(move || {
                    let splits = convoy_data::open(data, Some(CLASSES)).unwrap();
                    let spec = trainer_spec(model, &splits, reproducibility);
                    run_member(rank, listener, addresses, (data, &splits), spec, barrier)
                })
            })
            .collect();
        let stats = members.into_iter().map(|member| member.join().unwrap());
        stats.collect::<Vec<_>>()
    });
    assert_eq!(
        (stats[0].allocations, stats[0].reallocations),
        (0, 0),
        "{} bytes in {STEPS} steps, {model:?}, {reproducibility:?}",
        stats[0].bytes_allocated
    );
}

fn run_member(
    rank: u32,
    listener: &RingListener,
    addresses: &[SocketAddr],
    (data, splits): (&DataSpec, &Splits),
    spec: TrainerSpec,
    barrier: &Barrier,
) -> Stats {
    tch::set_num_threads(1);
    let mut trainer = Trainer::new(spec).unwrap();
    let ring = ring(rank, listener, addresses);
    let reducer = GroupReducer::new(Arc::new(ring), shared_reductions(&trainer));
    trainer.connect(Arc::new(reducer));
    let plan = EpochPlan::new(u64::from(SAMPLES), GLOBAL_BATCH, DATA_SHARDS).unwrap();
    let shards = owned_shards(DATA_SHARDS, WORLD_SIZE, Rank(rank));
    let mut batches = pipeline(data, splits, &plan, &shards);
    let mut train = |steps: std::ops::Range<u64>| {
        for step in steps {
            let batch = plan.batch(step % plan.steps());
            let size = batch.end - batch.start;
            trainer
                .step(tag(step), shards.len(), size, &mut batches)
                .unwrap();
        }
    };
    train(0..WARMUP_STEPS);
    // The barriers keep the other member's setup and teardown out of the count.
    barrier.wait();
    let region = Region::new(ALLOCATOR);
    train(WARMUP_STEPS..WARMUP_STEPS + STEPS);
    let stats = region.change();
    barrier.wait();
    stats
}

fn tag(step: u64) -> ReduceTag {
    ReduceTag {
        generation: Generation(1),
        step: StepIndex(step),
        phase: Phase::Train,
    }
}

fn trainer_spec(
    model: &ModelSpec,
    splits: &Splits,
    reproducibility: Reproducibility,
) -> TrainerSpec {
    let optimizer = OptimizerSpec {
        momentum: 0.9,
        nesterov: true,
        weight_decay: 5e-4,
        decay_norm_and_bias: false,
        clip_norm: Some(1.0),
        ema_decay: Some(0.99),
        ..OptimizerSpec::new(OptimizerName::Sgd, 0.05)
    };
    TrainerSpec {
        device_type: DeviceType::Cpu,
        augment: AugmentSpec::default(),
        model: model.clone(),
        shape: splits.train.shape(),
        seed: SEED,
        precision: Precision::F32,
        reproducibility,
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
    }
}

fn pipeline(data: &DataSpec, splits: &Splits, plan: &EpochPlan, shards: &[ShardIndex]) -> Pipeline {
    let train = Arc::clone(&splits.train);
    let (mean, std, augment) = (&data.mean, &data.std, &data.augment);
    let transform = Transform::training(train.shape(), mean, std, augment, SEED)
        .unwrap()
        .with_layout(layout(MemoryFormat::ChannelsLast));
    let epochs = EpochIndex(0)..EpochIndex(EPOCHS);
    let requests = training_requests(plan, epochs, shards, StepIndex(0));
    let ordering = SampleOrdering::Shuffled { seed: SEED };
    Pipeline::start(train, transform, ordering, requests, 1, 6).unwrap()
}

fn listener() -> RingListener {
    RingListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap()
}

fn ring(rank: u32, listener: &RingListener, addresses: &[SocketAddr]) -> TcpRing {
    let peer = |rank: u32| Peer {
        rank: Rank(rank),
        address: addresses[rank as usize],
        incarnation: Incarnation(u64::from(rank) + 1),
        is_encrypted: false,
    };
    let identity = Identity {
        job: JobId::try_from("allocations-1".to_owned()).unwrap(),
        attempt: Attempt {
            term: 1,
            counter: 1,
        },
        rank: Rank(rank),
        world: WORLD_SIZE,
        incarnation: Incarnation(u64::from(rank) + 1),
    };
    let peers = Peers {
        next: peer((rank + 1) % WORLD_SIZE),
        previous: peer((rank + WORLD_SIZE - 1) % WORLD_SIZE),
        shortcuts: Vec::new(),
    };
    TcpRing::connect(listener, identity, &peers, TIMEOUT, AbortHandle::new()).unwrap()
}
