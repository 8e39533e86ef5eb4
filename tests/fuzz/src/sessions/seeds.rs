//! Seed inputs for the sessions fuzz target: everything that an agent and two workers report during
//! a job, recorded against a real leader.

use convoy_proto::PROTOCOL_VERSION;
use convoy_proto::v1;
use convoy_proto::v1::agent_directive::Directive as ToAgent;
use convoy_proto::v1::agent_report::Report as FromAgent;
use convoy_proto::v1::worker_directive::Directive as ToWorker;
use convoy_proto::v1::worker_report::Report as FromWorker;
use convoy_state_machine::job::JobPhase;
use prost::Message as _;

use super::{AGENT, FIRST_WORKER, Fixture, TIME, WORKERS};
use crate::script;

/// Used as both the state digest and the canary digest.
const STATE_DIGEST: [u8; 16] = [7; 16];

/// Two runs: one finishes the job, and in the other a worker crashes during training.
pub(crate) fn report_seeds() -> Vec<Vec<u8>> {
    let mut complete_run = Recorder::new();
    complete_run.start_training();
    let mut crash_run = Recorder::new();
    crash_run.start_training();
    let crashed_worker = crash_run.workers[1].clone();
    crash_run.send_as_agent(FromAgent::WorkerExited(v1::WorkerExited {
        worker: crashed_worker,
        pid: 11,
        how: "killed by signal 9 (SIGKILL)".to_owned(),
        clean: false,
        last_lines: vec!["the last line".to_owned()],
        log_path: "/logs/1".to_owned(),
        cause: v1::ExitCause::Killed.into(),
        owner_token: None,
        rank_failure: None,
    }));
    crash_run.reply_to_directives();
    complete_run.finish_job();
    vec![complete_run.script, crash_run.script]
}

/// Acts as the agent and workers towards a leader, and records their reports as a fuzz input.
struct Recorder {
    fixture: Fixture,
    script: Vec<u8>,
    workers: Vec<Option<v1::WorkerRef>>,
}

impl Recorder {
    fn new() -> Self {
        Self {
            fixture: Fixture::new(),
            script: Vec::new(),
            workers: Vec::new(),
        }
    }

    fn send(&mut self, kind: u8, content: &[u8]) {
        script::add(&mut self.script, kind, content);
        self.fixture.apply_part(kind, content);
    }

    fn send_as_agent(&mut self, report: FromAgent) {
        let report = v1::AgentReport {
            report: Some(report),
        };
        self.send(AGENT, &report.encode_to_vec());
    }

    fn send_as_worker(&mut self, worker: usize, report: FromWorker) {
        let report = v1::WorkerReport {
            report: Some(report),
        };
        self.send(FIRST_WORKER + worker as u8, &report.encode_to_vec());
    }

    /// Connects the agent and both workers, and runs until the job is training.
    fn start_training(&mut self) {
        self.send_as_agent(FromAgent::Hello(v1::AgentHello {
            protocol_version: PROTOCOL_VERSION,
            build: "test".to_owned(),
            node_id: "n1".to_owned(),
            incarnation: 1,
            slots: WORKERS as u32,
            advertised_host: "127.0.0.1".to_owned(),
            ..v1::AgentHello::default()
        }));
        self.send(TIME, &[0]);
        for directive in std::mem::take(&mut self.fixture.agent_directives) {
            if let Some(ToAgent::Desired(desired)) = directive.directive {
                self.workers = desired
                    .workers
                    .into_iter()
                    .map(|entry| entry.worker)
                    .collect();
            }
        }
        assert_eq!(self.workers.len(), WORKERS, "both were placed");
        for worker in 0..WORKERS {
            self.send_as_agent(FromAgent::WorkerStarted(v1::WorkerStarted {
                worker: self.workers[worker].clone(),
                pid: 10 + worker as u32,
                log_path: format!("/logs/{worker}"),
                owner_token: None,
                master_port: None,
            }));
            self.send_as_worker(worker, hello(worker, self.workers[worker].clone()));
            self.send_as_worker(worker, loaded());
        }
        self.reply_to_directives();
        assert_eq!(self.phase(), &JobPhase::Training);
    }

