//! Compares successive views (status snapshots) of a job, and produces a line of text for each new
//! event, such as a worker start, an evaluation or a checkpoint. Pids, paths and the numbers of
//! *generations* (fixed sets of workers that train together) appear only in verbose output, or for
//! a worker that was lost.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use convoy_checkpoint::MANIFEST_FILE;
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::ids::{JobId, StepIndex};
use convoy_common::ledger::comparability_note;
use convoy_common::worker_stage::WorkerStage;
use convoy_proto::v1;
use convoy_status::{Capacity, Evaluation, job_diagnostic};

use super::list::MAX_ROWS;
use super::progress::startup_status;
use crate::formatting::{
    MAX_LISTED, count, id_ranges, one_line, printable, printable_lines, relative_to,
};

/// Tracks which events have already been reported.
#[derive(Debug, Default)]
pub(crate) struct EventLines {
    /// Paths inside this folder are shown relative to it.
    folder: PathBuf,
    pub(crate) is_verbose: bool,
    /// The user has stopped the run, so its workers are expected to leave.
    pub(crate) is_stopping: bool,
    has_seen_view: bool,
    /// Whether the run was resumed. If it was killed before, its first view may still say that it
    /// is training.
    pub(crate) is_resumed: bool,
    generation: u64,
    last_evaluation_step: Option<u64>,
    last_checkpoint_step: Option<u64>,
    /// The (worker id, incarnation) of each reported start, where an incarnation is one process of
    /// that worker. `ended` holds the same for exits.
    started: BTreeSet<(u32, u64)>,
    ended: BTreeSet<(u32, u64)>,
    /// The currently active warnings.
    warnings: Vec<String>,
    cannot_save: bool,
    is_stalled: bool,
    /// The kinds of wait whose hints were shown.
    explained_waits: BTreeSet<Code>,
    /// The warnings already shown about steps with NaN or infinite values.
    not_finite: BTreeSet<String>,
    /// The last reported warning that the workers' connections keep breaking.
    repeated_breaks: Option<String>,
    /// The last reported step at which the job moved to hardware that gives different numerical
    /// results.
    comparable_until: Option<u64>,
}

impl EventLines {
    /// `folder` is the user's working directory.
    pub(crate) fn new(folder: PathBuf) -> Self {
        Self {
            folder,
            ..Self::default()
        }
    }

    /// Returns a line for each new event in `view`, in the order in which they happened.
    pub(crate) fn update(&mut self, view: &v1::JobView) -> Vec<String> {
        let mut lines = Vec::new();
        lines.extend(self.history(view));
        lines.extend(self.starts(view));
        lines.extend(self.exits(view));
        lines.extend(self.hardware(view));
        lines.extend(self.repeated_breaks(view));
        lines.extend(self.generation(view));
        lines.extend(self.not_finite(view));
        lines.extend(self.evaluations(view));
        lines.extend(self.checkpoints(view));
        lines.extend(self.warnings(view));
        lines.extend(self.stall(view));
        lines.extend(self.wait(view));
        lines
    }

    fn not_finite(&mut self, view: &v1::JobView) -> Vec<String> {
        let Ok(job) = JobId::try_from(view.job_id.clone()) else {
            return Vec::new();
        };
        let warnings = crate::not_finite::diagnostics(&job, &view.not_finite_steps);
        let mut lines = Vec::from_iter(warnings.iter().map(Diagnostic::render));
        lines.retain(|line| self.not_finite.insert(line.clone()));
        lines
    }

    /// Shows the hints for a wait that may not end by itself, once for each kind of wait.
    fn wait(&mut self, view: &v1::JobView) -> Option<String> {
        let is_expected = self.is_stopping || startup_status(view).is_some();
        if view.state() != v1::JobState::Waiting || is_expected {
            return None;
        }
        let wait = job_diagnostic(view);
        let has_advice = wait.severity == Severity::Warning && !wait.hints.is_empty();
        let is_new = has_advice && self.explained_waits.insert(wait.code.clone());
        is_new.then(|| printable_lines(&wait.render()))
    }

    /// Summarises an earlier run in one line. Evaluations and checkpoints that a job has before it
    /// trains come from such a run, and must not be reported as new.
    fn history(&mut self, view: &v1::JobView) -> Option<String> {
        let is_first_view = !std::mem::replace(&mut self.has_seen_view, true);
        let is_starting = matches!(
            view.state(),
            v1::JobState::Waiting | v1::JobState::Forming | v1::JobState::Paused
        );
        let was_killed = self.is_resumed && view.state() == v1::JobState::Training;
        if !is_first_view || !(is_starting || was_killed) {
            return None;
        }
        self.last_checkpoint_step = view.checkpoints.last().map(|last| last.step);
        let last = Evaluation::from(view.evaluations.last()?.clone());
        self.last_evaluation_step = Some(last.step);
        let has_results = !last.results.is_empty();
        has_results.then(|| format!("last result so far (step {}): {last}", last.step))
    }

