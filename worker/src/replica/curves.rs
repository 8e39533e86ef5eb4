//! A job's curves for TensorBoard, drawn by the member of rank 0.
//!
//! Training hands over what it knows anyway; files are the business of another thread (`convoy_tensorboard`). Each worker that
//! comes to rank 0 begins a file of its own, named so that TensorBoard reads them in the order of their generations.

use std::borrow::Cow;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use convoy_common::ids::{Generation, Phase, Position, Rank, StepIndex, WorkerRef};
use convoy_common::metrics::{ACCURACY, Metric};
use convoy_common::schedule::Schedule;
use convoy_tensorboard::{EventWriter, Scalars, SessionStart};

use super::load::Loaded;
use super::progress::Progress;

/// Of a whole job: ten times what TensorBoard shows, in about a megabyte.
const MAX_POINTS: u64 = 10_000;

/// What each step gives.
const OF_STEPS: [&str; 5] = [
    "train/loss",
    "train/accuracy",
    "images_per_second",
    "learning_rate",
    "generation",
];

/// At its end a worker waits so long for the disk, and not for what it does not take until then.
const FINISH_LIMIT: Duration = Duration::from_secs(1);

pub(super) struct Curves {
    /// Of this job; none where nobody said where.
    folder: Option<PathBuf>,
    me: WorkerRef,
    schedule: Schedule,
    total_steps: u64,
    /// All that an evaluation measures.
    metrics: Vec<String>,
    is_validated: bool,
    /// Once this worker has come to rank 0.
    writer: Option<EventWriter>,
    /// What it writes to as long as it stays there.
    file: Option<String>,
    /// [`Progress::stepped`] at the newest point.
    stepped: (u64, Duration),
}

impl Curves {
    pub(super) fn of(loaded: &Loaded) -> Self {
        let Loaded {
            spec, me, course, ..
        } = loaded;
        let folder = spec.logging.tensorboard.as_ref();
        Self {
            folder: folder.map(|folder| folder.join(me.job.as_str())),
            me: me.clone(),
            schedule: Schedule::from_spec(spec, course.steps_per_epoch),
            total_steps: course.total_steps(),
            metrics: loaded.metric_names.clone(),
            is_validated: loaded.splits.validation.is_some(),
            writer: None,
            file: None,
            stepped: (0, Duration::ZERO),
        }
    }

    /// A generation begins, in which this worker is of this rank. What others drew behind this position is of a history that was given up.
    pub(super) fn begin(&mut self, rank: Rank, position: Position, progress: &Progress) {
        let before = self.file.take();
        if rank != Rank(0) {
            return;
        }
        let file = before.unwrap_or_else(|| self.name(position.generation));
        let mut curves = OF_STEPS.map(Cow::Borrowed).to_vec();
        curves.extend(self.of_split("test"));
        if self.is_validated {
            curves.extend(self.of_split("validation"));
        }
        curves.retain(|name| self.has(name));
        let Some(writer) = self.writer() else {
            return;
        };
        writer.start_session(SessionStart {
            time: SystemTime::now(),
            file: file.clone(),
            first_step: first_step(position),
            tags: curves,
        });
        self.file = Some(file);
        self.stepped = progress.stepped();
    }

    /// A step is complete.
    pub(super) fn step(&mut self, progress: &Progress) {
        let step = progress.position.step.0;
        let is_due = step.is_multiple_of(self.total_steps.div_ceil(MAX_POINTS).max(1));
        if self.file.is_none() || !(is_due || step == self.total_steps) {
            return;
        }
        let (samples, time) = progress.stepped();
        let (samples_before, time_before) = self.stepped;
        let seconds = time.saturating_sub(time_before).as_secs_f64();
        self.stepped = (samples, time);
        let values = [
            progress.loss,
            progress.accuracy,
            (samples - samples_before) as f64 / seconds,
            self.schedule.at(step.saturating_sub(1)),
            progress.position.generation.0 as f64,
        ];
        self.add(progress.position.step, OF_STEPS.map(Cow::Borrowed), &values);
    }

    /// All members evaluated this step.
    pub(super) fn evaluated(&self, step: StepIndex, metrics: &[Metric]) {
        let test = Vec::from_iter(metrics.iter().map(|one| one.value));
        self.add(step, self.of_split("test"), &test);
        if self.is_validated {
            let validation = Vec::from_iter(metrics.iter().filter_map(|one| one.validation));
            self.add(step, self.of_split("validation"), &validation);
        }
        // One for a whole epoch: not to be lost with this process.
        self.rest();
    }

    /// What was handed over is to be written, as no more may come for a while.
    pub(super) fn rest(&self) {
        if let Some(writer) = &self.writer {
            writer.flush();
        }
    }

    /// No more will come.
    pub(super) fn finish(self) {
        if let Some(writer) = self.writer
            && !writer.finish(FINISH_LIMIT)
        {
            tracing::warn!("the disk was too slow for the last numbers for TensorBoard");
        }
    }

