//! With `data.on_broken = "skip"`, checks that no split consists entirely of broken samples.

use convoy_common::ids::EpochIndex;
use convoy_common::order::SampleOrder;
use convoy_common::spec::{DataFiles, DataSpec, OnBroken};
use convoy_common::task::Task;

use crate::dataset::Dataset;
use crate::error::DataError;
use crate::files::Files;
use crate::images::ImagesError;
use crate::images::error::invalid;
use crate::splits::Splits;

/// Checking all of a large split would take hours, so it is sampled at random. If 1% of it is
/// valid, the chance of finding only broken samples is 1 in 20,000.
const MAX_SAMPLES_PROBED: usize = 1_000;

impl Files {
    /// Reads samples from each split until one is valid. `splits` must have been opened with the
    /// same arguments. Does nothing unless `data.on_broken = "skip"`.
    ///
    /// # Errors
    /// If all probed samples of a split are broken. The error describes one of them.
    pub fn check_skipping(
        &self,
        spec: &DataSpec,
        classes: Option<u32>,
        task: Option<&Task>,
        splits: &Splits,
    ) -> Result<(), DataError> {
        let mut strict = spec.clone();
        let DataFiles::Images(images) = &mut strict.files else {
            return Ok(());
        };
        if images.on_broken == OnBroken::Fail {
            return Ok(());
        }
        images.on_broken = OnBroken::Fail;
        for (split_index, (split, dataset)) in splits.named().enumerate() {
            if has_valid_sample(dataset)? {
                continue;
            }
            // Reopen without skipping, to get the error of a broken sample.
            let strict = self.for_training().open(&strict, classes, task)?;
            let (_, dataset) = strict.named().nth(split_index).expect("the same splits");
            let samples = dataset.len();
            return match dataset.get(probe_indexes(samples).next().unwrap_or(0), None) {
                Err(DataError::Images(ImagesError::Broken { path, defect })) => {
                    let tried = samples.min(MAX_SAMPLES_PROBED);
                    let error = invalid(format!(
                        "data.on_broken = \"skip\" would skip the whole {split} split: {tried} \
                         of its {samples} samples were tried, and all are broken. For example, \
                         {path:?}: {defect}"
                    ));
                    Err(error
                        .hint("repair the files; `convoy validate` lists them all")
                        .into())
                }
                // Another error is passed on. If the sample can be read after all, the check
                // passes.
                other => other.map(drop),
            };
        }
        Ok(())
    }
}

/// A pseudo-random selection that is the same on every worker.
fn probe_indexes(samples: usize) -> impl Iterator<Item = usize> {
    let order = SampleOrder::new(0, EpochIndex(0), samples as u64);
    (0..samples.min(MAX_SAMPLES_PROBED) as u64)
        .map(move |position| order.sample_at(position) as usize)
}

fn has_valid_sample(dataset: &dyn Dataset) -> Result<bool, DataError> {
    for index in probe_indexes(dataset.len()) {
        if !dataset.get(index, None)?.issues.is_skipped {
            return Ok(true);
        }
    }
    Ok(false)
}
