//! The UI state of `convoy top`, and how key presses and cluster updates change it. Does no I/O.

mod cursor_list;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use convoy_cli::display::list::odd_ones_first;
use convoy_status::{Cluster, Event, Job, JobSummary, Node, StepTimes, Worker};
use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::updates::Update;
pub(super) use cursor_list::CursorList;

/// Step times kept per worker; more would not fit on a line.
const MAX_STEP_TIMES: usize = 120;

/// The number of events kept. Older ones can be seen with `convoy events`.
const MAX_EVENTS: usize = 500;

/// Rows moved by page up and page down.
const PAGE_ROWS: isize = 10;

#[derive(Debug, Default)]
pub(super) struct TopState {
    pub(super) is_coloured: bool,
    pub(super) now_unix_ms: u64,
    pub(super) cluster: Option<Cluster>,
    pub(super) nodes: CursorList<Node>,
    pub(super) jobs: CursorList<JobSummary>,
    /// The latest state of the watched job.
    pub(super) job: Option<Job>,
    pub(super) workers: CursorList<Worker>,
    /// Recent step times in ms, excluding waits for other workers. The key is the worker id and its
    /// incarnation, which changes when the worker restarts.
    pub(super) step_times: BTreeMap<(u32, u64), VecDeque<f64>>,
    /// Newest first.
    pub(super) events: CursorList<Event>,
    pub(super) focus: Pane,
    pub(super) dialog: Option<Dialog>,
    /// Set while the cluster is unreachable.
    pub(super) connection_error: Option<String>,
    /// The id of the job whose workers are shown.
    watched_job: Option<String>,
}

/// The tables that can have the focus.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Pane {
    Nodes,
    #[default]
    Jobs,
    Workers,
    Events,
}

/// A modal dialog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Dialog {
    Help,
    /// Requests confirmation to cancel this job.
    Cancel(String),
    /// A message, or the full text of a row.
    Text(String),
}

/// A side effect that the event loop must perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Quit,
    /// Subscribe to updates of this job.
    Watch(String),
    Cancel(String),
}

impl TopState {
    pub(super) fn new(is_coloured: bool) -> Self {
        Self {
            is_coloured,
            ..Self::default()
        }
    }

    /// Switches the workers pane to this job.
    pub(super) fn watch_job(&mut self, job: String) -> Action {
        self.job = None;
        self.workers = CursorList::default();
        self.step_times.clear();
        self.watched_job = Some(job.clone());
        Action::Watch(job)
    }

    pub(super) fn on_update(&mut self, update: Update) -> Option<Action> {
        match update {
            Update::Cluster(cluster) => self.cluster = Some(cluster),
            Update::Lists { nodes, jobs } => {
                self.connection_error = None;
                // Put nodes in an unusual state first, so that they are visible in a large cluster.
                let nodes = odd_ones_first(nodes, Node::category);
                self.nodes.replace_from_top(nodes, |node| node.node.clone());
                self.jobs.replace(jobs, |job| job.job.clone());
                // If no job is watched yet, watch the first.
                if self.watched_job.is_none() {
                    let first = self.jobs.items().first()?.job.clone();
                    return Some(self.watch_job(first));
                }
            }
            Update::Job(job) => self.on_job_update(*job),
            Update::Events(events) => {
                let newest_first = events.into_iter().rev();
                let history = self.events.items().iter().cloned();
                let events = newest_first.chain(history).take(MAX_EVENTS).collect();
                self.events.replace_from_top(events, |event| event.number);
            }
            Update::Unreachable(reason) => self.connection_error = Some(reason),
            Update::Message(text) => self.dialog = Some(Dialog::Text(text)),
        }
        None
    }

    fn on_job_update(&mut self, mut job: Job) {
        // An update for the previously watched job may still have been in flight.
        if self.watched_job.as_deref() != Some(&job.job) {
            return;
        }
        let worker_key = |worker: &Worker| (worker.worker, worker.incarnation);
        for worker in &job.workers {
            let Some(busy_ms) = busy_ms(worker) else {
                continue;
            };
            let history = self.step_times.entry(worker_key(worker)).or_default();
            history.push_back(busy_ms);
            if history.len() > MAX_STEP_TIMES {
                history.pop_front();
            }
        }
        let keys = BTreeSet::from_iter(job.workers.iter().map(worker_key));
        self.step_times.retain(|key, _| keys.contains(key));
        let kind = job.kind();
        let category = |worker: &Worker| worker.category(kind, job.straggler.as_ref()).to_owned();
        let workers = odd_ones_first(std::mem::take(&mut job.workers), category);
        self.workers.replace_from_top(workers, worker_key);
        self.job = Some(job);
    }

