//! Tests of the cursors of webhooks and of the event for long waits.

use super::fixtures::*;
use crate::command::Command;
use crate::event::EventKind;
use crate::version::ClusterVersion;

fn advance(event: u64) -> Command {
    let name = "chat".to_owned();
    Command::AdvanceWebhook { name, event }
}

fn long_wait() -> Command {
    Command::RecordLongWait {
        job: job("digits-1"),
        waited_ms: 90_000,
        reason: "waits for 2 slots".to_owned(),
    }
}

fn end_wait() -> Command {
    let job = job("digits-1");
    Command::EndLongWait { job }
}

fn stall() -> Command {
    Command::RecordStall {
        job: job("digits-1"),
        reason: "stalled: no progress for 30 s after step 8".to_owned(),
    }
}

pub(super) fn commands() -> Vec<Command> {
    let fault = Command::RecordNodeFault {
        agent: agent("a", 1),
        fault: Some("GPU 1: Xid 79".to_owned()),
    };
    let restart = Command::RestartWorker {
        worker: worker(&job("digits-1"), 0, 1),
        reason: "GPU 1 is too hot".to_owned(),
    };
    vec![
        advance(7),
        long_wait(),
        end_wait(),
        stall(),
        fault,
        restart,
        hang(),
    ]
}

fn hang() -> Command {
    Command::RecordHangs {
        job: job("digits-1"),
        hangs: crate::job::HangCount::after(None, convoy_common::ids::Position::default()),
    }
}

#[test]
fn resumed_job_starts_without_hangs() {
    let mut scenario = Scenario::training();
    let version = ClusterVersion::HANG_COUNTS;
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario.apply_ok(hang());
    assert!(scenario.job().hangs.is_some());
    scenario.apply_ok(Command::FailJob {
        job: job("digits-1"),
        reason: "it hung".to_owned(),
        diagnostic: None,
    });
    scenario.apply_ok(Command::ResumeJob {
        job: job("digits-1"),
        from_start: None,
        may_move: false,
    });
    assert_eq!(scenario.job().hangs, None);
}

pub(super) fn with_long_wait() -> Scenario {
    let mut scenario = Scenario::submitted();
    let version = ClusterVersion::DURABLE;
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario.apply_ok(long_wait());
    scenario.apply_ok(advance(0));
    scenario
}

#[test]
fn new_webhook_starts_after_the_newest_event_and_never_moves_back() {
    let mut scenario = with_long_wait();
    let start = scenario.cluster.events().newest();
    assert!(start > 0);
    scenario.apply_ok(node_lost("a", 1));
    for (event, expected) in [(0, start), (start + 1, start + 1), (start, start + 1)] {
        scenario.apply_ok(advance(event));
        assert_eq!(scenario.cluster.webhook_cursor("chat"), Some(expected));
    }
}

#[test]
fn each_long_wait_is_one_event() {
    let mut scenario = with_long_wait();
    assert_eq!(scenario.cluster.waiting_jobs().count(), 1);
    for command in [long_wait(), end_wait(), long_wait(), long_wait()] {
        scenario.apply_ok(command);
    }
    let events = scenario.cluster.events().after(0).map(|(_, event)| event);
    let waits = events.filter(|event| event.kind == EventKind::JobWaitsLong);
    let text = "job digits-1 has been waiting for 1 min 30 s: waits for 2 slots";
    assert_eq!(Vec::from_iter(waits.map(|event| event.text())), [text; 2]);

    let (job, reason) = (scenario.id.clone(), "later".to_owned());
    scenario.apply_ok(Command::PauseJob { job, reason });
    assert_eq!(scenario.cluster.waiting_jobs().count(), 0);
}
