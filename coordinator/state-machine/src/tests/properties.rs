//! Property test: applies random sequences of valid and invalid commands, checks the invariants
//! after each, and checks that replay is deterministic.

mod invariants;

use std::collections::BTreeMap;

use convoy_common::ids::{Incarnation, JobId, ReplicaId, StepIndex, WorkerId};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::fixtures::*;
use crate::command::{Command, CommandResult, Envelope, Fence, Outcome, PlannedFormation};
use crate::job::Job;
use crate::records::CheckpointKey;
use crate::replica::Replica;
use crate::version::ClusterVersion;
use crate::{Cluster, Rejection, codec};

use invariants::check_invariants;

/// A random operation. Jobs are selected by index, so that many operations hit an existing job.
#[derive(Clone, Debug)]
enum Op {
    Submit {
        workers: u32,
    },
    Register {
        node: u8,
        incarnation: u64,
        slots: u32,
    },
    LoseNode {
        node: u8,
        incarnation: u64,
    },
    RemoveNode {
        node: u8,
    },
    Version(u32),
    Coordinator {
        replica: u64,
        supports: u32,
        is_added: bool,
    },
    OnJob {
        job: usize,
        op: JobOp,
    },
}

#[derive(Clone, Debug)]
enum JobOp {
    Place,
    PlaceAnywhere {
        slots: Vec<(u8, u32)>,
    },
    End {
        worker: u32,
        older: bool,
    },
    Evict {
        worker: u32,
    },
    Exclude {
        worker: u32,
    },
    FailAttempt {
        counter: u64,
        worker: u32,
    },
    Replace,
    Restore {
        counter: u64,
        newest: bool,
    },
    Plan {
        counter: u64,
        all_leave: bool,
    },
    Form {
        counter: u64,
        start: u64,
        drop_shard: bool,
        /// If set, continue the planned generation, which started this many steps earlier.
        unreported_steps: Option<u64>,
    },
    Cancel,
    Fail,
    Pause,
    Resume {
        from_start: Option<u64>,
    },
    Copy {
        node: u8,
    },
    Annotate {
        key: u8,
        value: Option<u8>,
    },
    Report {
        step: u64,
        stale: StaleField,
        op: Report,
    },
}

/// Which field of a report's fence is stale.
#[derive(Clone, Copy, Debug)]
enum StaleField {
    Nothing,
    Incarnation,
    Generation,
    Attempt,
}

/// What a running generation reports.
#[derive(Clone, Debug)]
enum Report {
    Start,
    Switch,
    Progress,
    Verified,
    Evaluation { correct: u64 },
    Commit { weights: u8, last: bool },
    ManifestWritten,
    Finish,
}

fn ops() -> impl Strategy<Value = Op> {
    let (node, incarnation) = (|| 0u8..3, || 1u64..4);
    prop_oneof![
        2 => (0u32..6).prop_map(|workers| Op::Submit { workers }),
        2 => (node(), incarnation(), 0u32..4)
            .prop_map(|(node, incarnation, slots)| Op::Register { node, incarnation, slots }),
        1 => (node(), incarnation()).prop_map(|(node, incarnation)| Op::LoseNode { node, incarnation }),
        1 => node().prop_map(|node| Op::RemoveNode { node }),
        1 => (0u32..5).prop_map(Op::Version),
        1 => (0u64..3, 0u32..5, any::<bool>())
            .prop_map(|(replica, supports, is_added)| Op::Coordinator { replica, supports, is_added }),
        24 => (0usize..4, job_ops()).prop_map(|(job, op)| Op::OnJob { job, op }),
    ]
}

/// An optional (client, sequence number).
fn origins() -> impl Strategy<Value = Option<(u8, u64)>> {
    prop::option::weighted(0.4, (0u8..3, 1u64..12))
}

