//! Tests how the leader forwards a client's read of a checkpoint slice (one worker's part of a
//! checkpoint) to an agent.

use convoy_common::ids::{Generation, Rank, StepIndex};
use tokio::sync::oneshot;

use super::super::{
    AgentDirective, AgentReport, Event, LeaderError, LiveRequest, LogPart, Reply, SliceFile,
    SliceQuery,
};
use super::fixture::{Fixture, job_id, node};
use crate::command_log::InMemoryLog;

type Response = oneshot::Receiver<Result<LogPart, LeaderError>>;

fn slice_query(step: u64) -> SliceQuery {
    SliceQuery {
        job: job_id("talk-1"),
        step: StepIndex(step),
        rank: Rank(1),
        offset: 64,
        node: node("n1"),
    }
}

fn read_slice(fixture: &mut Fixture<InMemoryLog>, query: SliceQuery) -> Response {
    let (reply, response) = oneshot::channel();
    let reply = Reply(reply);
    fixture.handle(Event::client(LiveRequest::ReadSlice { query, reply }));
    response
}

fn take_slice_request(fixture: &mut Fixture<InMemoryLog>) -> Option<(u64, SliceFile)> {
    let directives = fixture.take_agent_directives().into_iter();
    let mut files = directives.filter_map(|directives| match directives {
        AgentDirective::ReadSlice { request, file } => Some((request, file)),
        AgentDirective::Welcome { .. }
        | AgentDirective::FindCheckpoint(_)
        | AgentDirective::Desired { .. }
        | AgentDirective::ReadLog { .. }
        | AgentDirective::ReadFolder(_)
        | AgentDirective::InjectFault { .. }
        | AgentDirective::Clean(_)
        | AgentDirective::ClearFaults
        | AgentDirective::ReportStacks(_)
        | AgentDirective::KeepCopy { .. }
        | AgentDirective::DeleteCopy(_)
        | AgentDirective::DeleteAbandonedSlices(_)
        | AgentDirective::VerifyCopies(_)
        | AgentDirective::SyncBucket(_)
        | AgentDirective::CancelUpload
        | AgentDirective::Inputs(_)
        | AgentDirective::Shutdown { .. } => None,
    });
    files.next()
}

fn assert_error(response: &mut Response, expected: &str) {
    let error = response.try_recv().expect("answered").unwrap_err();
    assert!(error.to_string().ends_with(expected), "{error}");
}

#[test]
fn agent_receives_the_path_of_the_committed_checkpoint() {
    let mut fixture = Fixture::training();
    fixture.report_completion(Generation(1));
    let mut response = read_slice(&mut fixture, slice_query(2));
    let (request, file) = take_slice_request(&mut fixture).expect("the agent is asked");
    assert_eq!(file.folder, "/checkpoints/talk-1/step-00000002");
    assert_eq!(file.file, "slice-1");
    assert_eq!(file.offset, 64);
    let part = LogPart {
        offset: 64,
        bytes: b"weights".to_vec(),
        length: 71,
        is_complete: false,
    };
    let part = Ok(part);
    fixture.agent_reports(AgentReport::LogRead { request, part });
    assert_eq!(response.try_recv().unwrap().unwrap().bytes, b"weights");
}

#[test]
fn read_of_an_unretained_checkpoint_is_not_forwarded() {
    let mut fixture = Fixture::training();
    fixture.report_completion(Generation(1));
    assert_error(
        &mut read_slice(&mut fixture, slice_query(1)),
        "the job has no such checkpoint",
    );
    assert_eq!(take_slice_request(&mut fixture), None);
}