    /// The phase of the only job.
    fn phase(&self) -> &JobPhase {
        let mut jobs = self.fixture.leader.cluster().jobs();
        &jobs.next().expect("a job was submitted").phase
    }

    /// Replies to directives for enough rounds that the leader goes quiet.
    fn reply_to_directives(&mut self) {
        for _ in 0..20 {
            self.send(TIME, &[0; 5]);
            for worker in 0..WORKERS {
                self.send_as_worker(worker, FromWorker::Heartbeat(v1::Heartbeat::default()));
                for directive in std::mem::take(&mut self.fixture.worker_directives[worker]) {
                    let replies = directive
                        .directive
                        .map(|directive| replies_to(worker, directive));
                    for reply in replies.into_iter().flatten() {
                        self.send_as_worker(worker, reply);
                    }
                }
            }
            self.send_as_agent(FromAgent::Heartbeat(v1::Heartbeat::default()));
        }
    }

    /// Reports the final evaluation and checkpoint, then lets the agent leave.
    fn finish_job(&mut self) {
        for worker in 0..WORKERS {
            for report in last_reports(worker as u32) {
                self.send_as_worker(worker, report);
            }
        }
        self.reply_to_directives();
        assert!(matches!(self.phase(), JobPhase::Finished { .. }));
        self.send_as_agent(FromAgent::Leaving(v1::AgentLeaving {
            reason: "SIGTERM".to_owned(),
        }));
    }
}

fn hello(worker: usize, worker_ref: Option<v1::WorkerRef>) -> FromWorker {
    FromWorker::Hello(v1::WorkerHello {
        build: "test".to_owned(),
        worker: worker_ref,
        pid: 10 + worker as u32,
        data_address: format!("127.0.0.1:{}", 5_000 + worker),
        supports_spares: true,
    })
}

fn dataset() -> Option<v1::DatasetFingerprint> {
    Some(v1::DatasetFingerprint {
        train_samples: 60_000,
        test_samples: 10_000,
        index_hash: vec![1; 32],
    })
}

fn loaded() -> FromWorker {
    FromWorker::Loaded(v1::Loaded {
        dataset: dataset(),
        numerics: Some(v1::NumericsClass {
            declared: "AVX2".to_owned(),
            canary_digest: STATE_DIGEST.to_vec(),
            on_gpu: Some(false),
            script: None,
        }),
    })
}

fn position(generation: u64, step: u64, phase: v1::Phase) -> Option<v1::Position> {
    Some(v1::Position {
        generation,
        step,
        phase: phase.into(),
    })
}

fn replies_to(worker: usize, directive: ToWorker) -> Vec<FromWorker> {
    match directive {
        ToWorker::Stop(v1::Stop { attempt }) => vec![FromWorker::Stopped(v1::Stopped {
            attempt,
            position: position(0, 0, v1::Phase::Train),
            dataset: dataset(),
            state_digest: STATE_DIGEST.to_vec(),
            generation_start: 0,
        })],
        ToWorker::Prepare(prepare) => vec![FromWorker::Ready(v1::Ready {
            attempt: prepare.attempt,
            state_digest: STATE_DIGEST.to_vec(),
        })],
        ToWorker::PrepareNext(prepare) => vec![FromWorker::NextReady(v1::NextReady {
            attempt: prepare.attempt,
        })],
        ToWorker::Go(v1::Go {
            attempt,
            generation,
        }) => training_reports(worker, attempt, generation),
        ToWorker::WriteManifest(v1::WriteManifest { manifest }) => {
            let written = manifest.map(|manifest| v1::ManifestWritten {
                generation: manifest.generation,
                step: manifest.step,
            });
            written
                .map(FromWorker::ManifestWritten)
                .into_iter()
                .collect()
        }
        ToWorker::Welcome(_)
        | ToWorker::Finish(_)
        | ToWorker::DeleteCheckpoint(_)
        | ToWorker::RecordProfile(_)
        | ToWorker::SaveState(_)
        | ToWorker::ReportStacks(_) => Vec::new(),
    }
}

