//! All that is known about one job.

use std::collections::BTreeMap;

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::evaluation::Evaluation;
use crate::input::{Input, Staging};
use crate::scheduling::Scheduling;
use crate::skipped::SkippedSamples;
use crate::state::JobState;
use crate::worker::{Straggler, Worker, straggler, workers};

/// A job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Job {
    /// Its id.
    #[schema(example = "fashion-mnist-12")]
    pub job: String,
    /// The name in its spec.
    pub name: String,
    /// The user who submitted it; null if no user did.
    pub owner: Option<String>,
    /// Where it stands.
    pub state: JobState,
    /// One sentence with subject and numbers, in every state; of a job that failed, the last lines of a log may follow.
    pub reason: String,
    /// The current generation; 0 before the first.
    pub generation: u64,
    /// The most workers that it may have.
    pub workers_wanted: u32,
    /// Null where a coordinator of an older build leads.
    #[serde(default)]
    pub scheduling: Option<Scheduling>,
    /// Workers that train: 0 while it recovers.
    pub workers_training: u32,
    /// Parts of the data of which each contributes a micro-batch to every step; workers own them.
    pub data_shards: u32,
    /// Its workers, also those that ended.
    pub workers: Vec<Worker>,
    /// Who is so slow that all others wait; null if nobody is.
    pub straggler: Option<Straggler>,
    /// How far it is; null until that is known.
    pub progress: Option<Progress>,
    /// What its time was worth; null until it trains.
    pub goodput: Option<Goodput>,
    /// Share of right answers in the newest evaluation, from 0 to 1; null before the first.
    pub test_accuracy: Option<f64>,
    /// Newest last.
    pub evaluations: Vec<Evaluation>,
    /// The step of the best of them, by `training.best_by` of the job's spec.
    pub best_step: Option<u64>,
    /// One sentence with the cure, where no checkpoint of that step is kept; null otherwise.
    pub best_not_kept: Option<String>,
    /// What the newest evaluation made of single classes: the 100 with the lowest accuracy, the lowest first.
    pub classes: Vec<ClassResult>,
    /// Null if none was skipped, and before the first evaluation.
    #[serde(default)]
    pub skipped_samples: Option<SkippedSamples>,
    /// Newest last.
    pub checkpoints: Vec<Checkpoint>,
    /// What somebody should do something about while the job goes on, each in one sentence: checkpoints that can't be written.
    pub warnings: Vec<String>,
    /// Whether a worker can't write a checkpoint; `warnings` says why.
    #[serde(default)]
    pub cannot_save: bool,
    /// What it is bound to, once that is pinned.
    #[serde(default)]
    pub inputs: Vec<Input>,
    /// Null unless a node stages its inputs.
    pub staging: Option<Staging>,
    /// Nodes that the job does without, oldest first.
    pub barred_nodes: Vec<BarredNode>,
    /// Completed steps when it moved to other hardware: its bits are comparable only up to there. Null if it did not.
    #[serde(default)]
    pub comparable_until_step: Option<u64>,
    /// What people and tools noted about it.
    pub notes: BTreeMap<String, String>,
    /// When it was submitted.
    pub submitted_unix_ms: Option<u64>,
    /// When its first generation was formed.
    pub started_unix_ms: Option<u64>,
    /// When it was over.
    pub ended_unix_ms: Option<u64>,
    /// When its current pause began; null for a job that had no generation yet.
    #[serde(default)]
    pub paused_unix_ms: Option<u64>,
    /// Total of its earlier pauses, and of the times between an end and a resume.
    #[serde(default)]
    pub idle_ms: u64,
}

/// How far a job is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Progress {
    /// Completed steps.
    pub step: u64,
    /// Steps of the whole job.
    pub steps: u64,
    /// The one that it is in, from 0; as many as `epochs` once it is finished.
    pub epoch: u32,
    /// Epochs of the whole job.
    pub epochs: u32,
    /// Of the newest step that is known, over all workers; null where it is not finite or was not measured.
    pub loss: Option<f64>,
    /// Share of right answers in that step, from 0 to 1; null for a network that declares inputs or targets.
    pub accuracy: Option<f64>,
    /// Over all workers, without evaluations and checkpoints.
    pub images_per_second: f64,
    /// Samples of all completed steps.
    pub samples: u64,
    /// Wall time spent in steps.
    pub step_seconds: f64,
    /// Wall time spent in evaluations and checkpoints.
    pub other_seconds: f64,
    /// Steps whose gradients were not finite, and which changed nothing.
    pub skipped: u64,
    /// The first hundred of them.
    pub skipped_steps: Vec<u64>,
    /// How often training waited for a coordinator.
    pub coordinator_waits: u64,
}

