//! Status API types for the details of one job, and their conversion from protobuf.

use std::collections::BTreeMap;

use convoy_common::job_kind::JobKind;
use convoy_proto::v1;
use convoy_wire::diagnostic::job_diagnostic;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::capacity::Capacity;
use crate::checkpoint::Checkpoint;
use crate::command::CommandStatus;
use crate::copy::{Copy, output_copies};
use crate::data_wait::DataWait;
use crate::diagnostic::Diagnostic;
use crate::evaluation::Evaluation;
use crate::gpus::JobGpus;
use crate::input::{Input, Staging};
use crate::job_time::JobTime;
use crate::not_finite::NotFiniteStep;
use crate::ring::Ring;
use crate::scheduling::Scheduling;
use crate::skipped::SkippedSamples;
use crate::stall::Stall;
use crate::state::JobState;
use crate::unsaved::UnsavedWork;
use crate::worker::{Straggler, Worker, straggler, workers};

/// The detailed status of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Job {
    /// The job's id.
    #[schema(example = "fashion-mnist-12")]
    pub job: String,
    /// The name in its spec.
    pub name: String,
    /// The user who submitted it; null if no user did.
    pub owner: Option<String>,
    /// The job's current state.
    pub state: JobState,
    /// A one-sentence explanation of the state. For a failed job, the last lines of a log may
    /// follow.
    pub reason: String,
    /// `reason` with a code, and with its causes and hints apart.
    #[serde(default)]
    pub diagnostic: Option<Diagnostic>,
    /// The current generation (set of workers); 0 before the first.
    pub generation: u64,
    /// The maximum number of workers.
    pub workers_wanted: u32,
    /// Scheduling options and queue position.
    #[serde(default)]
    pub scheduling: Option<Scheduling>,
    /// Null unless the job is a command (an arbitrary program without training steps).
    pub command: Option<CommandStatus>,
    /// Spare workers, and the slowdown if a worker is lost; null unless the job is training.
    pub capacity: Option<Capacity>,
    /// Time spent waiting for data; null until a worker has reported a step or a wait.
    pub data_wait: Option<DataWait>,
    /// GPU usage; null on CPUs, and until an agent has reported.
    pub gpus: Option<JobGpus>,
    /// Where the job is stuck; null unless it is making no progress.
    pub stall: Option<Stall>,
    /// Whether traffic between its workers is encrypted; null unless the job is training.
    pub ring: Option<Ring>,
    /// The number of workers that are training; 0 during recovery.
    pub workers_training: u32,
    /// The number of data shards. Each is assigned to a worker and contributes one micro-batch per
    /// step.
    pub data_shards: u32,
    /// All workers, including those that have exited.
    pub workers: Vec<Worker>,
    /// The slow worker that all others wait for, if any.
    pub straggler: Option<Straggler>,
    /// Training progress; null until known.
    pub progress: Option<Progress>,
    /// Productive and lost time; null for a command, and until the job has had slots.
    #[serde(default)]
    pub time: Option<JobTime>,
    /// The time since training began, in which waits inside steps count as useful; null until then.
    pub goodput: Option<Goodput>,
    /// The accuracy of the latest evaluation, from 0 to 1; null before the first.
    pub test_accuracy: Option<f64>,
    /// The evaluations, newest last.
    pub evaluations: Vec<Evaluation>,
    /// The step of the best evaluation, according to `training.best_by`.
    pub best_step: Option<u64>,
    /// An explanation with a hint if `best_step` has no retained checkpoint; otherwise null.
    pub best_not_kept: Option<String>,
    /// The 100 classes with the lowest accuracy in the latest evaluation, worst first.
    pub classes: Vec<ClassResult>,
    /// Broken samples that were skipped; null if there are none, or before the first evaluation.
    #[serde(default)]
    pub skipped_samples: Option<SkippedSamples>,
    /// Explanations of skipped steps, in order. After the first few, ever fewer are explained.
    #[serde(default)]
    pub not_finite_steps: Vec<NotFiniteStep>,
    /// The checkpoints, newest last.
    pub checkpoints: Vec<Checkpoint>,
    /// The work lost if all workers failed now; null before training, and once the job has ended.
    #[serde(default)]
    pub unsaved: Option<UnsavedWork>,
    /// Copies of the script's output files from drained nodes. Each has a subfolder per node.
    #[serde(default)]
    pub output_copies: Vec<Copy>,
    /// Problems that need attention while the job continues, such as checkpoints that can't be
    /// written.
    pub warnings: Vec<String>,
    /// Whether a worker can't write a checkpoint; `warnings` has the reason.
    #[serde(default)]
    pub cannot_save: bool,
    /// The job's inputs whose content hashes have been recorded so far.
    #[serde(default)]
    pub inputs: Vec<Input>,
    /// Progress of fetching the inputs to the nodes; null unless a node is doing so.
    pub staging: Option<Staging>,
    /// Nodes excluded from this job, oldest first.
    pub barred_nodes: Vec<BarredNode>,
    /// The step at which the job moved to different hardware, if it did. Results are bitwise
    /// comparable only up to this step.
    #[serde(default)]
    pub comparable_until_step: Option<u64>,
    /// Annotations from users and tools.
    pub notes: BTreeMap<String, String>,
    /// When it was submitted.
    pub submitted_unix_ms: Option<u64>,
    /// When its first generation was formed.
    pub started_unix_ms: Option<u64>,
    /// When it ended.
    pub ended_unix_ms: Option<u64>,
    /// When its current pause started; null if the job has not had a generation yet.
    #[serde(default)]
    pub paused_unix_ms: Option<u64>,
    /// The total time spent in earlier pauses, and between ending and being resumed.
    #[serde(default)]
    pub idle_ms: u64,
}

