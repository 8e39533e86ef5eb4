use convoy_common::owner::Adoption;

use super::*;

fn worker(worker: u32, incarnation: u64) -> WorkerRef {
    WorkerRef {
        job: JobId::try_from("toy-1".to_owned()).unwrap(),
        worker: WorkerId(worker),
        incarnation: Incarnation(incarnation),
    }
}

fn assigned(id: u32, incarnation: u64, slot: u32) -> Assignment {
    Assignment {
        token: String::new(),
        worker: worker(id, incarnation),
        slot: SlotIndex(slot),
        spec_json: "{}".to_owned(),
        owner: JobOwner {
            token: OwnerToken::from_spec(&worker(id, incarnation).job, "{}"),
            checkpoints: Adoption::Always,
            logs: Adoption::Always,
        },
        is_confined: false,
        user: None,
        rendezvous: None,
    }
}

fn started(id: u32, incarnation: u64) -> StartedWorker {
    StartedWorker {
        worker: worker(id, incarnation),
        pid: 100 + id,
        log_path: "log".into(),
        master_port: None,
    }
}

fn exited(id: u32, incarnation: u64) -> ExitReport {
    ExitReport {
        worker: worker(id, incarnation),
        pid: Some(100 + id),
        description: "exit code 1".to_owned(),
        cause: ExitCause::Failed,
        last_lines: Vec::new(),
        log_path: Some("log".into()),
        rank_failure: None,
    }
}

/// A roster of two slots on which workers 0 and 1 (incarnations 1 and 2) run.
fn two_running() -> Roster {
    let mut roster = Roster::new(2);
    roster.set_desired(vec![assigned(0, 1, 0), assigned(1, 2, 1)]);
    roster.on_started(started(0, 1));
    roster.on_started(started(1, 2));
    roster
}

#[test]
fn assigned_worker_is_started_once() {
    let mut roster = Roster::new(2);
    let desired = vec![assigned(0, 1, 0), assigned(1, 2, 1)];
    let expected: Vec<_> = desired.iter().cloned().map(RosterAction::Start).collect();
    assert_eq!(roster.set_desired(desired.clone()), expected);
    assert_eq!(roster.set_desired(desired), []);
    assert_eq!(
        roster.on_started(started(0, 1)),
        [RosterAction::ReportStarted(started(0, 1))]
    );
}

#[test]
fn unassigned_worker_is_stopped_once() {
    let mut roster = two_running();
    assert_eq!(
        roster.set_desired(vec![assigned(0, 1, 0)]),
        [RosterAction::Stop(worker(1, 2))]
    );
    assert_eq!(roster.set_desired(vec![assigned(0, 1, 0)]), []);
    assert_eq!(
        roster.on_exited(exited(1, 2)),
        [RosterAction::ReportExited(exited(1, 2))]
    );
}

#[test]
fn worker_that_is_still_starting_can_be_stopped() {
    let mut roster = Roster::new(1);
    roster.set_desired(vec![assigned(0, 1, 0)]);
    assert_eq!(
        roster.set_desired(vec![]),
        [RosterAction::Stop(worker(0, 1))]
    );
    assert!(!roster.is_empty());
    roster.on_exited(exited(0, 1));
    assert!(roster.is_empty());
}

#[test]
fn exited_incarnation_is_never_restarted() {
    let mut roster = two_running();
    roster.on_exited(exited(0, 1));
    assert_eq!(
        roster.set_desired(vec![assigned(0, 1, 0), assigned(1, 2, 1)]),
        []
    );
    roster.set_desired(vec![assigned(1, 2, 1)]);
    assert_eq!(
        roster.set_desired(vec![assigned(0, 1, 0), assigned(1, 2, 1)]),
        []
    );
}

#[test]
fn replacement_starts_only_after_its_predecessor_exits() {
    let mut roster = two_running();
    let desired = vec![assigned(0, 3, 0), assigned(1, 2, 1)];
    assert_eq!(
        roster.set_desired(desired.clone()),
        [RosterAction::Stop(worker(0, 1))]
    );
    assert_eq!(roster.set_desired(desired.clone()), []);
    assert_eq!(
        roster.on_exited(exited(0, 1)),
        [
            RosterAction::ReportExited(exited(0, 1)),
            RosterAction::Start(desired[0].clone())
        ]
    );
}

#[test]
fn older_incarnation_of_a_stale_directive_is_not_started() {
    let mut roster = Roster::new(1);
    roster.set_desired(vec![assigned(0, 5, 0)]);
    assert_eq!(
        roster.set_desired(vec![assigned(0, 4, 0)]),
        [RosterAction::Stop(worker(0, 5))]
    );
    assert_eq!(
        roster.on_exited(exited(0, 5)),
        [RosterAction::ReportExited(exited(0, 5))]
    );
}

