//! Workers: the membership of production between a session and a replica, as the worker's own session loop puts them together.

use convoy_common::digest::StateDigest;
use convoy_common::ids::{Attempt, Position, Rank, StepIndex, WorkerRef};
use convoy_common::ledger::EpochSums;
use convoy_membership::{DueCheckpoint, Input, Membership, Output, Report as Decided};
use convoy_proto::PROTOCOL_VERSION;
use convoy_proto::v1;
use convoy_proto::v1::worker_report::Report;
use convoy_session::{
    Instruction, PROGRESS_PERIOD, SentReports, needs_progress_first, parse_instruction,
};
use convoy_wire as words;
use convoy_wire::MalformedMessage;

use super::agents::pid;
use super::faults::Fate;
use super::plan::Mutation;
use super::replicas::{Command, Doing, Group, Replica};
use super::sessions::Up;
use super::storage::{SliceFile, SliceName};
use super::toy::{TEST_SAMPLES, digest};
use super::{Event, Local, World};
use crate::record::{Checked, violated};

const PROGRESS_US: u64 = PROGRESS_PERIOD.as_micros() as u64;

/// A worker's process.
pub(crate) struct Worker {
    pub(crate) me: WorkerRef,
    pub(crate) agent: u64,
    membership: Membership,
    pub(crate) replica: Replica,
    said: SentReports,
    running: Place,
    /// In the group that is to follow.
    next: Place,
    told_progress: Position,
    /// What the replica's thread waited for when its pulse was told, and since when.
    still: (u64, u64),
    /// When the newest word of the replica's thread is heard: none overtakes another.
    told_us: u64,
}

/// A place in a group, whose end can be brought about.
#[derive(Clone, Copy, Default)]
struct Place {
    attempt: Option<Attempt>,
    rank: Option<Rank>,
}

impl Place {
    fn of(attempt: Attempt, rank: Option<Rank>) -> Self {
        Self {
            attempt: Some(attempt),
            rank,
        }
    }
}

/// What a replica's thread tells.
pub(crate) enum Told {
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
pub(crate) struct Writing {
    pub(crate) name: SliceName,
    pub(crate) slice: SliceFile,
    pub(crate) due: DueCheckpoint,
    /// Who else writes all of it.
    pub(crate) copy_ranks: Vec<Rank>,
}

impl Worker {
    /// How long its thread has waited for the same thing.
    pub(crate) fn still_us(&self, now_us: u64) -> u64 {
        let (ticket, since_us) = self.still;
        if ticket == self.replica.ticket {
            now_us - since_us
        } else {
            0
        }
    }

    pub(crate) fn hello(&self, process: u64) -> Report {
        Report::Hello(v1::WorkerHello {
            protocol_version: PROTOCOL_VERSION,
            build: "toy".to_owned(),
            worker: Some(words::worker_ref(&self.me)),
            pid: pid(process),
            data_address: format!("127.0.0.1:{}", 1_024 + process % 60_000),
        })
    }
}

impl World {
    pub(crate) fn worker_begins(&mut self, agent: u64, node: u64, me: &WorkerRef) -> u64 {
        let process = self.begin_process(node);
        let worker = Worker {
            me: me.clone(),
            agent,
            membership: Membership::new(me.clone()),
            replica: Replica::new(&self.toy),
            said: SentReports::default(),
            running: Place::default(),
            next: Place::default(),
            told_progress: Position::default(),
            still: (0, 0),
            told_us: 0,
        };
        self.workers.insert(process, worker);
        self.soon_in(PROGRESS_US, process, Local::Progress);
        process
    }

    /// A process ends, whatever it is.
    pub(crate) fn process_ends(&mut self, process: u64, fate: Fate) {
        if self.agents.contains_key(&process) {
            return self.agent_ends(process, fate);
        }
        let Some(worker) = self.workers.remove(&process) else {
            return;
        };
        let me = &worker.me;
        self.tell(|| format!("{me} ends: {fate:?}"));
        self.leave_all_rings(process, fate.leaving());
        self.forget_process(process, fate);
        self.tell_agent(worker.agent, worker.me, fate);
    }

    fn node_of(&self, process: u64) -> u64 {
        self.processes.get(&process).map_or(0, |known| known.node)
    }

    pub(crate) fn worker_opened(&mut self, process: u64) {
        let Some(worker) = self.workers.get(&process) else {
            return;
        };
        if !worker.replica.has_begun() {
            return self.replica_begins(process);
        }
        for report in worker.said.to_resend() {
            self.say(process, Up::Worker(report));
        }
    }