/// What a job's wall time was worth.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Goodput {
    /// Share of the wall time that the steps of its history take at full speed; null before the first step.
    pub share: Option<f64>,
    /// Since its first generation, without pauses. All others are parts of it.
    pub wall_seconds: f64,
    /// In steps that count.
    pub steps_seconds: f64,
    /// In evaluations.
    pub evaluation_seconds: f64,
    /// Training stood still for checkpoints.
    pub checkpoints_seconds: f64,
    /// From losses to the next generation.
    pub recovery_seconds: f64,
    /// Workers were missing.
    pub waiting_seconds: f64,
    /// In steps that were done again.
    pub rework_seconds: f64,
}

/// A checkpoint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Checkpoint {
    /// Completed steps.
    pub step: u64,
    /// Completed epochs.
    pub epoch: u32,
    /// The generation that made it.
    pub generation: u64,
    /// Its size on disk.
    pub bytes: u64,
    /// Share of right answers in the evaluation of the same step, from 0 to 1; null if there is none.
    pub test_accuracy: Option<f64>,
    /// SHA-256 of its weights, hexadecimal.
    pub weights_sha256: String,
    /// Where its writer put it.
    pub folder: String,
    /// The nodes that each keep all of it in a folder of their own; empty where `folder` is one for all nodes.
    pub copies: Vec<Copy>,
    /// Whether the job ends with it.
    pub is_final: bool,
    /// Whether it is the best of all that are kept, by `training.best_by` of the job's spec. The
    /// job's `best_not_kept` says if there was a better one.
    pub is_best: bool,
}

/// What an evaluation made of a class.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClassResult {
    /// Its name.
    pub name: String,
    /// Samples of it.
    pub samples: u64,
    /// Right answers.
    pub correct: u64,
    /// The class that its samples were most often mistaken for; null if none was.
    pub confused_with: Option<String>,
    /// How often.
    pub confused: u64,
}

/// A whole copy of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Copy {
    /// The node that keeps it.
    pub node: String,
    /// Where it lies there.
    pub folder: String,
}

/// A node that a job does without.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BarredNode {
    /// Which.
    pub node: String,
    /// One sentence.
    pub reason: String,
}