fn job_ops() -> impl Strategy<Value = JobOp> {
    let slots = prop::collection::vec((0u8..3, 0u32..4), 1..4);
    let stale = prop_oneof![
        7 => Just(StaleField::Nothing),
        1 => Just(StaleField::Incarnation),
        1 => Just(StaleField::Generation),
        1 => Just(StaleField::Attempt),
    ];
    prop_oneof![
        4 => Just(JobOp::Place),
        1 => slots.prop_map(|slots| JobOp::PlaceAnywhere { slots }),
        1 => (0u32..4, any::<bool>()).prop_map(|(worker, older)| JobOp::End { worker, older }),
        2 => (0u32..4).prop_map(|worker| JobOp::Evict { worker }),
        1 => (0u32..4).prop_map(|worker| JobOp::Exclude { worker }),
        2 => (0u64..9, 0u32..4).prop_map(|(counter, worker)| JobOp::FailAttempt { counter, worker }),
        2 => Just(JobOp::Replace),
        1 => (0u64..9, any::<bool>()).prop_map(|(counter, newest)| JobOp::Restore { counter, newest }),
        4 => (0u64..9, 0u64..20, prop::bool::weighted(0.2), prop::option::weighted(0.3, 0u64..4))
            .prop_map(|(counter, start, drop_shard, unreported_steps)| JobOp::Form { counter, start, drop_shard, unreported_steps }),
        4 => (0u64..9, prop::bool::weighted(0.2))
            .prop_map(|(counter, all_leave)| JobOp::Plan { counter, all_leave }),
        1 => prop_oneof![Just(JobOp::Cancel), Just(JobOp::Fail), Just(JobOp::Pause)],
        2 => prop::option::of(0u64..9).prop_map(|from_start| JobOp::Resume { from_start }),
        1 => (0u8..3).prop_map(|node| JobOp::Copy { node }),
        2 => (0u8..3, prop::option::of(0u8..3)).prop_map(|(key, value)| JobOp::Annotate { key, value }),
        14 => (0u64..20, stale, report()).prop_map(|(step, stale, op)| JobOp::Report { step, stale, op }),
    ]
}

fn report() -> impl Strategy<Value = Report> {
    prop_oneof![
        Just(Report::Start),
        Just(Report::Switch),
        Just(Report::Progress),
        Just(Report::Verified),
        (0u64..120).prop_map(|correct| Report::Evaluation { correct }),
        (0u8..2, any::<bool>()).prop_map(|(weights, last)| Report::Commit { weights, last }),
        Just(Report::ManifestWritten),
        Just(Report::Finish),
    ]
}

fn node_name(number: u8) -> &'static str {
    ["a", "b", "c"][usize::from(number) % 3]
}

fn command(cluster: &Cluster, op: Op) -> Option<Command> {
    Some(match op {
        Op::Submit { workers } => Command::SubmitJob {
            request: Default::default(),
            spec: spec(),
            workers,
        },
        Op::Register {
            node,
            incarnation,
            slots,
        } => match slots {
            2 => register_with_copies(node_name(node), incarnation),
            _other => register(node_name(node), incarnation, slots),
        },
        Op::LoseNode { node, incarnation } => node_lost(node_name(node), incarnation),
        Op::RemoveNode { node: number } => Command::RemoveNode {
            node: node(node_name(number)),
        },
        Op::Version(version) => Command::SetClusterVersion {
            version: ClusterVersion(version),
        },
        Op::Coordinator {
            replica,
            supports,
            is_added,
        } => coordinator(ReplicaId(replica), supports, is_added),
        Op::OnJob { job, op: job_op } => {
            let state = cluster.jobs().nth(job)?;
            return job_command(cluster, state, state.id.clone(), job_op);
        }
    })
}

fn coordinator(replica: ReplicaId, supports: u32, is_added: bool) -> Command {
    if !is_added {
        return Command::RemoveCoordinator { replica };
    }
    let description = Replica {
        raft_address: "r:1".to_owned(),
        api_address: "a:1".to_owned(),
        build: "b".to_owned(),
        supports: ClusterVersion(supports),
    };
    Command::SetCoordinator {
        replica,
        description,
    }
}

#[expect(clippy::too_many_lines, reason = "one arm for each command")]
fn job_command(cluster: &Cluster, state: &Job, job: JobId, op: JobOp) -> Option<Command> {
    match op {
        JobOp::Place => match decide(cluster, state) {
            Decision::Place(slots) => Some(Command::PlaceWorkers { job, slots }),
            Decision::Wait(_) => None,
        },
        JobOp::PlaceAnywhere { slots } => {
            let slots: Vec<_> = slots
                .iter()
                .map(|(node, slot)| (node_name(*node), *slot))
                .collect();
            Some(place_workers(&job, &slots))
        }
        JobOp::End { worker, older } => {
            let mut worker = state.worker_ref(WorkerId(worker))?;
            worker.incarnation.0 -= u64::from(older);
            let node = &state.workers.get(&worker.worker)?.node;
            let incarnation = cluster.node(node)?.incarnation;
            Some(Command::WorkerEnded {
                agent: agent(node.as_str(), incarnation),
                worker,
                exit_report: sigkill_report(),
            })
        }
        JobOp::Evict { .. }
        | JobOp::Exclude { .. }
        | JobOp::FailAttempt { .. }
        | JobOp::Replace
        | JobOp::Restore { .. }
        | JobOp::Plan { .. } => elastic_command(cluster, state, job, &op),
        JobOp::Form {
            counter,
            start,
            drop_shard,
            unreported_steps,
        } => {
            let mut formation = formation(state, counter, start);
            if let (Some(steps), Some(planned)) = (unreported_steps, &state.planned) {
                formation.current = Some(formation.parent);
                formation.parent = planned.number;
                formation.parent_start = Some(StepIndex(start.saturating_sub(steps)));
            }
            if drop_shard {
                formation.members.first_mut()?.shards.pop();
            }
            Some(Command::FormGeneration(formation))
        }
        JobOp::Cancel => Some(Command::CancelJob {
            job,
            reason: "no more".to_owned(),
        }),
        JobOp::Fail => Some(Command::FailJob {
            job,
            reason: "disk full".to_owned(),
            diagnostic: None,
        }),
        JobOp::Pause => Some(Command::PauseJob {
            job,
            reason: "others are in a hurry".to_owned(),
        }),
        JobOp::Resume { from_start } => Some(Command::ResumeJob {
            job,
            from_start: from_start.map(attempt),
            may_move: false,
        }),
        JobOp::Copy { node: number } => {
            let (name, key) = (node_name(number), &state.checkpoints.last()?.key);
            Some(Command::CopyKept {
                agent: agent(name, cluster.node(&node(name))?.incarnation),
                job,
                generation: key.generation,
                step: key.step,
                folder: format!("/{name}"),
                is_shared: false,
            })
        }
        JobOp::Annotate { key, value } => {
            let value = value.map(|value| value.to_string());
            Some(annotate(&job, &key.to_string(), value.as_deref()))
        }
        JobOp::Report { step, stale, op } => {
            let by = fence(state, stale)?;
            report_command(state, job, by, StepIndex(step), op)
        }
    }
}

