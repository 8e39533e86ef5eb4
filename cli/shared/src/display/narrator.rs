//! What is worth a line of its own: what is new in a view compared with those before it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use convoy_checkpoint::MANIFEST_FILE;
use convoy_common::ids::StepIndex;
use convoy_common::ledger::comparability_note;
use convoy_proto::v1;
use convoy_status::Evaluation;

use crate::words::{count, one_line, path_from, printable};

/// Remembers what was told.
#[derive(Debug)]
pub(crate) struct Narrator {
    /// Paths below it are told without its own.
    folder: PathBuf,
    generation: u64,
    /// Of the newest one told.
    evaluated: Option<u64>,
    /// Of the newest one told.
    checkpointed: Option<u64>,
    started: BTreeSet<(u32, u64)>,
    ended: BTreeSet<(u32, u64)>,
    /// Those that hold.
    warnings: Vec<String>,
    cannot_save: bool,
    repeated_breaks: Option<String>,
    comparable_until: Option<u64>,
}

impl Narrator {
    /// For a reader who is in `folder`.
    pub(crate) fn new(folder: PathBuf) -> Self {
        Self {
            folder,
            generation: 0,
            evaluated: None,
            checkpointed: None,
            started: BTreeSet::new(),
            ended: BTreeSet::new(),
            warnings: Vec::new(),
            cannot_save: false,
            repeated_breaks: None,
            comparable_until: None,
        }
    }

    /// The lines that `view` adds, in the order in which things happened.
    pub(crate) fn tell(&mut self, view: &v1::JobView) -> Vec<String> {
        let mut lines = Vec::new();
        lines.extend(self.workers(view));
        lines.extend(self.hardware(view));
        lines.extend(self.repeated_breaks(view));
        lines.extend(self.generation(view));
        lines.extend(self.evaluations(view));
        lines.extend(self.checkpoints(view));
        lines.extend(self.warnings(view));
        lines
    }

    fn warnings(&mut self, view: &v1::JobView) -> Vec<String> {
        let told = std::mem::replace(&mut self.warnings, view.warnings.clone());
        let new = view.warnings.iter();
        let new = new.filter(|warning| !told.contains(warning));
        let mut lines: Vec<String> = new
            .map(|warning| format!("warning: {}", one_line(warning)))
            .collect();
        let cannot_save = view.cannot_save.unwrap_or(!view.warnings.is_empty());
        if std::mem::replace(&mut self.cannot_save, cannot_save) && !cannot_save {
            lines.push("checkpoints can be written again".to_owned());
        }
        lines
    }

    fn repeated_breaks(&mut self, view: &v1::JobView) -> Option<String> {
        let before = std::mem::replace(&mut self.repeated_breaks, view.repeated_breaks.clone());
        let breaks = self.repeated_breaks.as_ref()?;
        (before.as_ref() != Some(breaks)).then(|| format!("warning: {}", one_line(breaks)))
    }

    fn hardware(&mut self, view: &v1::JobView) -> Option<String> {
        let told = std::mem::replace(&mut self.comparable_until, view.comparable_until_step);
        let step = self.comparable_until.filter(|step| told != Some(*step))?;
        Some(format!(
            "note: the job's {}",
            comparability_note(StepIndex(step))
        ))
    }

    fn generation(&mut self, view: &v1::JobView) -> Option<String> {
        if view.generation <= self.generation {
            return None;
        }
        self.generation = view.generation;
        // A generation without members stands for a checkpoint that the job goes back to.
        let members = view
            .workers
            .iter()
            .filter(|worker| worker.state == "training");
        let members = members.count() as u64;
        if members == 0 {
            return Some(one_line(&view.reason));
        }
        let workers = count(members, "worker");
        Some(format!(
            "training: generation {} with {workers}",
            view.generation
        ))
    }

    fn workers(&mut self, view: &v1::JobView) -> Vec<String> {
        let mut lines = Vec::new();
        for worker in &view.workers {
            let v1::WorkerView {
                worker_id,
                incarnation,
                pid,
                log_path,
                state,
                gone,
                ..
            } = worker;
            let log = path_from(&self.folder, Path::new(log_path));
            if *pid > 0 && self.started.insert((*worker_id, *incarnation)) {
                lines.push(format!("worker {worker_id} started: pid {pid}, log {log}"));
            }
            // At a job's end all workers end, which is no news.
            let running = matches!(view.state(), v1::JobState::Forming | v1::JobState::Training)
                || (view.state() == v1::JobState::Waiting && view.generation > 0);
            if running && state == "exited" && self.ended.insert((*worker_id, *incarnation)) {
                let how = gone.as_deref().and_then(|how| how.lines().next());
                let how = how.map_or_else(String::new, |how| format!("{}, ", one_line(how)));
                // One whose inputs could not be staged never had a process.
                let place = match pid {
                    0 => format!("on node {}", printable(&worker.node_id)),
                    _ => format!("pid {pid}, log {log}"),
                };
                lines.push(format!("worker {worker_id} ended: {how}{place}"));
            }
        }
        lines
    }

