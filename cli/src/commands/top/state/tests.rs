use convoy_proto::v1;

use super::*;

fn press(top: &mut TopState, code: KeyCode) -> Option<Action> {
    top.on_key(KeyEvent::from(code))
}

fn jobs_update(ids: &[&str]) -> Update {
    let job = |id: &&str| {
        JobSummary::from(v1::JobSummary {
            job_id: (*id).to_owned(),
            ..Default::default()
        })
    };
    Update::Lists {
        nodes: Vec::new(),
        jobs: ids.iter().map(job).collect(),
    }
}

fn job_update(id: &str, forward_us: u64) -> Update {
    let worker = v1::WorkerView {
        worker_id: 0,
        step_times: Some(v1::StepTimes {
            forward_us,
            reduction_us: 900_000,
            ..Default::default()
        }),
        ..Default::default()
    };
    Update::Job(Box::new(Job::from(v1::JobView {
        job_id: id.to_owned(),
        workers: vec![worker],
        ..Default::default()
    })))
}

fn events_update(numbers: std::ops::RangeInclusive<u64>) -> Update {
    let event = |number| {
        Event::from(v1::Event {
            number,
            ..Default::default()
        })
    };
    Update::Events(numbers.map(event).collect())
}

fn selected_job(top: &TopState) -> &str {
    &top.jobs.selected().unwrap().job
}

#[test]
fn first_job_is_watched_until_another_is_opened() {
    let mut top = TopState::new(false);
    let watch = |id: &str| Some(Action::Watch(id.to_owned()));
    assert_eq!(top.on_update(jobs_update(&["a-1", "b-2"])), watch("a-1"));
    assert_eq!(top.on_update(jobs_update(&["a-1", "b-2"])), None);
    press(&mut top, KeyCode::Down);
    assert_eq!(press(&mut top, KeyCode::Enter), watch("b-2"));
}

#[test]
fn cursor_stays_on_its_job_when_others_end() {
    let mut top = TopState::new(false);
    top.on_update(jobs_update(&["a-1", "b-2", "c-3"]));
    press(&mut top, KeyCode::Down);
    top.on_update(jobs_update(&["b-2", "c-3"]));
    assert_eq!(selected_job(&top), "b-2");
    top.on_update(jobs_update(&["c-3"]));
    assert_eq!(selected_job(&top), "c-3");
    press(&mut top, KeyCode::End);
    press(&mut top, KeyCode::PageUp);
    assert_eq!(selected_job(&top), "c-3", "there is no other");
}

#[test]
fn cancelling_a_job_needs_confirmation_with_y() {
    let mut top = TopState::new(false);
    top.on_update(jobs_update(&["a-1", "b-2"]));
    press(&mut top, KeyCode::Down);
    assert_eq!(press(&mut top, KeyCode::Char('c')), None);
    assert_eq!(top.dialog, Some(Dialog::Cancel("b-2".to_owned())));
    assert_eq!(press(&mut top, KeyCode::Enter), None);
    assert_eq!(top.dialog, None);
    press(&mut top, KeyCode::Char('c'));
    let action = press(&mut top, KeyCode::Char('y'));
    assert_eq!(action, Some(Action::Cancel("b-2".to_owned())));
}

#[test]
fn other_panes_cancel_the_watched_job() {
    let mut top = TopState::new(false);
    top.on_update(jobs_update(&["a-1", "b-2"]));
    press(&mut top, KeyCode::Down);
    press(&mut top, KeyCode::Tab);
    assert_eq!(top.focus, Pane::Workers);
    press(&mut top, KeyCode::Char('c'));
    assert_eq!(top.dialog, Some(Dialog::Cancel("a-1".to_owned())));
}

#[test]
fn step_times_exclude_waiting_and_other_jobs() {
    let mut top = TopState::new(false);
    top.on_update(jobs_update(&["a-1"]));
    top.on_update(job_update("a-1", 20_000));
    top.on_update(job_update("b-2", 99_000));
    top.on_update(job_update("a-1", 30_000));
    assert_eq!(top.step_times[&(0, 0)], [20.0, 30.0]);
    for _ in 0..2 * MAX_STEP_TIMES {
        top.on_update(job_update("a-1", 40_000));
    }
    assert_eq!(top.step_times[&(0, 0)].len(), MAX_STEP_TIMES);
}

#[test]
fn newest_event_is_first_and_a_moved_cursor_stays_on_its_event() {
    let mut top = TopState::new(false);
    let number = |top: &TopState| top.events.selected().unwrap().number;
    top.on_update(events_update(1..=3));
    top.on_update(events_update(4..=5));
    assert_eq!(number(&top), 5);
    top.focus = Pane::Events;
    press(&mut top, KeyCode::Down);
    top.on_update(events_update(6..=2_000));
    assert_eq!(top.events.items().len(), MAX_EVENTS);
    assert_eq!(top.events.items()[0].number, 2_000);
    top.on_update(events_update(2_001..=2_001));
    press(&mut top, KeyCode::Home);
    assert_eq!(number(&top), 2_001);
    press(&mut top, KeyCode::Down);
    top.on_update(events_update(2_002..=2_002));
    assert_eq!(number(&top), 2_000);
}

#[test]
fn successful_poll_clears_the_connection_error() {
    let mut top = TopState::new(false);
    top.on_update(Update::Unreachable("nobody leads".to_owned()));
    assert!(top.connection_error.is_some());
    top.on_update(jobs_update(&[]));
    assert_eq!(top.connection_error, None);
}

#[test]
fn q_escape_and_ctrl_c_quit() {
    let quit = Some(Action::Quit);
    for code in [KeyCode::Char('q'), KeyCode::Esc] {
        assert_eq!(press(&mut TopState::new(false), code), quit);
    }
    let mut top = TopState::new(false);
    top.dialog = Some(Dialog::Help);
    let control_c = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
    assert_eq!(top.on_key(control_c), quit);
}
