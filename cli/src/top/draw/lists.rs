//! The four lists.

use convoy_cli::formatting::{grouped, memory, one_line};
use convoy_cli::queue;
use convoy_cli::timestamps::{age, utc};
use convoy_status::{JobState, JobSummary, NodeState};
use ratatui::Frame;
use ratatui::layout::{Constraint, Rect};
use ratatui::style::Style;
use ratatui::text::Line;
use ratatui::widgets::{HighlightSpacing, Row, Table, TableState};

use super::ink::Ink;
use super::sparkline::bars;
use crate::top::state::{Lines, Pane, Top};

/// Longer names are cut.
const MOST_NAME: usize = 20;

/// What is left of a line for something with a width of its own.
const REST: Constraint = Constraint::Fill(1);

pub(super) fn nodes(top: &mut Top, ink: Ink, frame: &mut Frame<'_>, area: Rect) {
    let rows = top.nodes.all().iter().map(|node| {
        let load = node.load.as_ref();
        let cpu = load.map(|load| format!("{:.1}/{}", load.busy_processors, load.processors));
        let memory = load.map(|load| memory(load.memory_used_bytes, load.memory_bytes));
        let (state, style) = match node.state {
            NodeState::Alive => ("alive", Style::new()),
            NodeState::Unusable => ("unusable", ink.bad()),
            NodeState::Drains => ("drains", ink.doubtful()),
            NodeState::Drained => ("drained", ink.doubtful()),
            NodeState::Revoked => ("revoked", ink.doubtful()),
            NodeState::Lost => ("lost", ink.bad()),
        };
        let cells = [
            node.node.clone(),
            state.to_owned(),
            format!("{}/{}", node.used.len(), node.slots),
            known(cpu),
            known(memory),
            one_line(&node.reason),
        ];
        Row::new(cells).style(style)
    });
    let names = top.nodes.all().iter().map(|node| node.node.as_str());
    let widths = [
        name(names),
        length(6),
        length(5),
        length(8),
        length(14),
        REST,
    ];
    let header = ["NODE", "STATE", "SLOTS", "CPU", "MEMORY", "REASON"];
    let table = Table::new(rows.collect::<Vec<_>>(), widths).header(Row::new(header));
    render(
        table,
        &mut top.nodes,
        top.focus == Pane::Nodes,
        ink,
        frame,
        area,
    );
}

pub(super) fn jobs(top: &mut Top, ink: Ink, frame: &mut Frame<'_>, area: Rect) {
    let rows = top.jobs.all().iter().map(|job| {
        let step = match (job.step, job.steps) {
            (Some(step), Some(steps)) => Some(format!("{}/{}", grouped(step), grouped(steps))),
            (step, _) => step.map(grouped),
        };
        let since = job.submitted_unix_ms;
        let cells = [
            job.job.clone(),
            job.state.to_string(),
            queue::workers(job),
            known(step),
            known(since.map(|since| age(since, top.now_unix_ms))),
            known(job.evaluation.as_ref().map(|one| one.test_text(1))),
            details(job, top.now_unix_ms),
        ];
        Row::new(cells).style(match job.state {
            JobState::Waiting | JobState::Forming | JobState::Paused => ink.doubtful(),
            JobState::Training | JobState::Finished => ink.good(),
            JobState::Failed => ink.bad(),
            JobState::Unknown | JobState::Cancelled => Style::new(),
        })
    });
    let names = top.jobs.all().iter().map(|job| job.job.as_str());
    // As wide as the last step will be, so that nothing moves meanwhile.
    let all_steps = top.jobs.all().iter().filter_map(|job| job.steps);
    let step = 2 * grouped(all_steps.max().unwrap_or(10)).len() as u16 + 1;
    let evaluations = top.jobs.all().iter().flat_map(|job| &job.evaluation);
    let test = evaluations.map(|one| one.test_text(1).chars().count());
    let widths = [
        name(names),
        length(8),
        length(7),
        length(step),
        length(7),
        length(test.max().unwrap_or(0).clamp(4, 24) as u16),
        REST,
    ];
    let header = ["JOB", "STATE", "WORKERS", "STEP", "AGE", "TEST", "REASON"];
    let table = Table::new(rows.collect::<Vec<_>>(), widths).header(Row::new(header));
    render(
        table,
        &mut top.jobs,
        top.focus == Pane::Jobs,
        ink,
        frame,
        area,
    );
}

/// `ada, #2, in 5 min: REASON`. Columns of their own would leave no room for the reason.
fn details(job: &JobSummary, now_unix_ms: u64) -> String {
    let mut parts = Vec::from_iter(job.owner.clone());
    if let Some(scheduling) = &job.scheduling {
        parts.extend(scheduling.position.map(|position| format!("#{position}")));
        parts.extend(queue::expected_start(scheduling, now_unix_ms));
    }
    one_line(&match parts.is_empty() {
        true => job.reason_with_warnings(),
        false => format!("{}: {}", parts.join(", "), job.reason_with_warnings()),
    })
}