    fn warnings(&mut self, view: &v1::JobView) -> Vec<String> {
        let previous = std::mem::replace(&mut self.warnings, view.warnings.clone());
        let new = view.warnings.iter();
        let new = new.filter(|warning| !previous.contains(warning));
        let mut lines: Vec<String> = new
            .map(|warning| Diagnostic::warning(Code::OTHER, one_line(warning)).render())
            .collect();
        let cannot_save = view.cannot_save;
        if self.cannot_save && !cannot_save {
            lines.push("checkpoints can be written again".to_owned());
        }
        self.cannot_save = cannot_save;
        lines
    }

    /// Returns one warning when the job stalls, followed by the stack traces.
    fn stall(&mut self, view: &v1::JobView) -> Vec<String> {
        let was_stalled = std::mem::replace(&mut self.is_stalled, view.stall.is_some());
        let Some(stall) = view.stall.as_ref().filter(|_| !was_stalled) else {
            return Vec::new();
        };
        let headline = format!("the job is {}", one_line(&stall.reason));
        let mut lines = vec![Diagnostic::warning(Code::STALLED, headline).render()];
        let stacks = stall.stacks.lines();
        lines.extend(stacks.map(|line| format!("  {}", printable(line))));
        lines
    }

    fn repeated_breaks(&mut self, view: &v1::JobView) -> Option<String> {
        if self.repeated_breaks == view.repeated_breaks {
            return None;
        }
        self.repeated_breaks.clone_from(&view.repeated_breaks);
        let breaks = self.repeated_breaks.as_ref()?;
        Some(Diagnostic::warning(Code::GROUP_BROKEN, one_line(breaks)).render())
    }

    fn hardware(&mut self, view: &v1::JobView) -> Option<String> {
        if self.comparable_until == view.comparable_until_step {
            return None;
        }
        self.comparable_until = view.comparable_until_step;
        let step = self.comparable_until?;
        let note = comparability_note(StepIndex(step));
        Some(Diagnostic::note(format!("the job's {note}")).render())
    }

    fn generation(&mut self, view: &v1::JobView) -> Option<String> {
        if view.generation <= self.generation {
            return None;
        }
        self.generation = view.generation;
        let members = view
            .workers
            .iter()
            .filter(|worker| WorkerStage::parse(&worker.state) == Some(WorkerStage::Training));
        let members = members.count() as u64;
        // No worker trains after a rollback, or after all workers have left as planned. A rollback
        // loses steps, so it is reported even while the run stops.
        if members == 0 {
            if self.shows_planned_changes() {
                return Some(one_line(&view.reason));
            }
            return view.rollback_reason.as_deref().map(one_line);
        }
        let workers = count(members, "worker");
        let line = if self.is_verbose {
            format!("training: generation {} with {workers}", view.generation)
        } else {
            format!("training with {workers}")
        };
        let is_notable = |capacity: &v1::Capacity| {
            self.is_verbose || capacity.speed < 1.0 || capacity.spares_wanted > 0
        };
        // Omit the capacity for a job with one worker, where the effect of a loss is obvious.
        let capacity = view.capacity.filter(|_| view.workers.len() > 1);
        // After a stall, the speed stays 0 until the new generation has completed a step.
        let capacity = capacity.filter(|capacity| capacity.speed > 0.0);
        Some(match capacity.filter(is_notable) {
            Some(capacity) => format!("{line}; {}", Capacity::from(capacity)),
            None => line,
        })
    }

    fn starts(&mut self, view: &v1::JobView) -> Vec<String> {
        if !self.is_verbose {
            return Vec::new();
        }
        let is_starting = |worker: &v1::WorkerView| worker.pid == 0 && worker.gone.is_none();
        // A large job reports its starts in one line, once every worker has a process (pid above
        // 0).
        if is_large(view) && view.workers.iter().any(is_starting) {
            return Vec::new();
        }
        let mut new = Vec::from_iter(view.workers.iter().filter(|worker| worker.pid > 0));
        new.retain(|worker| self.started.insert((worker.worker_id, worker.incarnation)));
        worker_lines(view, &new, "started", |worker| self.location(worker))
    }

