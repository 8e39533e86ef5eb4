//! Tests which lines successive views of a job produce.

use super::*;

fn view(state: v1::JobState) -> v1::JobView {
    v1::JobView {
        state: state.into(),
        ..Default::default()
    }
}

fn worker(worker_id: u32, state: &str) -> v1::WorkerView {
    v1::WorkerView {
        worker_id,
        incarnation: 1,
        pid: 40 + worker_id,
        log_path: format!("/jobs/ada/logs/worker-{worker_id}.log"),
        state: state.to_owned(),
        ..Default::default()
    }
}

fn verbose_events() -> EventLines {
    let mut events = EventLines::new(PathBuf::from("/jobs/ada"));
    events.is_verbose = true;
    events
}

#[test]
fn default_output_has_a_pid_and_a_log_only_for_a_lost_worker() {
    let mut events = EventLines::new(PathBuf::from("/jobs/ada"));
    let mut job = view(v1::JobState::Training);
    job.generation = 1;
    job.workers = (0..3).map(|id| worker(id, "training")).collect();
    job.checkpoints = vec![v1::Manifest {
        step: 35,
        ..Default::default()
    }];
    assert_eq!(
        events.update(&job),
        ["training with 3 workers", "saved checkpoint after step 35"]
    );

    job.generation = 2;
    job.workers[1] = worker(1, "exited");
    job.workers[1].gone = Some("its code differs".to_owned());
    job.workers[2] = worker(2, "exited");
    job.workers[2].is_lost = true;
    assert_eq!(
        events.update(&job),
        [
            "worker 1 ended: its code differs",
            "worker 2 ended: pid 42, log logs/worker-2.log",
            "training with 1 worker"
        ]
    );
}

#[test]
fn each_event_is_reported_once() {
    let mut events = verbose_events();
    let mut training = view(v1::JobState::Training);
    training.generation = 1;
    training.workers = vec![worker(0, "training"), worker(1, "training")];
    assert_eq!(
        events.update(&training),
        [
            "worker 0 started: pid 40, log logs/worker-0.log",
            "worker 1 started: pid 41, log logs/worker-1.log",
            "training: generation 1 with 2 workers",
        ]
    );
    assert!(events.update(&training).is_empty());

    training.evaluations = vec![v1::Evaluation {
        step: 469,
        samples: 10_000,
        correct: 8_731,
        loss: 0.34908,
        metrics: vec![v1::Metric {
            name: "top5".to_owned(),
            value: 0.98765,
            validation: Some(0.9),
        }],
        validation: Some(v1::EvaluationCounts {
            samples: 100,
            correct: 86,
            loss: 0.4,
        }),
        ..Default::default()
    }];
    training.checkpoints = vec![v1::Manifest {
        step: 469,
        folder: "/c/step-469".to_owned(),
        ..Default::default()
    }];
    assert_eq!(
        events.update(&training),
        [
            "evaluation after step 469: test accuracy 87.31%, loss 0.3491, top5 0.9877; validation accuracy 86.00%, loss 0.4000, top5 0.9000",
            "checkpoint after step 469: /c/step-469/manifest.json",
        ]
    );
    training.evaluations.push(v1::Evaluation {
        step: 938,
        ..Default::default()
    });
    assert_eq!(events.update(&training).len(), 1);
}

#[test]
fn large_job_gets_one_line_for_its_starts_and_one_for_simultaneous_losses() {
    let mut events = verbose_events();
    let mut job = view(v1::JobState::Training);
    job.workers = (0..256).map(|id| worker(id, "started")).collect();
    job.workers[255].pid = 0;
    assert!(events.update(&job).is_empty());

    job.generation = 1;
    job.workers = (0..256).map(|id| worker(id, "training")).collect();
    job.workers.push(worker(256, "spare"));
    job.capacity = Some(v1::Capacity {
        spares_wanted: 2,
        spares_ready: 1,
        speed: 1.0,
        speed_after_loss: 1.0,
    });
    assert_eq!(
        events.update(&job),
        [
            "workers 0-256 started; worker 0: pid 40, log logs/worker-0.log",
            "training: generation 1 with 256 workers; 100% capacity, 100% if a worker is lost; 1 of 2 spares ready",
        ]
    );

    for worker in &mut job.workers[8..] {
        worker.state = "exited".to_owned();
        worker.is_lost = worker.worker_id < 16;
    }
    let lost = ["workers 8-15 ended; worker 8: pid 48, log logs/worker-8.log"];
    assert_eq!(events.update(&job), lost);
}

#[test]
fn warning_is_reported_when_it_appears_and_when_it_is_resolved() {
    let mut events = verbose_events();
    let mut training = view(v1::JobState::Training);
    training.warnings = vec!["the disk is full".to_owned()];
    training.cannot_save = true;
    assert_eq!(events.update(&training), ["warning: the disk is full"]);
    assert!(events.update(&training).is_empty());
    training.warnings.clear();
    training.cannot_save = false;
    let resolved = ["checkpoints can be written again"];
    assert_eq!(events.update(&training), resolved);
    assert!(events.update(&training).is_empty());
}

