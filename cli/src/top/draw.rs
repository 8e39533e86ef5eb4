//! Puts what is shown into a frame, whatever its size.

mod ink;
mod lists;
mod room;
mod sparkline;
#[cfg(test)]
mod tests;

use convoy_cli::formatting::one_line;
use convoy_cli::timestamps::utc;
use ratatui::Frame;
use ratatui::layout::{Constraint, Flex, Layout, Rect};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Clear, Padding, Paragraph, Wrap};

use super::state::{Dialog, Top};
use crate::commands::describe::progress;
use ink::Ink;

const KEYS: &str =
    " q quit   \u{2191}\u{2193} move   tab next list   enter look at   c cancel job   ? help";

const HELP: &str = "\
\u{2191} \u{2193}, page up, page down  move in a list
tab, shift-tab           next list, or the one before
enter                    a job: look at its workers; others: all of a line
c                        cancel the job, after a question
q, escape                leave

STEP MS is what a step takes of a worker itself, WAITING MS what it then waits for others. \
Who takes much longer for a data shard than the others is marked as SLOW.";

/// Draws all of it. Lists remember how far they were scrolled.
pub(super) fn draw(top: &mut Top, frame: &mut Frame<'_>) {
    let ink = Ink::new(top.is_coloured);
    let wanted = [
        top.nodes.all().len(),
        top.jobs.all().len(),
        top.workers.all().len(),
    ];
    let [nodes, jobs, workers] = room::shared(frame.area().height, wanted);
    let [head, nodes, jobs, job, workers, events, keys] = Layout::vertical([
        Constraint::Length(1),
        Constraint::Length(nodes),
        Constraint::Length(jobs),
        Constraint::Length(1),
        Constraint::Length(workers),
        Constraint::Fill(1),
        Constraint::Length(1),
    ])
    .areas(frame.area());
    frame.render_widget(headline(top, ink, head.width), head);
    lists::nodes(top, ink, frame, nodes);
    lists::jobs(top, ink, frame, jobs);
    frame.render_widget(Line::from(job_line(top)).style(ink.title()), job);
    lists::workers(top, ink, frame, workers);
    lists::events(top, ink, frame, events);
    frame.render_widget(Line::from(KEYS).style(ink.quiet()), keys);
    if let Some(dialog) = &top.dialog {
        ask(dialog, frame);
    }
}

/// Who leads and how full the cluster is, with the time at its end; or why nobody answers.
fn headline(top: &Top, ink: Ink, width: u16) -> Line<'static> {
    if let Some(why) = &top.silence {
        return Line::from(format!(" NO ANSWER: {why}")).style(ink.bad());
    }
    let leads = match &top.cluster {
        None => "asking the coordinators".to_owned(),
        Some(cluster) => match cluster.leader {
            Some(leader) => {
                let all = cluster.coordinators.len();
                format!("coordinator {leader} leads, {all} in all")
            }
            None => cluster.health.clone(),
        },
    };
    let nodes = top.nodes.all().iter();
    let (held, slots) = nodes.fold((0, 0), |(held, slots), node| {
        (held + node.used.len(), slots + node.slots)
    });
    let by_user = convoy_cli::queue::slots_by_user(top.jobs.all());
    let by_user = by_user.map_or_else(String::new, |users| format!(": {users}"));
    let text = format!(" convoy top   {leads}   {held} of {slots} slots held{by_user}");
    let moment = utc(top.now_unix_ms);
    // Of the moment only the time of day.
    let time = moment.get(11..).unwrap_or_default().to_owned();
    let room = usize::from(width).saturating_sub(time.len() + 1);
    Line::from(vec![
        Span::raw(format!("{text:<room$.room$}")),
        Span::raw(time),
    ])
    .style(ink.title())
}

/// How the job is that is looked at.
fn job_line(top: &Top) -> String {
    let Some(job) = &top.job else {
        return " no job is looked at".to_owned();
    };
    let (id, state) = (&job.job, job.state);
    let text = match job.progress.as_ref().filter(|_| !state.has_ended()) {
        Some(known) => progress(known),
        None => one_line(&job.reason),
    };
    // Some reasons begin with the state themselves.
    match text.starts_with(&state.to_string()) {
        true => format!(" {id} {text}"),
        false => format!(" {id} {state}: {text}"),
    }
}

fn ask(dialog: &Dialog, frame: &mut Frame<'_>) {
    let (title, text) = match dialog {
        Dialog::Help => (" help ", HELP.to_owned()),
        Dialog::Cancel(job) => {
            let question = format!(
                "Cancel job {job}? It can't be taken back.\n\ny: cancel it   any other key: leave it as it is"
            );
            (" cancel ", question)
        }
        Dialog::Text(text) => (" any key closes this ", text.clone()),
    };
    let area = middle(frame.area(), &text);
    let block = Block::bordered()
        .title(title)
        .padding(Padding::horizontal(1));
    let words = Paragraph::new(text).wrap(Wrap { trim: false }).block(block);
    frame.render_widget(Clear, area);
    frame.render_widget(words, area);
}

/// Room for a text in the middle, as far as there is some.
fn middle(area: Rect, text: &str) -> Rect {
    /// Longer lines are hard to read.
    const MOST_COLUMNS: u16 = 76;
    /// Of the border and its padding.
    const AROUND: u16 = 4;
    let width = area.width.min(MOST_COLUMNS);
    let inner = usize::from(width.saturating_sub(AROUND)).max(1);
    // Words that don't fit break a line early, at most once in each.
    let lines = text.lines().map(|line| {
        line.chars().count().div_ceil(inner).max(1) + line.chars().count() / (2 * inner)
    });
    let height = u16::try_from(lines.sum::<usize>()).unwrap_or(u16::MAX);
    let height = height.saturating_add(2).min(area.height);
    let [area] = Layout::horizontal([Constraint::Length(width)])
        .flex(Flex::Center)
        .areas(area);
    let [area] = Layout::vertical([Constraint::Length(height)])
        .flex(Flex::Center)
        .areas(area);
    area
}
