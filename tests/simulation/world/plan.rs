//! What a schedule is like, and what may go wrong: drawn first, so that schedules differ in kind.

use std::time::Duration;

use convoy_common::inputs::Digest;
use convoy_coordinator::Timings;
use harness::random::Random;

use super::coordinators::plan::{CoordinatorsPlan, LEAST_DISTURBED_US, changed};

/// An error that is put in on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// In a coordinator's replica of the log.
    Log(convoy_consensus::Mutation),
    /// A worker that said where it stands still applies the step that was in flight.
    StepAfterStop,
    /// Who is ahead is told by the step alone, whatever the generation.
    PositionsByStepAlone,
    /// Slices are named by step and rank, and replace each other.
    SlicesAreReplaced,
    /// A generation is formed of those who are ready in time.
    SubsetAtDeadline,
    /// Gradients are added as floats.
    FloatSums,
    /// A newcomer trains with the state that it was loaded with.
    StateIsNotHandedOver,
    /// A worker says that it stands a step before its state.
    PositionBehindState,
    /// An epoch's samples are counted on into the next.
    AccountingGoesOn,
    /// A job that went back to an epoch's end trains on at once.
    EvaluationIsLeftOut,
    /// Whoever reads a checkpoint does not compare it with its hashes.
    DamagedSlicesAreRead,
    /// What was said into a session that broke is not said again.
    EvaluationsAreSaidOnce,
    /// An answer to an attempt that was given up is taken for one to the newest.
    AttemptsAreNotCompared,
    /// An agent says that it keeps a copy before it has one.
    CopiesAreReportedEarly,
    /// A node counts as a holder whatever became of its disk.
    CopiesAreNotVerified,
    /// A new leader bears no more silence than the one before, whom it takes time to leave.
    NoGrace,
    /// A node that is to await a pin starts on what it finds.
    PinsAreNotAwaited,
    /// An agent does not report that its transfer moves.
    MovesAreNotReported,
    /// An agent reports moves of a transfer that stalls.
    StalledTransfersReportMoves,
    /// A store evicts what its orders pin.
    PinnedInputsAreEvicted,
}

impl Mutation {
    pub(crate) fn of_the_log(self) -> Option<convoy_consensus::Mutation> {
        if let Self::Log(mutation) = self {
            Some(mutation)
        } else {
            None
        }
    }
}

/// Something that goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    KillWorker,
    KillSeveral,
    KillEveryone,
    KillNewcomer,
    /// A worker stands still for a while, or longer than it may.
    Pause,
    DropSession,
    KillAgent,
    /// Two nodes can't reach each other.
    CutNodes,
    /// A node and some coordinators can't reach each other.
    CutCoordinators,
    CrashLeader,
    /// The other coordinators can't reach the leader, which does not know.
    CutLeader,
    /// Another one is elected while the leader lives.
    ReplaceLeader,
    DamageCheckpoint,
    /// All workers are to leave a node, for some time.
    DrainNode,
    /// An agent ends when the jobs of its workers go on without them.
    EndAgent,
    /// The thread of a worker that is heard gets no further.
    Hang,
    /// Its owner scales the job, or it shrinks or pauses for another job that then goes away.
    Resize,
}

/// A tenth of a second for the loss, and a step.
const BORNE_US: u64 = 120_000;

/// So many jobs of a thousand have a disk on each node, where their cluster knows of that.
const OWN_DISKS_PERMILLE: u64 = 500;

const FAULTS: [Fault; 16] = [
    Fault::KillWorker,
    Fault::KillSeveral,
    Fault::KillEveryone,
    Fault::KillNewcomer,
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
    Fault::EndAgent,
    Fault::Hang,
];

/// The data of the job, where they are uploaded.
pub(crate) const UPLOAD: Digest = Digest([0xaa; 32]);
/// The data of the job that waits.
pub(crate) const WAITING_UPLOAD: Digest = Digest([0xbb; 32]);

/// How the job's data get to its nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InputsPlan {
    /// Otherwise a node pins what it finds.
    pub(crate) is_uploaded: bool,
    /// Half seconds that an input takes to be read or fetched.
    pub(crate) ticks: u64,
    /// Of the ticks, after which staging hangs.
    pub(crate) stall_permille: u64,
    /// For how long after the submission faults come although the job does not train yet.
    pub(crate) exposed_us: u64,
    /// A second job with an upload waits for ever.
    pub(crate) has_waiting_job: bool,
}