/// A job's training progress.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Progress {
    /// The number of completed steps.
    pub step: u64,
    /// The total number of steps.
    pub steps: u64,
    /// The current epoch, from 0; equals `epochs` once the job is finished.
    pub epoch: u32,
    /// The total number of epochs.
    pub epochs: u32,
    /// The latest step's loss over all workers; null if not finite or not measured.
    pub loss: Option<f64>,
    /// Whether `loss` is null because it is NaN or infinite.
    #[serde(default)]
    pub has_diverged: bool,
    /// The latest step's accuracy, from 0 to 1; null for a network that declares inputs or targets.
    pub accuracy: Option<f64>,
    /// Total throughput in the last few seconds of steps, excluding evaluations and checkpoints.
    pub images_per_second: f64,
    /// Samples of all completed steps.
    pub samples: u64,
    /// Wall time spent in steps.
    pub step_seconds: f64,
    /// Wall time spent in evaluations and checkpoints.
    pub other_seconds: f64,
    /// The number of steps skipped because their gradients were not finite.
    pub skipped: u64,
    /// The first 100 skipped steps. They are numbered from 0, whereas other steps start at 1.
    pub skipped_steps: Vec<u64>,
    /// How often training waited for a coordinator.
    pub coordinator_waits: u64,
    /// For a Python script: its `learning_rate`, and the values that it logs.
    #[serde(default)]
    pub values: Vec<crate::LoggedValue>,
}

/// How much of a job's wall time was productive.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Goodput {
    /// The time that the retained steps need at full speed, as a fraction of the wall time; null
    /// before the first step.
    pub share: Option<f64>,
    /// Time since the first generation, excluding pauses. The other durations are parts of it.
    pub wall_seconds: f64,
    /// Time in steps that were retained.
    pub steps_seconds: f64,
    /// Time in evaluations.
    pub evaluation_seconds: f64,
    /// Time that training was blocked by checkpoints.
    pub checkpoints_seconds: f64,
    /// Time between losing a worker and starting the next generation.
    pub recovery_seconds: f64,
    /// Time waiting for missing workers.
    pub waiting_seconds: f64,
    /// Time in steps that were repeated.
    pub rework_seconds: f64,
}

/// The evaluation result for one class.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClassResult {
    /// The class name.
    pub name: String,
    /// The number of samples of this class.
    pub samples: u64,
    /// The number of correct predictions.
    pub correct: u64,
    /// The class that its samples were most often mistaken for; null if none was.
    pub confused_with: Option<String>,
    /// The number of samples mistaken for `confused_with`.
    pub confused: u64,
}

/// A node that is excluded from a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BarredNode {
    /// The node's id.
    pub node: String,
    /// Why it is excluded.
    pub reason: String,
}

impl Job {
    #[must_use]
    pub fn kind(&self) -> JobKind<CommandStatus> {
        self.command.into()
    }
}