    pub(super) fn on_key(&mut self, key: KeyEvent) -> Option<Action> {
        let is_control = key.modifiers.contains(KeyModifiers::CONTROL);
        if is_control && key.code == KeyCode::Char('c') {
            return Some(Action::Quit);
        }
        if let Some(dialog) = self.dialog.take() {
            // Any key closes a dialog; only `y` confirms a cancellation.
            let is_yes = matches!(key.code, KeyCode::Char('y' | 'Y'));
            return match dialog {
                Dialog::Cancel(job) if is_yes => Some(Action::Cancel(job)),
                Dialog::Cancel(_) | Dialog::Help | Dialog::Text(_) => None,
            };
        }
        #[expect(clippy::wildcard_enum_match_arm, reason = "all other keys do nothing")]
        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => return Some(Action::Quit),
            KeyCode::Char('?') | KeyCode::F(1) => self.dialog = Some(Dialog::Help),
            KeyCode::Char('c') => self.dialog = self.job_to_cancel().map(Dialog::Cancel),
            KeyCode::Up | KeyCode::Char('k') => self.move_cursor(-1),
            KeyCode::Down | KeyCode::Char('j') => self.move_cursor(1),
            KeyCode::PageUp => self.move_cursor(-PAGE_ROWS),
            KeyCode::PageDown => self.move_cursor(PAGE_ROWS),
            KeyCode::Home => self.move_cursor(isize::MIN),
            KeyCode::End => self.move_cursor(isize::MAX),
            KeyCode::Tab | KeyCode::Right => self.focus = self.focus.next(),
            // There are four panes, so three steps forward equal one step back.
            KeyCode::BackTab | KeyCode::Left => self.focus = self.focus.next().next().next(),
            KeyCode::Enter => return self.open_selected(),
            _ => {}
        }
        None
    }

    /// The selected job if the jobs pane has the focus, otherwise the watched job.
    fn job_to_cancel(&self) -> Option<String> {
        let under_cursor = self.jobs.selected().map(|job| job.job.clone());
        match self.focus {
            Pane::Jobs => under_cursor,
            Pane::Nodes | Pane::Workers | Pane::Events => self.watched_job.clone(),
        }
    }

    fn move_cursor(&mut self, rows: isize) {
        match self.focus {
            Pane::Nodes => self.nodes.move_cursor(rows),
            Pane::Jobs => self.jobs.move_cursor(rows),
            Pane::Workers => self.workers.move_cursor(rows),
            Pane::Events => self.events.move_cursor(rows),
        }
    }

    /// Watches the selected job or, in other panes, shows the selected row in full.
    fn open_selected(&mut self) -> Option<Action> {
        let text = match self.focus {
            Pane::Jobs => {
                let job = self.jobs.selected()?.job.clone();
                return Some(self.watch_job(job));
            }
            Pane::Nodes => {
                let node = self.nodes.selected()?;
                format!("node {} ({}): {}", node.node, node.address, node.reason)
            }
            Pane::Workers => worker_text(self.workers.selected()?),
            Pane::Events => {
                let event = self.events.selected()?;
                format!("event {}: {}", event.number, event.text)
            }
        };
        self.dialog = Some(Dialog::Text(text));
        None
    }
}

impl Pane {
    fn next(self) -> Self {
        match self {
            Self::Nodes => Self::Jobs,
            Self::Jobs => Self::Workers,
            Self::Workers => Self::Events,
            Self::Events => Self::Nodes,
        }
    }
}

/// A worker's time per step, excluding waits for others. Without a breakdown of the step, its
/// time per data shard is used.
fn busy_ms(worker: &Worker) -> Option<f64> {
    let reported = worker.step_times.as_ref();
    let reported = reported.map(|times| {
        let StepTimes {
            data_ms,
            forward_ms,
            backward_ms,
            update_ms,
            ..
        } = times;
        data_ms + forward_ms + backward_ms + update_ms
    });
    reported.or_else(|| Some(worker.shard_ms? * worker.shards.len() as f64))
}

fn worker_text(worker: &Worker) -> String {
    let Worker {
        worker: id,
        node,
        slot,
        state,
        ..
    } = worker;
    let mut text = format!("worker {id} in slot {slot} of node {node}: {state}");
    if let Some(gone) = &worker.gone {
        text += &format!(", {gone}");
    }
    if let Some(pid) = worker.pid {
        text += &format!("; process {pid}");
    }
    if let Some(log) = &worker.log {
        text += &format!("; log file {log} (view it with `convoy logs`)");
    }
    text
}
