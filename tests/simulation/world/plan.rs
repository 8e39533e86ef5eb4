//! The plan of a simulation run: cluster shape, job, latencies and enabled faults. It is generated
//! from the seed up front, so that runs differ in character.

mod mutation;

use std::time::Duration;

use convoy_common::inputs::Digest;
use convoy_coordinator::Timings;
use harness::random::Random;

pub(crate) use self::mutation::Mutation;
use super::coordinators::plan::{CoordinatorsPlan, MIN_FAULT_PERIOD_US, plan_variants};

/// A fault injected while the job runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    KillWorker,
    KillSeveral,
    KillAllWorkers,
    KillJoiner,
    /// A worker is paused, possibly beyond its timeout.
    Pause,
    DropSession,
    KillAgent,
    /// Like `KillAgent`, for a node on which a worker is starting.
    KillStartingNode,
    /// Two nodes can't reach each other.
    CutNodes,
    /// A node and some coordinators can't reach each other.
    CutCoordinators,
    CrashLeader,
    /// The leader is isolated from the other coordinators without knowing it.
    CutLeader,
    /// Leadership is transferred while the leader is alive.
    ReplaceLeader,
    DamageCheckpoint,
    /// A node is drained temporarily.
    DrainNode,
    /// An agent shuts down gracefully, once its jobs can continue without its workers.
    ShutDownAgent,
    /// A worker's training thread hangs while its heartbeats continue.
    Hang,
    /// Its owner scales the job, or it shrinks or pauses for another job that then goes away.
    Resize,
}

/// 100 ms to recover from a lost worker, plus one step.
const MAX_RECOVERY_US: u64 = 120_000;

/// Share of jobs that use per-node disks, if the cluster version supports them.
const OWN_DISKS_PERMILLE: u64 = 500;

const FAULTS: [Fault; 16] = [
    Fault::KillWorker,
    Fault::KillSeveral,
    Fault::KillAllWorkers,
    Fault::KillJoiner,
    Fault::Pause,
    Fault::DropSession,
    Fault::KillAgent,
    Fault::CutNodes,
    Fault::CutCoordinators,
    Fault::CrashLeader,
    Fault::CutLeader,
    Fault::ReplaceLeader,
    Fault::DamageCheckpoint,
    Fault::DrainNode,
    Fault::ShutDownAgent,
    Fault::Hang,
];

/// Digest of the main job's uploaded data.
pub(crate) const UPLOAD: Digest = Digest([0xaa; 32]);
/// Digest of the waiting job's uploaded data.
pub(crate) const WAITING_UPLOAD: Digest = Digest([0xbb; 32]);

/// How the job's data get to its nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InputsPlan {
    /// If false, a node pins the data that it finds locally.
    pub(crate) is_uploaded: bool,
    /// Half-second ticks needed to read or fetch an input.
    pub(crate) ticks: u64,
    /// Probability per tick that staging stalls.
    pub(crate) stall_permille: u64,
    /// How long after submission faults are injected even though the job is not training yet.
    pub(crate) staging_faults_us: u64,
    /// Whether a second job with uploaded data stays queued forever.
    pub(crate) has_waiting_job: bool,
}

/// What makes workers report a much longer time for a data shard throughout a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slowness {
    /// Running on this node.
    Node(u64),
    /// Owning this data shard, so that no replacement helps.
    Shard(u32),
}

/// A step in which workers hang while their heartbeats continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HangingStep {
    pub(crate) completed_steps: u64,
    /// In how many generations it hangs; `None` for all.
    pub(crate) generations: Option<usize>,
    /// Only the owner of data shard 0 hangs, as on one bad sample. Otherwise all workers do.
    pub(crate) is_in_one_shard: bool,
}

