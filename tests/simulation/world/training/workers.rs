//! Simulated workers. Like the real session loop, each connects the production `Membership` state
//! machine to a coordinator session and to a replica (the training thread).

use convoy_common::digest::StateDigest;
use convoy_common::ids::{Attempt, Position, Rank, StepIndex, WorkerRef};
use convoy_common::ledger::EpochSums;
use convoy_membership::{DueCheckpoint, Input, Membership, Output, Report as MembershipReport};
use convoy_proto::v1;
use convoy_proto::v1::worker_report::Report;
use convoy_session::{
    Instruction, PROGRESS_PERIOD, SentReports, needs_progress_first, parse_instruction,
};
use convoy_wire as common_wire;
use convoy_wire::MalformedMessage;

use super::agents::pid;
use super::faults::ExitKind;
use super::plan::Mutation;
use super::replicas::{Activity, Group, Replica, ReplicaCommand};
use super::sessions::ToCoordinator;
use super::storage::{SliceFile, SliceName};
use super::toy::{TEST_SAMPLES, digest};
use super::{Event, ProcessEvent, World};
use crate::record::{CheckResult, violated};

const PROGRESS_US: u64 = PROGRESS_PERIOD.as_micros() as u64;

/// A worker's process.
pub(crate) struct Worker {
    pub(crate) id: WorkerRef,
    pub(crate) agent: u64,
    membership: Membership,
    pub(crate) replica: Replica,
    sent_reports: SentReports,
    running: GroupHandle,
    /// The group that will succeed the running one.
    next: GroupHandle,
    reported_position: Position,
    /// The replica's wait id at the last `Pulse` report, and when that id was first seen.
    current_wait: (u64, u64),
    /// Arrival time of the replica's last message, used to keep delivery in order.
    last_message_us: u64,
}

/// Identifies a group, so that it can be aborted, and this worker's rank in it.
#[derive(Clone, Copy, Default)]
struct GroupHandle {
    attempt: Option<Attempt>,
    rank: Option<Rank>,
}

impl GroupHandle {
    fn new(attempt: Attempt, rank: Option<Rank>) -> Self {
        Self {
            attempt: Some(attempt),
            rank,
        }
    }
}

/// A message from the replica thread to the session loop.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all messages are the large one"
)]
pub(crate) enum ReplicaMessage {
    Loaded,
    Group(Input<v1::Manifest>),
    Evaluated {
        position: Position,
        correct: u64,
        epoch: EpochSums,
    },
    Slice(Box<v1::SliceWritten>),
}

/// A slice that is being written.
pub(crate) struct SliceWrite {
    pub(crate) name: SliceName,
    pub(crate) slice: SliceFile,
    pub(crate) due: DueCheckpoint,
    /// The ranks that each write a full copy of the checkpoint.
    pub(crate) copy_ranks: Vec<Rank>,
}

impl Worker {
    /// How long the replica thread has been in its current wait.
    pub(crate) fn waited_us(&self, now_us: u64) -> u64 {
        let (wait_id, since_us) = self.current_wait;
        if wait_id == self.replica.wait_id {
            now_us - since_us
        } else {
            0
        }
    }

    pub(crate) fn hello(&self, process: u64, supports_spares: bool) -> Report {
        Report::Hello(v1::WorkerHello {
            build: "toy".to_owned(),
            worker: Some(common_wire::worker_ref(&self.id)),
            pid: pid(process),
            data_address: format!("127.0.0.1:{}", 1_024 + process % 60_000),
            supports_spares,
        })
    }
}

impl World {
    pub(crate) fn start_worker(&mut self, agent: u64, node: u64, id: &WorkerRef) -> u64 {
        let process = self.spawn_process(node);
        let worker = Worker {
            id: id.clone(),
            agent,
            membership: Membership::new(id.clone()),
            replica: Replica::new(&self.toy),
            sent_reports: SentReports::default(),
            running: GroupHandle::default(),
            next: GroupHandle::default(),
            reported_position: Position::default(),
            current_wait: (0, 0),
            last_message_us: 0,
        };
        self.workers.insert(process, worker);
        self.schedule_within(PROGRESS_US, process, ProcessEvent::ProgressTick);
        process
    }