impl From<v1::JobView> for Job {
    fn from(view: v1::JobView) -> Self {
        let state = view.state().into();
        let times = view.times.unwrap_or_default();
        let workers = workers(view.generation, view.workers);
        let training = workers.iter().filter(|worker| worker.state == "training");
        let skipped_samples = SkippedSamples::from_evaluations(&view.evaluations);
        let evaluations = view.evaluations.into_iter().map(Evaluation::from);
        let evaluations: Vec<Evaluation> = evaluations.collect();
        let checkpoints = view.checkpoints.into_iter();
        let checkpoints = checkpoints.map(|manifest| Checkpoint {
            test_accuracy: evaluations
                .iter()
                .find(|evaluation| evaluation.step == manifest.step)
                .and_then(Evaluation::accuracy),
            ..Checkpoint::from(manifest)
        });
        let checkpoints: Vec<Checkpoint> = checkpoints.collect();
        let best = evaluations
            .iter()
            .find(|one| Some(one.step) == view.best_step);
        Self {
            job: view.job_id,
            name: view.name,
            owner: crate::unless_default(view.owner),
            state,
            reason: view.reason,
            generation: view.generation,
            workers_wanted: view.workers_wanted,
            scheduling: view.scheduling.map(Scheduling::from),
            workers_training: u32::try_from(training.count()).unwrap_or(u32::MAX),
            data_shards: view.data_shards,
            straggler: straggler(&workers),
            workers,
            progress: view.progress.map(Progress::from),
            goodput: view.goodput.map(Goodput::from),
            test_accuracy: evaluations.last().and_then(Evaluation::accuracy),
            best_step: view.best_step,
            best_not_kept: best
                .filter(|best| !view.lost_checkpoints.contains_key(&best.step))
                .and_then(|best| not_kept(best, &checkpoints, state)),
            staging: view.staging.map(Staging::from),
            evaluations,
            classes: view.classes.into_iter().map(ClassResult::from).collect(),
            skipped_samples,
            checkpoints,
            cannot_save: view.cannot_save.unwrap_or(!view.warnings.is_empty()),
            warnings: view.warnings,
            inputs: view.inputs.into_iter().map(Input::from).collect(),
            barred_nodes: view
                .barred_nodes
                .into_iter()
                .map(BarredNode::from)
                .collect(),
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

/// Says so if the best evaluation has no checkpoint among those that there are.
fn not_kept(best: &Evaluation, checkpoints: &[Checkpoint], state: JobState) -> Option<String> {
    let (step, newest) = (best.step, checkpoints.last()?.step);
    if checkpoints.iter().any(|one| one.step == step) {
        return None;
    }
    let why = match step > newest && !state.is_over() {
        true => "has no checkpoint yet",
        false => "was not kept; checkpoints.keep_best = 1 with every_epochs = 1 keeps it",
    };
    let results = best.test_text(1);
    Some(format!(
        "the best model, after step {step} (test {results}), {why}"
    ))
}

impl From<v1::ClassResult> for ClassResult {
    fn from(class: v1::ClassResult) -> Self {
        Self {
            name: class.name,
            samples: class.samples,
            correct: class.correct,
            confused_with: Some(class.confused_with).filter(|_| class.confused > 0),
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
            accuracy: Some(progress.accuracy).filter(|share| *share >= 0.0),
            images_per_second: progress.images_per_second,
            samples: progress.samples,
            step_seconds: progress.step_seconds,
            other_seconds: progress.other_seconds,
            skipped: progress.skipped,
            skipped_steps: progress.skipped_steps,
            coordinator_waits: progress.coordinator_waits,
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

impl From<v1::Manifest> for Checkpoint {
    fn from(manifest: v1::Manifest) -> Self {
        let holders = manifest.holders.into_iter();
        let copies = holders
            .filter(|holder| !holder.is_shared)
            .map(|holder| Copy {
                node: holder.node_id,
                folder: holder.folder,
            });
        let weights = manifest.weights_sha256.iter();
        Self {
            step: manifest.step,
            epoch: manifest.epoch,
            generation: manifest.generation,
            bytes: manifest.slices.iter().map(|slice| slice.bytes).sum(),
            test_accuracy: None,
            weights_sha256: weights.map(|byte| format!("{byte:02x}")).collect(),
            folder: manifest.folder,
            copies: copies.collect(),
            is_final: manifest.r#final,
            is_best: manifest.best,
        }
    }
}

impl From<v1::BarredNode> for BarredNode {
    fn from(barred: v1::BarredNode) -> Self {
        Self {
            node: barred.node_id,
            reason: barred.reason,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_known_is_null_and_states_are_words() {
        let view = v1::JobView {
            job_id: "tiny-1".to_owned(),
            state: v1::JobState::Waiting.into(),
            workers_wanted: 2,
            ..Default::default()
        };
        let shown = serde_json::to_value(Job::from(view)).unwrap();
        assert_eq!(shown["state"], "waiting");
        for unknown in [
            "progress",
            "goodput",
            "straggler",
            "test_accuracy",
            "submitted_unix_ms",
        ] {
            assert!(shown[unknown].is_null(), "{unknown}");
        }
    }

    #[test]
    fn checkpoint_tells_how_well_its_weights_do_where_they_were_evaluated() {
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
        let known = job.checkpoints.iter().map(|one| one.test_accuracy);
        assert!(known.eq([None, Some(0.75)]));
        assert_eq!(job.test_accuracy, Some(0.75));
    }

    #[test]
    fn checkpoint_has_the_size_of_all_its_slices_and_its_weights_in_hexadecimal() {
        let slice = |bytes| v1::Slice {
            bytes,
            ..Default::default()
        };
        let checkpoint = Checkpoint::from(v1::Manifest {
            slices: vec![slice(100), slice(20)],
            weights_sha256: vec![0x0a, 0xff],
            ..Default::default()
        });
        assert_eq!(checkpoint.bytes, 120);
        assert_eq!(checkpoint.weights_sha256, "0aff");
    }

    #[test]
    fn detector_has_named_metrics_and_says_when_its_best_model_was_not_kept() {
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
            "map 0.2350, loss 0.5000"
        );
        assert_eq!((job(10).test_accuracy, job(10).best_not_kept), (None, None));
        let note = job(20).best_not_kept.unwrap();
        assert!(note.contains("step 10 (test map 0.2940), was not kept; checkpoints.keep_best"));
        assert!(job(5).best_not_kept.unwrap().ends_with("no checkpoint yet"));
    }
}
