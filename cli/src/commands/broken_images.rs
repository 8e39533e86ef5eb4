//! Reads every sample of a dataset before training, for commands such as `convoy validate`. Groups
//! unusable samples by cause, and checks the content of the rest. Of streamed data it reads
//! only some blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use anyhow::Context;
use convoy_cli::failure::emit;
use convoy_cli::formatting::{count, printable};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::{DataFiles, JobSpec, OnBroken};
use convoy_common::task::Task;
use convoy_data::{DataError, Dataset, Defect, Files, ImagesError, Sample, Splits};
use convoy_datasets::{ContentCheck, SampleId};
use convoy_metrics::MetricAccumulator;
use convoy_output::eprint_line;
use indicatif::{ProgressBar, ProgressDrawTarget};

use super::content_warnings::warnings;

/// The limit on listed defects, and on files per defect.
const MAX_LISTED: usize = 10;

/// The limits on what is read of each streamed split.
const MAX_STREAMED_BYTES: u64 = 100_000_000;
const MAX_STREAMED_BLOCKS: u64 = 100;
const MAX_STREAMED_SAMPLES: u64 = 1_000;

/// Reads every sample and warns about suspicious ones. Fails if training would fail, or if skipping
/// broken samples would empty a split.
pub(super) fn check_images(source: &Files, spec: &JobSpec) -> anyhow::Result<Splits> {
    let mut data = convoy_cli::spec_file::data_table(spec)?.clone();
    // The spec's `on_broken` policy. Formats other than images have none, and always fail.
    let mut on_broken = OnBroken::Fail;
    if let DataFiles::Images(images) = &mut data.files {
        // Open with `Fail` whatever the spec's policy, so that broken samples are reported.
        on_broken = std::mem::replace(&mut images.on_broken, OnBroken::Fail);
    }
    let task = convoy_network::model_task(&spec.model).context("model.file can't be used")?;
    let splits = convoy_cli::spec_file::open_data(source, &data, &spec.model)?;
    if let Some(task) = &task {
        MetricAccumulator::new(task).check_samples(splits.largest_evaluation())?;
    }
    let broken = BrokenSamples::find(&Vec::from_iter(splits.named()), task, &data.files);
    broken.print(MAX_LISTED);
    let causes = broken.causes(on_broken);
    if causes.is_empty() || (on_broken == OnBroken::Skip && broken.can_be_skipped()) {
        causes
            .iter()
            .for_each(|cause| eprint_line(format_args!("skipped: {cause}")));
        return Ok(splits);
    }
    // One error for all kinds of defect, each on a line of its own.
    let mut lines = Vec::from_iter(causes.iter().map(|cause| cause.headline.clone()));
    if let Some(split) = broken.empty_split.filter(|_| on_broken == OnBroken::Skip) {
        lines.push(format!(
            "skipping the broken files would leave the {split} split empty"
        ));
    }
    let hints = BTreeSet::from_iter(causes.iter().flat_map(|cause| &cause.hints));
    let error = Diagnostic::error(Code::DATA_QUALITY, lines.join("\n"));
    Err(error.hints(hints).into())
}

/// The unusable samples of a dataset.
pub(super) struct BrokenSamples {
    files: BTreeMap<Defect, Vec<PathBuf>>,
    /// I/O errors, which `data.on_broken` does not skip.
    unreadable: Vec<DataError>,
    /// The first split without any usable sample.
    empty_split: Option<&'static str>,
}

