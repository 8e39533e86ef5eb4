//! Golden-file samples of the `Rejection` variants.

use convoy_common::ids::{
    Generation, Incarnation, Rank, ReplicaId, ShardIndex, SlotIndex, StepIndex, WorkerId,
};
use convoy_common::spec::WorkerCountError;

use super::super::fixtures::*;
use crate::Rejection;
use crate::job::PhaseName;
use crate::text::TextField;
use crate::version::ClusterVersion;

pub(super) fn all() -> Vec<Rejection> {
    [
        job_rejections(),
        cluster_rejections(),
        node_and_worker_rejections(),
        replacement_rejections(),
        generation_rejections(),
        result_rejections(),
        super::super::removals::rejections(),
        super::super::accounts::rejections(),
    ]
    .concat()
}

fn replacement_rejections() -> Vec<Rejection> {
    let job = job("digits-1");
    vec![
        Rejection::WorkerIsLive {
            job: job.clone(),
            worker: WorkerId(1),
        },
        Rejection::NodeIsExcluded {
            job: job.clone(),
            node: node("a"),
            reason: "other bits".to_owned(),
        },
        Rejection::NewestCheckpoint {
            job: job.clone(),
            step: StepIndex(10),
        },
        Rejection::PlannedAlready {
            job,
            planned: Generation(2),
        },
        Rejection::NodeDrains {
            node: node("a"),
            reason: "new disks".to_owned(),
        },
        Rejection::JobHasWorkers {
            job: super::super::fixtures::job("digits-1"),
            workers: 2,
        },
        Rejection::NodeIsAlive { node: node("a") },
        Rejection::NodeHasWorkers {
            node: node("a"),
            workers: 2,
        },
    ]
}

fn job_rejections() -> Vec<Rejection> {
    let job = job("digits-1");
    let reason = WorkerCountError::MoreThanShards {
        workers: 5,
        data_shards: 4,
    };
    vec![
        Rejection::UnknownJob { job: job.clone() },
        Rejection::InvalidName {
            name: "?".to_owned(),
        },
        Rejection::Workers {
            name: "digits".to_owned(),
            reason,
        },
        Rejection::StaleSequence {
            client_id: "cli".to_owned(),
            given: 1,
            newest: 2,
        },
        Rejection::TooManyOpenJobs { open: 1_000 },
        Rejection::JobOver {
            job: job.clone(),
            phase: PhaseName::Finished,
        },
        Rejection::WrongPhase {
            job: job.clone(),
            phase: PhaseName::Forming,
            wanted: PhaseName::Training,
        },
        Rejection::TextLength {
            field: TextField::AnnotationKey,
            bytes: 0,
            min: 1,
            max: 128,
        },
        Rejection::TooManyAnnotations {
            job: job.clone(),
            annotations: 64,
        },
        Rejection::NotTheLastCheckpoint {
            job: job.clone(),
            given: StepIndex(10),
            last: Some(StepIndex(30)),
        },
        Rejection::ManifestMissing {
            job: job.clone(),
            step: StepIndex(30),
        },
        Rejection::NotTheLastEvaluation {
            job,
            given: None,
            last: Some(StepIndex(30)),
        },
    ]
}

fn cluster_rejections() -> Vec<Rejection> {
    let [zero, one, two] = [0, 1, 2].map(ClusterVersion);
    let replica = ReplicaId(3);
    vec![
        Rejection::ClusterVersionNeeded {
            needed: two,
            committed: one,
        },
        Rejection::ClusterVersionLower {
            given: zero,
            committed: one,
        },
        Rejection::ClusterVersionUnknown {
            given: two,
            known: one,
        },
        Rejection::ReplicaTooOld {
            replica,
            build: "convoy 0.1".to_owned(),
            supports: one,
            needed: two,
        },
        Rejection::TooManyReplicas {
            replica,
            replicas: 16,
        },
        Rejection::TooManyNodes {
            node: node("a"),
            nodes: 20_000,
        },
    ]
}