fn elastic_command(cluster: &Cluster, state: &Job, job: JobId, op: &JobOp) -> Option<Command> {
    match *op {
        JobOp::Evict { worker } => Some(Command::EvictWorker {
            worker: state.worker_ref(WorkerId(worker))?,
            reason: "silent".to_owned(),
        }),
        JobOp::Exclude { worker } => Some(Command::ExcludeNode {
            worker: state.worker_ref(WorkerId(worker))?,
            reason: "other bits".to_owned(),
            numerics: None,
            has_changed_code: false,
        }),
        JobOp::FailAttempt { counter, worker } => Some(Command::AttemptFailed {
            job,
            attempt: attempt(counter),
            suspected: vec![WorkerId(worker)],
        }),
        JobOp::Replace => Some(Command::ReplaceWorkers {
            job,
            placements: replacements(cluster, state),
        }),
        JobOp::Restore { counter, newest } => {
            let newest = state.checkpoints.last().filter(|_| newest);
            Some(Command::RestoreFrom {
                job,
                current: state.current_generation(),
                attempt: attempt(counter),
                checkpoint: newest.map(|entry| entry.key.step),
                reason: "nobody is left".to_owned(),
            })
        }
        JobOp::Plan { counter, all_leave } => {
            let members = formation(state, counter, 0).members;
            Some(Command::PlanGeneration(PlannedFormation {
                job,
                current: state.current_generation(),
                attempt: attempt(counter),
                members: if all_leave { Vec::new() } else { members },
                numerics: None,
            }))
        }
        JobOp::Place
        | JobOp::PlaceAnywhere { .. }
        | JobOp::End { .. }
        | JobOp::Form { .. }
        | JobOp::Cancel
        | JobOp::Fail
        | JobOp::Pause
        | JobOp::Resume { .. }
        | JobOp::Copy { .. }
        | JobOp::Annotate { .. }
        | JobOp::Report { .. } => None,
    }
}

fn fence(state: &Job, stale: StaleField) -> Option<Fence> {
    let newest = state.newest_generation()?;
    let mut fence = Fence {
        worker: newest.members.first()?.worker.clone(),
        generation: newest.number,
        attempt: newest.attempt,
    };
    match stale {
        StaleField::Nothing => {}
        StaleField::Incarnation => fence.worker.incarnation.0 -= 1,
        StaleField::Generation => fence.generation.0 -= 1,
        StaleField::Attempt => fence.attempt.term -= 1,
    }
    Some(fence)
}

