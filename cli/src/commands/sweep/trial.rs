//! One variant of a spec, and how far it got.

use std::cmp::Ordering;
use std::path::Path;

use convoy_cli::settings::Setting;
use convoy_cli::spec_file::{Workload, pin_network};
use convoy_common::spec::{BestIs, JobSpec, WeightsSource};
use convoy_status::{Evaluation, Job, JobState};

/// What the longest name of a job leaves beside the digest.
const MAX_STEM_BYTES: usize = 55;
const DIGEST_DIGITS: usize = 8;

pub(super) struct Trial {
    /// What may be a mistake in its data.
    pub(super) notes: Vec<String>,
    /// Its values of the keys of `--over`.
    pub(super) settings: Vec<Setting>,
    /// With paths as they are written.
    pub(super) spec: JobSpec,
    /// None until it has begun.
    pub(super) job: Option<Job>,
    /// Why it does not train on.
    pub(super) failure: Option<String>,
    /// The rounds that it took part in.
    pub(super) rounds: u32,
    /// Up to which the last of them goes.
    pub(super) epochs: u32,
}

impl Trial {
    /// Names its job after all that decides its result, by which the sweep finds it again. `data` is
    /// absent where only the nodes have them.
    pub(super) fn new(
        settings: Vec<Setting>,
        mut spec: JobSpec,
        folder: &Path,
        data: Option<&Workload>,
    ) -> anyhow::Result<Self> {
        let mut pinned = spec.clone();
        pin_network(&mut pinned, folder)?;
        let mut inputs = Vec::from_iter(data.iter().flat_map(|data| data.fingerprint.index_hash));
        if let Some(WeightsSource::File(weights)) = &spec.model.init
            && let weights = folder.join(weights)
            && weights.is_file()
        {
            inputs.extend(convoy_files::sha256_of(&weights)?.bytes());
        }
        let digest = blake3::hash(&[pinned.to_json()?.as_bytes(), &inputs].concat());
        spec.name = format!(
            "{:.MAX_STEM_BYTES$}-{:.DIGEST_DIGITS$}",
            spec.name,
            digest.to_hex().as_str()
        );
        Ok(Self {
            notes: data.map_or(Vec::new(), |data| data.notes.clone()),
            settings,
            spec,
            job: None,
            failure: None,
            rounds: 0,
            epochs: 0,
        })
    }

    /// Whether it has trained and evaluated the epochs of its round.
    pub(super) fn has_finished_round(&self) -> bool {
        let Some(job) = &self.job else {
            return false;
        };
        let evaluated = job.evaluations.last().map(|last| last.step);
        let has_passed = self.goal_step().is_some() && evaluated >= self.goal_step();
        job.state == JobState::Finished || has_passed && self.epochs < self.spec.training.epochs
    }

    fn goal_step(&self) -> Option<u64> {
        let steps = self.job.as_ref()?.progress.as_ref()?.steps;
        Some(steps / u64::from(self.spec.training.epochs) * u64::from(self.epochs))
            .filter(|step| *step > 0)
    }

    /// At the end of its last round, however far the job went beyond that. With `training.patience`
    /// it is the best one until then, which such a job keeps.
    pub(super) fn evaluation(&self) -> Option<&Evaluation> {
        let (job, goal) = (self.job.as_ref()?, self.goal_step()?);
        let mut counted = job.evaluations.iter().filter(|one| one.step <= goal);
        let chosen = match self.spec.training.patience {
            Some(_) => counted.max_by(|one, other| {
                score(one)
                    .partial_cmp(&score(other))
                    .unwrap_or(Ordering::Equal)
            }),
            None => counted.next_back(),
        };
        chosen.or(job.evaluations.first())
    }

    /// The steps that its job has trained.
    pub(super) fn steps(&self) -> u64 {
        let Some(job) = &self.job else {
            return 0;
        };
        let saved = job.checkpoints.last().map(|newest| newest.step);
        saved
            .max(job.progress.as_ref().map(|progress| progress.step))
            .unwrap_or(0)
    }

    /// The better one first: by rounds, by score, and by loss where scores are equal.
    pub(super) fn rank(&self, other: &Self) -> Ordering {
        let key = |trial: &Self| {
            let loss = trial
                .evaluation()
                .map(|one| -one.validation_loss.unwrap_or(one.loss));
            let score = trial
                .evaluation()
                .and_then(score)
                .filter(|score| !score.is_nan() && trial.failure.is_none());
            (
                score.is_some(),
                trial.rounds,
                score,
                loss.filter(|loss| !loss.is_nan()),
            )
        };
        key(other)
            .partial_cmp(&key(self))
            .unwrap_or(Ordering::Equal)
    }
}

/// The name of the spec that was swept, if `name` has the form of a trial's.
pub(in crate::commands) fn swept_name(name: &str) -> Option<&str> {
    let (stem, digest) = name.rsplit_once('-')?;
    (digest.len() == DIGEST_DIGITS && u32::from_str_radix(digest, 16).is_ok()).then_some(stem)
}

/// The higher, the better.
fn score(evaluation: &Evaluation) -> Option<f64> {
    let metric = evaluation.results.first()?;
    let value = metric
        .validation
        .or(metric.test.filter(|_| evaluation.validation_loss.is_none()))?;
    let is_error = evaluation.best_is.as_deref() == Some(BestIs::Lowest.name());
    Some(if is_error { -value } else { value })
}