impl BrokenSamples {
    /// Reads all samples in parallel, and prints warnings about their content. The training split
    /// must come first, and all splits must be opened with [`OnBroken::Fail`].
    pub(super) fn find(
        splits: &[(&'static str, &dyn Dataset)],
        task: Option<Task>,
        data: &DataFiles,
    ) -> Self {
        let samples = splits
            .iter()
            .map(|(_, split)| samples_to_read(*split).len() as u64)
            .sum();
        if splits[0].1.as_streamed().is_some() {
            emit(&Diagnostic::note(format!(
                "the data is streamed, so the content check covers only {}",
                count(samples, "sample")
            )));
        }
        // Hidden if stderr is not a terminal.
        let bar = ProgressBar::with_draw_target(Some(samples), ProgressDrawTarget::stderr());
        let (shape, classes) = (splits[0].1.shape(), splits[0].1.classes());
        let classifier = || Task::classifier([shape.channels, shape.height, shape.width], classes);
        let content = ContentCheck::new(task.unwrap_or_else(classifier));
        let (mut files, mut unreadable) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        let mut empty_split = None;
        for (split, &(name, dataset)) in (0..).zip(splits) {
            let add = |index: u32, sample: &Sample<'_>| {
                content.add(SampleId { split, index }, sample);
                if dataset.is_truncated(index as usize) {
                    content.add_truncated(SampleId { split, index });
                }
            };
            let errors = scan_split(dataset, &add, &bar);
            if empty_split.is_none() && errors.len() == dataset.len() {
                empty_split = Some(name);
            }
            for error in errors.into_values() {
                if let DataError::Images(ImagesError::Broken { path, defect }) = error {
                    files.entry(defect).or_default().push(path);
                } else {
                    unreadable.push(error);
                }
            }
        }
        bar.finish_and_clear();
        warnings(&content.finish(), splits, data)
            .iter()
            .for_each(emit);
        Self {
            files,
            unreadable,
            empty_split,
        }
    }

    fn can_be_skipped(&self) -> bool {
        self.empty_split.is_none() && self.unreadable.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.files.values().map(Vec::len).sum::<usize>() + self.unreadable.len()
    }

    /// Prints up to `limit` defects, each below a list of up to `limit` affected files.
    pub(super) fn print(&self, limit: usize) {
        for (defect, paths) in self.files.iter().take(limit) {
            paths
                .iter()
                .take(limit)
                .for_each(|path| eprint_line(format_args!("{path:?}")));
            if paths.len() > limit {
                eprint_line(format_args!("and {} more", paths.len() - limit));
            }
            eprint_line(format_args!("    {}", printable(&defect.to_string())));
        }
        for error in self.unreadable.iter().take(limit) {
            eprint_line(printable(&error.to_string()));
        }
    }

    /// One message per kind of defect, with the number of files and a hint.
    pub(super) fn causes(&self, on_broken: OnBroken) -> Vec<Diagnostic> {
        // Maps `(noun, cause)` to the number of files and the hint.
        let mut kinds = BTreeMap::new();
        for (defect, paths) in &self.files {
            let kind = match defect {
                Defect::Image(_) => ("image", "can't be decoded"),
                Defect::Mask(_) => ("mask", "can't be decoded"),
                Defect::Size(_) => (
                    "image",
                    "can't be used, because the annotations are for a different image size",
                ),
                Defect::UnknownClass { .. } => ("mask", "can't be used with the model's classes"),
            };
            let (files, hint) = kinds.entry(kind).or_insert((0, None));
            *files += paths.len() as u64;
            let skipping_would_help = on_broken == OnBroken::Fail && self.empty_split.is_none();
            // Defects are sorted and the last hint wins, so it is for the largest unknown class.
            if matches!(defect, Defect::UnknownClass { .. }) || skipping_would_help {
                *hint = Some(defect.hint());
            } else if self.empty_split.is_some() {
                *hint = Some("repair or replace each such file".to_owned());
            }
        }
        if let Some(first) = self.unreadable.first() {
            let files = self.unreadable.len() as u64;
            let hint = Diagnostic::from_error(first).hints.first().cloned();
            kinds.insert(("file", "can't be read"), (files, hint));
        }
        let errors = kinds.into_iter().map(|((noun, cause), (files, hint))| {
            let headline = format!("{} {cause}", count(files, noun));
            Diagnostic::error(Code::DATA_QUALITY, headline).hints(hint)
        });
        errors.collect()
    }
}

/// The indexes of the samples to check: all of them or, for a streamed split, some from up to a
/// tenth of its blocks (the units in which it is fetched).
fn samples_to_read(split: &dyn Dataset) -> Vec<usize> {
    let Some(blocks) = split.as_streamed().and_then(|split| split.blocks()) else {
        return (0..split.len()).collect();
    };
    let affordable = MAX_STREAMED_BYTES / blocks.mean_bytes();
    let count = affordable
        .min(blocks.count() / 10)
        .clamp(1, MAX_STREAMED_BLOCKS);
    let spread = (0..count).map(|rank| blocks.samples(rank * blocks.count() / count));
    let samples = spread.flat_map(|samples| samples.take((MAX_STREAMED_SAMPLES / count) as usize));
    samples.map(|sample| sample as usize).collect()
}

/// Passes each readable sample to `on_sample`, and returns the errors by sample index.
fn scan_split(
    split: &dyn Dataset,
    on_sample: &(dyn Fn(u32, &Sample<'_>) + Sync),
    bar: &ProgressBar,
) -> BTreeMap<usize, DataError> {
    let (next, errors) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    let samples = samples_to_read(split);
    let check = || {
        while let Some(&index) = samples.get(next.fetch_add(1, Ordering::Relaxed)) {
            match split.get(index, None) {
                Ok(sample) => on_sample(index as u32, &sample),
                Err(error) => {
                    let mut errors = errors.lock().unwrap_or_else(|lock| lock.into_inner());
                    errors.insert(index, error);
                }
            }
            bar.inc(1);
        }
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(check);
        }
    });
    errors.into_inner().unwrap_or_default()
}
