//! Tests reading a worker's log over gRPC: the coordinator forwards the client's request to the
//! worker's agent.

use convoy_client::{AgentSession, JobsClient, LogFrom};
use convoy_common::ids::WorkerRef;
use convoy_common::limits::MAX_LOG_PART_BYTES;
use convoy_proto::v1;
use convoy_proto::v1::agent_directive::Directive as ToAgent;
use convoy_proto::v1::agent_report::Report as FromAgent;
use convoy_proto::v1::log_read::Outcome;
use convoy_wire::parse_worker_ref;
use tokio::time::{Instant, timeout_at};

use super::queue::{connect_agent, report_exit};
use super::{SPEC, TIMEOUT, start, wait_for_final_view, wait_for_workers};

async fn next_log_request(agent: &mut AgentSession) -> v1::ReadLog {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let directive = timeout_at(deadline, agent.next_directive()).await.unwrap();
        if let ToAgent::ReadLog(read) = directive.unwrap().unwrap() {
            return read;
        }
    }
}

async fn respond(agent: &AgentSession, request: u64, outcome: Outcome) {
    let read = v1::LogRead {
        request,
        outcome: Some(outcome),
    };
    agent.send(FromAgent::LogRead(read)).await.unwrap();
}

fn log_part(text: &str) -> Outcome {
    Outcome::Part(v1::LogPart {
        offset: 0,
        bytes: text.as_bytes().to_vec(),
        length: text.len() as u64,
        is_complete: false,
    })
}

/// Submits a single-worker job and waits for its assignment to `agent`. Returns the worker in wire
/// and parsed form.
async fn submit_and_assign(
    jobs: &JobsClient,
    agent: &mut AgentSession,
) -> (v1::WorkerRef, WorkerRef) {
    jobs.submit(SPEC.to_owned(), 1).await.unwrap();
    let wire_ref = wait_for_workers(agent, 1).await.remove(0);
    let worker = parse_worker_ref(Some(&wire_ref)).unwrap();
    (wire_ref, worker)
}

