//! Integration tests of one coordinator over real gRPC. The tests play the agent and the workers,
//! so nothing is trained.
#![expect(clippy::unwrap_used, reason = "a test that can't go on should panic")]

mod chaos;
mod credentials;
mod http;
mod logs;
mod queue;
mod roles;
mod rotation;
mod secured;
mod sizes;
#[path = "../support/http.rs"]
mod support;

use std::time::Duration;

use convoy_access::{Access, ClusterKey};
use convoy_client::{AgentSession, CoordinatorAddress, Endpoints, JobsClient, WorkerSession};
use convoy_coordinator::{Coordinator, CoordinatorSettings, StartError};
use convoy_proto::v1::agent_directive::Directive as ToAgent;
use convoy_proto::v1::agent_report::Report as FromAgent;
use convoy_proto::v1::worker_directive::Directive as ToWorker;
use convoy_proto::v1::worker_report::Report as FromWorker;
use convoy_proto::{PROTOCOL_VERSION, v1};
use tempfile::TempDir;
use tokio::time::{Instant, timeout, timeout_at};

/// Far longer than any operation takes; only a hang reaches it.
const TIMEOUT: Duration = Duration::from_secs(30);

const SPEC: &str = r#"{
  "name": "talk", "model": {"name": "small_cnn", "classes": 4},
  "data": {"format": "idx", "train_images": "/a", "train_labels": "/b", "test_images": "/c", "test_labels": "/d", "mean": [0.3], "std": [0.3]},
  "training": {"epochs": 1, "global_batch": 8, "data_shards": 2},
  "optimizer": {"name": "sgd", "learning_rate": 0.1},
  "elastic": {"min_workers": 1, "max_workers": 2},
  "checkpoints": {"folder": "/checkpoints"}
}"#;

fn agent_hello() -> v1::AgentHello {
    v1::AgentHello {
        protocol_version: PROTOCOL_VERSION,
        build: "test".to_owned(),
        node_id: "n1".to_owned(),
        incarnation: 1,
        slots: 2,
        advertised_host: "127.0.0.1".to_owned(),
        allows_chaos: true,
        ..Default::default()
    }
}

/// A coordinator's settings, and the folder of its data.
fn settings() -> (CoordinatorSettings, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let settings = CoordinatorSettings::embedded(folder.path().join("coordinator"));
    (settings, folder)
}

async fn start() -> (Coordinator, Endpoints, TempDir) {
    let (settings, folder) = settings();
    let coordinator = Coordinator::start(settings).await.unwrap();
    let address = CoordinatorAddress::from(coordinator.address());
    (coordinator, address.into(), folder)
}

fn cluster_key() -> ClusterKey {
    let secret: [u8; 32] = std::array::from_fn(|index| index as u8);
    ClusterKey::new(&secret).unwrap()
}

/// Waits until the agent is instructed to run exactly `count` workers, and returns them.
async fn wait_for_workers(agent: &mut AgentSession, count: usize) -> Vec<v1::WorkerRef> {
    loop {
        if let ToAgent::Desired(desired) = timeout(TIMEOUT, agent.next_directive())
            .await
            .unwrap()
            .unwrap()
            .unwrap()
            && desired.workers.len() == count
        {
            return desired
                .workers
                .into_iter()
                .map(|assignment| assignment.worker.unwrap())
                .collect();
        }
    }
}

async fn next_directive(worker: &mut WorkerSession) -> ToWorker {
    loop {
        match timeout(TIMEOUT, worker.next_directive())
            .await
            .unwrap()
            .unwrap()
            .unwrap()
        {
            ToWorker::Welcome(_) => {}
            directive @ (ToWorker::Stop(_)
            | ToWorker::Prepare(_)
            | ToWorker::PrepareNext(_)
            | ToWorker::Go(_)
            | ToWorker::WriteManifest(_)
            | ToWorker::DeleteCheckpoint(_)
            | ToWorker::ReportStacks(_)
            | ToWorker::SaveState(_)
            | ToWorker::RecordProfile(_)
            | ToWorker::Finish(_)) => return directive,
        }
    }
}