    fn evaluations(&mut self, view: &v1::JobView) -> Vec<String> {
        let told = self.evaluated;
        let new: Vec<_> = view
            .evaluations
            .iter()
            .filter(|e| told.is_none_or(|step| e.step > step))
            .collect();
        self.evaluated = new.last().map(|evaluation| evaluation.step).or(told);
        new.into_iter().map(evaluation_line).collect()
    }

    fn checkpoints(&mut self, view: &v1::JobView) -> Vec<String> {
        let told = self.checkpointed;
        let new: Vec<_> = view
            .checkpoints
            .iter()
            .filter(|c| told.is_none_or(|step| c.step > step))
            .collect();
        self.checkpointed = new.last().map(|checkpoint| checkpoint.step).or(told);
        new.into_iter()
            .map(|checkpoint| self.checkpoint_line(checkpoint))
            .collect()
    }

    fn checkpoint_line(&self, checkpoint: &v1::Manifest) -> String {
        let path = Path::new(&checkpoint.folder).join(MANIFEST_FILE);
        format!(
            "checkpoint after step {}: {}",
            checkpoint.step,
            path_from(&self.folder, &path)
        )
    }
}

fn evaluation_line(evaluation: &v1::Evaluation) -> String {
    let evaluation = Evaluation::from(evaluation.clone());
    format!("evaluation after step {}: {evaluation}", evaluation.step)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(state: v1::JobState) -> v1::JobView {
        v1::JobView {
            state: state.into(),
            ..Default::default()
        }
    }

    fn worker(worker_id: u32, state: &str) -> v1::WorkerView {
        v1::WorkerView {
            worker_id,
            incarnation: 1,
            pid: 40 + worker_id,
            log_path: format!("/jobs/ada/logs/worker-{worker_id}.log"),
            state: state.to_owned(),
            ..Default::default()
        }
    }

    #[test]
    fn story_of_a_run_is_told_once() {
        let mut narrator = Narrator::new(PathBuf::from("/jobs/ada"));
        let mut training = view(v1::JobState::Training);
        training.generation = 1;
        training.workers = vec![worker(0, "training"), worker(1, "training")];
        assert_eq!(
            narrator.tell(&training),
            [
                "worker 0 started: pid 40, log logs/worker-0.log",
                "worker 1 started: pid 41, log logs/worker-1.log",
                "training: generation 1 with 2 workers",
            ]
        );
        assert!(narrator.tell(&training).is_empty());

        training.evaluations = vec![v1::Evaluation {
            step: 469,
            samples: 10_000,
            correct: 8_731,
            loss: 0.34908,
            metrics: vec![v1::Metric {
                name: "top5".to_owned(),
                value: 0.98765,
                validation: Some(0.9),
            }],
            validation: Some(v1::EvaluationCounts {
                samples: 100,
                correct: 86,
                loss: 0.4,
            }),
            ..Default::default()
        }];
        training.checkpoints = vec![v1::Manifest {
            step: 469,
            folder: "/c/step-469".to_owned(),
            ..Default::default()
        }];
        assert_eq!(
            narrator.tell(&training),
            [
                "evaluation after step 469: accuracy 87.31 %, loss 0.3491, top5 0.9877; validation accuracy 86.00 %, loss 0.4000, top5 0.9000",
                "checkpoint after step 469: /c/step-469/manifest.json",
            ]
        );
        training.evaluations.push(v1::Evaluation {
            step: 938,
            ..Default::default()
        });
        assert_eq!(narrator.tell(&training).len(), 1);
    }

    #[test]
    fn warning_is_told_when_it_comes_and_when_it_is_over() {
        let mut narrator = Narrator::new(PathBuf::from("/jobs/ada"));
        let mut training = view(v1::JobState::Training);
        training.warnings = vec!["the disk is full".to_owned()];
        assert_eq!(narrator.tell(&training), ["warning: the disk is full"]);
        assert!(narrator.tell(&training).is_empty());
        training.warnings.clear();
        let over = ["checkpoints can be written again"];
        assert_eq!(narrator.tell(&training), over);
        assert!(narrator.tell(&training).is_empty());
    }

    #[test]
    fn worker_that_ends_too_early_is_told_and_the_end_of_all_is_not() {
        let mut narrator = Narrator::new(PathBuf::from("/jobs/ada"));
        let mut training = view(v1::JobState::Training);
        training.workers = vec![worker(0, "training"), worker(1, "exited")];
        assert!(
            narrator
                .tell(&training)
                .contains(&"worker 1 ended: pid 41, log logs/worker-1.log".to_owned())
        );
        let mut finished = view(v1::JobState::Finished);
        finished.workers = vec![worker(0, "exited"), worker(1, "exited")];
        assert!(narrator.tell(&finished).is_empty());
    }
}
