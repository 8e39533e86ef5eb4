//! Writes a job's TensorBoard curves on the worker with rank 0.
//!
//! The training thread only passes on values it already has; `convoy_tensorboard` writes the files
//! on another thread. Each worker that becomes rank 0 starts a new file, named so that TensorBoard
//! reads the files in order of *generation* (a number that increases whenever the job's set of
//! workers changes).

use std::borrow::Cow;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use convoy_common::ids::{Generation, Phase, Position, Rank, StepIndex, WorkerRef};
use convoy_common::logged_values::{LEARNING_RATE, curve_name};
use convoy_common::metrics::{ACCURACY, Metric, VALIDATION, main_split};
use convoy_tensorboard::{EventWriter, Scalars, SessionStart};

use super::load::LoadedJob;
use super::progress::Progress;

/// Points per curve for a whole job: ten times what TensorBoard shows, in about a megabyte.
const MAX_POINTS: u64 = 10_000;

/// The curves recorded for training steps.
const STEP_CURVES: [&str; 5] = [
    "train/loss",
    "train/accuracy",
    "images_per_second",
    "learning_rate",
    "generation",
];

/// How long an exiting worker waits for pending writes.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct CurveWriter {
    /// The job's TensorBoard folder, if one is configured.
    folder: Option<PathBuf>,
    me: WorkerRef,
    total_steps: u64,
    /// The names of the evaluation metrics.
    metrics: Vec<String>,
    /// The split of [`Metric::value`].
    main_split: &'static str,
    has_validation: bool,
    is_script: bool,
    /// Started when this worker first becomes rank 0.
    writer: Option<EventWriter>,
    /// The current file name. Set only while this worker is rank 0.
    file: Option<String>,
    /// [`Progress::step_totals`] at the last recorded point.
    last_totals: (u64, Duration),
    /// The step of the last recorded point.
    last_step: StepIndex,
}

impl CurveWriter {
    pub(super) fn new(loaded: &LoadedJob, me: &WorkerRef) -> Self {
        let LoadedJob { spec, job, .. } = loaded;
        let folder = spec.logging.tensorboard.as_ref();
        Self {
            folder: folder.map(|folder| folder.join(me.job.as_str())),
            me: me.clone(),
            total_steps: job.plan.timeline.total_steps(),
            metrics: job.metric_names.clone(),
            main_split: main_split(spec.is_validation_only()),
            has_validation: job.plan.evaluation.validation_samples > 0,
            is_script: spec.python.is_some(),
            writer: None,
            file: None,
            last_step: StepIndex(0),
            last_totals: (0, Duration::ZERO),
        }
    }

    /// Starts a generation in which this worker has `rank`. Existing points after `position` belong
    /// to steps that were rolled back.
    pub(super) fn start_generation(&mut self, rank: Rank, position: Position, progress: &Progress) {
        // Taking `file` stops the recording. It is set again below if this worker is rank 0, and a
        // worker that stays rank 0 continues its file.
        let current_file = self.file.take();
        if rank != Rank(0) {
            return;
        }
        let file = current_file.unwrap_or_else(|| self.file_name(position.generation));
        let mut tags = STEP_CURVES.map(Cow::Borrowed).to_vec();
        tags.extend(self.split_curves(self.main_split));
        if self.has_validation {
            tags.extend(self.split_curves(VALIDATION));
        }
        tags.retain(|name| self.has_curve(name));
        let Some(writer) = self.ensure_writer() else {
            return;
        };
        writer.start_session(SessionStart {
            time: SystemTime::now(),
            file: file.clone(),
            first_step: first_step(position),
            tags,
        });
        self.file = Some(file);
        self.last_totals = progress.step_totals();
        self.last_step = position.step;
    }

    pub(super) fn record_step(&mut self, progress: &Progress, learning_rate: f64) {
        let step = progress.position.step.0;
        let steps_per_point = self.total_steps.div_ceil(MAX_POINTS).max(1);
        let is_due = step.is_multiple_of(steps_per_point) || step == self.total_steps;
        if self.file.is_none() || !is_due {
            return;
        }
        let (samples, time) = progress.step_totals();
        let (samples_before, time_before) = self.last_totals;
        let seconds = time.saturating_sub(time_before).as_secs_f64();
        self.last_totals = (samples, time);
        // In the order of `STEP_CURVES`.
        let values = [
            progress.loss,
            progress.accuracy,
            (samples - samples_before) as f64 / seconds,
            learning_rate,
            progress.position.generation.0 as f64,
        ];
        self.add(
            progress.position.step,
            STEP_CURVES.map(Cow::Borrowed),
            &values,
        );
        self.record_logged_values(progress);
    }