async fn attach(address: &Endpoints, worker: &v1::WorkerRef) -> WorkerSession {
    let hello = v1::WorkerHello {
        build: "test".to_owned(),
        worker: Some(worker.clone()),
        pid: 1,
        data_address: format!("127.0.0.1:{}", 5000 + worker.worker_id),
        supports_spares: true,
    };
    let session = WorkerSession::open(address, hello, TIMEOUT).await.unwrap();
    let dataset = Some(dataset());
    let loaded = FromWorker::Loaded(v1::Loaded {
        dataset,
        numerics: None,
    });
    session.send(loaded).await.unwrap();
    session
}

fn dataset() -> v1::DatasetFingerprint {
    v1::DatasetFingerprint {
        train_samples: 16,
        test_samples: 4,
        index_hash: vec![1; 32],
    }
}

fn stopped_report(stop: v1::Stop, position: v1::Position) -> FromWorker {
    FromWorker::Stopped(v1::Stopped {
        attempt: stop.attempt,
        position: Some(position),
        dataset: Some(dataset()),
        state_digest: vec![2; 16],
        generation_start: 0,
    })
}

/// Forms a generation at step 0: all workers respond to `Stop` and `Prepare`, and wait for `Go`.
/// Returns the attempt and the generation.
async fn form(workers: &mut [WorkerSession]) -> (v1::Attempt, u64) {
    form_from(workers, 0, 0).await
}

/// Like [`form`], for workers that are at `step` of `generation`.
async fn form_from(
    workers: &mut [WorkerSession],
    generation: u64,
    step: u64,
) -> (v1::Attempt, u64) {
    let position = v1::Position {
        generation,
        step,
        phase: v1::Phase::Train.into(),
    };
    for worker in workers.iter_mut() {
        let ToWorker::Stop(stop) = next_directive(worker).await else {
            panic!("no Stop")
        };
        worker.send(stopped_report(stop, position)).await.unwrap();
    }
    for worker in workers.iter_mut() {
        let prepare = loop {
            match next_directive(worker).await {
                ToWorker::Prepare(prepare) => break prepare,
                // The attempt restarts if it included a lost worker whose exit had not been
                // reported yet.
                ToWorker::Stop(stop) => worker.send(stopped_report(stop, position)).await.unwrap(),
                other @ (ToWorker::Welcome(_)
                | ToWorker::PrepareNext(_)
                | ToWorker::Go(_)
                | ToWorker::WriteManifest(_)
                | ToWorker::DeleteCheckpoint(_)
                | ToWorker::ReportStacks(_)
                | ToWorker::SaveState(_)
                | ToWorker::RecordProfile(_)
                | ToWorker::Finish(_)) => panic!("no Prepare: {other:?}"),
            }
        };
        let shards: Vec<u32> = prepare
            .members
            .iter()
            .flat_map(|member| member.shards.clone())
            .collect();
        assert_eq!(shards, [0, 1], "the members own every shard once");
        let ready = v1::Ready {
            attempt: prepare.attempt,
            state_digest: vec![2; 16],
        };
        worker.send(FromWorker::Ready(ready)).await.unwrap();
    }
    let mut formed = None;
    for worker in workers.iter_mut() {
        let ToWorker::Go(go) = next_directive(worker).await else {
            panic!("no Go")
        };
        formed = Some((go.attempt.unwrap(), go.generation));
    }
    formed.unwrap()
}

async fn wait_for_final_view(address: &Endpoints, job: &convoy_common::ids::JobId) -> v1::JobView {
    let jobs = JobsClient::connect(address, TIMEOUT).await.unwrap();
    let mut watch = jobs.watch(job).await.unwrap();
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let view = timeout_at(deadline, watch.next())
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        let final_states = [
            v1::JobState::Finished,
            v1::JobState::Failed,
            v1::JobState::Cancelled,
        ];
        if final_states
            .iter()
            .any(|state| view.state == i32::from(*state))
        {
            return view;
        }
    }
}