    /// Terminates an agent or worker process.
    pub(crate) fn exit_process(&mut self, process: u64, exit: ExitKind) {
        if self.agents.contains_key(&process) {
            return self.exit_agent(process, exit);
        }
        let Some(worker) = self.workers.remove(&process) else {
            return;
        };
        let id = &worker.id;
        self.trace(|| format!("{id} ends: {exit:?}"));
        self.leave_all_rings(process, exit.leave_reason());
        self.remove_process(process, exit);
        self.notify_worker_exit(worker.agent, worker.id, exit);
    }

    pub(super) fn node_of(&self, process: u64) -> u64 {
        self.processes.get(&process).map_or(0, |state| state.node)
    }

    pub(crate) fn on_worker_connected(&mut self, process: u64) {
        let Some(worker) = self.workers.get(&process) else {
            return;
        };
        if !worker.replica.has_started() {
            return self.start_replica(process);
        }
        for report in worker.sent_reports.to_resend() {
            self.send_report(process, ToCoordinator::Worker(report));
        }
    }

    pub(crate) fn on_worker_directive(
        &mut self,
        process: u64,
        message: v1::WorkerDirective,
    ) -> CheckResult {
        let directive = message.directive.expect("coordinators say something");
        let instruction = parse_instruction(directive, Ok::<_, MalformedMessage>);
        match instruction.expect("coordinators make sense") {
            Instruction::Welcome | Instruction::RecordProfile(_) => Ok(()),
            Instruction::SaveState(_) => {
                self.report_no_state(process);
                Ok(())
            }
            Instruction::ReportStacks => {
                self.report_stacks(process);
                Ok(())
            }
            Instruction::Membership(input) => self.step_membership(process, input),
            Instruction::WriteManifest(manifest) => {
                let (node, step) = (self.node_of(process), manifest.step);
                if !self.storage.write_manifest(node, manifest.clone()) {
                    let worker = self.workers.get(&process);
                    return match worker.is_some_and(|worker| self.job().is_live(&worker.id)) {
                        true => {
                            violated(format!("a newer checkpoint of step {step} has a manifest"))
                        }
                        // A stale directive, sent before this worker was replaced.
                        false => Ok(()),
                    };
                }
                let report = Report::ManifestWritten(v1::ManifestWritten {
                    generation: manifest.generation,
                    step: manifest.step,
                });
                self.send_worker_report(process, report);
                Ok(())
            }
            Instruction::DeleteCheckpoint(manifest) => {
                self.cover("checkpoints deleted");
                self.storage.delete(self.node_of(process), &manifest);
                let report = Report::CheckpointDeleted(v1::CheckpointDeleted {
                    generation: manifest.generation,
                    step: manifest.step,
                });
                self.send_worker_report(process, report);
                super::checks::JobChecker::check_stored(self.job(), &self.storage)
            }
        }
    }

    fn step_membership(&mut self, process: u64, input: Input<v1::Manifest>) -> CheckResult {
        let Some(worker) = self.workers.get_mut(&process) else {
            return Ok(());
        };
        for output in worker.membership.step(input) {
            self.perform(process, output)?;
        }
        Ok(())
    }

    fn perform(&mut self, process: u64, output: Output<v1::Manifest>) -> CheckResult {
        let Some(worker) = self.workers.get_mut(&process) else {
            return Ok(());
        };
        worker.sent_reports.on_output(&output);
        match output {
            Output::Ignored { description } => {
                let id = worker.id.worker;
                self.trace(|| format!("worker {id} ignores {description}"));
            }
            Output::LeaveCollective { .. } => {
                let groups = [worker.running, worker.next];
                self.abort_groups(process, groups);
            }
            Output::QueryState { attempt } => {
                return self.send_command(process, ReplicaCommand::QueryState { attempt });
            }
            Output::BuildCollective {
                attempt,
                members,
                own_index,
                start,
            } => {
                let group = Group::new(attempt, members, own_index, start);
                worker.running = GroupHandle::new(attempt, Some(group.rank()));
                return self.send_command(process, ReplicaCommand::Join(Box::new(group)));
            }
            Output::StartTraining {
                attempt,
                generation,
            } => return self.send_command(process, ReplicaCommand::Train(attempt, generation)),
            Output::BuildNext {
                attempt,
                next,
                own_index,
            } => {
                worker.next = GroupHandle::new(
                    attempt,
                    own_index.map(|own_index| next.members.listed[own_index].rank),
                );
                self.build_next(process, attempt, next, own_index);
            }
            Output::ArmSwitch {
                attempt,
                generation,
            } => self.hold_next(process, attempt, generation),
            Output::EnterNext {
                attempt,
                generation,
            } => {
                self.hold_next(process, attempt, generation);
                return self.send_command(process, ReplicaCommand::JoinNext(attempt, generation));
            }
            Output::Switched => worker.running = std::mem::take(&mut worker.next),
            // A hung worker can't exit; its agent terminates it.
            Output::Exit { .. } if worker.replica.activity == Activity::Stuck => {}
            Output::Exit { .. } => self.exit_process(process, ExitKind::Graceful),
            Output::Report(report) => self.send_membership_report(process, report),
        }
        Ok(())
    }