    fn exits(&mut self, view: &v1::JobView) -> Vec<String> {
        // Exits at the end of a job are expected, and not reported. Other planned exits are
        // reported only for a small job.
        let shows_planned = self.shows_planned_changes() && !is_large(view);
        let running = matches!(view.state(), v1::JobState::Forming | v1::JobState::Training)
            || (view.state() == v1::JobState::Waiting && view.generation > 0);
        let mut new = Vec::from_iter(view.workers.iter().filter(|worker| {
            let has_exited = WorkerStage::parse(&worker.state) == Some(WorkerStage::Exited);
            // A job that continues from a bucket begins with workers that never existed.
            let has_existed = worker.incarnation > 0;
            running && has_exited && has_existed && (worker.is_lost || shows_planned)
        }));
        new.retain(|worker| self.ended.insert((worker.worker_id, worker.incarnation)));
        worker_lines(view, &new, "ended", |worker| match &worker.gone {
            Some(reason) if !worker.is_lost && !self.is_verbose => one_line(reason),
            Some(reason) => format!("{}, {}", one_line(reason), self.location(worker)),
            None => self.location(worker),
        })
    }

    fn shows_planned_changes(&self) -> bool {
        self.is_verbose || !self.is_stopping
    }

    fn location(&self, worker: &v1::WorkerView) -> String {
        let log = relative_to(&self.folder, Path::new(&worker.log_path));
        // A worker has no process (pid 0) if its input files could not be prepared.
        match worker.pid {
            0 => format!("on node {}", printable(&worker.node_id)),
            pid => format!("pid {pid}, log {log}"),
        }
    }

    fn evaluations(&mut self, view: &v1::JobView) -> Vec<String> {
        let previous = self.last_evaluation_step;
        let new: Vec<_> = view
            .evaluations
            .iter()
            .filter(|e| previous.is_none_or(|step| e.step > step))
            .collect();
        self.last_evaluation_step = new.last().map(|evaluation| evaluation.step).or(previous);
        new.into_iter().map(evaluation_line).collect()
    }

    fn checkpoints(&mut self, view: &v1::JobView) -> Vec<String> {
        let previous = self.last_checkpoint_step;
        let new: Vec<_> = view
            .checkpoints
            .iter()
            .filter(|c| previous.is_none_or(|step| c.step > step))
            .collect();
        self.last_checkpoint_step = new.last().map(|checkpoint| checkpoint.step).or(previous);
        new.into_iter()
            .map(|checkpoint| self.checkpoint_line(checkpoint))
            .collect()
    }

    fn checkpoint_line(&self, checkpoint: &v1::Manifest) -> String {
        if !self.is_verbose {
            return format!("saved checkpoint after step {}", checkpoint.step);
        }
        let path = Path::new(&checkpoint.folder).join(MANIFEST_FILE);
        format!(
            "checkpoint after step {}: {}",
            checkpoint.step,
            relative_to(&self.folder, &path)
        )
    }
}

fn is_large(view: &v1::JobView) -> bool {
    view.workers_wanted as usize > MAX_LISTED || view.workers.len() > MAX_ROWS
}

/// A line for each worker. A large job gets one line, with the details of the first.
fn worker_lines(
    view: &v1::JobView,
    workers: &[&v1::WorkerView],
    verb: &str,
    details: impl Fn(&v1::WorkerView) -> String,
) -> Vec<String> {
    if let [first, _, ..] = workers
        && is_large(view)
    {
        let ids = id_ranges(&Vec::from_iter(workers.iter().map(|each| each.worker_id)));
        let (id, details) = (first.worker_id, details(first));
        return vec![format!("workers {ids} {verb}; worker {id}: {details}")];
    }
    let line = |worker: &&v1::WorkerView| {
        format!("worker {} {verb}: {}", worker.worker_id, details(worker))
    };
    workers.iter().map(line).collect()
}

fn evaluation_line(evaluation: &v1::Evaluation) -> String {
    let step = evaluation.step;
    let results = Evaluation::from(evaluation.clone());
    let has_no_results = evaluation.samples == 0 || results.results.is_empty();
    match (results.epoch, has_no_results) {
        (Some(epoch), true) => format!("epoch {epoch} finished after step {step}"),
        (None, true) => format!("epoch finished after step {step}"),
        (Some(epoch), false) => format!("evaluation after step {step} (epoch {epoch}): {results}"),
        (None, false) => format!("evaluation after step {step}: {results}"),
    }
}

#[cfg(test)]
mod tests;
