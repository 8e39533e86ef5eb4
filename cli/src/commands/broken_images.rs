//! Images that can't be decoded, found before anybody trains on them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use convoy_common::spec::{DataFiles, DataSpec, ModelSpec, OnBroken};
use convoy_data::{Dataset, Splits};
use indicatif::{ProgressBar, ProgressDrawTarget};

/// Decodes every image of `format = "images"`. Why each one that can't be was refused, in the order of the samples.
pub(super) fn broken_images(spec: &DataSpec, model: &ModelSpec) -> anyhow::Result<Vec<String>> {
    let mut spec = spec.clone();
    let DataFiles::Images(images) = &mut spec.files else {
        return Ok(Vec::new());
    };
    // Whatever is done about them, here they are named.
    images.on_broken = OnBroken::Fail;
    let Splits {
        train,
        test,
        validation,
    } = convoy_cli::spec_file::open_data(&spec, model)?;
    let splits: Vec<_> = [train, test].into_iter().chain(validation).collect();
    Ok(broken_in_all(&splits))
}

/// The same of splits that were opened so that broken images are errors, on all processors.
pub(super) fn broken_in_all(splits: &[Arc<dyn Dataset>]) -> Vec<String> {
    let count = splits.iter().map(|split| split.len() as u64).sum();
    // It draws nothing where there is no terminal.
    let bar = ProgressBar::with_draw_target(Some(count), ProgressDrawTarget::stderr());
    let broken = splits.iter().flat_map(|split| broken_in(&**split, &bar));
    let broken = broken.collect();
    bar.finish_and_clear();
    broken
}

fn broken_in(split: &dyn Dataset, bar: &ProgressBar) -> Vec<String> {
    let (next, broken) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let check = || {
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if index >= split.len() {
                return;
            }
            if let Err(error) = split.get(index, None) {
                let mut broken = broken.lock().unwrap_or_else(|lock| lock.into_inner());
                broken.push((index, error.to_string()));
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
    let mut broken = broken.into_inner().unwrap_or_default();
    broken.sort_unstable();
    broken.into_iter().map(|(_, reason)| reason).collect()
}