impl From<v1::JobView> for Job {
    #[expect(clippy::too_many_lines, reason = "one line for each field")]
    fn from(view: v1::JobView) -> Self {
        let state = view.state().into();
        let diagnostic = job_diagnostic(&view).into();
        let unsaved = UnsavedWork::from_view(&view);
        let times = view.times.unwrap_or_default();
        let workers = workers(view.generation, view.workers);
        let training = workers.iter().filter(|worker| worker.is_training());
        let skipped_samples = SkippedSamples::from_evaluations(&view.evaluations);
        let evaluations = Vec::from_iter(view.evaluations.into_iter().map(Evaluation::from));
        let checkpoints = view.checkpoints.into_iter().map(|manifest| Checkpoint {
            test_accuracy: evaluations
                .iter()
                .find(|evaluation| evaluation.step == manifest.step)
                .and_then(Evaluation::accuracy),
            ..Checkpoint::from(manifest)
        });
        let checkpoints: Vec<Checkpoint> = checkpoints.collect();
        let best = evaluations
            .iter()
            .find(|candidate| Some(candidate.step) == view.best_step);
        Self {
            job: view.job_id,
            name: view.name,
            owner: crate::non_default(view.owner),
            state,
            reason: view.reason,
            diagnostic: Some(diagnostic),
            generation: view.generation,
            workers_wanted: view.workers_wanted,
            scheduling: view.scheduling.map(Scheduling::from),
            command: view.command.map(CommandStatus::from),
            capacity: view.capacity.map(Capacity::from),
            data_wait: view.data_wait.map(DataWait::from),
            stall: view.stall.map(Stall::from),
            gpus: view.gpus.map(JobGpus::from),
            ring: view.ring.map(Ring::from),
            workers_training: u32::try_from(training.count()).unwrap_or(u32::MAX),
            data_shards: view.data_shards,
            straggler: straggler(&workers),
            workers,
            progress: view.progress.map(Progress::from),
            time: view.time.map(|time| JobTime::from(*time)),
            goodput: view.goodput.map(Goodput::from),
            test_accuracy: evaluations.last().and_then(Evaluation::accuracy),
            best_step: view.best_step,
            // A checkpoint that was kept but has lost all its copies gets no note about keeping it.
            best_not_kept: best
                .filter(|best| !view.lost_checkpoints.contains_key(&best.step))
                .and_then(|best| missing_best_note(best, &checkpoints, state)),
            staging: view.staging.map(Staging::from),
            evaluations,
            classes: view.classes.into_iter().map(ClassResult::from).collect(),
            skipped_samples,
            not_finite_steps: view.not_finite_steps.into_iter().map(Into::into).collect(),
            checkpoints,
            unsaved,
            output_copies: output_copies(view.file_holders),
            cannot_save: view.cannot_save,
            warnings: view.warnings,
            inputs: view.inputs.into_iter().map(Input::from).collect(),
            barred_nodes: Vec::from_iter(view.barred_nodes.into_iter().map(BarredNode::from)),
            comparable_until_step: view.comparable_until_step,
            notes: view.annotations.into_iter().collect(),
            submitted_unix_ms: times.submitted_unix_ms,
            started_unix_ms: times.started_unix_ms,
            ended_unix_ms: times.ended_unix_ms,
            paused_unix_ms: times.paused_unix_ms,
            idle_ms: times.idle_ms,
        }
    }
}

/// A note for the user if the job has checkpoints, but none for its best evaluation.
fn missing_best_note(
    best: &Evaluation,
    checkpoints: &[Checkpoint],
    state: JobState,
) -> Option<String> {
    let (step, newest) = (best.step, checkpoints.last()?.step);
    if best.results.is_empty() || checkpoints.iter().any(|checkpoint| checkpoint.step == step) {
        return None;
    }
    let reason = match step > newest && !state.has_ended() {
        true => "has no checkpoint yet",
        false => "was not kept; next time, set checkpoints.keep_best = 1 and every_epochs = 1",
    };
    let results = best.ranking_text();
    Some(format!(
        "the best model is from step {step} ({results}), but it {reason}"
    ))
}

impl From<v1::ClassResult> for ClassResult {
    fn from(class: v1::ClassResult) -> Self {
        Self {
            name: class.name,
            samples: class.samples,
            correct: class.correct,
            confused_with: (class.confused > 0).then_some(class.confused_with),
            confused: class.confused,
        }
    }
}