/// The reports of a worker that enters `generation` and trains for 40 steps.
fn training_reports(
    worker: usize,
    attempt: Option<v1::Attempt>,
    generation: u64,
) -> Vec<FromWorker> {
    let current_position = position(generation, 40, v1::Phase::Train);
    vec![
        FromWorker::Entered(v1::Entered {
            generation,
            attempt,
            start_step: 0,
        }),
        FromWorker::Heartbeat(convoy_wire::stacks::heartbeat(vec![
            convoy_common::stacks::ProcessStack::without_frames("in step 41"),
        ])),
        FromWorker::Pulse(v1::Pulse {
            position: current_position,
            waits_for_others: worker == 1,
            shard_us: 9_000,
            loading_us: 4_000,
            compute_us: 9_000,
            computed_shards: 3,
            moves: 400,
            reductions: 120,
            is_ring_encrypted: true,
            ..Default::default()
        }),
        FromWorker::StateHeld(v1::StateHeld {
            generation,
            step: 40,
            state_digest: STATE_DIGEST.to_vec(),
            verified_step: 40,
        }),
        FromWorker::Heartbeat(v1::Heartbeat {
            not_finite: Some(Box::new(v1::NotFiniteStep {
                step: 4,
                samples: vec![v1::FailingSample::default()],
                layer: Some("é".repeat(101)),
                ..v1::NotFiniteStep::default()
            })),
            ..v1::Heartbeat::default()
        }),
        FromWorker::Progress(v1::Progress {
            position: current_position,
            epochs: 5,
            steps: 2_345,
            loss: 0.5,
            accuracy: 0.75,
            images_per_second: 1_000.0,
            samples: 5_120,
            step_seconds: 1.0,
            other_seconds: 0.5,
            skipped_steps: vec![3],
            skipped: 1,
            time: Some(v1::TimeAccount {
                began_unix_ms: 1_700_000_000_000,
                steps_us: 1_000_000,
                pace_members: 2,
                pace_samples: 5_120,
                pace_steps_us: 900_000,
                ..v1::TimeAccount::default()
            }),
            ..v1::Progress::default()
        }),
    ]
}

/// A worker's final reports in generation 1, which was formed by the first attempt of the leader's
/// term.
fn last_reports(rank: u32) -> [FromWorker; 3] {
    let evaluation = v1::Evaluation {
        is_validation_only: false,
        step: 2_345,
        samples: 10_000,
        correct: 9_000,
        loss: 0.3,
        epoch: Some(v1::LedgerEpoch {
            epoch: 4,
            step: 2_345,
            samples: 60_000,
            hash_sum: convoy_common::order::dataset_hash_sum(60_000),
        }),
        validation: Some(v1::EvaluationCounts {
            samples: 5_000,
            correct: 4_500,
            loss: 0.3,
        }),
        metrics: vec![v1::Metric {
            name: "f1".to_owned(),
            value: 0.8,
            validation: Some(0.7),
        }],
        score: Some(1 << 63),
        without_accuracy: false,
        ranking: None,
        skipped_samples: None,
    };
    let slice = v1::Slice {
        rank,
        file: format!("slice-{rank}.safetensors"),
        bytes: 1_000,
        blake3: vec![rank as u8; 32],
    };
    [
        FromWorker::Evaluated(v1::Evaluated {
            generation: 1,
            evaluation: Some(evaluation),
            classes: Vec::new(),
        }),
        FromWorker::SliceWritten(v1::SliceWritten {
            generation: 1,
            attempt: Some(v1::Attempt {
                term: 2,
                counter: 1,
            }),
            step: 2_345,
            epoch: 5,
            slice: Some(slice),
            weights_sha256: vec![9; 32],
            folder: "/checkpoints/fashion-mnist-1/step-00002345".to_owned(),
            r#final: true,
            copy_ranks: Vec::new(),
            is_whole: false,
        }),
        FromWorker::Trained(v1::Trained {
            generation: 1,
            position: position(1, 2_345, v1::Phase::Finish),
        }),
    ]
}
