//! Samples that can't be used, found before anybody trains on them and reported by cause.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use convoy_cli::words::{count, printable};
use convoy_common::spec::{DataFiles, JobSpec, OnBroken};
use convoy_data::{DataError, Dataset, Defect, ImagesError, Splits};
use convoy_output::notice;
use indicatif::{ProgressBar, ProgressDrawTarget};

/// `convoy validate` lists so many reasons, and so many files for each.
const MAX_LISTED: usize = 10;

/// Reads every sample of `format = "images"`; fails if training would, or would have nothing left.
pub(super) fn check_images(spec: &JobSpec) -> anyhow::Result<()> {
    let mut data = spec.data.clone();
    let DataFiles::Images(images) = &mut data.files else {
        return Ok(());
    };
    // Whatever is done about them, here they are named.
    let on_broken = std::mem::replace(&mut images.on_broken, OnBroken::Fail);
    let Splits {
        train,
        test,
        validation,
    } = convoy_cli::spec_file::open_data(&data, &spec.model)?;
    let splits: Vec<_> = [train, test].into_iter().chain(validation).collect();
    let broken = BrokenSamples::find(&splits);
    broken.list(MAX_LISTED);
    let causes = broken.causes(on_broken);
    if causes.is_empty() || on_broken == OnBroken::Skip && broken.can_be_skipped {
        causes
            .iter()
            .for_each(|cause| notice(format_args!("skipped: {cause}")));
        return Ok(());
    }
    anyhow::bail!(causes.join("\n"))
}

/// The samples of some splits that can't be used.
pub(super) struct BrokenSamples {
    files: BTreeMap<Defect, Vec<PathBuf>>,
    /// Errors of the operating system, which `data.on_broken` does not skip.
    unreadable: Vec<DataError>,
    /// Whether every file can be read, and every split has a sound sample.
    can_be_skipped: bool,
}

impl BrokenSamples {
    /// Reads all samples, on all CPUs. The splits must be opened with [`OnBroken::Fail`].
    pub(super) fn find(splits: &[Arc<dyn Dataset>]) -> Self {
        let samples = splits.iter().map(|split| split.len() as u64).sum();
        // It draws nothing where there is no terminal.
        let bar = ProgressBar::with_draw_target(Some(samples), ProgressDrawTarget::stderr());
        let (mut files, mut unreadable) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        let mut has_samples = true;
        for split in splits {
            let errors = errors_in(&**split, &bar);
            has_samples &= errors.len() < split.len();
            for error in errors.into_values() {
                if let DataError::Images(ImagesError::Broken { path, defect }) = error {
                    files.entry(defect).or_default().push(path);
                } else {
                    unreadable.push(error);
                }
            }
        }
        bar.finish_and_clear();
        Self {
            can_be_skipped: has_samples && unreadable.is_empty(),
            files,
            unreadable,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.files.values().map(Vec::len).sum::<usize>() + self.unreadable.len()
    }

    /// Prints each reason once, below its files; at most `limit` of either.
    pub(super) fn list(&self, limit: usize) {
        for (defect, paths) in self.files.iter().take(limit) {
            paths
                .iter()
                .take(limit)
                .for_each(|path| notice(format_args!("{path:?}")));
            if paths.len() > limit {
                notice(format_args!("and {} more", paths.len() - limit));
            }
            notice(format_args!("    {}", printable(&defect.to_string())));
        }
        for error in self.unreadable.iter().take(limit) {
            notice(printable(&error.to_string()));
        }
    }

    /// A sentence for each kind of defect: how many files have it, and the cure.
    pub(super) fn causes(&self, on_broken: OnBroken) -> Vec<String> {
        let mut kinds = BTreeMap::new();
        for (defect, paths) in &self.files {
            let kind = match defect {
                Defect::Image(_) => ("image", "can't be decoded"),
                Defect::Mask(_) => ("mask", "can't be decoded"),
                Defect::Size(_) => ("image", "can't be used with annotations of another size"),
                Defect::UnknownClass { .. } => ("mask", "can't be used with the network's classes"),
            };
            let (files, cure) = kinds.entry(kind).or_insert((0, String::new()));
            *files += paths.len() as u64;
            // The last one stays: that for the largest unknown class. Nobody who skips is told to.
            if on_broken == OnBroken::Fail || matches!(defect, Defect::UnknownClass { .. }) {
                *cure = format!("; {}", defect.cure());
            }
        }
        if !self.unreadable.is_empty() {
            let files = self.unreadable.len() as u64;
            kinds.insert(("file", "can't be read"), (files, String::new()));
        }
        let sentence =
            |((noun, cause), (files, cure))| format!("{} {cause}{cure}", count(files, noun));
        kinds.into_iter().map(sentence).collect()
    }
}

/// By the index of their sample.
fn errors_in(split: &dyn Dataset, bar: &ProgressBar) -> BTreeMap<usize, DataError> {
    let (next, errors) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    let check = || {
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if index >= split.len() {
                return;
            }
            if let Err(error) = split.get(index, None) {
                let mut errors = errors.lock().unwrap_or_else(|lock| lock.into_inner());
                errors.insert(index, error);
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