    fn abort_groups(&mut self, process: u64, groups: [GroupHandle; 2]) {
        for attempt in groups.into_iter().filter_map(|group| group.attempt) {
            self.abort_group(process, attempt);
        }
    }

    fn send_membership_report(&mut self, process: u64, mut report: MembershipReport) {
        self.mutate_position(&mut report);
        self.before_membership_report(process, &report);
        let dataset = dataset(self.plan.samples);
        if let Some(worker) = self.workers.get_mut(&process) {
            let report = worker
                .sent_reports
                .encode_and_record(report, Some(&dataset));
            self.send_with_progress(process, report);
        }
    }

    pub(crate) fn send_worker_report(&mut self, process: u64, report: Report) {
        let skips_resend = matches!(report, Report::Evaluated(_))
            && self.is_mutated(Mutation::EvaluationsAreNotResent);
        if let Some(worker) = self.workers.get_mut(&process) {
            if !skips_resend {
                worker.sent_reports.record(&report);
            }
            self.send_with_progress(process, report);
        }
    }

    fn send_with_progress(&mut self, process: u64, report: Report) {
        if needs_progress_first(&report) {
            self.report_progress(process);
        }
        self.send_report(process, ToCoordinator::Worker(report));
    }

    pub(crate) fn on_progress_tick(&mut self, process: u64) {
        self.report_progress(process);
        self.report_activity(process);
        let event = ProcessEvent::ProgressTick;
        self.schedule(PROGRESS_US, Event::Process { process, event });
    }

    fn report_progress(&mut self, process: u64) {
        let total = self.toy.total_steps();
        let Some(worker) = self.workers.get_mut(&process) else {
            return;
        };
        let position = worker.replica.agenda.position();
        if worker.running.rank != Some(Rank(0)) || position == worker.reported_position {
            return;
        }
        worker.reported_position = position;
        let progress = v1::Progress {
            position: Some(common_wire::position(position)),
            epochs: self.plan.epochs,
            steps: total.0,
            ..v1::Progress::default()
        };
        self.send_report(process, ToCoordinator::Worker(Report::Progress(progress)));
    }

    /// Reports the worker's position and activity, if it is training.
    fn report_activity(&mut self, process: u64) {
        let shard_us = self.shard_us(process);
        let worker = self.workers.get_mut(&process);
        let Some(worker) = worker.filter(|worker| worker.replica.is_training) else {
            return;
        };
        if worker.current_wait.0 != worker.replica.wait_id {
            worker.current_wait = (worker.replica.wait_id, self.now_us);
        }
        let replica = &worker.replica;
        let mut position = replica.agenda.position();
        position.generation = position.generation.max(replica.entering);
        let pulse = v1::Pulse {
            position: Some(common_wire::position(position)),
            waits_for_others: replica.waits_for_others(),
            shard_us,
            loading_us: 0,
            compute_us: replica.compute_us,
            computed_shards: replica.computed_shards,
            moves: replica.wait_id,
            reductions: replica.reductions,
            is_ring_encrypted: false,
            // The leader then ends no hang for which no peer waits.
            waits_for_disk: self.plan.mutation == Some(Mutation::HangsNeedAWaitingPeer),
            step_times: None,
            ..Default::default()
        };
        self.send_report(process, ToCoordinator::Worker(Report::Pulse(pulse)));
    }