    /// Records the latest value of each name that the script has logged since the previous point.
    /// Not every step gets a point, and the script may log only in steps that don't.
    fn record_logged_values(&mut self, progress: &Progress) {
        let mut names = Vec::new();
        let mut values = Vec::new();
        for logged in &progress.values {
            if logged.step > self.last_step && logged.name != LEARNING_RATE {
                names.push(Cow::Owned(curve_name(&logged.name)));
                values.push(logged.value);
            }
        }
        self.last_step = progress.position.step;
        if !values.is_empty() {
            self.write(self.last_step, names.into_iter().zip(values));
        }
    }

    pub(super) fn record_evaluation(&self, step: StepIndex, metrics: &[Metric]) {
        let values = Vec::from_iter(metrics.iter().map(|metric| metric.value));
        self.add(step, self.split_curves(self.main_split), &values);
        if self.has_validation {
            let validation = Vec::from_iter(metrics.iter().filter_map(|metric| metric.validation));
            self.add(step, self.split_curves(VALIDATION), &validation);
        }
        // There is only one such point per epoch, so don't risk losing it in a crash.
        self.flush();
    }

    /// Flushes pending points. Called when no more may follow for a while.
    pub(super) fn flush(&self) {
        if let Some(writer) = &self.writer {
            writer.flush();
        }
    }

    /// Writes the remaining points, waiting at most [`FINISH_TIMEOUT`].
    pub(super) fn finish(self) {
        if let Some(writer) = self.writer
            && !writer.finish(FINISH_TIMEOUT)
        {
            tracing::warn!("timed out writing the last TensorBoard events");
        }
    }

    /// The names of the evaluation curves for `split`.
    fn split_curves(&self, split: &str) -> impl Iterator<Item = Cow<'static, str>> {
        let names = self.metrics.iter();
        names.map(move |name| Cow::Owned(format!("{split}/{name}")))
    }

    /// Whether the job has this curve. Only `train/accuracy` can be missing: Convoy measures it for
    /// classifiers, but not for Python scripts.
    fn has_curve(&self, curve: &str) -> bool {
        let has_accuracy = !self.is_script && self.metrics.iter().any(|name| name == ACCURACY);
        curve != "train/accuracy" || has_accuracy
    }

    /// Records one point on each of the named curves that the job has.
    fn add(
        &self,
        step: StepIndex,
        names: impl IntoIterator<Item = Cow<'static, str>>,
        values: &[f64],
    ) {
        let points = names.into_iter().zip(values.iter().copied());
        self.write(step, points.filter(|(name, _)| self.has_curve(name)));
    }

    /// Does nothing unless this worker is rank 0.
    fn write(&self, step: StepIndex, points: impl Iterator<Item = (Cow<'static, str>, f64)>) {
        if let (Some(writer), Some(_)) = (&self.writer, &self.file) {
            writer.add(Scalars {
                time: SystemTime::now(),
                step: step.0,
                values: points.collect(),
            });
        }
    }

    /// A unique name for a file that starts at `generation`. Names sort in generation order.
    fn file_name(&self, generation: Generation) -> String {
        let (worker, incarnation) = (self.me.worker, self.me.incarnation);
        let generation = generation.0;
        format!("events.out.tfevents.{generation:010}.worker-{worker}.i{incarnation}")
    }

    /// Starts the writer on first use. `None` if TensorBoard is disabled or the thread can't start.
    fn ensure_writer(&mut self) -> Option<&EventWriter> {
        if self.writer.is_none()
            && let Some(folder) = self.folder.clone()
        {
            match EventWriter::start(folder) {
                Ok(writer) => self.writer = Some(writer),
                Err(error) => tracing::warn!(%error, "cannot start the TensorBoard thread"),
            }
        }
        self.writer.as_ref()
    }
}