pub(super) fn workers(top: &mut Top, ink: Ink, frame: &mut Frame<'_>, area: Rect) {
    let straggler = top.job.as_ref().and_then(|job| job.straggler.as_ref());
    let all_times = top.times.values().flatten();
    let most_ms = all_times.fold(0.0, |most: f64, time| most.max(*time));
    let rows = top.workers.all().iter().map(|worker| {
        let times = top.times.get(&(worker.worker, worker.incarnation));
        let newest = times.and_then(|times| times.back());
        let slow = straggler.filter(|slow| slow.worker == worker.worker);
        let waiting = worker.step_times.as_ref().map(|times| times.waiting_ms);
        let bars = times.map(|times| bars(times.iter(), most_ms, usize::from(area.width)));
        let cells = [
            worker.worker.to_string().into(),
            worker.node.clone().into(),
            one_line(&worker.state).into(),
            known(newest.map(|ms| format!("{ms:.1}"))).into(),
            known(waiting.map(|ms| format!("{ms:.1}"))).into(),
            slow.map_or_else(String::new, |slow| {
                format!("SLOW {:.1}x", slow.times_slower)
            })
            .into(),
            // At the right end of the line the newest ones are seen, however many have room.
            Line::from(bars.unwrap_or_default()).right_aligned(),
        ];
        Row::new(cells).style(match (slow, &worker.gone) {
            (Some(_), _) => ink.bad(),
            (None, Some(_)) => ink.doubtful(),
            (None, None) => Style::new(),
        })
    });
    let names = top.workers.all().iter().map(|worker| worker.node.as_str());
    let widths = [
        length(6),
        name(names),
        length(8),
        length(7),
        length(10),
        length(9),
        REST,
    ];
    let header = [
        "WORKER",
        "NODE",
        "STATE",
        "STEP MS",
        "WAITING MS",
        "",
        "NEWEST STEPS",
    ];
    let header = header.map(Line::from);
    let table = Table::new(rows.collect::<Vec<_>>(), widths).header(Row::new(header));
    render(
        table,
        &mut top.workers,
        top.focus == Pane::Workers,
        ink,
        frame,
        area,
    );
}

pub(super) fn events(top: &mut Top, ink: Ink, frame: &mut Frame<'_>, area: Rect) {
    let rows = top.events.all().iter().map(|event| {
        let moment = utc(event.unix_ms);
        let cells = [
            // Of the moment only the time of day, without its zone.
            moment.get(11..19).unwrap_or_default().to_owned(),
            event.job.clone().unwrap_or_default(),
            one_line(&event.text),
        ];
        let is_loss = ["-lost", "-failed", "-barred"]
            .iter()
            .any(|end| event.kind.ends_with(end));
        Row::new(cells).style(if is_loss { ink.bad() } else { Style::new() })
    });
    let names = top
        .events
        .all()
        .iter()
        .filter_map(|event| event.job.as_deref());
    let widths = [length(8), name(names), REST];
    let header = ["TIME", "JOB", "WHAT HAPPENED"];
    let table = Table::new(rows.collect::<Vec<_>>(), widths).header(Row::new(header));
    render(
        table,
        &mut top.events,
        top.focus == Pane::Events,
        ink,
        frame,
        area,
    );
}

fn render<T>(
    table: Table<'_>,
    lines: &mut Lines<T>,
    has_focus: bool,
    ink: Ink,
    frame: &mut Frame<'_>,
    area: Rect,
) {
    let chosen = lines.chosen().map(|_| lines.at());
    let mut state = TableState::new()
        .with_offset(lines.offset)
        .with_selected(chosen);
    let table = table
        .column_spacing(2)
        .highlight_spacing(HighlightSpacing::Always)
        .highlight_symbol(if has_focus { ">" } else { " " })
        .row_highlight_style(ink.cursor(has_focus));
    frame.render_stateful_widget(table, area, &mut state);
    frame.buffer_mut().set_style(
        Rect {
            height: 1.min(area.height),
            ..area
        },
        ink.header(has_focus),
    );
    lines.offset = state.offset();
}

fn known(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

fn length(columns: u16) -> Constraint {
    Constraint::Length(columns)
}

/// As wide as the longest of these names, within limits.
fn name<'a>(names: impl Iterator<Item = &'a str>) -> Constraint {
    let longest = names
        .map(|name| name.chars().count())
        .max()
        .unwrap_or_default();
    Constraint::Length(longest.clamp(4, MOST_NAME) as u16)
}