impl From<v1::Progress> for Progress {
    fn from(progress: v1::Progress) -> Self {
        Self {
            step: progress.position.map_or(0, |position| position.step),
            steps: progress.steps,
            epoch: progress.epoch,
            epochs: progress.epochs,
            loss: Some(progress.loss).filter(|loss| loss.is_finite()),
            has_diverged: crate::curve::has_diverged(progress.loss),
            // A negative value means that the network has no accuracy.
            accuracy: Some(progress.accuracy).filter(|share| *share >= 0.0),
            images_per_second: progress.images_per_second,
            samples: progress.samples,
            step_seconds: progress.step_seconds,
            other_seconds: progress.other_seconds,
            skipped: progress.skipped,
            skipped_steps: progress.skipped_steps,
            coordinator_waits: progress.coordinator_waits,
            values: progress.values.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<v1::Goodput> for Goodput {
    fn from(goodput: v1::Goodput) -> Self {
        Self {
            share: goodput.share,
            wall_seconds: goodput.wall_seconds,
            steps_seconds: goodput.steps_seconds,
            evaluation_seconds: goodput.evaluation_seconds,
            checkpoints_seconds: goodput.checkpoints_seconds,
            recovery_seconds: goodput.recovery_seconds,
            waiting_seconds: goodput.waiting_seconds,
            rework_seconds: goodput.rework_seconds,
        }
    }
}

impl From<v1::BarredNode> for BarredNode {
    fn from(excluded: v1::BarredNode) -> Self {
        Self {
            node: excluded.node_id,
            reason: excluded.reason,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_values_are_null_and_states_are_strings() {
        let view = v1::JobView {
            job_id: "tiny-1".to_owned(),
            state: v1::JobState::Waiting.into(),
            workers_wanted: 2,
            ..Default::default()
        };
        let json = serde_json::to_value(Job::from(view)).unwrap();
        assert_eq!(json["state"], "waiting");
        for field in [
            "progress",
            "goodput",
            "straggler",
            "test_accuracy",
            "submitted_unix_ms",
        ] {
            assert!(json[field].is_null(), "{field}");
        }
    }

    #[test]
    fn json_of_a_released_version_is_read_without_a_diagnostic() {
        let mut json = serde_json::to_value(Job::from(v1::JobView::default())).unwrap();
        json.as_object_mut().unwrap().remove("diagnostic").unwrap();
        let job: Job = serde_json::from_value(json).unwrap();
        assert_eq!(job.diagnostic, None);
    }

    #[test]
    fn checkpoint_has_the_accuracy_of_the_evaluation_at_its_step() {
        let checkpoint = |step| v1::Manifest {
            step,
            ..Default::default()
        };
        let job = Job::from(v1::JobView {
            evaluations: vec![v1::Evaluation {
                step: 20,
                samples: 40,
                correct: 30,
                ..Default::default()
            }],
            checkpoints: vec![checkpoint(15), checkpoint(20)],
            ..Default::default()
        });
        let accuracies = job.checkpoints.iter().map(|entry| entry.test_accuracy);
        assert!(accuracies.eq([None, Some(0.75)]));
        assert_eq!(job.test_accuracy, Some(0.75));
    }

    #[test]
    fn detection_job_has_named_metrics_and_notes_a_missing_best_checkpoint() {
        let evaluation = |step, value| v1::Evaluation {
            step,
            loss: 0.5,
            without_accuracy: true,
            metrics: vec![v1::Metric {
                name: "map".to_owned(),
                value,
                validation: None,
            }],
            ranking: Some(v1::Ranking {
                metric: "map".to_owned(),
                lowest_is_best: false,
            }),
            ..Default::default()
        };
        let job = |step| {
            Job::from(v1::JobView {
                evaluations: vec![evaluation(10, 0.294), evaluation(20, 0.235)],
                checkpoints: vec![v1::Manifest {
                    step,
                    ..Default::default()
                }],
                best_step: Some(10),
                ..Default::default()
            })
        };
        assert_eq!(
            job(10).evaluations[1].to_string(),
            "test map 0.2350, loss 0.5000"
        );
        assert_eq!((job(10).test_accuracy, job(10).best_not_kept), (None, None));
        let note = job(20).best_not_kept.unwrap();
        assert!(note.contains(
            "step 10 (map 0.2940), but it was not kept; next time, set checkpoints.keep_best"
        ));
        assert!(job(5).best_not_kept.unwrap().ends_with("no checkpoint yet"));
    }
}