/// Everything about a schedule that does not depend on its course.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) mutation: Option<Mutation>,
    pub(crate) coordinators: CoordinatorsPlan,
    /// Without one, all is about coordinators and their clients.
    pub(crate) has_job: bool,
    pub(crate) workers: u32,
    pub(crate) nodes: u64,
    /// Of each node.
    pub(crate) slots: u32,
    /// Each node keeps checkpoints on a disk of its own; else they share a folder.
    pub(crate) has_own_disks: bool,
    /// So many times the disk of a node is replaced by an empty one.
    pub(crate) replaced_disks: u64,
    /// A node whose agent ends may come back as a machine that computes other bits.
    pub(crate) has_kinds: bool,
    /// None: agents have no input store, as those of earlier releases.
    pub(crate) inputs: Option<InputsPlan>,
    pub(crate) data_shards: u32,
    /// Of the training split.
    pub(crate) samples: u64,
    pub(crate) global_batch: u64,
    pub(crate) epochs: u32,
    /// Evaluations that are no better, after which the job ends early.
    pub(crate) patience: Option<u32>,
    pub(crate) checkpoint_every_steps: Option<u32>,
    pub(crate) checkpoint_every_epochs: u32,
    /// Results depend on who computes them, as with floats: each try at a step comes to another state.
    pub(crate) is_fast: bool,
    /// Some workers are much slower than others, and own fewer data shards.
    pub(crate) is_uneven: bool,
    /// Most time that a step takes.
    pub(crate) step_us: u64,
    /// Most time between members that complete the same reduction, and between those that see it broken.
    pub(crate) reduce_us: u64,
    /// Most time that a slice takes to be written, a checkpoint to be read, a state to be handed over.
    pub(crate) transfer_us: u64,
    /// Most time that a message takes.
    pub(crate) message_us: u64,
    /// How long faults happen.
    pub(crate) disturbed_us: u64,
    /// These, again and again. One that is left out keeps its place, so that the others happen when they did.
    pub(crate) faults: Vec<Option<Fault>>,
    /// Mean time between two.
    pub(crate) fault_every_us: u64,
    /// How often one happens just when a generation is being formed, or a state handed over.
    pub(crate) ambush_permille: u64,
    /// With fewer the job waits.
    pub(crate) min_workers: u32,
    /// Time from its submission until its owner has the job cancelled; None: never.
    pub(crate) cancelled_after_us: Option<u64>,
    /// Most time from the death of one member to the next step of the others; None where other things hold them up too.
    pub(crate) bears_us: Option<u64>,
}