fn node_and_worker_rejections() -> Vec<Rejection> {
    let (job, node, slot) = (job("digits-1"), node("a"), SlotIndex(1));
    let worker = worker(&job, 0, 1);
    vec![
        Rejection::UnknownNode { node: node.clone() },
        Rejection::UnknownWorker {
            job: job.clone(),
            worker: WorkerId(7),
            workers: 2,
        },
        Rejection::TooManyLabels {
            node: node.clone(),
            labels: 33,
        },
        Rejection::SlotsOutOfRange {
            node: node.clone(),
            slots: 0,
            max: 256,
        },
        Rejection::AgentReplaced {
            node: node.clone(),
            given: 1,
            current: 9,
        },
        Rejection::NodeIsLost {
            node: node.clone(),
            reason: "silent".to_owned(),
        },
        Rejection::WrongSlotCount {
            job,
            given: 1,
            wanted: 2,
        },
        Rejection::NoSuchSlot {
            node: node.clone(),
            slot,
            slots: 1,
        },
        Rejection::SlotTaken {
            node: node.clone(),
            slot,
            holder: worker.clone(),
        },
        Rejection::SlotNamedTwice {
            node: node.clone(),
            slot,
        },
        Rejection::StaleIncarnation {
            given: worker.clone(),
            current: Incarnation(4),
        },
        Rejection::WorkerHasEnded {
            worker: worker.clone(),
            description: "exit code 1".to_owned(),
        },
        Rejection::OnAnotherNode {
            worker,
            given: node.clone(),
            current: node,
        },
    ]
}

fn generation_rejections() -> Vec<Rejection> {
    let job = job("digits-1");
    let (worker, generation, other) = (worker(&job, 0, 1), Generation(1), dataset());
    let [first, second] = [1, 2].map(attempt);
    vec![
        Rejection::StaleGeneration {
            job: job.clone(),
            given: Generation(0),
            current: generation,
        },
        Rejection::WrongAttempt {
            job: job.clone(),
            generation,
            given: first,
            formed: second,
        },
        Rejection::NotAMember {
            worker: worker.clone(),
            generation,
        },
        Rejection::StaleAttempt {
            job: job.clone(),
            given: first,
            newest: second,
        },
        Rejection::WrongMemberCount {
            job: job.clone(),
            given: 1,
            wanted: 2,
        },
        Rejection::RanksOutOfOrder {
            worker: worker.clone(),
            index: 1,
            rank: Rank(0),
        },
        Rejection::MemberNamedTwice { worker },
        Rejection::ShardsDoNotTile {
            shard: ShardIndex(2),
            data_shards: 4,
            owners: 2,
        },
        Rejection::StartBeforeParent {
            job: job.clone(),
            given: StepIndex(9),
            parent_start: StepIndex(10),
        },
        Rejection::DatasetDiffers {
            job: job.clone(),
            given: other.clone(),
            pinned: other,
        },
        Rejection::NumericsDiffer {
            job: job.clone(),
            given: digest(1),
            pinned: digest(2),
        },
        Rejection::NotStarted { job, generation },
    ]
}

#[expect(clippy::too_many_lines, reason = "one sample of each refusal")]
fn result_rejections() -> Vec<Rejection> {
    let (step, generation, rank) = (StepIndex(10), Generation(1), Rank(0));
    let [digest_a, digest_b] = [5, 6].map(digest);
    vec![
        Rejection::EvaluationIncomplete {
            step,
            given: 99,
            expected: 100,
        },
        Rejection::EvaluationImpossible {
            step,
            correct: 101,
            samples: 100,
        },
        Rejection::EvaluationDiffers {
            step,
            given: 51,
            recorded: 50,
        },
        Rejection::EpochDiffers {
            step,
            given: epoch_sums(99),
            recorded: epoch_sums(100),
        },
        Rejection::EvaluationTooLate {
            given: StepIndex(9),
            newest: step,
        },
        Rejection::CheckpointOutside {
            step,
            generation,
            start: StepIndex(0),
            end: Some(StepIndex(9)),
        },
        Rejection::SlicesIncomplete {
            step,
            generation,
            given: 1,
            members: 2,
            rank,
            slices: 0,
        },
        Rejection::WeightsDiffer {
            step,
            first: rank,
            first_digest: digest_a.clone(),
            other: Rank(1),
            other_digest: digest_b.clone(),
        },
        Rejection::CopiesDiffer {
            step,
            nodes: vec![node("a"), node("b")],
        },
        Rejection::CheckpointDiffers {
            step,
            given: digest_b,
            committed: digest_a,
        },
        Rejection::UnknownCheckpoint {
            generation,
            step,
            newest: None,
        },
    ]
}