    /// What each evaluation of a split gives.
    fn of_split(&self, split: &str) -> impl Iterator<Item = Cow<'static, str>> {
        let names = self.metrics.iter();
        names.map(move |name| Cow::Owned(format!("{split}/{name}")))
    }

    fn has(&self, curve: &str) -> bool {
        curve != "train/accuracy" || self.metrics.iter().any(|name| name == ACCURACY)
    }

    fn add(
        &self,
        step: StepIndex,
        names: impl IntoIterator<Item = Cow<'static, str>>,
        values: &[f64],
    ) {
        if let (Some(writer), Some(_)) = (&self.writer, &self.file) {
            writer.add(Scalars {
                time: SystemTime::now(),
                step: step.0,
                values: names
                    .into_iter()
                    .zip(values.iter().copied())
                    .filter(|(name, _)| self.has(name))
                    .collect(),
            });
        }
    }

    /// Of a file that begins with this generation: no two have the same, and later ones sort behind earlier ones.
    fn name(&self, generation: Generation) -> String {
        let (worker, incarnation) = (self.me.worker, self.me.incarnation);
        let generation = generation.0;
        format!("events.out.tfevents.{generation:010}.worker-{worker}.i{incarnation}")
    }

    fn writer(&mut self) -> Option<&EventWriter> {
        if self.writer.is_none()
            && let Some(folder) = self.folder.clone()
        {
            match EventWriter::start(folder) {
                Ok(writer) => self.writer = Some(writer),
                Err(error) => tracing::warn!(%error, "there is no thread to write for TensorBoard"),
            }
        }
        self.writer.as_ref()
    }
}

/// The first step that may get another point than it has.
fn first_step(position: Position) -> u64 {
    match position.phase {
        // The evaluation after this step is yet to come, or comes again.
        Phase::Evaluate => position.step.0,
        Phase::Train | Phase::Finish => position.step.next().0,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use convoy_common::ids::{Incarnation, JobId, WorkerId};
    use convoy_common::schedule::Curve;

    use super::*;

    fn curves(folder: &Path, total_steps: u64) -> Curves {
        Curves {
            folder: Some(folder.to_owned()),
            me: WorkerRef {
                job: JobId::try_from("toy-1".to_owned()).unwrap(),
                worker: WorkerId(2),
                incarnation: Incarnation(5),
            },
            schedule: Schedule {
                peak: 0.1,
                warmup_steps: 0,
                curve: Curve::Constant,
            },
            total_steps,
            metrics: Vec::new(),
            is_validated: false,
            writer: None,
            file: None,
            stepped: (0, Duration::ZERO),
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
    fn train(curves: &mut Curves, generation: u64, rank: u32, steps: std::ops::Range<u64>) {
        let mut progress = Progress::new(1, curves.total_steps);
        let start = position(generation, steps.start, Phase::Train);
        curves.begin(Rank(rank), start, &progress);
        for step in steps {
            progress.position = position(generation, step + 1, Phase::Train);
            curves.step(&progress);
        }
    }

    /// Names of the files, and how often each has a loss.
    fn files(folder: &Path) -> Vec<(String, usize)> {
        let entries = fs::read_dir(folder).unwrap().map(Result::unwrap);
        let count = |entry: fs::DirEntry| {
            let bytes = fs::read(entry.path()).unwrap();
            // With a number behind it.
            let tag = b"train/loss\x15";
            let losses = bytes.windows(tag.len()).filter(|part| *part == tag);
            (entry.file_name().into_string().unwrap(), losses.count())
        };
        let mut files: Vec<_> = entries.map(count).collect();
        files.sort();
        files
    }

    #[test]
    fn worker_draws_while_it_is_of_rank_0_and_each_time_in_a_file_of_its_own() {
        let folder = tempfile::tempdir().unwrap();
        let mut curves = curves(folder.path(), 100);
        train(&mut curves, 1, 1, 0..10);
        train(&mut curves, 2, 0, 10..12);
        train(&mut curves, 3, 0, 12..15);
        train(&mut curves, 4, 1, 15..20);
        train(&mut curves, 12, 0, 20..21);
        curves.finish();
        let drawn = [
            ("events.out.tfevents.0000000002.worker-2.i5".to_owned(), 5),
            ("events.out.tfevents.0000000012.worker-2.i5".to_owned(), 1),
        ];
        assert_eq!(files(folder.path()), drawn);
    }

    #[test]
    fn long_job_gets_fewer_points_and_its_last_step_one() {
        let folder = tempfile::tempdir().unwrap();
        let mut curves = curves(folder.path(), 3 * MAX_POINTS - 1);
        let end = curves.total_steps;
        train(&mut curves, 1, 0, end - 7..end);
        curves.finish();
        assert_eq!(files(folder.path())[0].1, 3);
    }

    #[test]
    fn metrics_of_the_networks_own_are_drawn_beside_accuracy() {
        let folder = tempfile::tempdir().unwrap();
        let mut curves = curves(folder.path(), 100);
        curves.metrics = vec!["f1".to_owned()];
        train(&mut curves, 1, 0, 0..1);
        let metric = Metric {
            name: "f1".to_owned(),
            value: 0.25,
            validation: None,
        };
        curves.evaluated(StepIndex(1), &[metric]);
        curves.finish();
        let file = fs::read_dir(folder.path()).unwrap().next().unwrap();
        let bytes = fs::read(file.unwrap().path()).unwrap();
        // With the number behind it.
        let point = [b"test/f1\x15".as_slice(), &0.25_f32.to_le_bytes()].concat();
        assert!(bytes.windows(point.len()).any(|part| part == point));
    }

    #[test]
    fn evaluation_that_comes_again_takes_the_place_of_the_one_before() {
        assert_eq!(first_step(position(1, 10, Phase::Train)), 11);
        assert_eq!(first_step(position(1, 10, Phase::Evaluate)), 10);
    }
}