/// All parameters of a run that are fixed before it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) mutation: Option<Mutation>,
    pub(crate) coordinators: CoordinatorsPlan,
    /// If false, only coordinators and clients are simulated.
    pub(crate) has_job: bool,
    pub(crate) workers: u32,
    pub(crate) spares: u32,
    pub(crate) slowness: Option<Slowness>,
    pub(crate) hanging_step: Option<HangingStep>,
    /// The workers of this node support no spares, like those of most scripts.
    pub(crate) node_without_spares: Option<u64>,
    pub(crate) nodes: u64,
    /// Slots per node.
    pub(crate) slots: u32,
    /// Each node keeps checkpoints on a disk of its own; else they share a folder.
    pub(crate) has_own_disks: bool,
    /// How many times a node's disk is replaced by an empty one.
    pub(crate) replaced_disks: u64,
    /// A node whose agent exits may return as a machine with different numerics.
    pub(crate) has_mixed_hardware: bool,
    /// If `None`, agents have no input store.
    pub(crate) inputs: Option<InputsPlan>,
    pub(crate) data_shards: u32,
    /// Size of the training split.
    pub(crate) samples: u64,
    pub(crate) global_batch: u64,
    pub(crate) epochs: u32,
    /// Evaluations without improvement before early stopping.
    pub(crate) patience: Option<u32>,
    /// The steps after which the job's script stops it, unless it ends before.
    pub(crate) script_stop: Option<u64>,
    pub(crate) checkpoint_every_steps: Option<u32>,
    pub(crate) checkpoint_every_epochs: u32,
    pub(crate) checkpoint_every_us: Option<u64>,
    /// Models float rounding: results depend on attempt and rank, so repeating a step gives a
    /// different state.
    pub(crate) has_rounding: bool,
    /// Reductions in each step. A script with ranks has several, with an update after each.
    pub(crate) step_reductions: u32,
    /// Some workers are much slower than others, and own fewer data shards.
    pub(crate) has_stragglers: bool,
    /// Maximum duration of a step.
    pub(crate) step_us: u64,
    /// Maximum skew between members in completing a reduction or noticing its failure.
    pub(crate) reduce_us: u64,
    /// Maximum time to write a slice, read a checkpoint or hand over a state.
    pub(crate) transfer_us: u64,
    /// Maximum message delay.
    pub(crate) message_us: u64,
    /// How long faults happen.
    pub(crate) fault_period_us: u64,
    /// The faults to pick from. Shrinking sets entries to `None`, so that the others keep their
    /// timing.
    pub(crate) faults: Vec<Option<Fault>>,
    /// Mean time between faults.
    pub(crate) fault_every_us: u64,
    /// Probability of an extra fault while a generation forms or a state is handed over.
    pub(crate) targeted_fault_permille: u64,
    /// The job waits while it has fewer workers than this.
    pub(crate) min_workers: u32,
    /// Time from submission until the owner cancels the job, if ever.
    pub(crate) cancelled_after_us: Option<u64>,
    /// Time allowed from a member's death to the survivors' next step. `None` if other faults can
    /// delay them too.
    pub(crate) max_recovery_us: Option<u64>,
}