#[test]
fn assignment_to_a_missing_slot_is_rejected() {
    let mut roster = Roster::new(2);
    let actions = roster.set_desired(vec![assigned(0, 1, 2)]);
    let [RosterAction::ReportExited(exit_report)] = &actions[..] else {
        panic!("{actions:?}")
    };
    assert_eq!(
        exit_report.description,
        "could not be started: slot 2 does not exist on this node (slot count: 2)"
    );
    assert_eq!(
        roster.set_desired(vec![assigned(0, 1, 2)]),
        [],
        "and refused once"
    );
}

#[test]
fn second_worker_for_a_slot_is_rejected() {
    let mut roster = Roster::new(2);
    let actions = roster.set_desired(vec![assigned(0, 1, 0), assigned(1, 2, 0)]);
    let [
        RosterAction::Start(first),
        RosterAction::ReportExited(second),
    ] = &actions[..]
    else {
        panic!("{actions:?}")
    };
    assert_eq!(*first, assigned(0, 1, 0));
    assert!(
        second
            .description
            .contains("cannot use slot 0: it conflicts with worker 0 of job toy-1"),
        "{}",
        second.description
    );
}

#[test]
fn new_session_resends_running_workers_and_unacknowledged_exits() {
    let mut roster = two_running();
    roster.on_exited(exited(0, 1));
    assert_eq!(
        roster.session_opened(),
        [
            RosterAction::ReportStarted(started(1, 2)),
            RosterAction::ReportExited(exited(0, 1))
        ]
    );
    roster.set_desired(vec![assigned(1, 2, 1)]);
    assert_eq!(
        roster.session_opened(),
        [RosterAction::ReportStarted(started(1, 2))],
        "a coordinator that no longer names the worker knows of its end"
    );
}

#[test]
fn shutdown_stops_all_workers_and_starts_none() {
    let mut roster = two_running();
    assert_eq!(
        roster.shut_down(),
        [
            RosterAction::Stop(worker(0, 1)),
            RosterAction::Stop(worker(1, 2))
        ]
    );
    assert_eq!(roster.set_desired(vec![assigned(0, 7, 0)]), []);
    roster.on_exited(exited(0, 1));
    assert!(!roster.is_empty());
    roster.on_exited(exited(1, 2));
    assert!(roster.is_empty());
}

#[test]
fn departing_worker_is_reported_as_exited_even_if_it_never_started() {
    let mut roster = two_running();
    assert_eq!(roster.set_departing(vec![worker(1, 2)]), [], "it runs");
    let desired = vec![assigned(0, 1, 0)];
    assert_eq!(
        roster.set_desired(desired.clone()),
        [RosterAction::Stop(worker(1, 2))]
    );
    let exit_action = RosterAction::ReportExited(exited(1, 2));
    assert_eq!(
        roster.on_exited(exited(1, 2)),
        std::slice::from_ref(&exit_action)
    );
    // A new leader missed that exit, and also waits for a worker that this node was never assigned.
    let actions = roster.set_departing(vec![worker(1, 2), worker(2, 3)]);
    let [first, RosterAction::ReportExited(never_started)] = &actions[..] else {
        panic!("{actions:?}")
    };
    assert_eq!(*first, exit_action);
    assert_eq!(
        (never_started.pid, never_started.description.as_str()),
        (None, "was never started")
    );
    assert_eq!(roster.set_desired(desired.clone()), []);
    assert_eq!(roster.set_departing(vec![worker(2, 3)]), actions[1..]);
    let late = [desired, vec![assigned(2, 3, 1)]].concat();
    assert_eq!(roster.set_desired(late), [], "nor is it ever started");
}

#[test]
fn reused_job_id_replaces_the_old_worker_without_reporting_its_exit() {
    let mut roster = Roster::new(1);
    roster.set_desired(vec![assigned(0, 1, 0)]);
    roster.on_started(started(0, 1));
    let mut other = assigned(0, 1, 0);
    other.owner.token = OwnerToken(7);
    let stop = RosterAction::Stop(worker(0, 1));
    assert_eq!(roster.set_desired(vec![other.clone()]), [stop]);
    assert_eq!(roster.session_opened(), []);
    let report = ExitReport::not_started(worker(0, 1), "exit code 0".to_owned());
    assert_eq!(roster.on_exited(report), [RosterAction::Start(other)]);
}
