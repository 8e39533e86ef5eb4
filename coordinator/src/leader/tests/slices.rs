//! Slices of checkpoints that somebody fetches.

use convoy_common::ids::{Generation, Rank, StepIndex};
use tokio::sync::oneshot;

use super::super::{
    AgentDirective, AgentReport, ClientRequest, Event, LogPart, Refused, Reply, SliceFile,
    SliceWanted,
};
use super::scene::{Scene, job_id, node};
use crate::command_log::InMemoryLog;

type Answer = oneshot::Receiver<Result<LogPart, Refused>>;

fn wanted(step: u64) -> SliceWanted {
    SliceWanted {
        job: job_id("talk-1"),
        step: StepIndex(step),
        rank: Rank(1),
        offset: 64,
        node: node("n1"),
    }
}

fn read(scene: &mut Scene<InMemoryLog>, wanted: SliceWanted) -> Answer {
    let (reply, answer) = oneshot::channel();
    let reply = Reply(reply);
    scene.handle(Event::Client(ClientRequest::ReadSlice { wanted, reply }));
    answer
}

fn asked(scene: &mut Scene<InMemoryLog>) -> Option<(u64, SliceFile)> {
    let told = scene.read_agent().into_iter();
    let mut files = told.filter_map(|told| match told {
        AgentDirective::ReadSlice { request, file } => Some((request, file)),
        AgentDirective::Welcome { .. }
        | AgentDirective::FindCheckpoint(_)
        | AgentDirective::Desired { .. }
        | AgentDirective::ReadLog { .. }
        | AgentDirective::Disturb { .. }
        | AgentDirective::Clean(_)
        | AgentDirective::KeepCopy { .. }
        | AgentDirective::DeleteCopy(_)
        | AgentDirective::VerifyCopies(_)
        | AgentDirective::Inputs(_)
        | AgentDirective::Shutdown { .. } => None,
    });
    files.next()
}

fn refused(answer: &mut Answer, words: &str) {
    let refused = answer.try_recv().expect("answered").unwrap_err();
    assert!(refused.to_string().ends_with(words), "{refused}");
}

#[test]
fn agent_is_told_folder_and_file_of_the_committed_checkpoint() {
    let mut scene = Scene::training();
    scene.all_work_done(Generation(1));
    let mut answer = read(&mut scene, wanted(2));
    let (request, file) = asked(&mut scene).expect("the agent is asked");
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
    scene.agent_reports(AgentReport::LogRead { request, part });
    assert_eq!(answer.try_recv().unwrap().unwrap().bytes, b"weights");
}

#[test]
fn checkpoint_that_is_not_kept_is_asked_of_nobody() {
    let mut scene = Scene::training();
    scene.all_work_done(Generation(1));
    refused(&mut read(&mut scene, wanted(1)), "it is not kept");
    assert_eq!(asked(&mut scene), None);
}

#[test]
fn agent_that_knows_logs_alone_is_told_as_such() {
    let mut scene = Scene::training();
    scene.all_work_done(Generation(1));
    let mut answer = read(&mut scene, wanted(2));
    let (request, _) = asked(&mut scene).expect("the agent is asked");
    // What it makes of a log that is not named.
    let no_worker = convoy_wire::parse_worker_ref(None).unwrap_err();
    let part = Err(no_worker.to_string());
    scene.agent_reports(AgentReport::LogRead { request, part });
    let words = "its agent is of an older build, which can't read checkpoints";
    refused(&mut answer, words);
}