fn report_command(
    state: &Job,
    job: JobId,
    by: Fence,
    step: StepIndex,
    op: Report,
) -> Option<Command> {
    let generation = by.generation;
    Some(match op {
        Report::Start => Command::GenerationStarted { by, start: None },
        Report::Switch => {
            let planned = state.planned.as_ref()?;
            Command::GenerationStarted {
                by: Fence {
                    generation: planned.number,
                    attempt: planned.attempt,
                    ..by
                },
                start: Some(step),
            }
        }
        Report::Progress => Command::RecordProgress {
            by,
            progress: progress(step.0),
        },
        Report::Verified => Command::RecordVerified { by, step },
        Report::Evaluation { correct } => Command::RecordEvaluation {
            by,
            evaluation: evaluation(step.0, correct),
        },
        Report::Commit { weights, last } => {
            let members = &state.newest_generation()?.members;
            let key = CheckpointKey {
                generation,
                attempt: by.attempt,
                ..checkpoint(step.0, last)
            };
            let slices = members
                .iter()
                .map(|coordinator| slice(coordinator.rank.0, weights));
            Command::CommitCheckpoint {
                worker: by.worker,
                key,
                slices: slices.collect(),
            }
        }
        Report::ManifestWritten => Command::ManifestWritten {
            by,
            step: state.final_checkpoint().map_or(step, |last| last.key.step),
        },
        Report::Finish => Command::FinishJob {
            job,
            generation,
            evaluation: state.evaluations.last().map(|last| last.step),
            checkpoint: state.final_checkpoint()?.key.step,
        },
    })
}

/// The model of the deduplication table: each client's newest sequence number and result.
type Clients = BTreeMap<String, (u64, CommandResult)>;

/// Checks the result against the model. Returns whether the command was new.
fn check_deduplication(clients: &mut Clients, envelope: &Envelope, result: &CommandResult) -> bool {
    let Some(origin) = &envelope.origin else {
        return true;
    };
    match clients.get(&origin.client_id) {
        Some((newest, first)) if *newest == origin.sequence => {
            assert_eq!(result, first, "repeated {origin:?}");
            false
        }
        Some((newest, _)) if *newest > origin.sequence => {
            let stale = Rejection::StaleSequence {
                client_id: origin.client_id.clone(),
                given: origin.sequence,
                newest: *newest,
            };
            assert_eq!(result, &Err(stale));
            false
        }
        Some(_) | None => {
            let newest = (origin.sequence, result.clone());
            clients.insert(origin.client_id.clone(), newest);
            true
        }
    }
}

/// Every placement gives larger incarnations than any before.
fn check_incarnations(newest: &mut Incarnation, result: &CommandResult) {
    if let Ok(Outcome::Placed(workers)) = result {
        for worker in workers {
            assert!(worker.incarnation > *newest, "{worker} after {newest}");
            *newest = worker.incarnation;
        }
    }
}

/// Applies the operations, and returns the resulting log and final state.
fn run_history(history: Vec<(Op, Option<(u8, u64)>)>) -> (Vec<Envelope>, Cluster) {
    let mut cluster = Cluster::default();
    let (mut log, mut clients, mut newest) = (Vec::new(), Clients::new(), Incarnation(0));
    for (op, origin) in history {
        let Some(command) = command(&cluster, op) else {
            continue;
        };
        let envelope = match origin {
            Some((client, sequence)) => command.from_client(format!("c{client}"), sequence),
            None => command.into(),
        };
        log.push(envelope.clone());
        let before = cluster.clone();
        let result = cluster.apply(envelope.clone());
        let ran = check_deduplication(&mut clients, &envelope, &result);
        if ran {
            check_incarnations(&mut newest, &result);
        }
        if result.is_err() || !ran {
            assert!(before.jobs().eq(cluster.jobs()) && before.nodes().eq(cluster.nodes()));
        }
        check_invariants(&before, &cluster);
    }
    (log, cluster)
}

fn snapshot_bytes(cluster: &Cluster) -> Vec<u8> {
    let mut bytes = Vec::new();
    codec::write_snapshot(cluster, &mut bytes).unwrap();
    bytes
}

/// Applies the log through the codec, as another replica would.
fn replay(mut replica: Cluster, log: &[Envelope]) -> Cluster {
    for envelope in log {
        let encoded = codec::encode_command(envelope).unwrap();
        let _ = replica.apply(codec::decode_command(&encoded).unwrap());
    }
    replica
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, rng_seed: RngSeed::Fixed(2), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_histories_keep_the_invariants_and_replay_identically(
        history in prop::collection::vec((ops(), origins()), 1..80), snapshot_at in any::<prop::sample::Index>()
    ) {
        let (log, cluster) = run_history(history);
        let expected = snapshot_bytes(&cluster);
        let replica = replay(Cluster::default(), &log);
        prop_assert_eq!(&replica, &cluster);
        prop_assert!(snapshot_bytes(&replica) == expected, "two replicas have different bytes");

        let (before, after) = log.split_at(snapshot_at.index(log.len() + 1));
        let snapshot = snapshot_bytes(&replay(Cluster::default(), before));
        let restored = codec::read_snapshot(&snapshot[..]).unwrap();
        prop_assert!(snapshot_bytes(&restored) == snapshot, "a snapshot that was read is written differently");
        let restored = replay(restored, after);
        prop_assert_eq!(&restored, &cluster);
        prop_assert!(snapshot_bytes(&restored) == expected, "snapshot and rest of the log lead elsewhere");
        restored.check_indexes();
    }
}