    pub(crate) fn worker_hears(&mut self, process: u64, message: v1::WorkerDirective) -> Checked {
        let directive = message.directive.expect("coordinators say something");
        let heard = parse_instruction(directive, Ok::<_, MalformedMessage>);
        match heard.expect("coordinators make sense") {
            Instruction::Welcome => Ok(()),
            Instruction::Membership(input) => self.membership_hears(process, input),
            Instruction::WriteManifest(manifest) => {
                let (node, step) = (self.node_of(process), manifest.step);
                if !self.storage.write_manifest(node, manifest.clone()) {
                    let worker = self.workers.get(&process);
                    return match worker.is_some_and(|worker| self.job().is_live(&worker.me)) {
                        true => {
                            violated(format!("a newer checkpoint of step {step} has a manifest"))
                        }
                        // It hears late what it was told before it was replaced.
                        false => Ok(()),
                    };
                }
                let report = Report::ManifestWritten(v1::ManifestWritten {
                    generation: manifest.generation,
                    step: manifest.step,
                });
                self.report(process, report);
                Ok(())
            }
            Instruction::DeleteCheckpoint(manifest) => {
                self.see("checkpoints deleted");
                self.storage.delete(self.node_of(process), &manifest);
                let report = Report::CheckpointDeleted(v1::CheckpointDeleted {
                    generation: manifest.generation,
                    step: manifest.step,
                });
                self.report(process, report);
                super::checks::Checks::stored(self.job(), &self.storage)
            }
        }
    }

    fn membership_hears(&mut self, process: u64, input: Input<v1::Manifest>) -> Checked {
        let Some(worker) = self.workers.get_mut(&process) else {
            return Ok(());
        };
        for output in worker.membership.step(input) {
            self.perform(process, output)?;
        }
        Ok(())
    }

    fn perform(&mut self, process: u64, output: Output<v1::Manifest>) -> Checked {
        let Some(worker) = self.workers.get_mut(&process) else {
            return Ok(());
        };
        worker.said.on_output(&output);
        match output {
            Output::Ignored { description: what } => {
                let me = worker.me.worker;
                self.tell(|| format!("worker {me} ignores {what}"));
            }
            Output::LeaveCollective { .. } => {
                let places = [worker.running, worker.next];
                self.abort_groups(process, places);
            }
            Output::QueryState { attempt } => {
                return self.command(process, Command::Stand { attempt });
            }
            Output::BuildCollective {
                attempt,
                members,
                own_index: own,
                start,
            } => {
                let group = Group::starting(attempt, members, own, start);
                worker.running = Place::of(attempt, Some(group.rank()));
                return self.command(process, Command::Join(Box::new(group)));
            }
            Output::StartTraining {
                attempt,
                generation,
            } => return self.command(process, Command::Train(attempt, generation)),
            Output::BuildNext {
                attempt,
                next,
                own_index: own,
            } => {
                worker.next = Place::of(attempt, own.map(|own| next.members[own].rank));
                self.build_next(process, attempt, next, own);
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
                return self.command(process, Command::Follow(attempt, generation));
            }
            Output::Switched => worker.running = std::mem::take(&mut worker.next),
            // Whose thread gets no further is ended by its agent.
            Output::Exit { .. } if worker.replica.doing == Doing::Stuck => {}
            Output::Exit { .. } => self.process_ends(process, Fate::Exit),
            Output::Report(report) => self.membership_says(process, report),
        }
        Ok(())
    }

    fn abort_groups(&mut self, process: u64, places: [Place; 2]) {
        for attempt in places.into_iter().filter_map(|place| place.attempt) {
            self.abort_group(process, attempt);
        }
    }

    fn membership_says(&mut self, process: u64, mut report: Decided) {
        self.misstate(&mut report);
        self.membership_decided(process, &report);
        let dataset = dataset(self.plan.samples);
        if let Some(worker) = self.workers.get_mut(&process) {
            let report = worker.said.encode_and_record(report, Some(&dataset));
            self.say_news(process, report);
        }
    }

    pub(crate) fn report(&mut self, process: u64, report: Report) {
        let is_forgotten = matches!(report, Report::Evaluated(_))
            && self.is_mutated(Mutation::EvaluationsAreSaidOnce);
        if let Some(worker) = self.workers.get_mut(&process) {
            if !is_forgotten {
                worker.said.record(&report);
            }
            self.say_news(process, report);
        }
    }

    fn say_news(&mut self, process: u64, report: Report) {
        if needs_progress_first(&report) {
            self.report_progress(process);
        }
        self.say(process, Up::Worker(report));
    }

    pub(crate) fn progress_is_due(&mut self, process: u64) {
        self.report_progress(process);
        self.report_pulse(process);
        let event = Local::Progress;
        self.after(PROGRESS_US, Event::In { process, event });
    }