impl Plan {
    pub(crate) fn generate(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x706c_616e);
        let random = &mut random;
        let workers = random.between(1, 4) as u32;
        let nodes = random.between(1, 3);
        // Sometimes leave a spare slot for a replacement worker.
        let slots = u64::from(workers).div_ceil(nodes) + random.below(2);
        let data_shards = workers + random.below(3) as u32;
        let steps = random.between(2, 8);
        let global_batch = u64::from(data_shards) * random.between(3, 5);
        let faults = FAULTS.into_iter().filter(|_| random.chance(350));
        let faults = faults.map(Some).collect();
        let coordinators = CoordinatorsPlan::generate_for_job(&mut Random::new(seed ^ 0x006c_6f67));
        Self {
            seed,
            mutation: None,
            coordinators,
            has_job: true,
            workers,
            spares: 0,
            slowness: None,
            hanging_step: None,
            node_without_spares: None,
            nodes,
            slots: slots as u32,
            has_own_disks: Random::new(seed ^ 0x6469_736b).chance(OWN_DISKS_PERMILLE),
            replaced_disks: 0,
            has_mixed_hardware: false,
            inputs: None,
            data_shards,
            samples: steps * global_batch - random.below(steps),
            global_batch,
            epochs: random.between(1, 4) as u32,
            patience: {
                let mut random = Random::new(seed ^ 0x7061_7469);
                random.chance(300).then(|| random.between(1, 2) as u32)
            },
            script_stop: draw_script_stop(seed, steps),
            checkpoint_every_steps: random.chance(600).then_some(random.between(1, 5) as u32),
            checkpoint_every_us: None,
            has_rounding: random.chance(400),
            step_reductions: 1,
            has_stragglers: random.chance(300),
            step_us: random.pick(&[2_000, 20_000, 150_000, 500_000]),
            reduce_us: random.pick(&[100, 2_000, 10_000]),
            transfer_us: random.pick(&[500, 20_000, 200_000]),
            message_us: random.pick(&[300, 3_000, 40_000]),
            fault_period_us: random.between(500_000, 12_000_000),
            faults,
            fault_every_us: random.pick(&[50_000, 300_000, 1_500_000]),
            targeted_fault_permille: random.pick(&[0, 20, 150]),
            min_workers: random.between(1, u64::from(workers.min(2))) as u32,
            checkpoint_every_epochs: random.pick(&[1, 1, 2, 3]),
            cancelled_after_us: random.chance(50).then_some(random.below(5_000_000)),
            max_recovery_us: None,
        }
    }

    /// A long job on a fast network, where the only fault is killing workers one at a time.
    pub(crate) fn with_kills(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x6b69_6c6c);
        let steps = random.between(5, 40);
        Self {
            coordinators: CoordinatorsPlan::generate_fault_free(&mut random),
            workers: 4,
            nodes: 4,
            slots: 1,
            has_own_disks: false,
            data_shards: 4,
            global_batch: 16,
            samples: steps * 16,
            epochs: (600 / steps) as u32,
            patience: None,
            script_stop: None,
            checkpoint_every_steps: Some(random.between(3, 30) as u32),
            has_stragglers: random.chance(300),
            step_us: 20_000,
            reduce_us: 500,
            transfer_us: 10_000,
            message_us: 1_000,
            fault_period_us: 12_000_000,
            faults: vec![Some(Fault::KillWorker)],
            fault_every_us: 2_000_000,
            targeted_fault_permille: 40,
            min_workers: 1,
            cancelled_after_us: None,
            max_recovery_us: Some(MAX_RECOVERY_US),
            ..Self::generate(seed)
        }
    }

    /// A small job on spot machines, which are often lost before its replacements have joined.
    pub(crate) fn with_interrupted_starts(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x7370_6f74);
        let workers = random.between(1, 2) as u32;
        let mut faults = vec![Some(Fault::KillStartingNode); 5];
        faults.push(Some(Fault::KillAgent));
        Self {
            workers,
            nodes: u64::from(workers) + random.between(1, 4),
            samples: 160,
            epochs: 20,
            fault_period_us: 30_000_000,
            faults,
            fault_every_us: random.pick(&[50_000, 300_000]),
            max_recovery_us: None,
            ..Self::with_kills(seed)
        }
    }

    /// The usual faults, plus replacement of nodes by two kinds of hardware.
    pub(crate) fn with_mixed_hardware(seed: u64) -> Self {
        let mut plan = Self::generate(seed);
        plan.has_mixed_hardware = true;
        plan.faults
            .extend([Some(Fault::KillAgent), Some(Fault::ShutDownAgent)]);
        if plan.nodes < 3 || plan.has_own_disks {
            // Otherwise neither kind of hardware, or not the kind with the checkpoint, might have
            // enough slots.
            plan.min_workers = plan.min_workers.min(plan.slots);
        }
        plan
    }

    /// The usual faults, plus shrinking, pausing and growing the job.
    pub(crate) fn with_resizes(seed: u64) -> Self {
        let mut plan = Self::generate(seed);
        let resizes = plan.faults.len().max(1);
        plan.faults.extend(vec![Some(Fault::Resize); resizes]);
        plan
    }

    /// The usual faults and sometimes resizes, for a larger job with spares.
    pub(crate) fn with_spares(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x7370_6172);
        let mut plan = match random.chance(300) {
            true => Self::with_resizes(seed),
            false => Self::generate(seed),
        };
        plan.coordinators.members_every_us = None;
        plan.workers += random.below(3) as u32;
        plan.spares = random.between(1, 2) as u32;
        plan.nodes += 1;
        // Sometimes the spares find no slot.
        plan.slots = (plan.workers + random.below(4) as u32).div_ceil(plan.nodes as u32);
        plan.data_shards = plan.workers + random.pick(&[0, 0, 1, plan.workers]);
        plan.global_batch = 3 * u64::from(plan.data_shards);
        plan.samples = random.between(5, 12) * plan.global_batch;
        plan.step_us = random.pick(&[150_000, 500_000]);
        plan
    }

    /// The usual faults, sometimes with spares, for a job whose steps are those of a GAN.
    pub(crate) fn with_several_reductions(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x7261_6e6b);
        let mut plan = match random.chance(300) {
            true => Self::with_spares(seed),
            false => Self::generate(seed),
        };
        plan.step_reductions = random.between(2, 4) as u32;
        // A fault then often finds a reduction that only some members have completed.
        plan.step_us = 20_000;
        plan.reduce_us = 10_000;
        plan.fault_every_us = random.pick(&[50_000, 300_000]);
        plan
    }

    /// The usual faults, sometimes with resizes or spares, for a job that also saves by time.
    pub(crate) fn with_timed_checkpoints(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x7469_6d65);
        let generators: [fn(u64) -> Self; 3] =
            [Self::generate, Self::with_resizes, Self::with_spares];
        let mut plan = generators[random.below(3) as usize](seed);
        // From less than a step or a write, to several of them.
        plan.checkpoint_every_us = Some(random.pick(&[60_000, 240_000, 900_000]));
        plan.step_us = random.pick(&[150_000, 500_000]);
        plan.transfer_us = random.pick(&[20_000, 200_000, 600_000]);
        // Frequent checkpoints by steps would keep the timer from running out.
        plan.checkpoint_every_steps.take_if(|_| random.chance(700));
        plan
    }

    /// A job that is long enough to replace slow workers several times, with or without spares.
    pub(crate) fn with_slow_workers(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x736c_6f77);
        let plan = Self::with_spares(seed);
        let spares = random.below(3) as u32;
        let node = Slowness::Node(random.below(plan.nodes));
        let shard = Slowness::Shard(random.below(plan.data_shards.into()) as u32);
        Self {
            spares,
            slowness: Some(random.pick(&[node, shard])),
            // All workers support spares if the spec asks for them.
            node_without_spares: (spares == 0 && random.chance(300)).then_some(plan.nodes - 1),
            has_stragglers: false,
            samples: 60 * plan.global_batch,
            epochs: 4,
            patience: None,
            script_stop: None,
            checkpoint_every_steps: plan.checkpoint_every_steps.map(|steps| 10 * steps),
            step_us: 500_000,
            fault_period_us: random.between(1_000_000, 70_000_000),
            fault_every_us: random.pick(&[3_000_000, 15_000_000]),
            ..plan
        }
    }

    /// The usual faults, for a job whose workers hang in one step of its first epoch.
    pub(crate) fn with_hanging_step(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x6861_6e67);
        let mut plan = Self::generate(seed);
        plan.coordinators.members_every_us = None;
        // A further hang could fail a job that must finish.
        plan.faults.retain(|fault| *fault != Some(Fault::Hang));
        plan.hanging_step = Some(HangingStep {
            completed_steps: random.below(plan.samples.div_ceil(plan.global_batch)),
            generations: random.pick(&[Some(1), Some(2), None]),
            is_in_one_shard: random.chance(300),
        });
        plan
    }

    /// One data shard for each worker, on nodes of eight slots, with a free node. It has no random
    /// faults: the test injects its own.
    pub(crate) fn large(workers: u32, spares: u32) -> Self {
        let global_batch = 2 * u64::from(workers);
        Self {
            workers,
            spares,
            nodes: u64::from((workers + spares).div_ceil(8) + 1),
            slots: 8,
            data_shards: workers,
            global_batch,
            samples: 40 * global_batch,
            epochs: 4,
            checkpoint_every_steps: None,
            checkpoint_every_epochs: 1,
            has_rounding: false,
            has_stragglers: false,
            step_us: 250_000,
            fault_period_us: 600_000_000,
            faults: Vec::new(),
            targeted_fault_permille: 0,
            max_recovery_us: None,
            ..Self::with_kills(1)
        }
    }

    /// Such a job needs Raft's real size limits, and can't afford models and checks that take
    /// quadratic time.
    pub(crate) fn is_large(&self) -> bool {
        self.workers > 16
    }

    /// Nodes get empty disks while the job trains, while it is preempted, and after it ends.
    pub(crate) fn with_replaced_disks(seed: u64) -> Self {
        let mut plan = Self::with_resizes(seed);
        plan.coordinators.members_every_us = None;
        plan.has_own_disks = true;
        plan.nodes += 1;
        plan.replaced_disks = plan.nodes + 1;
        // Corruption would be a second loss with no time to repair, and drain faults would undo the
        // maintenance drains.
        plan.faults
            .retain(|fault| !matches!(fault, Some(Fault::DamageCheckpoint | Fault::DrainNode)));
        plan
    }

    /// The usual faults, for a job whose data is transferred between nodes.
    pub(crate) fn with_transfers(seed: u64) -> Self {
        let mut plan = Self::generate(seed);
        let mut random = Random::new(seed ^ 0x696e_7075);
        plan.coordinators.members_every_us = None;
        plan.nodes += 1;
        let extra_faults = [Fault::KillAgent, Fault::ShutDownAgent, Fault::ReplaceLeader];
        plan.faults.extend(
            extra_faults
                .into_iter()
                .filter(|_| random.chance(600))
                .map(Some),
        );
        plan.fault_every_us = random.pick(&[300_000, 1_500_000]);
        plan.inputs = Some(InputsPlan {
            is_uploaded: random.chance(500),
            ticks: random.pick(&[1, 1, 3, 3, 8, 36]),
            stall_permille: random.pick(&[0, 0, 0, 100]),
            staging_faults_us: random.pick(&[0, 0, 3_000_000, 12_000_000]),
            has_waiting_job: random.chance(500),
        });
        plan
    }

    /// A run with `replicas` coordinators and no training job.
    pub(crate) fn coordinators_only(seed: u64, replicas: u64) -> Self {
        Self {
            coordinators: CoordinatorsPlan::generate(
                &mut Random::new(seed ^ 0x706c_616e),
                replicas,
            ),
            has_job: false,
            has_own_disks: false,
            ..Self::generate(seed)
        }
    }

    /// Variants of this plan, each with one simplification.
    pub(crate) fn shrink_candidates(&self) -> Vec<Self> {
        let changes: [fn(&mut Self); 13] = [
            |plan| (plan.has_own_disks, plan.replaced_disks) = (false, 0),
            |plan| plan.cancelled_after_us = None,
            |plan| plan.fault_period_us = (plan.fault_period_us / 2).max(MIN_FAULT_PERIOD_US),
            |plan| plan.targeted_fault_permille = 0,
            |plan| plan.has_stragglers = false,
            |plan| plan.has_rounding = false,
            |plan| plan.checkpoint_every_steps = None,
            |plan| plan.checkpoint_every_epochs = 1,
            |plan| plan.checkpoint_every_us = None,
            |plan| plan.patience = None,
            |plan| plan.script_stop = None,
            |plan| plan.epochs = 1,
            |plan| plan.min_workers = 1,
        ];
        let enabled = (0..self.faults.len()).filter(|fault| self.faults[*fault].is_some());
        let fault_variants = enabled.map(|fault| {
            let mut plan = self.clone();
            plan.faults[fault] = None;
            plan
        });
        let coordinators = self.coordinators.shrink_candidates().into_iter();
        let coordinator_variants = coordinators.map(|coordinators| Self {
            coordinators,
            ..self.clone()
        });
        if !self.has_job {
            return coordinator_variants.collect();
        }
        fault_variants
            .chain(plan_variants(self, &changes))
            .chain(coordinator_variants)
            .collect()
    }

    /// The default timings, shortened where waiting would only lengthen the run.
    pub(crate) fn timings(&self) -> Timings {
        let defaults = Timings::default();
        let failover_grace = match self.mutation {
            Some(Mutation::NoGrace) => Duration::ZERO,
            Some(_) | None => defaults.failover_grace,
        };
        Timings {
            failover_grace,
            attach_timeout: Duration::from_secs(15),
            forming_timeout: Duration::from_secs(15),
            final_checkpoint_timeout: Duration::from_secs(60),
            hardware_wait: Duration::from_secs(4),
            resize_cooldown: Duration::from_millis(500),
            ..defaults
        }
    }

    /// The job's spec as a user would write it.
    pub(crate) fn spec_json(&self) -> String {
        let mut checkpoints = format!(r#", "every_epochs": {}"#, self.checkpoint_every_epochs);
        if let Some(steps) = self.checkpoint_every_steps {
            checkpoints += &format!(r#", "every_steps": {steps}"#);
        }
        if let Some(interval_us) = self.checkpoint_every_us {
            checkpoints += &format!(r#", "every_minutes": {}"#, interval_us as f64 / 60e6);
        }
        let patience = self
            .patience
            .map(|epochs| format!(r#""patience": {epochs}, "#));
        let training = format!(
            r#"{{"epochs": {}, {}"global_batch": {}, "data_shards": {}}}"#,
            self.epochs,
            patience.unwrap_or_default(),
            self.global_batch,
            self.data_shards
        );
        let elastic = format!(r#""elastic": {{"spares": {}, "#, self.spares);
        let json = spec(
            "toy",
            &training,
            self.min_workers,
            self.workers,
            &checkpoints,
        )
        .replace(r#""elastic": {"#, &elastic);
        match self.inputs.is_some_and(|inputs| inputs.is_uploaded) {
            true => with_upload(&json, UPLOAD),
            false => json,
        }
    }

    /// A job with uploaded data that never gets its workers.
    pub(crate) fn waiting_spec_json() -> String {
        with_upload(&Self::large_spec_json(), WAITING_UPLOAD)
    }

    /// A job that never gets its workers.
    pub(crate) fn large_spec_json() -> String {
        let training = format!(
            r#"{{"epochs": 1, "global_batch": {}, "data_shards": {LARGE_WORKERS}}}"#,
            2 * LARGE_WORKERS
        );
        spec("large", &training, LARGE_WORKERS, LARGE_WORKERS, "")
    }
}

/// More workers than any simulated cluster has slots for.
pub(crate) const LARGE_WORKERS: u32 = 64;

fn with_upload(spec_json: &str, data: Digest) -> String {
    spec_json.replacen('{', &format!(r#"{{"inputs": {{"data": "{data}"}},"#), 1)
}

fn spec(name: &str, training: &str, min: u32, max: u32, checkpoints: &str) -> String {
    format!(
        r#"{{
          "name": "{name}", "model": {{"name": "small_cnn", "classes": 4}},
          "data": {{"format": "idx", "train_images": "/a", "train_labels": "/b", "test_images": "/c", "test_labels": "/d",
                    "mean": [0.3], "std": [0.3]}},
          "training": {training},
          "optimizer": {{"name": "sgd", "learning_rate": 0.1}},
          "elastic": {{"min_workers": {min}, "max_workers": {max}, "step_timeout_s": 5}},
          "checkpoints": {{"folder": "/checkpoints", "keep_last": 2{checkpoints}}}
        }}"#
    )
}

/// Uses random numbers of its own, so that the rest of a seed's plan does not depend on it.
fn draw_script_stop(seed: u64, steps_per_epoch: u64) -> Option<u64> {
    let mut random = Random::new(seed ^ 0x7374_6f70);
    let stops = random.chance(150);
    stops.then(|| random.between(steps_per_epoch, 3 * steps_per_epoch))
}