    /// Sends a message from the replica thread to the session loop, with a short delay.
    pub(crate) fn notify_session(&mut self, process: u64, message: ReplicaMessage) {
        let after_us = self.random.between(1, 1_000);
        if let Some(worker) = self.workers.get_mut(&process) {
            worker.last_message_us = worker.last_message_us.max(self.now_us + after_us);
            let event = ProcessEvent::ReplicaMessage(message);
            self.queue
                .push(worker.last_message_us, Event::Process { process, event });
        }
    }

    pub(crate) fn on_replica_message(
        &mut self,
        process: u64,
        message: ReplicaMessage,
    ) -> CheckResult {
        let report = match message {
            ReplicaMessage::Loaded => Report::Loaded(v1::Loaded {
                dataset: Some(dataset(self.plan.samples)),
                numerics: self.worker_numerics(process),
            }),
            ReplicaMessage::Group(input) => return self.step_membership(process, input),
            ReplicaMessage::Evaluated {
                position,
                correct,
                epoch,
            } => Report::Evaluated(v1::Evaluated {
                generation: position.generation.0,
                evaluation: Some(v1::Evaluation {
                    step: position.step.0,
                    samples: TEST_SAMPLES,
                    correct,
                    loss: 0.5,
                    epoch: Some(common_wire::epoch(position.step, &epoch)),
                    ..Default::default()
                }),
                classes: Vec::new(),
            }),
            ReplicaMessage::Slice(written) => Report::SliceWritten(*written),
        };
        self.send_worker_report(process, report);
        Ok(())
    }

    /// Stores a finished slice and reports it.
    pub(crate) fn on_slice_written(&mut self, process: u64, write: SliceWrite) -> CheckResult {
        let SliceWrite {
            name,
            slice,
            due,
            copy_ranks,
        } = write;
        let node = self.node_of(process);
        let Some(file) = self.storage.create(node, name, slice) else {
            return violated(format!("a slice is written twice: {name:?}"));
        };
        let written = v1::SliceWritten {
            generation: due.position.generation.0,
            attempt: Some(common_wire::attempt(name.attempt)),
            step: name.step.0,
            epoch: due.epochs.0,
            slice: Some(v1::Slice {
                rank: name.rank.0,
                file,
                bytes: 1,
                blake3: slice.hash().to_vec(),
            }),
            weights_sha256: digest::<32>(slice.state.weights).to_vec(),
            folder: format!("/checkpoints/toy-1/step-{}", name.step),
            r#final: due.is_final,
            copy_ranks: copy_ranks.iter().map(|rank| rank.0).collect(),
            is_whole: false,
        };
        self.notify_session(process, ReplicaMessage::Slice(Box::new(written)));
        if !self.plan.is_large() {
            super::checks::JobChecker::check_stored(self.job(), &self.storage)?;
        }
        self.on_writer_idle(process)
    }
}

/// The fingerprint of the dataset that all workers use.
fn dataset(samples: u64) -> v1::DatasetFingerprint {
    v1::DatasetFingerprint {
        train_samples: samples,
        test_samples: TEST_SAMPLES,
        index_hash: digest::<32>(samples).to_vec(),
    }
}

/// The replica's position and state digest, as a membership input.
pub(crate) fn worker_state(attempt: Attempt, replica: &Replica) -> Input<v1::Manifest> {
    Input::WorkerState {
        attempt,
        position: replica.agenda.position(),
        generation_start: replica.agenda.training_position().generation_start,
        state_digest: StateDigest(replica.state.digest()),
    }
}

/// The message for a group that broke or never connected.
pub(crate) fn collective_failed(
    attempt: Attempt,
    reason: &str,
    unreachable: Vec<Rank>,
) -> ReplicaMessage {
    ReplicaMessage::Group(Input::CollectiveFailed {
        attempt,
        reason: reason.to_owned(),
        is_peer_closed: unreachable.is_empty(),
        unreachable,
    })
}

/// The message for an unreadable checkpoint.
pub(crate) fn restore_failed(attempt: Attempt, step: StepIndex) -> ReplicaMessage {
    ReplicaMessage::Group(Input::RestoreFailed {
        attempt,
        step,
        reason: "a slice is damaged".to_owned(),
    })
}