impl Plan {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x706c_616e);
        let random = &mut random;
        let workers = random.between(1, 4) as u32;
        let nodes = random.between(1, 3);
        // Sometimes there is room for a replacement elsewhere.
        let slots = u64::from(workers).div_ceil(nodes) + random.below(2);
        let data_shards = workers + random.below(3) as u32;
        let steps = random.between(2, 8);
        let global_batch = u64::from(data_shards) * random.between(3, 5);
        let faults = FAULTS.into_iter().filter(|_| random.chance(350));
        let faults = faults.map(Some).collect();
        let coordinators =
            CoordinatorsPlan::draw_beside_a_job(&mut Random::new(seed ^ 0x006c_6f67));
        // Clusters of older versions know only folders that all share, and who comes or is upgraded late keeps a version down.
        let may_have_own_disks =
            coordinators.upgrade_every_us.is_none() && coordinators.members_every_us.is_none();
        Self {
            seed,
            mutation: None,
            coordinators,
            has_job: true,
            workers,
            nodes,
            slots: slots as u32,
            has_own_disks: may_have_own_disks
                && Random::new(seed ^ 0x6469_736b).chance(OWN_DISKS_PERMILLE),
            replaced_disks: 0,
            has_kinds: false,
            inputs: None,
            data_shards,
            samples: steps * global_batch - random.below(steps),
            global_batch,
            epochs: random.between(1, 4) as u32,
            patience: {
                let mut random = Random::new(seed ^ 0x7061_7469);
                random.chance(300).then(|| random.between(1, 2) as u32)
            },
            checkpoint_every_steps: random.chance(600).then_some(random.between(1, 5) as u32),
            is_fast: random.chance(400),
            is_uneven: random.chance(300),
            step_us: random.pick(&[2_000, 20_000, 150_000, 500_000]),
            reduce_us: random.pick(&[100, 2_000, 10_000]),
            transfer_us: random.pick(&[500, 20_000, 200_000]),
            message_us: random.pick(&[300, 3_000, 40_000]),
            disturbed_us: random.between(500_000, 12_000_000),
            faults,
            fault_every_us: random.pick(&[50_000, 300_000, 1_500_000]),
            ambush_permille: random.pick(&[0, 20, 150]),
            min_workers: random.between(1, u64::from(workers.min(2))) as u32,
            checkpoint_every_epochs: random.pick(&[1, 1, 2, 3]),
            cancelled_after_us: random.chance(50).then_some(random.below(5_000_000)),
            bears_us: None,
        }
    }

    /// About a long job on a fast network, of whose workers one after the other is killed, and nothing else goes wrong.
    pub(crate) fn of_kills(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x6b69_6c6c);
        let steps = random.between(5, 40);
        Self {
            coordinators: CoordinatorsPlan::draw_undisturbed(&mut random),
            workers: 4,
            nodes: 4,
            slots: 1,
            has_own_disks: false,
            data_shards: 4,
            global_batch: 16,
            samples: steps * 16,
            epochs: (600 / steps) as u32,
            patience: None,
            checkpoint_every_steps: Some(random.between(3, 30) as u32),
            is_uneven: random.chance(300),
            step_us: 20_000,
            reduce_us: 500,
            transfer_us: 10_000,
            message_us: 1_000,
            disturbed_us: 12_000_000,
            faults: vec![Some(Fault::KillWorker)],
            fault_every_us: 2_000_000,
            ambush_permille: 40,
            min_workers: 1,
            cancelled_after_us: None,
            bears_us: Some(BORNE_US),
            ..Self::draw(seed)
        }
    }

    /// About a job whose nodes are replaced by machines of two kinds, beside all other faults.
    pub(crate) fn of_other_hardware(seed: u64) -> Self {
        let mut plan = Self::draw(seed);
        plan.has_kinds = true;
        plan.faults
            .extend([Some(Fault::KillAgent), Some(Fault::EndAgent)]);
        if plan.nodes < 3 || plan.has_own_disks {
            // Else no kind may have enough slots, or not the one that keeps the checkpoint.
            plan.min_workers = plan.min_workers.min(plan.slots);
        }
        plan
    }

    /// About a job that shrinks, pauses and grows, beside all other faults.
    pub(crate) fn of_resizes(seed: u64) -> Self {
        let mut plan = Self::draw(seed);
        let as_many = plan.faults.len().max(1);
        plan.faults.extend(vec![Some(Fault::Resize); as_many]);
        plan
    }

    /// About a job whose nodes get empty disks, while it trains, is preempted, and after its end.
    pub(crate) fn with_replaced_disks(seed: u64) -> Self {
        let mut plan = Self::of_resizes(seed);
        plan.coordinators.upgrade_every_us = None;
        plan.coordinators.members_every_us = None;
        plan.has_own_disks = true;
        plan.nodes += 1;
        plan.replaced_disks = plan.nodes + 1;
        // A second loss leaves no time to repair, and a second administrator would undo drains.
        plan.faults
            .retain(|fault| !matches!(fault, Some(Fault::DamageCheckpoint | Fault::DrainNode)));
        plan
    }

    /// About a job whose data go from node to node, beside all other faults.
    pub(crate) fn of_transfers(seed: u64) -> Self {
        let mut plan = Self::draw(seed);
        let mut random = Random::new(seed ^ 0x696e_7075);
        // Either keeps the cluster's version below the one that pins inputs.
        plan.coordinators.upgrade_every_us = None;
        plan.coordinators.members_every_us = None;
        plan.nodes += 1;
        let more = [Fault::KillAgent, Fault::EndAgent, Fault::ReplaceLeader];
        plan.faults
            .extend(more.into_iter().filter(|_| random.chance(600)).map(Some));
        plan.fault_every_us = random.pick(&[300_000, 1_500_000]);
        plan.inputs = Some(InputsPlan {
            is_uploaded: random.chance(500),
            ticks: random.pick(&[1, 1, 3, 3, 8, 36]),
            stall_permille: random.pick(&[0, 0, 0, 100]),
            exposed_us: random.pick(&[0, 0, 3_000_000, 12_000_000]),
            has_waiting_job: random.chance(500),
        });
        plan
    }

    /// About so many coordinators, and no job.
    pub(crate) fn of_coordinators(seed: u64, replicas: u64) -> Self {
        Self {
            coordinators: CoordinatorsPlan::draw(&mut Random::new(seed ^ 0x706c_616e), replicas),
            has_job: false,
            has_own_disks: false,
            ..Self::draw(seed)
        }
    }

    /// With one thing less that goes wrong, each.
    pub(crate) fn simpler(&self) -> Vec<Self> {
        let changes: [fn(&mut Self); 11] = [
            |plan| (plan.has_own_disks, plan.replaced_disks) = (false, 0),
            |plan| plan.cancelled_after_us = None,
            |plan| plan.disturbed_us = (plan.disturbed_us / 2).max(LEAST_DISTURBED_US),
            |plan| plan.ambush_permille = 0,
            |plan| plan.is_uneven = false,
            |plan| plan.is_fast = false,
            |plan| plan.checkpoint_every_steps = None,
            |plan| plan.checkpoint_every_epochs = 1,
            |plan| plan.patience = None,
            |plan| plan.epochs = 1,
            |plan| plan.min_workers = 1,
        ];
        let happening = (0..self.faults.len()).filter(|fault| self.faults[*fault].is_some());
        let without = happening.map(|fault| {
            let mut plan = self.clone();
            plan.faults[fault] = None;
            plan
        });
        let coordinators = self.coordinators.simpler().into_iter();
        let alone = coordinators.map(|coordinators| Self {
            coordinators,
            ..self.clone()
        });
        if !self.has_job {
            return alone.collect();
        }
        without
            .chain(changed(self, &changes))
            .chain(alone)
            .collect()
    }

    /// As usual, but where nothing would come of it but a longer schedule.
    pub(crate) fn timings(&self) -> Timings {
        let usual = Timings::default();
        let grace = match self.mutation {
            Some(Mutation::NoGrace) => Duration::ZERO,
            Some(_) | None => usual.failover_grace,
        };
        Timings {
            failover_grace: grace,
            attach_timeout: Duration::from_secs(15),
            forming_timeout: Duration::from_secs(15),
            final_checkpoint_timeout: Duration::from_secs(60),
            hardware_wait: Duration::from_secs(4),
            resize_cooldown: Duration::from_millis(500),
            ..usual
        }
    }

    /// The job's spec as a user would write it.
    pub(crate) fn spec_json(&self) -> String {
        let mut checkpoints = format!(r#", "every_epochs": {}"#, self.checkpoint_every_epochs);
        if let Some(steps) = self.checkpoint_every_steps {
            checkpoints += &format!(r#", "every_steps": {steps}"#);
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
        let json = spec(
            "toy",
            &training,
            self.min_workers,
            self.workers,
            &checkpoints,
        );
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

/// Of a job that no schedule has room for.
pub(crate) const LARGE_WORKERS: u32 = 64;

fn with_upload(spec_json: &str, data: Digest) -> String {
    spec_json.replacen('{', &format!(r#"{{"inputs": {{"data": "{data}"}},"#), 1)
}

fn spec(name: &str, training: &str, least: u32, most: u32, checkpoints: &str) -> String {
    format!(
        r#"{{
          "name": "{name}", "model": {{"name": "small_cnn", "classes": 4}},
          "data": {{"format": "idx", "train_images": "/a", "train_labels": "/b", "test_images": "/c", "test_labels": "/d",
                    "mean": [0.3], "std": [0.3]}},
          "training": {training},
          "optimizer": {{"name": "sgd", "learning_rate": 0.1}},
          "elastic": {{"min_workers": {least}, "max_workers": {most}, "step_timeout_s": 5}},
          "checkpoints": {{"folder": "/checkpoints", "keep_last": 2{checkpoints}}}
        }}"#
    )
}