    fn report_progress(&mut self, process: u64) {
        let total = self.toy.total_steps();
        let Some(worker) = self.workers.get_mut(&process) else {
            return;
        };
        let position = worker.replica.agenda.position();
        if worker.running.rank != Some(Rank(0)) || position == worker.told_progress {
            return;
        }
        worker.told_progress = position;
        let progress = v1::Progress {
            position: Some(words::position(position)),
            epochs: self.plan.epochs,
            steps: total.0,
            ..v1::Progress::default()
        };
        self.say(process, Up::Worker(Report::Progress(progress)));
    }

    /// Says where a worker stands, if it trains.
    fn report_pulse(&mut self, process: u64) {
        let is_uneven = self.plan.is_uneven;
        let worker = self.workers.get_mut(&process);
        let Some(worker) = worker.filter(|worker| worker.replica.trains) else {
            return;
        };
        if worker.still.0 != worker.replica.ticket {
            worker.still = (worker.replica.ticket, self.now_us);
        }
        let slowness = if is_uneven {
            u64::from(worker.me.worker.0)
        } else {
            0
        };
        let replica = &worker.replica;
        let mut position = replica.agenda.position();
        position.generation = position.generation.max(replica.entering);
        let pulse = v1::Pulse {
            position: Some(words::position(position)),
            waits_for_others: replica.waits_for_others(),
            shard_us: 1_000 * (1 + slowness),
            moves: replica.ticket,
            reductions: replica.reductions,
            step_times: None,
        };
        self.say(process, Up::Worker(Report::Pulse(pulse)));
    }

    /// The replica's thread tells its session, which hears it a little later.
    pub(crate) fn replica_tells(&mut self, process: u64, told: Told) {
        let after_us = self.random.between(1, 1_000);
        if let Some(worker) = self.workers.get_mut(&process) {
            worker.told_us = worker.told_us.max(self.now_us + after_us);
            let event = Local::Told(told);
            self.queue
                .push(worker.told_us, Event::In { process, event });
        }
    }

    pub(crate) fn replica_told(&mut self, process: u64, told: Told) -> Checked {
        let report = match told {
            Told::Loaded => Report::Loaded(v1::Loaded {
                dataset: Some(dataset(self.plan.samples)),
                numerics: self.numerics_of(process),
            }),
            Told::Group(input) => return self.membership_hears(process, input),
            Told::Evaluated {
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
                    epoch: Some(words::epoch(position.step, &epoch)),
                    ..Default::default()
                }),
                classes: Vec::new(),
            }),
            Told::Slice(written) => Report::SliceWritten(*written),
        };
        self.report(process, report);
        Ok(())
    }

    /// A slice lies on disk.
    pub(crate) fn slice_written(&mut self, process: u64, writing: Writing) -> Checked {
        let Writing {
            name,
            slice,
            due,
            copy_ranks,
        } = writing;
        let node = self.node_of(process);
        let Some(file) = self.storage.create(node, name, slice) else {
            return violated(format!("a slice is written twice: {name:?}"));
        };
        let written = v1::SliceWritten {
            generation: due.position.generation.0,
            attempt: Some(words::attempt(name.attempt)),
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
        };
        self.replica_tells(process, Told::Slice(Box::new(written)));
        super::checks::Checks::stored(self.job(), &self.storage)?;
        self.writer_is_idle(process)
    }
}

/// What all workers train on.
fn dataset(samples: u64) -> v1::DatasetFingerprint {
    v1::DatasetFingerprint {
        train_samples: samples,
        test_samples: TEST_SAMPLES,
        index_hash: digest::<32>(samples).to_vec(),
    }
}

/// Where a worker stands, in the words of membership.
pub(crate) fn worker_state(attempt: Attempt, replica: &Replica) -> Input<v1::Manifest> {
    Input::WorkerState {
        attempt,
        position: replica.agenda.position(),
        generation_start: replica.agenda.training_position().generation_start,
        state_digest: StateDigest(replica.state.digest()),
    }
}

/// The group is no more, or never was.
pub(crate) fn failed(attempt: Attempt, reason: &str, unreachable: Vec<Rank>) -> Told {
    Told::Group(Input::CollectiveFailed {
        attempt,
        reason: reason.to_owned(),
        unreachable,
    })
}

/// A checkpoint could not be read.
pub(crate) fn unreadable(attempt: Attempt, step: StepIndex) -> Told {
    Told::Group(Input::RestoreFailed {
        attempt,
        step,
        reason: "a slice is damaged".to_owned(),
    })
}