#[test]
fn early_exit_is_reported_but_exits_at_the_end_are_not() {
    let mut events = verbose_events();
    let mut training = view(v1::JobState::Training);
    training.workers = vec![worker(0, "training"), worker(1, "exited")];
    assert!(
        events
            .update(&training)
            .contains(&"worker 1 ended: pid 41, log logs/worker-1.log".to_owned())
    );
    let mut finished = view(v1::JobState::Finished);
    finished.workers = vec![worker(0, "exited"), worker(1, "exited")];
    assert!(events.update(&finished).is_empty());
}

#[test]
fn resumed_job_does_not_report_its_earlier_evaluations_as_new() {
    let evaluation = |step| v1::Evaluation {
        step,
        samples: 10,
        correct: 9,
        loss: 0.5,
        ..Default::default()
    };
    let mut events = verbose_events();
    let mut job = view(v1::JobState::Waiting);
    job.evaluations = vec![evaluation(16), evaluation(32)];
    job.checkpoints = vec![v1::Manifest {
        step: 35,
        ..Default::default()
    }];
    assert_eq!(
        events.update(&job),
        ["last result so far (step 32): test accuracy 90.00%, loss 0.5000"]
    );
    job.evaluations.push(evaluation(48));
    assert_eq!(
        events.update(&job),
        ["evaluation after step 48: test accuracy 90.00%, loss 0.5000"]
    );
}

#[test]
fn killed_run_that_still_seems_to_train_gets_one_line_for_its_evaluations() {
    let mut job = view(v1::JobState::Training);
    job.evaluations = Vec::from([16, 32].map(|step| v1::Evaluation {
        step,
        samples: 10,
        ..Default::default()
    }));
    let mut events = EventLines::new(PathBuf::new());
    events.is_resumed = true;
    let [line] = <[String; 1]>::try_from(events.update(&job)).unwrap();
    assert!(line.starts_with("last result so far (step 32)"), "{line}");
}

#[test]
fn job_that_continues_from_a_bucket_reports_no_exit_before_its_first_worker() {
    let mut events = verbose_events();
    let mut forming = view(v1::JobState::Forming);
    forming.workers = vec![v1::WorkerView {
        incarnation: 0,
        pid: 0,
        ..worker(0, "exited")
    }];
    assert_eq!(events.update(&forming), [""; 0]);
}

#[test]
fn default_output_explains_a_rollback_but_not_the_end_of_a_stopped_run() {
    let mut events = EventLines::default();
    let mut job = view(v1::JobState::Forming);
    job.generation = 2;
    job.reason = "the newest checkpoint is damaged".to_owned();
    assert_eq!(events.update(&job), [job.reason.clone()]);

    events.is_stopping = true;
    job.generation = 3;
    job.workers = vec![worker(0, "exited")];
    assert!(events.update(&job).is_empty());
}

#[test]
fn rollback_is_explained_even_while_the_run_stops() {
    let mut events = EventLines {
        is_stopping: true,
        ..EventLines::default()
    };
    let mut job = view(v1::JobState::Forming);
    job.generation = 2;
    job.reason = "all workers were lost; waiting for a slot".to_owned();
    job.rollback_reason = Some("all workers were lost".to_owned());
    assert_eq!(events.update(&job), ["all workers were lost"]);
}

#[test]
fn end_of_an_epoch_is_named_with_and_without_validation() {
    let mut evaluation = v1::Evaluation {
        step: 48,
        epoch: Some(v1::LedgerEpoch {
            epoch: 2,
            ..Default::default()
        }),
        ..Default::default()
    };
    assert_eq!(
        evaluation_line(&evaluation),
        "epoch 3 finished after step 48"
    );
    evaluation.samples = 10;
    let line = evaluation_line(&evaluation);
    assert!(
        line.starts_with("evaluation after step 48 (epoch 3): "),
        "{line}"
    );
}

#[test]
fn hints_of_a_wait_are_shown_once_if_it_is_a_warning() {
    let waiting = |diagnostic: Diagnostic| v1::JobView {
        diagnostic: Some(Box::new(convoy_wire::diagnostic::diagnostic(&diagnostic))),
        ..view(v1::JobState::Waiting)
    };
    let mut events = verbose_events();
    let queued = Diagnostic::note("other jobs come first").hint("raise its priority");
    assert!(events.update(&waiting(queued)).is_empty());
    let no_nodes = Diagnostic::warning(Code::NO_NODES, "no nodes").hint("add one");
    assert_eq!(
        events.update(&waiting(no_nodes.clone())),
        [no_nodes.render()]
    );
    assert!(events.update(&waiting(no_nodes)).is_empty());
}
