//! The guard of `data.on_broken = "skip"`: a split must keep some samples.

use convoy_common::ids::EpochIndex;
use convoy_common::order::SampleOrder;
use convoy_common::spec::{DataFiles, DataSpec, OnBroken};
use convoy_common::task::Task;

use crate::dataset::Dataset;
use crate::error::DataError;
use crate::files::Files;
use crate::images::ImagesError;
use crate::splits::Splits;

/// Samples that are tried, from all over a split: a large one would take hours. If 1 % of it is
/// sound, they are all broken once in 20,000 datasets.
const MAX_TRIED: usize = 1_000;

impl Files {
    /// Reads samples of each of `splits`, which were opened with the same arguments, until it finds
    /// a sound one. Without `data.on_broken = "skip"` it reads nothing.
    ///
    /// # Errors
    /// If a split would be skipped whole; with the defect of one file.
    pub fn check_skipping(
        &self,
        spec: &DataSpec,
        classes: Option<u32>,
        task: Option<&Task>,
        splits: &Splits,
    ) -> Result<(), DataError> {
        let mut failing = spec.clone();
        let DataFiles::Images(images) = &mut failing.files else {
            return Ok(());
        };
        if std::mem::replace(&mut images.on_broken, OnBroken::Fail) == OnBroken::Fail {
            return Ok(());
        }
        for (number, (split, dataset)) in splits.named().enumerate() {
            if has_sound_sample(dataset)? {
                continue;
            }
            let failing = self.open(&failing, classes, task)?;
            let (_, dataset) = failing.named().nth(number).expect("the same splits");
            let samples = dataset.len();
            return match dataset.get(tried(samples).next().unwrap_or(0), None) {
                Err(DataError::Images(ImagesError::Broken { path, defect })) => {
                    Err(DataError::AllSkipped {
                        split,
                        tried: samples.min(MAX_TRIED),
                        samples,
                        path,
                        defect: Box::new(defect),
                    })
                }
                other => other.map(drop),
            };
        }
        Ok(())
    }
}

/// The same on every worker.
fn tried(samples: usize) -> impl Iterator<Item = usize> {
    let order = SampleOrder::new(0, EpochIndex(0), samples as u64);
    (0..samples.min(MAX_TRIED) as u64).map(move |position| order.sample_at(position) as usize)
}

fn has_sound_sample(dataset: &dyn Dataset) -> Result<bool, DataError> {
    for index in tried(dataset.len()) {
        if !dataset.get(index, None)?.flaws.is_skipped {
            return Ok(true);
        }
    }
    Ok(false)
}