/// The first step whose points may be rewritten when training continues from `position`.
fn first_step(position: Position) -> u64 {
    match position.phase {
        // The evaluation after this step is still to run, or will be repeated.
        Phase::Evaluate => position.step.0,
        Phase::Train | Phase::Finish => position.step.next().0,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use convoy_common::ids::{Incarnation, JobId, WorkerId};

    use super::*;

    fn curves(folder: &Path, total_steps: u64) -> CurveWriter {
        CurveWriter {
            folder: Some(folder.to_owned()),
            me: WorkerRef {
                job: JobId::try_from("toy-1".to_owned()).unwrap(),
                worker: WorkerId(2),
                incarnation: Incarnation(5),
            },
            total_steps,
            metrics: Vec::new(),
            main_split: "test",
            has_validation: false,
            is_script: false,
            last_step: StepIndex(0),
            writer: None,
            file: None,
            last_totals: (0, Duration::ZERO),
        }
    }

    fn position(generation: u64, step: u64, phase: Phase) -> Position {
        Position {
            generation: Generation(generation),
            step: StepIndex(step),
            phase,
        }
    }

    /// Trains these steps in a generation.
    fn train(
        curve_writer: &mut CurveWriter,
        generation: u64,
        rank: u32,
        steps: std::ops::Range<u64>,
    ) {
        let mut progress = Progress::new(1, curve_writer.total_steps);
        let start = position(generation, steps.start, Phase::Train);
        curve_writer.start_generation(Rank(rank), start, &progress);
        for step in steps {
            progress.position = position(generation, step + 1, Phase::Train);
            curve_writer.record_step(&progress, 0.1);
        }
    }

    /// Each file's name and number of loss points.
    fn files(folder: &Path) -> Vec<(String, usize)> {
        let entries = fs::read_dir(folder).unwrap().map(Result::unwrap);
        let count = |entry: fs::DirEntry| {
            let bytes = fs::read(entry.path()).unwrap();
            // The curve's name, followed by the protobuf tag of its value.
            let tag = b"train/loss\x15";
            let losses = bytes.windows(tag.len()).filter(|part| *part == tag);
            (entry.file_name().into_string().unwrap(), losses.count())
        };
        let mut files: Vec<_> = entries.map(count).collect();
        files.sort();
        files
    }

    #[test]
    fn only_rank_0_writes_and_starts_a_new_file_when_it_regains_the_rank() {
        let folder = tempfile::tempdir().unwrap();
        let mut curve_writer = curves(folder.path(), 100);
        train(&mut curve_writer, 1, 1, 0..10);
        train(&mut curve_writer, 2, 0, 10..12);
        train(&mut curve_writer, 3, 0, 12..15);
        train(&mut curve_writer, 4, 1, 15..20);
        train(&mut curve_writer, 12, 0, 20..21);
        curve_writer.finish();
        let expected = [
            ("events.out.tfevents.0000000002.worker-2.i5".to_owned(), 5),
            ("events.out.tfevents.0000000012.worker-2.i5".to_owned(), 1),
        ];
        assert_eq!(files(folder.path()), expected);
    }

    #[test]
    fn long_job_is_downsampled_but_includes_its_last_step() {
        let folder = tempfile::tempdir().unwrap();
        let mut curve_writer = curves(folder.path(), 3 * MAX_POINTS - 1);
        let end = curve_writer.total_steps;
        train(&mut curve_writer, 1, 0, end - 7..end);
        curve_writer.finish();
        assert_eq!(files(folder.path())[0].1, 3);
    }

    #[test]
    fn custom_metrics_are_written() {
        let folder = tempfile::tempdir().unwrap();
        let mut curve_writer = curves(folder.path(), 100);
        curve_writer.metrics = vec!["f1".to_owned()];
        train(&mut curve_writer, 1, 0, 0..1);
        let metric = Metric {
            name: "f1".to_owned(),
            value: 0.25,
            validation: None,
        };
        curve_writer.record_evaluation(StepIndex(1), &[metric]);
        curve_writer.finish();
        let file = fs::read_dir(folder.path()).unwrap().next().unwrap();
        let bytes = fs::read(file.unwrap().path()).unwrap();
        // The curve's name, followed by its value.
        let point = [b"test/f1\x15".as_slice(), &0.25_f32.to_le_bytes()].concat();
        assert!(bytes.windows(point.len()).any(|part| part == point));
    }

    #[test]
    fn script_has_only_its_own_accuracy_also_if_it_logs_it_between_two_points() {
        let folder = tempfile::tempdir().unwrap();
        let mut curve_writer = curves(folder.path(), 2 * MAX_POINTS);
        curve_writer.metrics = vec![ACCURACY.to_owned()];
        curve_writer.is_script = true;
        let mut progress = Progress::new(1, curve_writer.total_steps);
        curve_writer.start_generation(Rank(0), position(1, 0, Phase::Train), &progress);
        for step in 1..=6 {
            progress.position = position(1, step, Phase::Train);
            let values = Vec::from_iter((step == 3).then(|| (ACCURACY.to_owned(), 0.25)));
            progress.record_values(0.1, &values);
            curve_writer.record_step(&progress, 0.1);
        }
        curve_writer.finish();
        let file = fs::read_dir(folder.path()).unwrap().next().unwrap();
        let bytes = fs::read(file.unwrap().path()).unwrap();
        let tag = b"train/accuracy\x15";
        let parts = bytes.windows(tag.len() + size_of::<f32>());
        let values = parts.filter_map(|part| part.strip_prefix(tag));
        assert_eq!(Vec::from_iter(values), [0.25_f32.to_le_bytes()]);
    }

    #[test]
    fn repeated_evaluation_replaces_the_earlier_one() {
        assert_eq!(first_step(position(1, 10, Phase::Train)), 11);
        assert_eq!(first_step(position(1, 10, Phase::Evaluate)), 10);
    }
}