/// Every worker reports its slice of the final checkpoint, the evaluation and `Trained`.
async fn report_all_work(workers: &[WorkerSession], attempt: v1::Attempt, generation: u64) {
    for (rank, worker) in (0u32..).zip(workers) {
        let slice = v1::Slice {
            rank,
            file: format!("slice-{rank}"),
            bytes: 9,
            blake3: vec![3; 32],
        };
        let written = v1::SliceWritten {
            generation,
            attempt: Some(attempt),
            step: 2,
            epoch: 1,
            slice: Some(slice),
            weights_sha256: vec![4; 32],
            folder: "/checkpoints/talk-1/step-00000002".to_owned(),
            r#final: true,
            copy_ranks: Vec::new(),
            is_whole: false,
        };
        worker
            .send(FromWorker::SliceWritten(written))
            .await
            .unwrap();
        let evaluation = v1::Evaluation {
            step: 2,
            samples: 4,
            correct: 3,
            loss: 0.5,
            ..Default::default()
        };
        worker
            .send(FromWorker::Evaluated(v1::Evaluated {
                generation,
                evaluation: Some(evaluation),
                classes: Vec::new(),
            }))
            .await
            .unwrap();
        let position = v1::Position {
            generation,
            step: 2,
            phase: v1::Phase::Finish.into(),
        };
        worker
            .send(FromWorker::Trained(v1::Trained {
                generation,
                position: Some(position),
            }))
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_goes_from_submission_to_finish() {
    let (coordinator, address, _folder) = start().await;
    let mut agent = AgentSession::open(&address, agent_hello(), TIMEOUT)
        .await
        .unwrap();
    let job = JobsClient::connect(&address, TIMEOUT)
        .await
        .unwrap()
        .submit(SPEC.to_owned(), 2)
        .await
        .unwrap();
    let mut workers = Vec::new();
    for worker in wait_for_workers(&mut agent, 2).await {
        workers.push(attach(&address, &worker).await);
    }
    let (attempt, generation) = form(&mut workers).await;

    report_all_work(&workers, attempt, generation).await;
    let ToWorker::WriteManifest(write) = next_directive(&mut workers[0]).await else {
        panic!("no WriteManifest")
    };
    assert_eq!(write.manifest.unwrap().slices.len(), 2);
    workers[0]
        .send(FromWorker::ManifestWritten(v1::ManifestWritten {
            generation,
            step: 2,
        }))
        .await
        .unwrap();
    for worker in &mut workers {
        assert!(matches!(next_directive(worker).await, ToWorker::Finish(_)));
    }
    let view = wait_for_final_view(&address, &job).await;
    assert_eq!(
        view.state,
        i32::from(v1::JobState::Finished),
        "{}",
        view.reason
    );
    assert_eq!((view.evaluations[0].correct, view.best_step), (3, Some(2)));
    let listed = support::get(coordinator.address(), "/v1/jobs").await.json();
    assert_eq!(listed["jobs"][0]["evaluation"]["results"][1]["test"], 0.5);
    let metrics = support::get(coordinator.address(), "/metrics").await.text;
    let loss = r#"convoy_job_evaluation{job="talk-1",metric="loss",split="test"} 0.5"#;
    assert!(metrics.contains(loss), "{metrics}");
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_before_the_first_generation_fails_the_job_with_the_last_log_lines() {
    let (coordinator, address, _folder) = start().await;
    let mut agent = AgentSession::open(&address, agent_hello(), TIMEOUT)
        .await
        .unwrap();
    let job = JobsClient::connect(&address, TIMEOUT)
        .await
        .unwrap()
        .submit(SPEC.to_owned(), 2)
        .await
        .unwrap();
    let refs = wait_for_workers(&mut agent, 2).await;
    let mut workers = Vec::new();
    for worker in &refs {
        workers.push(attach(&address, worker).await);
    }
    let ToWorker::Stop(stop) = next_directive(&mut workers[0]).await else {
        panic!("no Stop")
    };
    // The survivor reports its broken ring first, but that must not become the failure reason.
    workers[0]
        .send(broken_report(stop.attempt, 0))
        .await
        .unwrap();
    agent.send(exit_report(&refs[1])).await.unwrap();

    let view = wait_for_final_view(&address, &job).await;
    assert_eq!(view.state, i32::from(v1::JobState::Failed));
    for part in ["SIGKILL", "the last line", "/logs/worker-1.log"] {
        assert!(
            view.reason.contains(part),
            "{part:?} is not in {:?}",
            view.reason
        );
    }
    coordinator.shutdown().await;
}

fn broken_report(attempt: Option<v1::Attempt>, generation: u64) -> FromWorker {
    FromWorker::Broken(v1::CollectiveBroken {
        attempt,
        generation,
        reason: "lost rank 1".to_owned(),
        unreachable_ranks: vec![1],
        is_peer_closed: false,
    })
}

fn exit_report(worker: &v1::WorkerRef) -> FromAgent {
    FromAgent::WorkerExited(v1::WorkerExited {
        worker: Some(worker.clone()),
        pid: 77,
        how: "killed by signal 9 (SIGKILL)".to_owned(),
        clean: false,
        last_lines: vec!["the last line".to_owned()],
        log_path: "/logs/worker-1.log".to_owned(),
        cause: v1::ExitCause::Killed.into(),
        owner_token: None,
        rank_failure: None,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn crashed_member_is_replaced_and_the_others_continue() {
    let (coordinator, address, _folder) = start().await;
    let mut agent = AgentSession::open(&address, agent_hello(), TIMEOUT)
        .await
        .unwrap();
    let jobs = JobsClient::connect(&address, TIMEOUT).await.unwrap();
    let job = jobs.submit(SPEC.to_owned(), 2).await.unwrap();
    let refs = wait_for_workers(&mut agent, 2).await;
    let mut workers = Vec::new();
    for worker in &refs {
        workers.push(attach(&address, worker).await);
    }
    let (attempt, generation) = form(&mut workers).await;
    workers[0]
        .send(broken_report(Some(attempt), generation))
        .await
        .unwrap();
    workers.pop();
    agent.send(exit_report(&refs[1])).await.unwrap();
    let (_, second) = form_from(&mut workers, generation, 3).await;
    assert_eq!(second, generation + 1);
    let assigned = wait_for_workers(&mut agent, 2).await;
    assert!(assigned.contains(&refs[0]), "{assigned:?}");
    assert!(!assigned.contains(&refs[1]), "{assigned:?}");
    let view = jobs.describe(&job).await.unwrap();
    assert_eq!(view.generation, second);
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn port_in_use_fails_with_a_hint() {
    let (coordinator, _, _folder) = start().await;
    let (mut conflicting, _other) = settings();
    conflicting.listen = coordinator.address();
    let error = Coordinator::start(conflicting).await.unwrap_err();
    assert!(matches!(error, StartError::AddressInUse { .. }));
    let error = error.to_string();
    for setting in [
        "`listen` in the coordinator's configuration file",
        "`convoy run --listen`",
    ] {
        assert!(error.contains(setting), "{error}");
    }
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn listening_beyond_loopback_requires_a_key_or_insecure_mode() {
    let listening = |access| {
        let (mut listening, folder) = settings();
        listening.listen = ([0, 0, 0, 0], 0).into();
        listening.access = access;
        (listening, folder)
    };
    let (unprotected, _folder) = listening(Access::Loopback);
    let error = Coordinator::start(unprotected).await.unwrap_err();
    assert!(matches!(error, StartError::Unprotected(_)), "{error}");
    for access in [Access::Insecure, Access::Keyed(cluster_key())] {
        let (open, _folder) = listening(access);
        let coordinator = Coordinator::start(open).await.unwrap();
        coordinator.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn https_address_never_falls_back_to_plaintext() {
    let (mut keyed, _folder) = settings();
    keyed.access = Access::Keyed(cluster_key());
    let coordinator = Coordinator::start(keyed).await.unwrap();
    let address = format!("https://{}", coordinator.address());
    let address: CoordinatorAddress = address.parse().unwrap();
    let endpoints = Endpoints::from(address).with_key(Some(cluster_key()));
    let session = AgentSession::open(&endpoints, agent_hello(), TIMEOUT).await;
    let error = session.unwrap_err().to_string();
    assert!(error.contains("TLS"), "{error}");
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_without_the_cluster_key_is_rejected() {
    let (mut keyed, _folder) = settings();
    keyed.access = Access::Keyed(cluster_key());
    let coordinator = Coordinator::start(keyed).await.unwrap();
    let without_key = Endpoints::from(CoordinatorAddress::from(coordinator.address()));
    let error = AgentSession::open(&without_key, agent_hello(), TIMEOUT)
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("--cluster-key FILE"), "{error}");
    let with_key = without_key.with_key(Some(cluster_key()));
    AgentSession::open(&with_key, agent_hello(), TIMEOUT)
        .await
        .unwrap();
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_of_an_earlier_protocol_is_refused_with_the_cure() {
    let (coordinator, _, _folder) = start().await;
    let address = format!("http://{}", coordinator.address());
    let mut jobs = v1::jobs_client::JobsClient::connect(address).await.unwrap();
    let refusal = jobs
        .submit(submission(1, SPEC.to_owned()))
        .await
        .unwrap_err();
    let own = format!("(protocol {PROTOCOL_VERSION})");
    for part in ["(protocol 2 or lower)", &own, "docs/how-to/upgrade.md"] {
        assert!(refusal.message().contains(part), "{refusal}");
    }
    coordinator.shutdown().await;
}

fn submission(sequence: u64, spec_json: String) -> v1::SubmitRequest {
    v1::SubmitRequest {
        request: None,
        continues: Vec::new(),
        client_id: "test".to_owned(),
        sequence,
        spec_json,
        workers: 2,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn annotations_lists_and_specs_work_over_grpc() {
    let (coordinator, address, _folder) = start().await;
    let hello = v1::AgentHello {
        labels: [("rack".to_owned(), "r1".to_owned())].into(),
        worker_memory_bytes: Some(1 << 30),
        ..agent_hello()
    };
    let _agent = AgentSession::open(&address, hello, TIMEOUT).await.unwrap();
    let endpoint = tonic::transport::Endpoint::new(format!("http://{}", coordinator.address()));
    let channel = endpoint.unwrap().connect().await.unwrap();
    let mut jobs = v1::jobs_client::JobsClient::new(convoy_client::Connection::new(channel, None));
    let job_id = jobs
        .submit(submission(1, SPEC.to_owned()))
        .await
        .unwrap()
        .into_inner()
        .job_id;
    let note = v1::AnnotateRequest {
        job_id: job_id.clone(),
        key: "best".to_owned(),
        value: Some("yes".to_owned()),
        client_id: "test".to_owned(),
        sequence: 2,
    };
    for _ in 0..2 {
        jobs.annotate(note.clone()).await.unwrap();
    }
    let describe = v1::DescribeRequest {
        job_id: job_id.clone(),
    };
    let view = jobs.describe(describe).await.unwrap().into_inner();
    assert_eq!(view.annotations["best"], "yes");
    let list = jobs
        .list_jobs(v1::ListJobsRequest::default())
        .await
        .unwrap();
    let entry = &list.get_ref().jobs[0];
    assert_eq!(
        (&entry.job_id, entry.workers_wanted, entry.workers_live),
        (&job_id, 2, 2)
    );
    assert_eq!(entry.state(), v1::JobState::Forming);
    let list = jobs
        .list_nodes(v1::ListNodesRequest::default())
        .await
        .unwrap();
    let entry = &list.get_ref().nodes[0];
    assert_eq!((entry.node_id.as_str(), entry.used.len()), ("n1", 2));
    assert_eq!(
        (entry.labels["rack"].as_str(), entry.worker_memory_bytes),
        ("r1", Some(1 << 30))
    );
    let request = v1::JobSpecRequest { job_id };
    let spec = jobs.job_spec(request).await.unwrap().into_inner();
    assert_eq!(spec.workers, 2);
    let resubmission = submission(3, spec.spec_json);
    let second = jobs.submit(resubmission).await.unwrap().into_inner();
    assert_eq!(second.job_id, "talk-2");
    coordinator.shutdown().await;
}