/// Reads the log as a client while `agent_action` runs concurrently.
async fn read_log(
    jobs: &JobsClient,
    worker: &WorkerRef,
    from: LogFrom,
    agent_action: impl Future<Output = ()>,
) -> Result<v1::LogPart, String> {
    let (read, ()) = tokio::join!(jobs.read_log(worker, from), agent_action);
    read.map_err(|error| error.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn log_comes_from_the_workers_agent_and_is_complete_after_the_worker_exits() {
    let (coordinator, address, _folder) = start().await;
    let mut agent = connect_agent(&address, "n1", 1).await;
    let jobs = JobsClient::connect(&address, TIMEOUT).await.unwrap();
    let (wire_ref, worker) = submit_and_assign(&jobs, &mut agent).await;
    let result = read_log(&jobs, &worker, LogFrom::LastLines(5), async {
        let read = next_log_request(&mut agent).await;
        let query = read.what.unwrap();
        assert_eq!(query.worker.as_ref(), Some(&wire_ref));
        assert_eq!(query.from, Some(v1::read_log_request::From::LastLines(5)));
        // A response with an unknown request id is ignored.
        respond(&agent, read.request + 1, log_part("another")).await;
        respond(&agent, read.request, log_part("one\n")).await;
    });
    let result = result.await.unwrap();
    assert_eq!(
        (result.bytes.as_slice(), result.is_complete),
        (b"one\n".as_slice(), false)
    );

    report_exit(&agent, &wire_ref).await;
    // The exit report and the next read use different connections, so wait until the report is
    // processed.
    wait_for_final_view(&address, &worker.job).await;
    let result = read_log(&jobs, &worker, LogFrom::Offset(4), async {
        let read = next_log_request(&mut agent).await;
        respond(&agent, read.request, log_part("")).await;
    });
    assert!(result.await.unwrap().is_complete);
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_log_or_unreachable_node_is_reported_with_the_reason() {
    let (coordinator, address, _folder) = start().await;
    let mut agent = connect_agent(&address, "n1", 1).await;
    let jobs = JobsClient::connect(&address, TIMEOUT).await.unwrap();
    let (_, worker) = submit_and_assign(&jobs, &mut agent).await;
    let result = read_log(&jobs, &worker, LogFrom::Offset(0), async {
        let read = next_log_request(&mut agent).await;
        respond(
            &agent,
            read.request,
            Outcome::Failure("it was removed".to_owned()),
        )
        .await;
    });
    let error = result.await.unwrap_err();
    let expected = "the log of worker 0 of job talk-1 (incarnation 1) is not available on node n1: it was removed";
    assert!(error.ends_with(expected), "{error}");

    // The agent disconnects while the request is in flight.
    let result = read_log(&jobs, &worker, LogFrom::Offset(0), async {
        next_log_request(&mut agent).await;
        drop(agent);
    });
    let error = result.await.unwrap_err();
    let expected = "node n1 can't be reached to read the log of worker 0 of job talk-1";
    assert!(error.contains(expected), "{error}");

    let unknown_worker = WorkerRef {
        worker: convoy_common::ids::WorkerId(7),
        ..worker
    };
    let error = jobs
        .read_log(&unknown_worker, LogFrom::Offset(0))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("worker 7"), "{error}");
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_that_sends_an_oversized_log_part_is_disconnected() {
    let (coordinator, address, _folder) = start().await;
    let mut agent = connect_agent(&address, "n1", 1).await;
    let jobs = JobsClient::connect(&address, TIMEOUT).await.unwrap();
    let (_, worker) = submit_and_assign(&jobs, &mut agent).await;
    let result = read_log(&jobs, &worker, LogFrom::Offset(0), async {
        let read = next_log_request(&mut agent).await;
        let oversized = log_part(&"x".repeat(MAX_LOG_PART_BYTES + 1));
        respond(&agent, read.request, oversized).await;
    });
    let error = result.await.unwrap_err();
    assert!(error.contains("node n1 can't be reached"), "{error}");
    coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn loss_files_are_listed_in_pages_and_read_after_the_job_has_ended() {
    let (_coordinator, address, _folder) = start().await;
    let mut agent = connect_agent(&address, "n1", 1).await;
    let jobs = JobsClient::connect(&address, TIMEOUT).await.unwrap();
    let (wire_ref, WorkerRef { job, .. }) = submit_and_assign(&jobs, &mut agent).await;
    report_exit(&agent, &wire_ref).await;
    wait_for_final_view(&address, &job).await;
    let node = "n1".to_owned().try_into().unwrap();
    let mut answer = async |expected: (&str, u64, &str), outcome| {
        let read = next_log_request(&mut agent).await;
        assert!(read.what.is_none() && read.owner.is_some());
        let part = read.losses.unwrap().part.unwrap();
        assert_eq!((&*part.file, part.offset, &*part.list_after), expected);
        respond(&agent, read.request, outcome).await;
    };
    let file = |name: &str| v1::LossFile {
        name: name.to_owned(),
        bytes: 9,
    };
    let (listed, ()) = tokio::join!(jobs.list_loss_files(&job, &node), async {
        for (after, files) in [("", vec![file("a")]), ("a", vec![file("b")]), ("b", vec![])] {
            let part = v1::LogPart {
                bytes: prost::Message::encode_to_vec(&v1::LossFiles { files }),
                ..Default::default()
            };
            answer(("", 0, after), Outcome::Part(part)).await;
        }
    });
    assert_eq!(listed.unwrap(), [file("a"), file("b")]);
    let read = || jobs.read_loss_file(&job, &node, "a", 5);
    let (bytes, ()) = tokio::join!(read(), answer(("a", 5, ""), log_part("rest")));
    assert_eq!(bytes.unwrap(), b"rest");
}
