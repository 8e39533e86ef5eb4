//! Renders the screen of `convoy top` at any terminal size.

mod heights;
mod lists;
mod sparkline;
#[cfg(test)]
mod tests;
mod theme;

use convoy_cli::formatting::one_line;
use convoy_cli::timestamps::utc;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Clear, Padding, Paragraph, Wrap};

use super::state::{Dialog, TopState};
use crate::commands::describe::format_progress;
use theme::Theme;

const KEY_HINTS: &str =
    " q quit   \u{2191}\u{2193} move   tab next list   enter details   c cancel job   ? help";

const HELP: &str = "\
\u{2191} \u{2193}, page up, page down  move in a list
tab, shift-tab           next list, or previous list
enter                    show a job's workers, or the full line
c                        cancel the job, after confirmation
q, escape                quit

STEP MS is a worker's own time per step; WAITING MS is time spent waiting for others. A \
worker that takes much longer per data shard than the others is marked as SLOW.";

/// Draws one frame. `top` is mutable because the lists store their scroll offsets.
pub(super) fn draw(top: &mut TopState, frame: &mut Frame<'_>) {
    let theme = Theme::new(top.is_coloured);
    let row_counts = [
        top.nodes.items().len(),
        top.jobs.items().len(),
        top.workers.items().len(),
    ];
    let capacity = top.job.as_ref().and_then(|job| job.capacity);
    let capacity_height = u16::from(capacity.is_some());
    let (warning, warning_height) = not_finite_warning(top, frame.area());
    let height = frame.area().height;
    let height = height.saturating_sub(capacity_height + warning_height);
    // First the heights of the three tables; the same names then hold their screen areas.
    let [nodes, jobs, workers] = heights::allocate(height, row_counts);
    let [head, nodes, jobs, job, not_finite, workers, events, keys] = Layout::vertical([
        Constraint::Length(1),
        Constraint::Length(nodes),
        Constraint::Length(jobs),
        Constraint::Length(1 + capacity_height),
        Constraint::Length(warning_height),
        Constraint::Length(workers),
        Constraint::Fill(1),
        Constraint::Length(1),
    ])
    .areas(frame.area());
    frame.render_widget(headline(top, theme, head.width), head);
    lists::nodes(top, theme, frame, nodes);
    lists::jobs(top, theme, frame, jobs);
    let mut job_lines = job_line(top);
    let unsaved = top.job.as_ref().and_then(|job| job.unsaved);
    let unsaved = unsaved.and_then(convoy_cli::unsaved::note);
    job_lines.extend(unsaved.map(|note| format!(", {note}")));
    job_lines.extend(capacity.map(|capacity| format!("\n {capacity}")));
    frame.render_widget(Paragraph::new(job_lines).style(theme.title()), job);
    frame.render_widget(warning.style(theme.warning()), not_finite);
    lists::workers(top, theme, frame, workers);
    lists::events(top, theme, frame, events);
    frame.render_widget(Line::from(KEY_HINTS).style(theme.dim()), keys);
    if let Some(dialog) = &top.dialog {
        draw_dialog(dialog, frame);
    }
}

/// The top line: leader, slot usage and time, or the connection error.
fn headline(top: &TopState, theme: Theme, width: u16) -> Line<'static> {
    if let Some(reason) = &top.connection_error {
        return Line::from(format!(" NO ANSWER: {reason}")).style(theme.error());
    }
    let leader_status = match &top.cluster {
        None => "connecting to the cluster".to_owned(),
        Some(cluster) => match cluster.leader {
            Some(leader) => {
                let total = cluster.coordinators.len();
                format!("coordinator {leader} leads ({total} total)")
            }
            None => cluster.health.clone(),
        },
    };
    let nodes = top.nodes.items().iter();
    let (used, slots) = nodes.fold((0, 0), |(used, slots), node| {
        (used + node.used.len(), slots + node.slots)
    });
    let by_user = convoy_cli::queue::slots_by_user(top.jobs.items());
    let by_user = by_user.map_or_else(String::new, |users| format!(": {users}"));
    let text = format!(" convoy top   {leader_status}   {used} of {slots} slots held{by_user}");
    let timestamp = utc(top.now_unix_ms);
    // Keep only the time of day.
    let time = timestamp.get(11..).unwrap_or_default().to_owned();
    let text_width = usize::from(width).saturating_sub(time.len() + 1);
    Line::from(vec![
        Span::raw(format!("{text:<text_width$.text_width$}")),
        Span::raw(time),
    ])
    .style(theme.title())
}

/// Returns the warning about the watched job's first step with NaN or infinite values, and its
/// height in rows.
fn not_finite_warning(top: &TopState, screen: Rect) -> (Paragraph<'static>, u16) {
    let Some(first) = top
        .job
        .as_ref()
        .and_then(|job| job.not_finite_steps.first())
    else {
        return (Paragraph::default(), 0);
    };
    let text = format!(" {}", one_line(&first.text));
    // Word wrapping breaks lines early, so allow one extra row.
    let rows = text.len().div_ceil(screen.width.max(1).into()) + 1;
    let rows = u16::try_from(rows).unwrap_or(u16::MAX);
    let paragraph = Paragraph::new(text).wrap(Wrap { trim: false });
    (paragraph, rows.min(screen.height / 4))
}

/// The status line of the watched job.
fn job_line(top: &TopState) -> String {
    let Some(job) = &top.job else {
        return " no job selected".to_owned();
    };
    let (id, state) = (&job.job, job.state);
    let text = match job.progress.as_ref().filter(|_| !state.has_ended()) {
        Some(job_progress) => format_progress(job_progress),
        None => one_line(&job.reason),
    };
    // Some reasons already start with the job's state, which should not be shown twice.
    match text.starts_with(&state.to_string()) {
        true => format!(" {id} {text}"),
        false => format!(" {id} {state}: {text}"),
    }
}

fn draw_dialog(dialog: &Dialog, frame: &mut Frame<'_>) {
    let (title, text) = match dialog {
        Dialog::Help => (" help ", HELP.to_owned()),
        Dialog::Cancel(job) => {
            let prompt = format!("Cancel job {job}?\n\ny: cancel it   any other key: go back");
            (" cancel ", prompt)
        }
        Dialog::Text(text) => (" press any key to close ", text.clone()),
    };
    let area = centered_area(frame.area(), &text);
    let block = Block::bordered()
        .title(title)
        .padding(Padding::horizontal(1));
    let paragraph = Paragraph::new(text).wrap(Wrap { trim: false }).block(block);
    frame.render_widget(Clear, area);
    frame.render_widget(paragraph, area);
}

/// Returns a centered rectangle that fits `text`, limited to `area`.
fn centered_area(area: Rect, text: &str) -> Rect {
    /// Longer lines are hard to read.
    const MAX_WIDTH: u16 = 76;
    /// Border and padding on both sides.
    const BORDER_WIDTH: u16 = 4;
    let width = area.width.min(MAX_WIDTH);
    let inner = usize::from(width.saturating_sub(BORDER_WIDTH)).max(1);
    // Allow extra lines, because word wrapping breaks lines early.
    let lines = text.lines().map(|line| {
        line.chars().count().div_ceil(inner).max(1) + line.chars().count() / (2 * inner)
    });
    let height = u16::try_from(lines.sum::<usize>()).unwrap_or(u16::MAX);
    // The top and bottom borders take two rows.
    let height = height.saturating_add(2).min(area.height);
    area.centered(Constraint::Length(width), Constraint::Length(height))
}
